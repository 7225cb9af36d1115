//! Decides which tasks use the stage cache.

use runyard_pipeline::Stage;
use runyard_state::State;
use runyard_state::entity::{Run, Task, TaskResult};
use runyard_types::TaskKey;

/// Returns whether the cache is consulted for a task.
pub fn is_consulted(state: &State, key: &TaskKey) -> bool {
    let run = key.run().and_then(|run| state.run(&key.project, run));
    run.is_some_and(|run| !run.no_cache && !run.repeats_evaluation(key))
        && state.tasks.get(key).is_some_and(|task| may_cache(state, task))
}

/// Returns whether a task's stage allows caching.
pub fn may_cache(state: &State, task: &Task) -> bool {
    let Some(run) = task.key.run().and_then(|run| state.run(&task.key.project, run)) else {
        return false;
    };
    run.definition_of(task).is_some_and(|stage| stage.cache)
}

/// Describes why a task of `stage` runs in spite of its `cached` result, if that is empty. Such a stage
/// exists for what it does elsewhere, which the cache cannot restore.
pub fn reason_to_rerun(run: &Run, stage: &Stage, cached: &TaskResult) -> Option<String> {
    // Nobody asked for the run that renews a pull request's verdict, so it repeats as little as it can.
    let is_renewal = run.policy.pull_request().is_some_and(|pull| pull.renews_unasked().is_some());
    let is_empty = cached.trees().next().is_none()
        && cached.metrics.is_empty()
        && cached.registry_use().is_none_or(|it| it.registered.is_empty() && it.drafts.is_empty());

    (stage.reruns_if_empty && is_empty && !is_renewal).then(|| {
        "it has no outputs, results or metrics to restore, and no `cache: true`".to_owned()
    })
}
