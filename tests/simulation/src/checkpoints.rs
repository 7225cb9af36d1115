//! Checks that the state records no checkpoint for an attempt after it has ended.

use std::collections::BTreeMap;

use runyard_state::State;
use runyard_types::{AttemptKey, TaskKey, TimestampMs};

/// The step and time of each checkpoint that attempts had saved when they ended.
#[derive(Debug, Default)]
pub(crate) struct FinalCheckpoints(BTreeMap<AttemptKey, Vec<(String, TimestampMs)>>);

impl FinalCheckpoints {
    /// Records the checkpoints of `attempt`, which has just ended.
    pub(crate) fn note(&mut self, state: &State, task: &TaskKey, attempt: &str) {
        let attempts = state.tasks.get(task).into_iter().flat_map(|task| &task.attempts);
        let mut keys = attempts.map(|one| AttemptKey { task: task.clone(), number: one.number });
        if let Some(key) = keys.find(|key| key.to_string() == attempt) {
            let saved = saved(state, &key);
            self.0.insert(key, saved);
        }
    }

    /// Checks that no attempt gained a checkpoint after it ended.
    pub(crate) fn check(&self, state: &State) -> Result<(), String> {
        for (key, then) in &self.0 {
            if let Some(new) = saved(state, key).iter().find(|one| !then.contains(one)) {
                return Err(format!("{key} has ended, and was given checkpoint {new:?} since"));
            }
        }
        Ok(())
    }
}

fn saved(state: &State, key: &AttemptKey) -> Vec<(String, TimestampMs)> {
    let attempt = state.attempt(key).map(|(_, attempt)| attempt);
    let saved = attempt.and_then(|one| one.checkpoints.as_ref()).map(|progress| &progress.saved);
    saved.into_iter().flatten().map(|one| (one.step.clone(), one.saved_at)).collect()
}
