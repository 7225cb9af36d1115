//! Says what a pull request's verdict is about: the merge or a branch that is behind, and the current
//! champion or an earlier one.

use runyard_evaluation::gate::Remark;
use runyard_state::State;
use runyard_state::entity::{Run, RunState};

/// Why a verdict is outdated.
pub(super) const NEW_CHAMPION: &str = "the champion has changed";

/// Why a run's verdict no longer applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Staleness {
    /// The base branch has changed its gates.
    NewerGates,
    NewChampion,
    /// The run was to renew a verdict for a new champion, and was cancelled.
    NotRenewed,
}

/// Returns the remarks on a run, warnings first. There are none unless it is for a pull request.
pub(super) fn of(state: &State, run: &Run) -> Vec<Remark> {
    let Some(pull) = run.policy.pull_request() else { return Vec::new() };
    let base = &pull.base;
    let mut remarks = Vec::new();

    if state.is_verdict_outdated(run) || is_cancelled_renewal(run) {
        remarks.push(Remark::warning(
            NEW_CHAMPION,
            "The champion has changed, and all figures here are against the earlier one. Comment \
             `/runyard run` for a new verdict.",
        ));
    }

    let Some(position) = &pull.base_position else { return remarks };
    // An inherited verdict says for certain what this warning only suspects.
    let mut verdicts = state.tasks_of(run).filter_map(|task| task.gate.as_ref());
    let is_inherited = verdicts.any(|verdict| verdict.inherited_from().is_some());
    let unreleased = if is_inherited { None } else { position.unreleased.as_ref() };
    if let Some(changes) = unreleased.filter(|it| was_compared_with(state, run, &it.champion)) {
        remarks.push(Remark::warning(
            "its base differs from the champion",
            format!(
                "{base} has changes that the champion was not trained with ({}), as after a rejected \
                 or withdrawn release. The verdict covers them too, so the difference may come from \
                 {base} and not from this pull request.",
                changes.paths
            ),
        ));
    }

    if position.is_merged {
        let commit = position.commit.get(..12).unwrap_or(&position.commit);
        remarks.push(Remark::note(format!("Judged as merged into {base} at {commit}.")));
    } else if position.commits_behind > 0 {
        let (count, plural) = (position.commits_behind, position.commits_behind > 1);
        let consequence = if position.has_newer_gates {
            "which has changed its gates, so this run cannot pass the status"
        } else {
            "so a worse score or another difference from the champion may come from what it lacks"
        };
        remarks.push(Remark::warning(
            "behind its base",
            format!(
                "This branch is {count} commit{} behind {base}, {consequence}. Merge or rebase it, or \
                 remove `checkout: head` from `pull_request` on {base}.",
                if plural { "s" } else { "" }
            ),
        ));
    }
    remarks
}

/// Returns whether only a new champion asked for the run, and it was cancelled. A comment or a status
/// that was queued at its start may be sent after that.
fn is_cancelled_renewal(run: &Run) -> bool {
    run.state == RunState::Cancelled
        && run.policy.pull_request().is_some_and(|pull| pull.renews_unasked().is_some())
}

/// Returns why the run's verdict does not decide its status, if it no longer applies.
pub(super) fn staleness(state: &State, run: &Run) -> Option<Staleness> {
    let position = run.policy.pull_request()?.base_position.as_ref();
    if is_cancelled_renewal(run) {
        Some(Staleness::NotRenewed)
    } else if position.is_some_and(|position| position.has_newer_gates) {
        Some(Staleness::NewerGates)
    } else {
        state.is_verdict_outdated(run).then_some(Staleness::NewChampion)
    }
}

/// Returns whether a gate of the run compared with the model whose short digest is `champion`. The
/// base's own release may have replaced it while the run trained.
fn was_compared_with(state: &State, run: &Run, champion: &str) -> bool {
    let tasks =
        run.stages.keys().flat_map(|stage| state.stage_tasks(&run.project, &run.name, stage));
    tasks.filter_map(|task| task.gate.as_ref()?.champion).any(|root| root.short() == champion)
}
