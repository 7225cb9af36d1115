//! Receives the webhooks of forges. A webhook only asks for a poll, so its body is verified but
//! never parsed.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, post};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use runyard_forge::verify_webhook;
use runyard_requests::admission;
use runyard_requests::http_error::{API_VERSION, json_error_response, status_response};
use runyard_state::entity::RepositoryRef;
use runyard_transport::FairLimiter;
use runyard_transport::retry::busy_status;
use serde_json::json;
use tokio::time::timeout;

use crate::context::CiContext;

pub const PATH: &str = "/hooks/{project}/{repository}";

pub const BODY_BYTES_MAX: usize = 5 << 20;
/// Forges wait this long for a response.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of bodies being read at once. One address may use half of them.
const READS_MAX: usize = 16;
/// Minimum time between two log lines about refused webhooks.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The response to every refusal. It does not reveal which repositories exist.
pub const REFUSAL: &str = "the webhook was refused: its signature is missing or wrong, the repository \
    does not exist, or the repository has no webhook secret; check the URL with `runyard repos get \
    NAME`, and give the forge the value of the secret that `--webhook-secret` names";

/// Limits what senders without a token can make the coordinator read and log.
#[derive(Debug)]
struct WebhookLimits {
    reads: Arc<FairLimiter>,
    /// When a refusal was last logged, and how many have not been logged since.
    refusals: Mutex<(Option<Instant>, u64)>,
}

/// Returns the handler of [`PATH`].
pub fn route(ctx: CiContext) -> MethodRouter {
    let reads = FairLimiter::new(READS_MAX / 2, READS_MAX);
    let limits = Arc::new(WebhookLimits { reads, refusals: Mutex::default() });
    post(
        move |State(ctx): State<CiContext>,
              Path((project, name)): Path<(String, String)>,
              request: Request| async move {
            receive(&ctx, &limits, &project, &name, request).await
        },
    )
    .with_state(ctx)
}

async fn receive(
    ctx: &CiContext,
    limits: &WebhookLimits,
    project: &str,
    name: &str,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    // Only tests send requests without a peer address.
    let permit =
        admission::client_ip(&parts.extensions).map(|ip| limits.reads.try_acquire_for_ip(ip));
    if matches!(permit, Some(None)) {
        return status_response(busy_status(
            "too many webhooks are being received; the next poll finds the change",
        ));
    }

    // The body is read even for an unknown repository, so that all refusals look the same.
    let body = match timeout(READ_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(cause)) if cause.is::<LengthLimitError>() => {
            let message = format!(
                "the webhook is larger than {} MiB; the next poll finds the change",
                BODY_BYTES_MAX >> 20
            );
            return json_error_response(StatusCode::PAYLOAD_TOO_LARGE, "too_large", &message);
        }
        Ok(Err(cause)) => {
            let message = format!("failed to read the webhook: {cause}");
            return json_error_response(StatusCode::BAD_REQUEST, "invalid_argument", &message);
        }
        Err(_) => {
            let message =
                format!("timed out after {}s reading the webhook", READ_TIMEOUT.as_secs());
            return json_error_response(StatusCode::REQUEST_TIMEOUT, "deadline_exceeded", &message);
        }
    };

    match verify(ctx, project, name, &parts.headers, &body) {
        Ok(key) => {
            ctx.repositories.request_poll(&key);
            let body = json!({ "api_version": API_VERSION, "accepted": true });
            (StatusCode::ACCEPTED, Json(body)).into_response()
        }
        Err(cause) => {
            limits.log_refusal(&cause);
            json_error_response(StatusCode::UNAUTHORIZED, "unauthenticated", REFUSAL)
        }
    }
}

/// Returns the repository whose secret signed the webhook. An error is for the log only.
fn verify(
    ctx: &CiContext,
    project: &str,
    name: &str,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<RepositoryRef, String> {
    let key: Option<RepositoryRef> = project.parse().ok().zip(name.parse().ok());
    let key = key.ok_or("the path has an invalid project or repository name")?;
    let with_repository = |cause: &str| format!("repository {project}/{name}: {cause}");

    let view = ctx.replicated.local_view();
    let repository =
        view.state.ci.repositories.get(&key).ok_or_else(|| with_repository("not found"))?;
    let secret = repository.settings.webhook_secret.as_ref();
    let secret = secret.ok_or_else(|| with_repository("it has no `--webhook-secret`"))?;
    let secret = ctx.repository_access.secret(&view.state, &repository.project, secret);
    let secret = secret.map_err(|problem| with_repository(&problem.error))?;

    verify_webhook(secret.as_bytes(), headers, body)
        .map_err(|cause| with_repository(&cause.to_string()))?;
    Ok(key)
}

impl WebhookLimits {
    fn log_refusal(&self, cause: &str) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        let (logged_at, suppressed) = &mut *refusals;
        if logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            *suppressed += 1;
            return;
        }

        let (_, suppressed) = std::mem::replace(&mut *refusals, (Some(Instant::now()), 0));
        drop(refusals);
        tracing::warn!(cause, suppressed, "refused a webhook");
    }
}
