//! Selects the stages of a run so that no model is promoted or deployed without its gates.

use std::collections::BTreeSet;

use runyard_types::StageName;

use crate::model::{ModelAt, ModelRef, Pipeline, SelectError, Selection, StageKind};

/// Like [`Pipeline::select`]. Unless `--only` lists the stages, a selected gate brings the gates that it
/// needs, directly or not, with their evaluations. So does a deploy stage of a model that no gate promotes.
/// A gate that promotes another model than the selected gates do is left out.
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

    // A gate before a training judges something else.
    let mut trainings = BTreeSet::new();
    let (mut aliases, mut candidates) = (BTreeSet::new(), BTreeSet::new());
    for stage in &pipeline.stages {
        let evaluated = stage.evaluates.iter().filter_map(|name| stage.inputs.get(name));
        trainings.extend(evaluated.filter_map(|input| input.source.stage()));
        if let StageKind::Gate(gate) = &stage.kind
            && let Some(promote) = &gate.promote
        {
            trainings.insert(&promote.stage);
            let at = ModelAt::Alias(promote.alias.clone());
            aliases.insert(ModelRef { name: promote.model.clone(), at });
            if selected.contains(&stage.name) {
                candidates.insert((&promote.stage, &promote.output));
            }
        }
    }

    // Stages are in topological order, so one reverse pass finds all of them.
    let mut awaited: BTreeSet<&StageName> = BTreeSet::new();
    for stage in pipeline.stages.iter().rev() {
        let (name, is_selected) = (&stage.name, selected.contains(&stage.name));
        let awaits_needs = if let StageKind::Gate(gate) = &stage.kind {
            let promoted = gate.promote.as_ref().map(|it| (&it.stage, &it.output));
            let counts =
                awaited.contains(name) && promoted.is_none_or(|it| candidates.contains(&it));
            if counts && !is_selected {
                selected.extend(gate.evaluations().chain([name]).cloned());
            }
            counts || is_selected
        } else if let Some(deploy) = stage.deploy() {
            // The model of a promoted alias has passed its gates.
            is_selected && !aliases.contains(&deploy.model)
        } else {
            awaited.contains(name) && !trainings.contains(name)
        };
        if awaits_needs {
            awaited.extend(&stage.needs);
        }
    }
    Ok(selected)
}
