//! Decides which alias a passed gate moves.

use runyard_pipeline::Gate;
use runyard_state::entity::Run;
use runyard_state::{Promotion, State};

/// Returns the promotion to perform if `gate` passes, or `None` if the gate has no `promote` or
/// the run may not promote.
pub fn gate_promotion(state: &State, run: &Run, gate: &Gate) -> Result<Option<Promotion>, String> {
    let (Some(promote), None) = (&gate.promote, &run.policy.no_promote) else { return Ok(None) };

    let producer = state
        .result_task(run, &promote.stage)
        .ok_or_else(|| format!("promote: stage {} has no result", promote.stage))?;
    let output = producer.result.outputs.get(promote.output.as_str()).ok_or_else(|| {
        format!("promote: {} did not produce output `{}`", producer.key, promote.output)
    })?;

    Ok(Some(Promotion {
        model: promote.model.clone(),
        alias: promote.alias.clone(),
        from: producer.key.clone(),
        root: output.root,
        changed_servers: Vec::new(),
    }))
}
