//! Has a gateway send replayed requests, and waits out the faults of the infrastructure.

use std::time::Duration;

use runyard_capture::record::RequestRecord;
use runyard_leader::replay::{AnswerPair, replay_gateways};
use runyard_proto::agent::{ReplayAnswers, ReplayRequest, ToAgent, to_agent};
use runyard_state::State;
use runyard_state::entity::Revision;
use runyard_support::truncate_with_ellipsis;
use runyard_transport::task;
use runyard_types::{DeploymentName, DurationMs, NodeName, ProjectName};
use tokio::time::{Instant, sleep};

use super::completions::repeatable_request;
use super::requests::CapturedRequests;
use crate::context::ControllerContext;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Lets a replica that is being stopped leave the route before a request is sent again.
const SECOND_TRY_DELAY: Duration = Duration::from_millis(500);
/// How long a replay waits for faults, in addition to `ready.within`.
const PATIENCE_MARGIN_MS: u64 = 60_000;
/// The gateways' default for `gateway.timeout`.
const RESPONSE_TIMEOUT_DEFAULT: DurationMs = DurationMs(5 * 60_000);
/// The time for a request to reach the gateway, and for its answers to return.
const TRANSFER_MS_MAX: u64 = 30_000;
const PROBLEM_BYTES_MAX: usize = 300;
const HAS_ENDED: &str = "the rollout has ended";

/// Identifies a replay by its new revision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplayKey {
    pub(super) project: ProjectName,
    pub(super) deployment: DeploymentName,
    pub(super) revision: u32,
}

impl ReplayKey {
    /// Returns the serving and the new revision, while the replay is running.
    pub(super) fn revisions<'a>(&self, state: &'a State) -> Option<[&'a Revision; 2]> {
        let deployment = state.deployment(&self.project, &self.deployment)?;
        let new = deployment.running_replay().filter(|new| new.number == self.revision)?;
        Some([deployment.serving_revision()?, new])
    }
}

/// Sends the requests of one replay. It stays with one gateway until that cannot send a request.
pub(super) struct ReplaySender<'a> {
    ctx: &'a ControllerContext,
    key: &'a ReplayKey,
    request_count: usize,
    pub(super) max_changed_permille: Option<u16>,
    /// The revision that served when the last request was sent.
    old_revision: u32,
    /// The number of faults so far, which selects the gateway.
    faults: usize,
    started: Instant,
    /// The time lost to faults, and the limit on it.
    waited: Duration,
    patience: DurationMs,
}

impl<'a> ReplaySender<'a> {
    /// Returns `None` if the replay is not running.
    pub(super) fn new(ctx: &'a ControllerContext, key: &'a ReplayKey) -> Option<Self> {
        let view = ctx.replicated.local_view();
        let [old, new] = key.revisions(&view.state)?;
        let ready_within = old.spec.ready_within.max(new.spec.ready_within);

        Some(Self {
            ctx,
            key,
            request_count: new.spec.options.replay? as usize,
            max_changed_permille: new.spec.options.max_changed_permille,
            old_revision: old.number,
            faults: 0,
            started: Instant::now(),
            waited: Duration::ZERO,
            patience: DurationMs(ready_within.0.saturating_add(PATIENCE_MARGIN_MS)),
        })
    }

    pub(super) fn old_revision(&self) -> u32 {
        self.old_revision
    }

    /// Returns the replay's duration so far, without the time lost to faults.
    pub(super) fn sending_time(&self) -> Duration {
        self.started.elapsed().saturating_sub(self.waited)
    }

    /// Reads the requests to replay, or returns `None` if there are none.
    pub(super) async fn read_requests(&mut self) -> Result<Option<CapturedRequests>, String> {
        loop {
            let try_started = Instant::now();
            let problem = match self.try_to_read().await {
                Ok(captured) => return Ok(captured),
                Err(problem) => format!("cannot read the captured requests: {problem}"),
            };
            self.wait_after_fault(try_started, &problem).await?;
        }
    }

    /// Sends a request to both revisions, and again if the new one alone fails it. The old revision
    /// gets the second try too, because a service that both need may just have failed.
    ///
    /// Returns the answers that count, and whether there was a second try.
    pub(super) async fn send_with_second_try(
        &mut self,
        request: &RequestRecord,
    ) -> Result<(AnswerPair, bool), String> {
        let answers = self.send(request).await?;
        if !answers.is_regression() {
            return Ok((answers, false));
        }

        sleep(SECOND_TRY_DELAY).await;
        Ok((answers.after_second_try(self.send(request).await?), true))
    }

    async fn send(&mut self, request: &RequestRecord) -> Result<AnswerPair, String> {
        loop {
            let try_started = Instant::now();
            let gateways = replay_gateways(&self.ctx.replicated.local_view().state);
            let problem = match gateways.get(self.faults % gateways.len().max(1)) {
                Some(node) => match self.ask_gateway(node, request).await {
                    Ok(answers) => return Ok(answers),
                    Err(problem) => format!("at the gateway on {node}, {problem}"),
                },
                None => "no gateway is running on an agent that gets work (see `runyard nodes`)"
                    .to_owned(),
            };
            self.wait_after_fault(try_started, &problem).await?;
        }
    }

    async fn try_to_read(&self) -> Result<Option<CapturedRequests>, String> {
        // A new version of the dataset may release the blobs while they are read.
        let _guard = self.ctx.store.guard_against_collection();
        let state = self.ctx.replicated.local_view().state.clone();
        let (store, key, count) = (self.ctx.store.clone(), self.key.clone(), self.request_count);

        let read = task::blocking(move || {
            let capture = state.recording_capture(&key.project, &key.deployment);
            capture
                .map_or(Ok(None), |capture| CapturedRequests::read(&store, &state, capture, count))
        });
        read.await.map_err(|error| error.to_string())?
    }

    async fn ask_gateway(
        &mut self,
        node: &NodeName,
        request: &RequestRecord,
    ) -> Result<AnswerPair, String> {
        const DISCONNECTED: &str = "the agent is not connected";

        let ctx = self.ctx;
        let (old_revision, timeout) = self.old_revision_and_timeout().ok_or(HAS_ENDED)?;
        self.old_revision = old_revision;

        let repeatable = self
            .max_changed_permille
            .and_then(|_| repeatable_request(&request.path, &request.request));
        let session = ctx.soft_state.session(node).ok_or(DISCONNECTED)?;
        let mut ticket = ctx.check_reports.open();
        let message = to_agent::Message::Replay(ReplayRequest {
            ticket: ticket.id.clone(),
            project: self.key.project.to_string(),
            deployment: self.key.deployment.to_string(),
            old_revision,
            new_revision: self.key.revision,
            request_id: request.request_id.clone(),
            method: request.method.clone(),
            path: request.path.clone(),
            body: repeatable.unwrap_or_else(|| request.request.clone()).into(),
        });

        let exchange = async {
            session.sender.send(Box::new(ToAgent { message: Some(message) })).await.ok()?;
            ticket.responses.recv().await?.replay
        };
        let session_end = async {
            while ctx.soft_state.session(node).is_some_and(|current| current.id == session.id) {
                sleep(RETRY_INTERVAL).await;
            }
        };
        // Cancel-safe: the ticket is closed, and a late report is dropped.
        let answers = tokio::select! {
            answers = exchange => answers.ok_or(DISCONNECTED)?,
            () = session_end => return Err(DISCONNECTED.to_owned()),
            () = sleep(timeout) => return Err("the agent did not answer".to_owned()),
        };

        match answers {
            ReplayAnswers { old_answer: Some(old), new_answer: Some(new), .. } => {
                Ok(AnswerPair { old, new })
            }
            ReplayAnswers { unavailable, .. } => Err(unavailable),
        }
    }

    /// Returns the serving revision, and how long a gateway may take to report both answers.
    fn old_revision_and_timeout(&self) -> Option<(u32, Duration)> {
        let view = self.ctx.replicated.local_view();
        let revisions = self.key.revisions(&view.state)?;
        let [old_timeout, new_timeout] = revisions.map(|revision| {
            revision.spec.options.traffic.timeout.unwrap_or(RESPONSE_TIMEOUT_DEFAULT)
        });

        let timeout_ms = old_timeout.max(new_timeout).0.saturating_add(TRANSFER_MS_MAX);
        Some((revisions[0].number, Duration::from_millis(timeout_ms)))
    }

    /// Waits before the next try.
    ///
    /// # Errors
    /// Gives the cause and the remedy once the replay has lost too much time to faults.
    async fn wait_after_fault(
        &mut self,
        try_started: Instant,
        problem: &str,
    ) -> Result<(), String> {
        if self.waited >= Duration::from_millis(self.patience.0) {
            return Err(format!(
                "gave up after {}: {}; deploy again, or without `rollout.replay`",
                self.patience,
                truncate_with_ellipsis(problem, PROBLEM_BYTES_MAX)
            ));
        }

        tracing::debug!(deployment = %self.key.deployment, problem, "replay is waiting");
        sleep(RETRY_INTERVAL).await;
        self.faults += 1;
        self.waited += try_started.elapsed();
        Ok(())
    }
}
