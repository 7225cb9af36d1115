//! Overlays archived runs and replicas onto state views for the duration of one request.

use std::sync::{Arc, Mutex, PoisonError};

use runyard_state::State;
use runyard_state::entity::{Run, Task};

use crate::state_machine::StateView;

/// A finished run with its tasks, and replicas, to add to views. Readers then need not know whether
/// these have been archived.
#[derive(Debug)]
pub struct ArchivedRunOverlay {
    run: Option<(Arc<Run>, Vec<Arc<Task>>)>,
    /// Replicas with all of their archived attempts, from the first one on.
    replicas: Vec<Task>,
    /// Cache of the last view that the overlay was applied to.
    cached_view: Mutex<Option<Arc<StateView>>>,
}

impl ArchivedRunOverlay {
    pub fn new(run: Option<(Arc<Run>, Vec<Arc<Task>>)>, replicas: Vec<Task>) -> Self {
        Self { run, replicas, cached_view: Mutex::default() }
    }

    /// Returns `view` with the missing run and replicas added.
    pub(crate) fn apply_to(&self, view: Arc<StateView>) -> Arc<StateView> {
        let run = self.run.as_ref();
        let run = run.filter(|(run, _)| view.state.run(&run.project, &run.name).is_none());
        if run.is_none() && self.replicas.is_empty() {
            return view;
        }

        let mut cached_view = self.cached_view.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached_view) =
            cached_view.as_ref().filter(|cached_view| cached_view.index == view.index)
        {
            return Arc::clone(cached_view);
        }

        let mut state = State::clone(&view.state);
        if let Some((run, tasks)) = run {
            for task in tasks {
                state.tasks.insert_mut(task.key.clone(), Arc::clone(task));
            }
            state.runs.insert_mut((run.project.clone(), run.name.clone()), Arc::clone(run));
        }
        for archived in &self.replicas {
            if let Some(merged) = merge_attempts(archived, state.tasks.get(&archived.key)) {
                state.tasks.insert_mut(archived.key.clone(), Arc::new(merged));
            }
        }

        Arc::clone(
            cached_view.insert(Arc::new(StateView { index: view.index, state: Arc::new(state) })),
        )
    }
}

/// Merges a replica's archived and current attempts. Returns `None` if more attempts were archived
/// since the archive was read; the replica is then shown without its archived attempts.
fn merge_attempts(archived: &Task, current: Option<&Arc<Task>>) -> Option<Task> {
    let Some(current) = current else { return Some(archived.clone()) };
    let last_archived = current.archived_attempts.as_ref()?.last_attempt;
    let last_index =
        archived.attempts.iter().position(|attempt| attempt.number == last_archived)?;
    let mut attempts = archived.attempts[..=last_index].to_vec();
    attempts.extend_from_slice(&current.attempts);
    Some(Task { attempts, archived_attempts: None, ..Task::clone(current) })
}
