//! What left the state, put back for the length of one call.

use std::sync::{Arc, Mutex, PoisonError};

use runyard_state::State;
use runyard_state::entity::{Run, Task};

use crate::state_machine::StateView;

/// A finished run with its tasks, and replicas. Whoever asks for them need not know that the state may have let them go.
#[derive(Debug)]
pub struct ArchivedRunOverlay {
    run: Option<(Arc<Run>, Vec<Arc<Task>>)>,
    /// With all attempts that left, from the first one on.
    replicas: Vec<Task>,
    /// The newest view that it was put into.
    made: Mutex<Option<Arc<StateView>>>,
}

impl ArchivedRunOverlay {
    pub fn new(run: Option<(Arc<Run>, Vec<Arc<Task>>)>, replicas: Vec<Task>) -> Self {
        Self { run, replicas, made: Mutex::default() }
    }

    /// The view, with what it lacks.
    pub(crate) fn on(&self, view: Arc<StateView>) -> Arc<StateView> {
        let run = self.run.as_ref();
        let run = run.filter(|(run, _)| view.state.run(&run.project, &run.name).is_none());
        if run.is_none() && self.replicas.is_empty() {
            return view;
        }
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(made) = made.as_ref().filter(|made| made.index == view.index) {
            return Arc::clone(made);
        }
        let mut state = State::clone(&view.state);
        if let Some((run, tasks)) = run {
            for task in tasks {
                state.tasks.insert_mut(task.key.clone(), Arc::clone(task));
            }
            state.runs.insert_mut((run.project.clone(), run.name.clone()), Arc::clone(run));
        }
        for past in &self.replicas {
            if let Some(whole) = whole(past, state.tasks.get(&past.key)) {
                state.tasks.insert_mut(past.key.clone(), Arc::new(whole));
            }
        }
        Arc::clone(made.insert(Arc::new(StateView { index: view.index, state: Arc::new(state) })))
    }
}

/// A replica with all its attempts. `None` where some left since the archive was read: then it is told without them.
fn whole(past: &Task, now: Option<&Arc<Task>>) -> Option<Task> {
    let Some(now) = now else { return Some(past.clone()) };
    let last = now.earlier.as_ref()?.attempts;
    let gone = past.attempts.iter().position(|attempt| attempt.number == last)?;
    let mut attempts = past.attempts[..=gone].to_vec();
    attempts.extend_from_slice(&now.attempts);
    Some(Task { attempts, earlier: None, ..Task::clone(now) })
}
