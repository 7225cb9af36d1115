//! Sends a request to replicas until one gives a response for the client.
//!
//! An *attempt* here is one try of a request on one replica, not an attempt of a task.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use http::{HeaderValue, Response, StatusCode};

use crate::admission::{RevisionSelection, admit};
use crate::capture::Recording;
use crate::deployment::Deployment;
use crate::exchange::RequestAttempt;
use crate::outcome::RequestEnding;
use crate::replica::ReplicaState;
use crate::response::Refusal;
use crate::revision::Revision;
use crate::upstream::{SendError, Upstream, UpstreamBody, UpstreamRequest};
use crate::{grpc, mirror};

type SendResult = Result<Response<UpstreamBody>, SendError>;

/// Returns the response and the attempt that produces it.
pub(crate) async fn send(
    upstream: &Arc<Upstream>,
    deployment: &Arc<Deployment>,
    request: &UpstreamRequest,
    selection: RevisionSelection,
    request_id: &HeaderValue,
    mut recording: Option<&mut Recording>,
) -> Result<(Response<UpstreamBody>, RequestAttempt), Refusal> {
    let mut failures = FailedAttempts::default();
    let (mut retry_revision, mut arrived) = (None, None);
    let is_preview = matches!(selection, RevisionSelection::Preview(_));
    loop {
        let mut attempt =
            admit(deployment, &request.parts, selection, retry_revision, &failures.replicas)
                .await
                .inspect_err(|refusal| {
                    failures.unhide_errors();
                    if !is_preview && !refusal.status().is_success() {
                        deployment.count_unavailable();
                    }
                })?;
        attempt.arrived = *arrived.get_or_insert(attempt.arrived);
        attempt.spare_tries = failures.spare_tries.unwrap_or(attempt.spare_tries);
        if let Some(recording) = &mut recording {
            recording.record_try(&attempt.revision.spec(), attempt.class);
        }

        // A shadow revision may get a copy of the request.
        mirror::copy(upstream, request, &mut attempt);
        let result = upstream.send(request, &mut attempt).await;
        if let Err(error) = &result {
            if error.status().is_client_error() {
                // The client is at fault, so the request must not count against the revision.
                attempt.observation = None;
                attempt.finish(error.ending());
                return Err(Refusal::new(error.status(), error.to_string()));
            }
            tracing::debug!(
                deployment = %deployment.name, revision = attempt.revision.number,
                replica = %attempt.replica.spec.task, %error, "request to replica failed"
            );
        }

        let failure = match &result {
            Ok(response) => request.failure(response),
            Err(error) => Some(error.ending()),
        };
        retry_revision = may_retry(request, &attempt.revision, &result)
            .then(|| failures.next_revision(&attempt, selection))
            .flatten();
        if retry_revision.is_some() {
            attempt.is_hidden_from_client = true;
            attempt.finish(failure.unwrap_or(RequestEnding::ServerError));
            continue;
        }

        let is_error = failure.is_some_and(RequestEnding::is_error);
        // Lets the client send feedback on this response later.
        attempt.accept_feedback(request_id, is_error);
        if is_error {
            failures.unhide_errors();
        }
        if let Some(failure) = failure {
            attempt.record_failure(failure);
        }
        if !is_preview && !attempt.is_poll {
            count_answer(&attempt.revision, &result, is_error);
        }

        let number = attempt.revision.number;
        let name = &deployment.name;
        return result.map(|response| (response, attempt)).map_err(|error| {
            let message = format!("no response from revision {number} of `{name}`: {error}");
            Refusal::new(error.status(), message)
        });
    }
}

fn count_answer(revision: &Revision, result: &SendResult, is_error: bool) {
    let mut window = revision.answers();
    let answers = window.at(Instant::now());
    match result {
        Err(_) => answers.unanswered += 1,
        Ok(_) if is_error => answers.server_errors += 1,
        Ok(_) => answers.served += 1,
    }
}

/// Returns whether an attempt failed in a way that allows another.
fn may_retry(request: &UpstreamRequest, revision: &Revision, result: &SendResult) -> bool {
    let is_unavailable = |response: &Response<UpstreamBody>| {
        matches!(response.status(), StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE)
            || request.grpc.is_some() && grpc::is_unavailable(response.headers())
    };
    let is_safe = match result {
        Ok(response) => is_unavailable(response) && request.is_repeatable(revision),
        Err(SendError::Unreachable(_)) => true,
        Err(_) => request.is_repeatable(revision),
    };
    is_safe && request.body.can_replay_body()
}

/// The attempts of one request that were retried.
#[derive(Default)]
struct FailedAttempts {
    /// The replicas to avoid.
    replicas: Vec<Arc<ReplicaState>>,
    revisions: Vec<Arc<Revision>>,
    /// The spare tries of the next attempt. `None` until an attempt has failed.
    spare_tries: Option<u8>,
}

impl FailedAttempts {
    /// Returns the revision on which to retry, or `None` if no retry is possible. Prefers the same
    /// revision if that serves alone, and otherwise uses the fallback revision.
    fn next_revision(
        &mut self,
        failed: &RequestAttempt,
        selection: RevisionSelection,
    ) -> Option<Arc<Revision>> {
        self.spare_tries = Some(failed.spare_tries.checked_sub(1)?);

        let failed_revision = &failed.revision;
        // An autoscaled revision holds the request, and the same replica may come back.
        if failed.replica.is_reachable() || !failed_revision.queues_while_starting() {
            self.replicas.push(Arc::clone(&failed.replica));
        }

        // Reload the split, because this failure may just have shifted the traffic.
        let split = failed.deployment.traffic_split();
        let candidates = match selection {
            RevisionSelection::Preview(number) => [split.previewable_revision(number), None],
            RevisionSelection::Weighted { .. } => [
                (split.shares.share_of(failed_revision.number) >= 1.0).then_some(failed_revision),
                split.fallback.as_ref(),
            ],
        };
        let next = candidates
            .into_iter()
            .flatten()
            .find(|candidate| candidate.can_retry(&self.replicas))?;
        if !failed.is_poll {
            self.revisions.push(Arc::clone(failed_revision));
        }
        Some(Arc::clone(next))
    }

    /// Stops counting the errors as hidden by a retry, because the client gets an error after all.
    fn unhide_errors(&self) {
        for revision in &self.revisions {
            revision.counters.hidden_errors.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
