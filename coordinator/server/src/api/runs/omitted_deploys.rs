//! Warns about a partial run that moves an alias without deploying it.

use runyard_pipeline::{Pipeline, Stage, StageKind};
use runyard_state::entity::promoted_alias;

/// Returns a warning for each gate in `partial` that moves an alias whose deploy stage is only in
/// `full`, the pipeline before stages were selected. A run that reaches only staging moves no alias.
pub(super) fn omitted_deploy_warnings(partial: &Pipeline, full: &Pipeline) -> Vec<String> {
    let moves_alias = |gate: &&Stage| {
        let alias = promoted_alias(gate);
        let deploys = full.stages.iter().filter(|stage| {
            partial.stage(stage.name.as_str()).is_some()
                && stage.deploy().is_some_and(|deploy| Some(&deploy.model) == alias.as_ref())
        });
        let mut deploys = deploys.peekable();
        deploys.peek().is_none() || !deploys.all(|stage| full.is_staging_for_production(stage))
    };
    let gates = partial.stages.iter().filter(moves_alias);
    gates.filter_map(|gate| warning(partial, full, gate)).collect()
}

fn warning(partial: &Pipeline, full: &Pipeline, gate: &Stage) -> Option<String> {
    let alias = promoted_alias(gate)?;
    let is_omitted = |stage: &&Stage| partial.stage(stage.name.as_str()).is_none();
    let names_alias =
        |stage: &&Stage| matches!(&stage.kind, StageKind::Deploy(deploy) if deploy.model == alias);

    let deploy = full.stages.iter().filter(names_alias).rfind(is_omitted)?;
    let path = full.stages_between(gate.name.as_str(), deploy.name.as_str()).unwrap_or_default();
    let first_omitted =
        full.stages.iter().filter(is_omitted).find(|stage| path.contains(&stage.name));

    Some(format!(
        "this run leaves out stage `{}`: if `{}` passes, {alias} moves for good and later runs are \
         compared with it, while that deployment keeps its model; use `--no-promote` to only test a \
         model, or deploy this one afterwards with `--from {}`",
        deploy.name,
        gate.name,
        first_omitted.unwrap_or(deploy).name
    ))
}
