//! Checks the invariants of sweeps.
//!
//! A *confirmation* runs the best trial again with a fresh seed.

use runyard_types::Parent;

use crate::entity::{Sweep, Task, TaskState, Trial};
use crate::state::State;

/// Checks each sweep against its trials.
pub(crate) fn check_sweeps(state: &State, mut violated: impl FnMut(String)) {
    for task in state.tasks.values() {
        let is_tuned = state.run_and_tune_of(task).is_some();
        let is_sweep_or_trial =
            task.key.index.map_or(task.sweep().is_some(), |_| task.trial().is_some());
        if is_tuned != is_sweep_or_trial {
            violated(format!("task {} has the wrong role in its stage", task.key));
        }
        if let Some(fault) = task.sweep().and_then(|sweep| find_fault(state, task, sweep)) {
            violated(format!("sweep {} {fault}", task.key));
        }
    }
}

fn find_fault(state: &State, task: &Task, sweep: &Sweep) -> Option<&'static str> {
    let Parent::Stage { stage, .. } = &task.key.parent else { return None };
    let (run, tune) = state.run_and_tune_of(task)?;

    // The stage's first task is the sweep task itself.
    let trials = || state.stage_tasks(&run.project, &run.name, stage).skip(1);
    let confirmations = (Trial::FIRST_CONFIRMATION..).take(sweep.confirmations_created as usize);
    let numbers = (0..sweep.trials_created).chain(confirmations);
    let open_trials = || trials().filter(|trial| !trial.state.is_final());
    let is_stopping =
        |trial: &Task| trial.attempts.last().is_some_and(|attempt| attempt.stop.is_some());
    let best = state.result_task(run, stage);

    if !trials().filter_map(|trial| trial.key.index).eq(numbers) {
        Some("has lost or doubled a trial")
    } else if sweep.trials_created > sweep.trials_max {
        Some("has more trials than its limit")
    } else if open_trials().count() > tune.parallel as usize {
        Some("has more open trials than `parallel`")
    } else if task.state.is_final() && open_trials().any(|trial| !is_stopping(trial)) {
        Some("has ended, but a trial goes on")
    } else if (task.state == TaskState::Succeeded) != best.is_some() {
        Some("must have a best trial if and only if it has succeeded")
    } else if best.is_some_and(|best| best.state != TaskState::Succeeded) {
        Some("was won by a trial that did not succeed")
    } else if !task.attempts.is_empty() {
        Some("ran on a worker")
    } else {
        None
    }
}
