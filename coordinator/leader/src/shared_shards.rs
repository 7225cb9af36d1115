//! Lets a shard wait for its *twin*: another run's task with the same content key. It stays unresolved
//! meanwhile, so it then finds the twin's result in the cache, or runs if there is none.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use runyard_pipeline::Stage;
use runyard_state::entity::{Run, Task, TaskResult};
use runyard_state::{StageRef, State};
use runyard_types::{Digest, TaskKey};

use crate::cache_use::{is_consulted, reason_to_rerun, stores_result};

/// The shards that are queued or running, or about to be queued, by content key.
#[derive(Debug)]
pub struct ShardsUnderway<'s>(BTreeMap<Digest, Vec<&'s Task>>);

impl<'s> ShardsUnderway<'s> {
    pub fn new(state: &'s State) -> Self {
        let mut shards = BTreeMap::<Digest, Vec<&Task>>::new();
        let keys = state.queued_tasks.iter().chain(state.active_tasks.iter());
        for task in keys.filter_map(|key| state.tasks.get(key)) {
            if let (Some(_), Some(content_key)) = (&task.shard, task.content_key) {
                shards.entry(content_key).or_default().push(task);
            }
        }
        Self(shards)
    }

    /// Returns the twin for which a shard should wait. Without one, the shard counts as underway.
    pub fn find_twin_or_add(
        &mut self,
        state: &State,
        (run, stage, task): (&Run, &Stage, &'s Task),
        content_key: Digest,
    ) -> Option<TaskKey> {
        let restores = is_consulted(state, &task.key)
            && reason_to_rerun(run, stage, &TaskResult::default()).is_none();
        let shards = self.0.entry(content_key).or_default();
        // With other resources or a lower priority, a twin may start much later, or never.
        let twin = shards.iter().find(|other| {
            restores
                && other.key.project == task.key.project
                && other.key.run() != task.key.run()
                && other.resources == task.resources
                && other.priority >= task.priority
                && stores_result(state, other)
        });
        let twin = twin.map(|twin| twin.key.clone());
        if twin.is_none() {
            shards.push(task);
        }
        twin
    }
}

/// The twins for which each stage waits. A new leader finds them again when it resolves the stage.
#[derive(Debug, Default)]
pub struct AwaitedShards(Mutex<BTreeMap<StageRef, Vec<TaskKey>>>);

impl AwaitedShards {
    pub fn set(&self, stage: StageRef, twins: Vec<TaskKey>) {
        self.lock().insert(stage, twins);
    }

    /// Returns a twin that is still underway, and forgets those that it finds finished.
    pub fn unfinished_twin(&self, state: &State, stage: &StageRef) -> Option<TaskKey> {
        let mut stages = self.lock();
        let twins = stages.get_mut(stage)?;
        let is_underway =
            |twin: &TaskKey| state.queued_tasks.contains(twin) || state.active_tasks.contains(twin);
        twins.truncate(twins.iter().rposition(is_underway).map_or(0, |last| last + 1));
        twins.last().cloned()
    }

    /// Forgets the stages that no longer wait.
    pub fn retain_waiting(&self, state: &State) {
        self.lock().retain(|stage, _| state.resolvable_stages.contains(stage));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<StageRef, Vec<TaskKey>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
