//! Admits, authorizes and audits each MLflow call according to its policy, before the handler sees it.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use runyard_leader::permissions::check_owner_may_submit;
use runyard_requests::admission;
use runyard_requests::audit::pending_record::{AuditOutcome, PendingAuditRecord};
use runyard_requests::auth::authentication;
use runyard_requests::auth::authorization::{AuthzContext, AuthzScope};
use runyard_requests::auth::captured_reads::{self, ReadRequest};
use runyard_requests::auth::context::AuthContext;
use runyard_types::{NodeName, ProjectName, WorkerKey};

use crate::body;
use crate::caller::{MlflowCaller, MlflowIdentity};
use crate::error::MlflowError;
use crate::policy::MlflowPolicy;

/// Marks a request that the authenticated `node` sent for `worker`. The MLflow routes check that the worker is on that node.
#[derive(Debug, Clone)]
pub struct TunnelOrigin {
    pub node: NodeName,
    pub worker: WorkerKey,
}

/// Marks a request from a user, with the project that its path names.
#[derive(Debug, Clone)]
pub(crate) struct UserOrigin(pub(crate) ProjectName);

/// The middleware of one call.
pub(crate) async fn check(
    State((ctx, policy)): State<(Arc<AuthContext>, &'static MlflowPolicy)>,
    mut request: Request,
    next: Next,
) -> Response {
    let mut audit_record =
        PendingAuditRecord::for_request(&policy.rpc_policy, &request, &ctx.audit);
    if let Some(parameters) = path_parameters(policy, request.uri().path()) {
        parameters.clone_into(&mut audit_record.subject);
    }

    let response = match authorize(&ctx, policy, &request, &mut audit_record) {
        Ok(caller) => {
            captured_reads::audit(&ctx, &policy.rpc_policy, ReadRequest::Named, &mut audit_record);
            request.extensions_mut().insert(caller.audit.clone());
            request.extensions_mut().insert(caller);
            run_admitted(&ctx, policy, request, next, &mut audit_record).await
        }
        Err(error) => {
            // Read a refused upload so that its client sees the error, but only for known callers.
            if policy.rpc_policy.is_long_running && !audit_record.user.is_empty() {
                body::discard(request.into_body()).await;
            }
            Err(error)
        }
    };

    let response = response.unwrap_or_else(|error| error.into_response());
    let outcome = response.extensions().get::<MlflowError>().map(MlflowError::audit_outcome);
    let outcome = outcome.unwrap_or_else(|| AuditOutcome::for_http_status(response.status()));
    audit_record.finish(&ctx.audit, &outcome);
    response
}

/// Returns the part of `path` from the first parameter of the policy's route on.
fn path_parameters<'a>(policy: &MlflowPolicy, path: &'a str) -> Option<&'a str> {
    let (_method, route) = policy.rpc_policy.path.split_once(' ')?;
    let (prefix, _) = route.split_once('{')?;
    let (_, parameters) = path.split_once(prefix)?;
    Some(parameters)
}

/// Applies admission control, and then runs the handler.
async fn run_admitted(
    ctx: &AuthContext,
    policy: &MlflowPolicy,
    mut request: Request,
    next: Next,
    audit_record: &mut PendingAuditRecord,
) -> Result<Response, MlflowError> {
    if !policy.rpc_policy.is_exempt_from_memory_limit {
        ctx.admission.check_memory()?;
    }

    let mut permits = None;
    // A streamed call takes a stream permit in its handler instead.
    if !policy.rpc_policy.is_long_running {
        // Only tests send requests without a peer address.
        let address = admission::client_ip(request.extensions());
        let address_permit = address.map(|ip| ctx.admission.admit(ip)).transpose()?;
        // Read the body first, so that a slow client holds no processing permit.
        *request.body_mut() = body::buffer(std::mem::take(request.body_mut())).await?;
        permits = Some((address_permit, ctx.admission.acquire_processing_permit().await?));
    }

    audit_record.is_authorized = true;
    let response = next.run(request).await;
    drop(permits);
    Ok(response)
}

fn authorize(
    ctx: &AuthContext,
    policy: &MlflowPolicy,
    request: &Request,
    audit_record: &mut PendingAuditRecord,
) -> Result<MlflowCaller, MlflowError> {
    let extensions = request.extensions();
    let (project, identity) =
        match (extensions.get::<TunnelOrigin>(), extensions.get::<UserOrigin>()) {
            (Some(origin), _) => {
                let project = &origin.worker.attempt.task.project;
                audit_record.project = project.to_string();
                (project, authorize_stage(ctx, policy, origin, audit_record)?)
            }
            (None, Some(UserOrigin(project))) => {
                audit_record.project = project.to_string();
                (project, authorize_user(ctx, policy, project, request, audit_record)?)
            }
            (None, None) => return Err(MlflowError::internal("the request has no origin")),
        };
    Ok(MlflowCaller { project: project.clone(), identity, audit: audit_record.details.clone() })
}

fn authorize_user(
    ctx: &AuthContext,
    policy: &MlflowPolicy,
    project: &ProjectName,
    request: &Request,
    audit_record: &mut PendingAuditRecord,
) -> Result<MlflowIdentity, MlflowError> {
    let header = bearer_header(request.headers())?;
    let mut principal =
        authentication::authenticate_for_mlflow(ctx, request.extensions(), &header)?;
    audit_record.user.clone_from(&principal.name);
    audit_record.token_id.clone_from(&principal.token_id);
    principal.audit_details = audit_record.details.clone();

    let scope = AuthzScope::Project(project.clone());
    let authorization = AuthzContext::new(&principal, Some(policy.role), scope);
    authorization.authorize(&ctx.replicated.local_view().state).map_err(|status| {
        MlflowError::denied(format!(
            "{}. The tracking URI selects the project: https://HOST/mlflow/PROJECT",
            status.message()
        ))
    })?;
    Ok(MlflowIdentity::User(principal))
}

/// Returns the caller's token as a bearer header. It may also be the password of basic authentication, with any user name.
/// The login cookie is never accepted, so that no web page can make a browser call these routes.
fn bearer_header(headers: &HeaderMap) -> Result<String, MlflowError> {
    // A browser repeats a password that was typed into a URL, on requests from any site.
    let is_browser = headers.contains_key("sec-fetch-site") || headers.contains_key("origin");
    let to_bearer = |value: &HeaderValue| {
        let value = value.to_str().ok()?;
        let (scheme, encoded) = value.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return Some(value.to_owned());
        }
        if is_browser {
            return None;
        }
        let credentials = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
        let (_, password) = credentials.rsplit_once(':')?;
        Some(format!("Bearer {password}"))
    };

    headers.get(AUTHORIZATION).and_then(to_bearer).ok_or_else(|| {
        MlflowError::unauthenticated(
            "no token was sent; set MLFLOW_TRACKING_TOKEN to the output of `runyard token mlflow`",
        )
    })
}

/// Checks that the calling node holds the worker, and that its attempt has not ended. An attempt that was asked to stop may
/// still log, because it saves its state then.
fn authorize_stage(
    ctx: &AuthContext,
    policy: &MlflowPolicy,
    TunnelOrigin { node, worker: key }: &TunnelOrigin,
    audit_record: &mut PendingAuditRecord,
) -> Result<MlflowIdentity, MlflowError> {
    let state = &ctx.replicated.local_view().state;
    let task = &key.attempt.task;
    // Do not reveal whether the worker exists on another node.
    let assignment = state.worker(key).filter(|(_, worker)| worker.node == *node);
    let run = task.run().and_then(|run| state.run(&task.project, run));
    let Some(((attempt, _), run)) = assignment.zip(run) else {
        return Err(MlflowError::denied(format!("node {node} runs no stage as worker {key}")));
    };
    audit_record.user = format!("stage {}", key.attempt);

    if attempt.outcome.is_some() {
        return Err(MlflowError::denied(format!(
            "attempt {} has ended, so its MLFLOW_TRACKING_URI is no longer valid",
            key.attempt
        )));
    }
    if !state.owner_lacks_only_a_login(run) {
        check_owner_may_submit(state, run).map_err(MlflowError::denied)?;
    }
    if !policy.allows_stages {
        return Err(MlflowError::denied(format!(
            "a stage may not call `{}`; it takes a user's token with the {} role",
            policy.rpc_policy.path,
            policy.role.as_str()
        )));
    }

    Ok(MlflowIdentity::Stage { attempt: key.attempt.clone(), run: Arc::clone(run) })
}
