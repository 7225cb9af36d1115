//! Decides which tasks use the stage cache.

use runyard_state::State;
use runyard_state::entity::Task;
use runyard_types::TaskKey;

/// Returns whether the cache is consulted for a task.
pub fn is_consulted(state: &State, key: &TaskKey) -> bool {
    let run = key.run().and_then(|run| state.run(&key.project, run));
    run.is_some_and(|run| !run.no_cache)
        && state.tasks.get(key).is_some_and(|task| may_cache(state, task))
}

/// Returns whether a task's stage allows caching.
pub fn may_cache(state: &State, task: &Task) -> bool {
    let Some(run) = task.key.run().and_then(|run| state.run(&task.key.project, run)) else {
        return false;
    };
    run.definition_of(task).is_some_and(|stage| stage.cache)
}
