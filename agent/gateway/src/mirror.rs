//! Shadow traffic: sends copies of requests to a revision and discards its responses.
//!
//! A copy runs in its own task and never waits for a slot, so it cannot delay the real request.

use std::sync::Arc;
use std::time::Instant;

use http::HeaderValue;
use http_body_util::BodyExt as _;
use runyard_transport::task;

use crate::exchange::RequestAttempt;
use crate::headers;
use crate::request_body::ReplayableBody;
use crate::tracked_body::TrackedBody;
use crate::upstream::{Upstream, UpstreamRequest};

/// Maximum size of a body that is copied.
const BODY_MAX: usize = 2 * 1024 * 1024;

/// Copies a request to the shadow revision, if there is one and the request is in its share. Must
/// be called before the body is read.
pub(crate) fn copy(
    upstream: &Arc<Upstream>,
    request: &UpstreamRequest,
    primary: &mut RequestAttempt,
) {
    if !primary.may_be_mirrored || request.is_upgrade {
        return;
    }

    let deployment = &primary.deployment;
    // The watch does not observe retries and previews (requests that name their revision), and
    // they are not copied either.
    let Some(original) = primary.observation.as_mut() else { return };
    let shadow = deployment.traffic_split().draw_shadow(&deployment.gateway_context.rng).cloned();
    let Some(shadow) = shadow.filter(|shadow| shadow.number != primary.revision.number) else {
        return;
    };
    let Ok(permit) = Arc::clone(&shadow.mirror_permits).try_acquire_owned() else {
        return shadow.slots().count_rejection(Instant::now());
    };

    let mut observation = deployment.watch.begin_copy_observation(original, shadow.number);
    let mut parts = request.parts.clone();
    let (grpc, model, class) = (request.grpc, request.model.clone(), primary.class);
    let body = request.body.copy_when_complete(BODY_MAX);
    parts.headers.insert(headers::SHADOW, HeaderValue::from_static("1"));

    let (upstream, deployment) = (Arc::clone(upstream), Arc::clone(deployment));
    task::spawn("gateway mirror", async move {
        let _permit = permit;
        let Ok(chunks) = body.await else { return };
        let now = Instant::now();
        let slot = shadow.slots().acquire_at_once(/* tried */ &[], now);
        let Some(replica) = slot else { return shadow.slots().count_rejection(now) };

        let mut attempt = RequestAttempt::begin(&deployment, shadow, replica, class, now);
        deployment.watch.start_copy(&mut observation, &attempt.replica.spec, now);
        attempt.observation = Some(observation);
        attempt.is_hidden_from_client = true;
        let body = ReplayableBody::from_chunks(chunks);
        let request = UpstreamRequest { parts, body, grpc, model, is_upgrade: false };
        send(&upstream, request, attempt).await;
    });
}

async fn send(upstream: &Upstream, request: UpstreamRequest, mut attempt: RequestAttempt) {
    let response = match upstream.send(&request, &mut attempt).await {
        Ok(response) => response,
        Err(error) => return attempt.finish(error.ending()),
    };
    if let Some(failure) = request.failure(&response) {
        attempt.record_failure(failure);
    }

    // No client hangs up on an endless stream, so the gateway does.
    let limit = upstream.timeout(&attempt.revision);
    let mut body = TrackedBody::new(response.into_body(), attempt, &request);
    let discard = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = tokio::time::timeout(limit, discard).await;
}
