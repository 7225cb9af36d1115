//! Runs the head of the default branch for one firing of a schedule or a data trigger.

use std::collections::{BTreeMap, BTreeSet};

use runyard_git::Commit;
use runyard_leader::triggers::NoRun;
use runyard_state::entity::{CheckOutcome, RunTrigger, TriggerEvent, TriggerSource};
use runyard_support::wall_ms;

use super::delays::StatusTarget;
use super::files::PipelineFile;
use super::pass::{Failure, Poll, reason_of};
use super::submit::RunRequest;
use crate::repositories::problem::Problem;

/// How soon a firing that must wait is tried again, even if the poll interval is longer.
const RETRY_AFTER_MS: u64 = 30_000;

/// One firing, which is to start one run.
pub(super) struct FiringRequest<'a> {
    pub(super) source: TriggerSource,
    pub(super) event: TriggerEvent,
    /// Names the firing in the repository's decisions.
    pub(super) label: String,
    pub(super) path: &'a str,
    pub(super) status_name: &'a str,
    pub(super) file: &'a PipelineFile,
    pub(super) params: &'a BTreeMap<String, String>,
    /// A warning for the run.
    pub(super) warning: Option<String>,
    /// Whether the firing is one of several that make up for an outage, and must run in order.
    pub(super) catches_up: bool,
}

impl Poll<'_> {
    /// Starts the firing's run, or records and returns why it starts none. Fails if the firing must
    /// be tried again.
    pub(super) async fn fire(
        &mut self,
        firing: &FiringRequest<'_>,
    ) -> Result<Option<String>, Problem> {
        let (git_ref, head) = self.recorded_default_head().ok_or_else(head_unavailable)?;
        let status = StatusTarget {
            file: firing.path.to_owned(),
            status_name: firing.status_name.to_owned(),
            commit: head.clone(),
        };

        let commit = match self.confirmed_head(&git_ref, &head).await {
            Ok(commit) => commit,
            Err(problem) => return Err(self.postpone(firing, status, problem)),
        };
        let no_run = match self.start_firing(firing, &git_ref, &commit).await {
            Ok(()) => {
                self.unblock_after_run(&firing.source, &git_ref, &head).await?;
                return Ok(None);
            }
            Err(Failure::Retry(problem)) => return Err(self.postpone(firing, status, problem)),
            Err(Failure::NoRun(no_run)) => no_run,
        };

        let reason = reason_of(&no_run);
        let decision = format!("{}: {reason}", firing.label);
        self.record_no_run(&git_ref, (&commit).into(), firing.path, &decision).await?;
        if matches!(no_run, NoRun::Reported(CheckOutcome::Failed(_))) {
            self.refuse_trigger(firing.source.clone(), status, reason).await?;
        }
        Ok(Some(reason.to_owned()))
    }

    /// Returns the recorded head of the default branch if this poll has seen it on the server. The
    /// mirror alone could release a commit that has long been replaced.
    async fn confirmed_head(&self, git_ref: &str, head: &str) -> Result<Commit, Problem> {
        if let Some(problem) = &self.stale_head_problem {
            return Err(problem.clone());
        }
        self.fetch_commit(git_ref, head).await?.ok_or_else(head_unavailable)
    }

    async fn start_firing(
        &mut self,
        firing: &FiringRequest<'_>,
        git_ref: &str,
        commit: &Commit,
    ) -> Result<(), Failure> {
        let file = firing.file.valid(firing.path).map_err(Failure::invalid)?;
        let warning = self.no_release_warning(git_ref, firing.path, &file.parsed.pipeline);
        let warning = warning.map(|warning| format!("{}; {}", warning.error, warning.remedy));

        let trigger = RunTrigger {
            repository: self.repository.name.clone(),
            file: firing.path.to_owned(),
            git_ref: git_ref.to_owned(),
            commit: commit.id.clone(),
            event: firing.event.clone(),
            status_name: firing.status_name.to_owned(),
            withheld_secrets: BTreeSet::new(),
            warnings: warning.into_iter().chain(firing.warning.clone()).collect(),
        };
        let branch = self.repository.default_branch.clone().unwrap_or_default();
        let params = firing.params;
        let request = RunRequest { trigger, commit, branch, file, params, trusted_commit: None };
        self.submit_with(request, firing.catches_up).await
    }

    /// Leaves the firing to a later poll, and returns `problem`.
    fn postpone(
        &mut self,
        firing: &FiringRequest<'_>,
        status: StatusTarget,
        problem: Problem,
    ) -> Problem {
        self.delay_trigger(firing.source.clone(), Some(status), &problem);
        self.poll_by(wall_ms() + RETRY_AFTER_MS);
        problem
    }

    /// Makes the next poll start at `at_ms`, in Unix milliseconds, at the latest.
    pub(super) fn poll_by(&mut self, at_ms: u64) {
        let earliest_ms = self.cache.next_firing_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms));
        self.cache.next_firing_ms = Some(earliest_ms);
    }
}

fn head_unavailable() -> Problem {
    Problem::transient("the head of the default branch is no longer available")
}
