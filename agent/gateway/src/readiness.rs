//! Readiness probes: checks whether a replica is ready by sending it real requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use runyard_support::error_chain;
use runyard_transport::retry::Backoff;

use crate::body::BoxError;
use crate::deployment::Deployment;
use crate::replica::ReplicaState;
use crate::revision::Revision;
use crate::warm_up::{self, WarmUpRequest};
use crate::{connection_pool, grpc, upstream};

type ProbeClient = Client<HttpConnector, Full<Bytes>>;

/// The delays between probes.
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
/// Timeout for one request to the readiness path.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one warm-up request if the revision sets no limit. It is long because the first
/// request may load a model.
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum size of the response to a gRPC health check.
const HEALTH_RESPONSE_MAX: usize = 4 * 1024;

/// Probes a replica until it is ready, and again after each connection failure. Runs until the
/// replica is removed.
pub(crate) async fn keep_probing(
    deployment: Arc<Deployment>,
    revision: Arc<Revision>,
    replica: Arc<ReplicaState>,
) {
    let stop_probing = replica.stop_probing.clone();
    let probing = async {
        loop {
            probe_until_ready(&deployment, &revision, &replica).await;
            replica.set_ready();
            tracing::info!(
                deployment = %deployment.name, revision = revision.number,
                replica = %replica.spec.task, "replica is ready"
            );
            deployment.on_readiness_changed();
            replica.reprobe.notified().await;
        }
    };
    // Cancel-safe: dropping a probe midway loses nothing.
    tokio::select! {
        () = probing => {}
        () = stop_probing.cancelled() => {}
    }
}

async fn probe_until_ready(deployment: &Deployment, revision: &Revision, replica: &ReplicaState) {
    // Its connections close on return, so that they do not occupy a single-threaded server.
    let client = &upstream::hyper_client(revision.spec().grpc);
    let warm_ups = warm_up::parse(&revision.spec().readiness_probe.warm_up);

    let mut attempt = 0;
    loop {
        let remaining = time_left(revision);
        let outcome = match &warm_ups {
            Err(error) => Err(error.to_string()),
            Ok(warm_ups) => probe(revision, replica, warm_ups, client, remaining).await,
        };
        match outcome {
            Ok(()) => return,
            Err(problem) => {
                let mut status = revision.readiness();
                // A failed revision keeps its original failure reason.
                if !status.failed {
                    status.detail = format!("{}: {problem}", replica.spec.task);
                }
            }
        }

        if revision.fail_if_readiness_timed_out(Instant::now()) {
            tracing::warn!(
                deployment = %deployment.name, revision = revision.number,
                detail = revision.readiness().detail, "revision did not become ready"
            );
            deployment.on_readiness_changed();
        }

        let remaining = time_left(revision).filter(|remaining| !remaining.is_zero());
        let pause = PROBE_BACKOFF.delay_without_jitter(attempt);
        tokio::time::sleep(remaining.map_or(pause, |remaining| pause.min(remaining))).await;
        attempt = attempt.saturating_add(1);
    }
}

/// Returns the time left until the readiness deadline, or `None` if there is no limit.
fn time_left(revision: &Revision) -> Option<Duration> {
    let timeout = revision.readiness_timeout()?;
    let since = revision.readiness().unready_since;
    Some(since.map_or(timeout, |start| timeout.saturating_sub(start.elapsed())))
}

async fn probe(
    revision: &Revision,
    replica: &ReplicaState,
    warm_ups: &[WarmUpRequest],
    client: &ProbeClient,
    remaining: Option<Duration>,
) -> Result<(), String> {
    // A serving revision is still probed after its deadline has passed.
    let remaining = remaining.filter(|remaining| !remaining.is_zero());
    let capped = |limit: Duration| remaining.map_or(limit, |remaining| remaining.min(limit));
    let address = &replica.spec.address;
    let spec = Arc::clone(&revision.spec());

    if spec.readiness_probe.checked_by_agent {
        connection_pool::connect(address)
            .await
            .map_err(|error| format!("failed to connect: {error}"))?;
    } else if spec.grpc {
        let check = check_grpc(client, address, &spec.readiness_probe.health_service);
        tokio::time::timeout(capped(PROBE_TIMEOUT), check)
            .await
            .unwrap_or_else(|_| Err("timed out".into()))
            .map_err(|error| format!("gRPC health check: {}", error_chain(&*error)))?;
    } else {
        check_path(client, address, &spec.readiness_probe.path, capped(PROBE_TIMEOUT)).await?;
    }

    for (index, request) in warm_ups.iter().enumerate() {
        let status = send_request(client, address, request, capped(WARM_UP_TIMEOUT)).await?;
        let is_expected = match request.expect_status {
            Some(expected) => status == expected,
            None => (200..300).contains(&status),
        };
        if !is_expected {
            let expected = request.expect_status.map_or("2xx".to_owned(), |code| code.to_string());
            return Err(format!(
                "warm-up request {} ({} {}) returned {status}, expected {expected}",
                index + 1,
                request.method,
                request.path
            ));
        }
    }
    Ok(())
}

/// Expects a 2xx status from `path`. If it is empty, any status below 500 from `/` is enough.
async fn check_path(
    client: &ProbeClient,
    address: &str,
    path: &str,
    timeout: Duration,
) -> Result<(), String> {
    let health = WarmUpRequest {
        method: http::Method::GET,
        path: if path.is_empty() { "/" } else { path }.to_owned(),
        headers: Vec::new(),
        body: Bytes::new(),
        expect_status: None,
    };
    match send_request(client, address, &health, timeout).await? {
        200..300 => Ok(()),
        ..500 if path.is_empty() => Ok(()),
        status => Err(format!("GET {} returned {status}", health.path)),
    }
}

async fn check_grpc(client: &ProbeClient, address: &str, service: &str) -> Result<(), BoxError> {
    let request = Request::post(format!("http://{address}{}", grpc::HEALTH_PATH))
        .header(header::CONTENT_TYPE, grpc::CONTENT_TYPE)
        .header(header::TE, "trailers")
        .body(Full::new(grpc::health_request(service)))?;
    let (head, body) = client.request(request).await?.into_parts();
    let body = Limited::new(body, HEALTH_RESPONSE_MAX).collect().await?;
    let metadata = body.trailers().cloned().unwrap_or(head.headers);
    Ok(grpc::check_health(service, &metadata, &body.to_bytes())?)
}

/// Sends a request, reads the whole response and returns its status code.
async fn send_request(
    client: &ProbeClient,
    address: &str,
    request: &WarmUpRequest,
    timeout: Duration,
) -> Result<u16, String> {
    let request_line = || format!("{} {}", request.method, request.path);
    let uri: Uri = format!("http://{address}{}", request.path)
        .parse()
        .map_err(|error| format!("{} at {address}: {error}", request_line()))?;
    let mut message = Request::new(Full::new(request.body.clone()));
    *message.method_mut() = request.method.clone();
    *message.uri_mut() = uri;
    message.headers_mut().extend(request.headers.iter().cloned());

    let exchange = async {
        let response = client.request(message).await.map_err(|error| error_chain(&error))?;
        let status = response.status().as_u16();
        let mut body = response.into_body();
        while let Some(frame) = body.frame().await {
            frame.map_err(|error| error_chain(&error))?;
        }
        Ok(status)
    };
    match tokio::time::timeout(timeout, exchange).await {
        Ok(Ok(status)) => Ok(status),
        Ok(Err::<_, String>(error)) => Err(format!("{}: {error}", request_line())),
        Err(_) => Err(format!("{}: timed out after {} ms", request_line(), timeout.as_millis())),
    }
}
