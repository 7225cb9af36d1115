//! Warns about deploy stages that do not wait for the gate of the alias that they serve.

use std::collections::BTreeSet;

use runyard_pipeline::{ModelAt, ModelRef, Pipeline, Stage, StageKind};

/// Returns a warning for each deploy stage in `only` (all if it is empty) that names the alias of a
/// gate, but needs no gate that promotes to it.
pub(crate) fn ungated_deploy_warnings(pipeline: &Pipeline, only: &[String]) -> Vec<String> {
    let is_selected =
        |stage: &&Stage| only.is_empty() || only.iter().any(|name| name == stage.name.as_str());
    pipeline
        .stages
        .iter()
        .filter(is_selected)
        .filter_map(|stage| warning(pipeline, stage))
        .collect()
}

fn warning(pipeline: &Pipeline, stage: &Stage) -> Option<String> {
    let StageKind::Deploy(deploy) = &stage.kind else { return None };
    let (name, model) = (&stage.name, &deploy.model);
    let gate = &pipeline.stages.iter().find(|other| promotes_to(other, model))?.name;

    // Stages are in topological order, so one reverse pass visits all that the stage needs.
    let mut needed: BTreeSet<_> = stage.needs.iter().collect();
    for earlier in pipeline.stages.iter().rev() {
        if !needed.contains(&earlier.name) {
            continue;
        }
        if promotes_to(earlier, model) {
            return None;
        }
        needed.extend(&earlier.needs);
    }

    Some(format!(
        "stage `{name}` deploys {model} without waiting for `{gate}`, which promotes to that alias, \
         so it may serve the previous model; add `{gate}` to its `needs`"
    ))
}

fn promotes_to(stage: &Stage, model: &ModelRef) -> bool {
    let (StageKind::Gate(gate), ModelAt::Alias(alias)) = (&stage.kind, &model.at) else {
        return false;
    };
    gate.promote.as_ref().is_some_and(|target| target.model == model.name && target.alias == *alias)
}
