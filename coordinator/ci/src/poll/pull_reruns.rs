//! Decides whether a pull request's head runs for the first time, runs again, or keeps its run.
//!
//! A *renewal* is a run that only a new champion asks for. The state cancels it before it trains.

use std::collections::BTreeMap;

use runyard_forge::PullRequest;
use runyard_state::State;
use runyard_state::entity::{
    self, CheckOutcome, PullRequestOrigin, Rerun, RerunCause, Run, TriggerEvent,
};
use runyard_types::FrozenText;
use runyard_types::RunName;

use super::pass::Poll;
use super::pull_start::depends_on_base;

/// The reason with which the runs of a closed pull request are cancelled.
pub(super) const CLOSED_REASON: &str = FrozenText::PullRequestClosed.as_str();
/// Maximum number of a repository's renewals that are at work at a time, or that one poll starts.
const RENEWALS_MAX: usize = 4;

/// What happens to one pipeline file of a pull request.
pub(super) enum NextStep {
    /// The check follows this run.
    Keep(RunName),
    /// A run starts if the triggers allow it. `None` for the head's first.
    Start(Option<Rerun>),
}

/// Returns whether `rerun` is a renewal.
pub(super) fn is_unasked(rerun: Option<&Rerun>) -> bool {
    rerun.is_some_and(|rerun| matches!(rerun.cause, RerunCause::NewChampion(_)))
}

fn is_in_progress(run: &Run) -> bool {
    !run.state.is_final() && run.cancelled.is_none()
}

impl Poll<'_> {
    /// Returns how many renewals this poll may start. One that waits for a person takes no slot.
    pub(super) fn renewals_allowed(&self) -> usize {
        let pulls = &self.repository.pull_requests;
        let at_work = self.unfinished_runs(|run, _| {
            let Some(origin) = run.policy.pull_request() else { return false };
            let mut compared = pulls.get(&origin.number).into_iter().flat_map(|it| &it.champions);
            origin.renews_unasked().is_some()
                && run.stages_awaiting_approval().next().is_none()
                && !compared.any(|compared| compared.run == run.name)
        });
        RENEWALS_MAX.saturating_sub(at_work.len())
    }

    /// Returns the files whose checks need another look although the pull request is unchanged, each
    /// with a text that identifies the occasion. An occasion counts once.
    pub(super) fn files_to_revisit(
        &self,
        pull: &PullRequest,
        recorded: &entity::PullRequest,
        base_commit: &str,
        renewals_left: &mut usize,
    ) -> BTreeMap<String, String> {
        let view = self.ctx.replicated.local_view();
        let mut revisits = BTreeMap::new();
        for (path, check) in recorded.checks.iter().filter(|(_, it)| it.commit == pull.head_commit)
        {
            let rerun = check.run().and_then(|run| self.due_rerun(&view.state, pull, path, run));
            let occasion = match (&check.outcome, &rerun) {
                (_, Some(rerun)) => format!("{rerun:?}"),
                (CheckOutcome::Failed(reason), None) if depends_on_base(reason) => {
                    base_commit.to_owned()
                }
                _ => continue,
            };
            if self.cache.pulls.revisited.get(&(pull.number, path.clone())) == Some(&occasion) {
                continue;
            }

            if is_unasked(rerun.as_ref()) {
                let Some(left) = renewals_left.checked_sub(1) else { continue };
                *renewals_left = left;
            }
            revisits.insert(path.clone(), occasion);
        }
        revisits
    }

    /// Decides on the file `path`. `request` is the ID of an unanswered `/runyard run` comment.
    pub(super) fn next_step(
        &self,
        pull: &PullRequest,
        recorded: &entity::PullRequest,
        path: &str,
        status_name: &str,
        request: Option<u64>,
    ) -> NextStep {
        let view = self.ctx.replicated.local_view();
        let check = recorded.checks.get(path).filter(|check| {
            // An interrupted poll may have started a run without recording the new base.
            let has_same_base =
                recorded.seen.base == pull.target_branch || check.status_name == status_name;
            check.commit == pull.head_commit && has_same_base
        });
        let followed = check.and_then(|check| check.run());
        let Some(run) = followed.or_else(|| self.started_run(pull, path, None)) else {
            return NextStep::Start(None);
        };

        let live_run = view.state.run(&self.repository.project, run);
        let with_cause = |cause| Some(Rerun { replaces: run.clone(), cause });
        let rerun = match (request, followed) {
            _ if live_run.is_some_and(|run| is_in_progress(run)) => None,
            (Some(comment), _) => with_cause(RerunCause::Comment(comment)),
            (None, None) => with_cause(RerunCause::NoVerdict),
            (None, Some(_)) => self.due_rerun(&view.state, pull, path, run),
        };
        match rerun.filter(|rerun| self.started_run(pull, path, Some(rerun)).is_none()) {
            Some(rerun) => NextStep::Start(Some(rerun)),
            None => NextStep::Keep(run.clone()),
        }
    }

    /// Returns the rerun that the check's `run` needs without a comment, unless it has had it. A fork
    /// gets no renewal: its results are not cached, so it would train.
    fn due_rerun(
        &self,
        state: &State,
        pull: &PullRequest,
        path: &str,
        run: &RunName,
    ) -> Option<Rerun> {
        let project = &self.repository.project;
        let live_run = state.run(project, run);
        let cancel_reason = live_run.and_then(|run| run.cancelled.as_ref());
        let cause = if cancel_reason
            .is_some_and(|reason| FrozenText::PullRequestClosed.is_in(reason))
        {
            RerunCause::NoVerdict
        } else if pull.fork_owner.is_some() || live_run.is_some_and(|run| !run.state.is_final()) {
            return None;
        } else {
            let recorded = self.repository.pull_requests.get(&pull.number)?;
            RerunCause::NewChampion(state.newer_champions(project, recorded, run)?)
        };

        let rerun = Rerun { replaces: run.clone(), cause };
        let is_new = self.started_run(pull, path, Some(&rerun)).is_none();
        is_new.then_some(rerun)
    }

    /// Returns the run that `rerun` has started or, without one, the head's newest run.
    fn started_run(
        &self,
        pull: &PullRequest,
        path: &str,
        rerun: Option<&Rerun>,
    ) -> Option<&RunName> {
        let (base, rerun) = (pull.target_branch.clone(), rerun.cloned());
        let event =
            TriggerEvent::PullRequest(PullRequestOrigin { base, rerun, ..Default::default() });
        self.repository.started.get(&event.dedup_key(path, &pull.head_ref, &pull.head_commit))
    }
}
