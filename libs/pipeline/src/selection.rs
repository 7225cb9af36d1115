//! Selects the stages of a run so that no gate promotes a model without the gates that it needs.

use std::collections::BTreeSet;

use runyard_types::StageName;

use crate::model::{Pipeline, SelectError, Selection, StageKind};

/// Like [`Pipeline::select`]. Unless `--only` lists the stages, a selected gate brings the gates that it
/// needs and that promote nothing, with their evaluations.
///
/// # Errors
/// Fails like [`Pipeline::select`].
pub fn select_with_gates(
    pipeline: &Pipeline,
    selection: &Selection,
) -> Result<BTreeSet<StageName>, SelectError> {
    let mut selected = pipeline.select(selection)?;
    if !selection.only.is_empty() {
        return Ok(selected);
    }

    // Stages are in topological order, so one reverse pass finds all of them.
    for stage in pipeline.stages.iter().rev() {
        if !matches!(stage.kind, StageKind::Gate(_)) || !selected.contains(&stage.name) {
            continue;
        }
        for need in stage.needs.iter().filter_map(|need| pipeline.stage(need.as_str())) {
            if let StageKind::Gate(gate) = &need.kind
                && gate.promote.is_none()
            {
                selected.extend(gate.evaluations().chain([&need.name]).cloned());
            }
        }
    }
    Ok(selected)
}
