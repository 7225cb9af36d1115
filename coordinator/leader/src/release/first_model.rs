//! Tells a first model, which only a gate's bounds judge, from a baseline whose name is wrong.

use runyard_pipeline::{Gate, Pipeline, Source, Stage, StageKind};
use runyard_state::State;
use runyard_state::entity::promoted_alias;
use runyard_types::ProjectName;

/// Checks that the gate's baseline is missing only if its model would be the first under its alias.
///
/// # Errors
/// Fails with the reason if the model would replace another one without a comparison.
pub fn check_first_model(
    state: &State,
    project: &ProjectName,
    pipeline: &Pipeline,
    gate: &Gate,
) -> Result<(), String> {
    let Some(baseline) = gate.against.as_ref().map(|against| &against.model) else { return Ok(()) };
    let promoting = pipeline.stages.iter().filter(|stage| promotes_model_of(pipeline, stage, gate));
    let aliases: Vec<_> = promoting.filter_map(promoted_alias).collect();
    if state.model_at(project, baseline).is_some() || aliases.contains(baseline) {
        return Ok(());
    }

    match aliases.iter().find(|alias| state.model_at(project, alias).is_some()) {
        None => Ok(()),
        Some(alias) => Err(format!(
            "{baseline} does not exist, so the model would replace {alias} without a comparison; write \
             `against: {alias}`, or create {baseline} with `runyard models alias`"
        )),
    }
}

/// Returns whether `stage` is the promoting `gate`, or else promotes a model that `gate` judges.
fn promotes_model_of(pipeline: &Pipeline, stage: &Stage, gate: &Gate) -> bool {
    let StageKind::Gate(other) = &stage.kind else { return false };
    let Some(promote) = &other.promote else { return false };
    if let Some(own) = &gate.promote {
        return own == promote;
    }

    let evaluation = pipeline.stage(gate.results.as_str());
    evaluation.into_iter().flat_map(|it| it.inputs.values()).any(|input| {
        matches!(&input.source, Source::Output { stage, output } | Source::BestTrial { stage, output }
            if *stage == promote.stage && *output == promote.output)
    })
}
