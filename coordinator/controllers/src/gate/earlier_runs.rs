//! Finds and loads the runs with which a gate's report compares its own: the champion's, and those
//! of a pull request's base branch.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_history::lookup::load_archived;
use runyard_leader::release::RunInState;
use runyard_pipeline::{Gate, StageKind};
use runyard_state::State;
use runyard_state::entity::{GateOutcome, PullRequestOrigin, Run};
use runyard_types::{RunName, StageName};
use tonic::{Code, Status};

use crate::context::ControllerContext;

/// Maximum number of a base branch's runs that are searched for a verdict.
const BASE_RUNS_MAX: usize = 10;

/// A run, which may come from the archive.
#[derive(Clone)]
pub(super) struct LoadedRun {
    pub(super) state: Arc<State>,
    pub(super) run: Arc<Run>,
}

impl LoadedRun {
    pub(super) fn in_state(&self) -> RunInState<'_> {
        RunInState { state: &self.state, run: &self.run }
    }

    /// Returns the definition of the gate with this name, if the run has one.
    pub(super) fn gate(&self, stage: &StageName) -> Option<&Gate> {
        match &self.run.pipeline.stage(stage.as_str())?.kind {
            StageKind::Gate(gate) => Some(gate),
            _ => None,
        }
    }

    pub(super) fn verdict(&self, stage: &StageName) -> Option<&GateOutcome> {
        self.state.result_task(&self.run, stage)?.gate.as_deref()
    }

    /// Loads another run of the project. Returns `None` if it is deleted or lost.
    ///
    /// # Errors
    /// Fails for a pull request while the archive cannot be read, because its status depends on
    /// the answer. No other run waits for its report.
    pub(super) async fn load_other(
        &self,
        ctx: &ControllerContext,
        name: &RunName,
    ) -> Result<Option<Self>, Status> {
        match self.load_required(ctx, name).await {
            Err(_) if self.run.policy.pull_request().is_none() => Ok(None),
            loaded => loaded,
        }
    }

    /// Like [`Self::load_other`], but fails for every run while the archive cannot be read.
    pub(super) async fn load_required(
        &self,
        ctx: &ControllerContext,
        name: &RunName,
    ) -> Result<Option<Self>, Status> {
        let project = &self.run.project;
        let state = if self.state.is_archived(project, name) {
            match load_archived(&ctx.history_context(), project.as_str(), &name.to_string()).await {
                Ok(replicated) => Arc::clone(&replicated.local_view().state),
                Err(status) if matches!(status.code(), Code::NotFound | Code::DataLoss) => {
                    return Ok(None);
                }
                Err(status) => return Err(status),
            }
        } else {
            Arc::clone(&self.state)
        };

        let run = state.run(project, name).cloned();
        Ok(run.map(|run| Self { state, run }))
    }
}

/// Returns the runs whose test may be compared with that of `run`, the most suitable first.
///
/// For a pull request, these are the runs of its base branch, because the champion's test may
/// predate a change that is already merged. The newest commit that the pull request contains comes
/// first, so that a branch which is behind does not seem to undo its base's changes.
pub(super) fn runs_with_earlier_tests(
    state: &State,
    run: &Run,
    gate: &Gate,
    promoting_run: Option<&RunName>,
) -> Vec<RunName> {
    // Another pipeline has another test.
    let promoting_run =
        promoting_run.filter(|name| name.pipeline == run.name.pipeline && **name != run.name);
    let Some(pull) = run.policy.pull_request() else {
        return promoting_run.into_iter().cloned().collect();
    };

    // The ancestry of a merged pull request includes that of its base.
    let is_contained = |commit: &str| run.git.commit == commit || run.git.ancestry.contains(commit);
    let mut runs = Vec::from_iter(base_runs(state, run, pull, gate));
    runs.sort_by_key(|(name, commit)| (is_contained(commit), name.number));

    let newest = runs.into_iter().rev().take(BASE_RUNS_MAX).map(|(name, _)| name);
    newest.chain(promoting_run).cloned().collect()
}

/// Returns the commit of each run of the base branch. The records of releases stand in for the
/// runs that are archived.
fn base_runs<'a>(
    state: &'a State,
    run: &Run,
    pull: &PullRequestOrigin,
    gate: &Gate,
) -> BTreeMap<&'a RunName, &'a str> {
    let mut runs = BTreeMap::new();
    let Some(trigger) = &run.policy.trigger else { return runs };
    let base_ref = format!("refs/heads/{}", pull.base);

    for other in state.runs.values().filter(|other| other.project == run.project) {
        // A user's run may have other parameters, which could hide a change to the test.
        let is_of_base = other.policy.automatic_trigger().is_some_and(|other| {
            other.repository == trigger.repository
                && other.file == trigger.file
                && other.git_ref == base_ref
        });
        if is_of_base && other.policy.pull_request().is_none() {
            runs.insert(&other.name, other.git.commit.as_str());
        }
    }

    let is_archived = |name: &RunName| {
        name.pipeline == run.name.pipeline && state.is_archived(&run.project, name)
    };
    let releases =
        gate.promote.iter().flat_map(|promote| state.releases_of(&run.project, &promote.model));
    let releases = releases.filter_map(|release| Some((release.run.as_ref()?, &release.commit)));
    let repository = state.repository(&run.project, &trigger.repository);
    let newest = repository.into_iter().flat_map(|it| it.newest_release_runs.values());
    for (name, commit) in releases.chain(newest.map(|(name, commit)| (name, commit))) {
        if is_archived(name) {
            runs.insert(name, commit.as_str());
        }
    }
    runs
}
