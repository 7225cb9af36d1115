//! RPCs to submit, get, list and wait for runs.

use std::time::Duration;

use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_proto::v1;
use runyard_types::states::{ApprovalState, GateStatus, GateVerdict, RunState, TaskStatus};
use tokio::time::Instant;

use super::retry::{RetrySchedule, retry_on_schedule};
use super::{Client, RunUpdate};

/// Maximum number of runs requested per page.
const PAGE_SIZE: u32 = 1_000;

/// Returns whether a run state is terminal.
pub fn is_finished(state: &str) -> bool {
    RunState::parse(state).is_some_and(RunState::is_final)
}

impl Client {
    /// Submits a run. The request's idempotency key makes retries safe.
    pub async fn submit(&self, request: v1::SubmitRequest) -> Result<v1::SubmitResponse> {
        // The coordinator checks that files, checkpoints and outputs of any size are complete.
        let has_only_code = request.files.is_empty()
            && request.resume_from.is_empty()
            && request.reuse.is_empty()
            && request.shell.as_ref().is_none_or(|shell| shell.task.is_empty());
        let schedule = if has_only_code { RetrySchedule::default() } else { RetrySchedule::slow() };
        retry_on_schedule(schedule, || {
            let (mut runs, request) = (self.runs(), request.clone());
            async move { runs.submit(request).await }
        })
        .await
    }

    /// Fetches a run by name.
    pub async fn get_run(&self, name: &str) -> Result<v1::Run> {
        self.read(|client| {
            let mut runs = client.runs();
            let request = v1::GetRunRequest { project: client.project, run: name.to_owned() };
            async move { runs.get(request).await }
        })
        .await
    }

    /// Asks why a target is not running, or how it ended.
    pub async fn why(&self, target: &str) -> Result<v1::WhyResponse> {
        self.read(|client| {
            let mut runs = client.runs();
            let request = v1::WhyRequest { project: client.project, target: target.to_owned() };
            async move { runs.why(request).await }
        })
        .await
    }

    /// Lists up to `limit` runs (0 for all), newest first, and returns them with the Raft log index
    /// they were read at.
    pub async fn list_runs(
        &self,
        include_finished: bool,
        limit: u32,
    ) -> Result<(u64, Vec<v1::Run>)> {
        let mut items = Vec::new();
        let mut page_token = String::new();
        let mut index = None;

        loop {
            let page_limit =
                if limit == 0 { PAGE_SIZE } else { (limit - items.len() as u32).min(PAGE_SIZE) };
            let request = v1::ListRunsRequest {
                project: self.project.clone(),
                all: include_finished,
                limit: page_limit,
                page_token: page_token.clone(),
            };
            let page_request = self.read(|client| {
                let (mut runs, request) = (client.runs(), request.clone());
                async move { runs.list(request).await }
            });
            let page = page_request.await?;

            // Return the first page's index: a watch can resume from it without a gap.
            let index = *index.get_or_insert(page.index);
            items.extend(page.items);
            let has_enough = limit > 0 && items.len() >= limit as usize;
            if has_enough {
                items.truncate(limit as usize);
            }

            let is_token_repeated = page.next_page_token == page_token;
            if has_enough || page.next_page_token.is_empty() || is_token_repeated {
                return Ok((index, items));
            }
            page_token = page.next_page_token;
        }
    }

    /// Waits until a run has finished. Fails with `Pending` if `timeout` elapses first.
    pub async fn wait_for_run(&self, run: &str, timeout: Option<Duration>) -> Result<v1::Run> {
        let until_finished = async {
            let mut updates = self.follow_state(run);
            while let Some(update) = updates.next().await {
                if let RunUpdate::Run(run) = update?
                    && is_finished(&run.state)
                {
                    return Ok(*run);
                }
            }
            self.get_run(run).await
        };

        let Some(timeout) = timeout else { return until_finished.await };
        match tokio::time::timeout_at(Instant::now() + timeout, until_finished).await {
            Ok(run) => run,
            Err(_) => Err(CliError::new(
                CliErrorKind::Pending,
                format!("timed out after {timeout:?} waiting for {run} to finish"),
            )
            .help(format!("the run continues; use `runyard watch {run}` to keep waiting"))),
        }
    }

    /// Returns the exit code for a run's state.
    pub async fn run_exit_outcome(&self, run: &v1::Run) -> Result<ExitOutcome> {
        Ok(match RunState::parse(&run.state) {
            Some(RunState::Succeeded) => ExitOutcome::OK,
            Some(RunState::Cancelled) => ExitOutcome::of(CliErrorKind::Cancelled),
            Some(RunState::Failed | RunState::Error) => {
                // A gate whose own `approval:` was rejected has judged nothing.
                let gate = run
                    .stages
                    .iter()
                    .filter(|stage| {
                        stage
                            .approval
                            .as_ref()
                            .is_none_or(|approval| approval.state != ApprovalState::Rejected)
                    })
                    .find(|stage| stage.kind == "gate" && stage.state == TaskStatus::Failed);
                match gate {
                    Some(stage) => gate_exit_outcome(
                        &self.get_gate(&format!("{}/{}", run.name, stage.name)).await?,
                    ),
                    None => ExitOutcome::of(CliErrorKind::Failed),
                }
            }
            Some(RunState::Queued | RunState::Running) | None => {
                ExitOutcome::of(CliErrorKind::Pending)
            }
        })
    }

    /// Fetches a gate.
    pub async fn get_gate(&self, target: &str) -> Result<v1::GateView> {
        self.read(|client| {
            let mut models = client.models();
            let request = v1::GetGateRequest { project: client.project, target: target.to_owned() };
            async move { models.get_gate(request).await }
        })
        .await
    }
}

/// Returns the exit code for a gate's verdict (what its tests found) and decision (what became of
/// the candidate). `cannot_test` counts as rejected.
pub fn gate_exit_outcome(gate: &v1::GateView) -> ExitOutcome {
    match GateStatus::parse(&gate.decision) {
        Some(GateStatus::Waiting) => ExitOutcome::of(CliErrorKind::Pending),
        Some(GateStatus::Refused) => ExitOutcome::of(CliErrorKind::GateRejected),
        Some(GateStatus::Promoted | GateStatus::Passed | GateStatus::Approved) => ExitOutcome::OK,
        Some(GateStatus::Rejected) | None => match GateVerdict::parse(&gate.verdict) {
            Some(GateVerdict::Pass) => ExitOutcome::OK,
            Some(GateVerdict::Inconclusive) => ExitOutcome::of(CliErrorKind::GateInconclusive),
            Some(GateVerdict::Fail | GateVerdict::CannotTest) => {
                ExitOutcome::of(CliErrorKind::GateRejected)
            }
            None => ExitOutcome::of(CliErrorKind::Failed),
        },
    }
}
