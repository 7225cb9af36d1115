//! Says what a retry would do for a gate that has not passed.

use runyard_state::State;
use runyard_state::entity::{GateDecision, Task};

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
