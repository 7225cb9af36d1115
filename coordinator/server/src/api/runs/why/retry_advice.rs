//! Says what a retry would do for a gate that has not passed, or for a task that may lack data.

use runyard_pipeline::{DatasetAt, Source};
use runyard_state::State;
use runyard_state::entity::{GateDecision, Task, TaskState};

/// Returns a line that starts with a line break, if a retry can change the gate's decision.
pub(super) fn describe(state: &State, task: &Task) -> Option<String> {
    let (run, outcome) = (task.key.run()?, task.gate.as_ref()?);
    let stages = state.evaluations_to_repeat(task);
    if stages.is_empty() {
        let is_refused = outcome.decision == GateDecision::Refused;
        return is_refused.then(|| format!("\n`runyard retry {run}` asks again"));
    }

    let stages = Vec::from_iter(stages.iter().map(ToString::to_string)).join(" and ");
    let cancel = if task.state.is_final() {
        String::new()
    } else {
        format!("after `runyard cancel {run}`, ")
    };
    Some(format!(
        "\n{stages} had error rows; {cancel}`runyard retry {run}` evaluates again, without the cache"
    ))
}

/// Returns a line that starts with a line break, if the task failed before it was queued and needs
/// certain files of a dataset whose version the run has fixed.
pub(super) fn describe_kept_datasets(state: &State, task: &Task) -> Option<String> {
    let run = state.run(&task.key.project, task.key.run()?)?;
    let stage = run.definition_of(task)?;
    if task.state != TaskState::Failed || !task.attempts.is_empty() || !task.inputs.is_empty() {
        return None;
    }

    let inputs = stage.inputs.values().chain(stage.preparation.iter().map(|it| &it.input));
    let versions = inputs.filter(|it| !it.include.is_empty() && !it.optional).filter_map(|input| {
        let Source::Dataset(dataset) = &input.source else { return None };
        let pin = run.pin_for(&stage.name, &input.source)?;
        (!matches!(dataset.at, DatasetAt::Version(_)))
            .then(|| format!("{}@{}", dataset.name, pin.number))
    });
    let versions = versions.reduce(|first, second| format!("{first} and {second}"))?;
    Some(format!("\na retry would read {versions} again; data that came later needs a new run"))
}
