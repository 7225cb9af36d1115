//! Combines a baseline's released server with the current run's client.

use std::collections::BTreeMap;

use runyard_pipeline::{EvaluationServer, Source, Stage, with_server};
use runyard_state::entity::{Ancestor, ReleasedStage, ResolvedInput, ResolvedSource};
use runyard_types::TaskKey;

use super::{check_may_read, first_result, own_inputs, remaining_versions};
use crate::expressions::TaskEnv;
use crate::private_server::{client_task, server_input, server_variables};
use crate::release::RunInState;
use crate::stage_spec;

/// A released server in today's evaluation.
struct ReleasedServer {
    definition: Stage,
    variables: BTreeMap<String, String>,
    inputs: Vec<ResolvedInput>,
    versions: Vec<Ancestor>,
}

/// Returns today's `evaluation` with the server that `judged` tested, or else the one that `released`
/// deployed.
pub(super) fn with_released_server(
    (today, evaluation): (RunInState<'_>, &Stage),
    (released, judged): (RunInState<'_>, Option<&Stage>),
    gate: &TaskKey,
) -> Result<ReleasedStage, String> {
    let tested = judged.and_then(|stage| Some((stage, stage.deployed_server()?)));
    let ReleasedServer { definition, variables, mut inputs, versions } = match tested {
        Some((judged, server)) => tested_server((today, evaluation), (released, judged), server)?,
        None => deployed_server((today, evaluation), released)?,
    };

    let RunInState { state, run } = today;
    let first = first_result(today, evaluation)?;
    // The client's other inputs are resolved as they were for the candidate.
    let environment = Stage { inputs: BTreeMap::new(), ..evaluation.clone() };
    inputs.extend(own_inputs(&environment, &client_task(evaluation, first)));

    let mut env = BTreeMap::new();
    for task in state.stage_tasks(&run.project, &run.name, &evaluation.name) {
        let mut joint = TaskEnv { state, run, stage: evaluation, task }.variables()?;
        joint.extend(variables.clone());
        env.insert(task.matrix_label().to_owned(), joint);
    }
    Ok(ReleasedStage {
        gate: gate.clone(),
        definition,
        code_root: run.code_root,
        server_code_root: released.run.code_root,
        command: stage_spec::command(run, evaluation, first),
        params: stage_spec::task_params(run, evaluation, first),
        env,
        inputs,
        commit_variables: BTreeMap::new(),
        versions,
        pipeline_version: None,
    })
}

fn tested_server(
    (today, evaluation): (RunInState<'_>, &Stage),
    (released @ RunInState { state, run }, judged): (RunInState<'_>, &Stage),
    server: &EvaluationServer,
) -> Result<ReleasedServer, String> {
    let task = first_result(released, judged)?;
    let stage =
        &Stage { needs: judged.needs.clone(), ..without_withheld_secrets(today, &server.stage) };
    let mut own = Stage { secrets: stage.secrets.clone(), server: None, ..judged.clone() };
    own.inputs.retain(|name, _| judged.is_server_input(name.as_str()));
    check_may_read(today, released, &own)?;

    let mut inputs = own_inputs(&own, task);
    inputs.retain(|input| judged.is_server_input(&input.name));
    Ok(ReleasedServer {
        definition: with_server(evaluation, stage, &server.aliases)?,
        variables: server_variables(&TaskEnv { state, run, stage, task })?,
        versions: remaining_versions(released, &own, &inputs)?,
        inputs,
    })
}

/// Finds the server that `released` deployed.
fn deployed_server(
    (today, evaluation): (RunInState<'_>, &Stage),
    released @ RunInState { state, run }: RunInState<'_>,
) -> Result<ReleasedServer, String> {
    let found = evaluation.deployed_server().and_then(|server| {
        let name = &server.stage.deploy()?.name;
        Some((server, run.deploy_stages().find(|(_, deploy)| deploy.name == *name)?))
    });
    let (server, (stage, deploy)) =
        found.ok_or_else(|| format!("{} did not deploy this server", run.name))?;
    let task = first_result(released, stage)?;
    let stage = &without_withheld_secrets(today, stage);
    let mut own = stage.clone();
    own.inputs.retain(|_, input| !server.replaces(&input.source));
    check_may_read(today, released, &own)?;

    let mut inputs = Vec::from_iter(own_inputs(&own, task).into_iter().map(server_input));
    let mut versions = remaining_versions(released, &own, &inputs)?;
    if !server.aliases.contains(&deploy.model) {
        let base = state.deployment(&run.project, &deploy.name).and_then(|deployment| {
            let spec = &deployment.revision(task.revision?)?.spec;
            state.model(&run.project, &spec.model)?.version(spec.model_version)
        });
        let base = base.ok_or_else(|| format!("its version of {} is gone", deploy.model.name))?;
        versions.push(Ancestor::Model { name: deploy.model.name.clone(), version: base.number });
        inputs.push(ResolvedInput {
            name: EvaluationServer::MODEL_INPUT.to_owned(),
            declared_source: Source::Model(deploy.model.clone()).to_string(),
            source: ResolvedSource::Tree(base.root),
            workspace_path: None,
            matrix_dir: None,
            arch: None,
            warning: None,
        });
    }
    Ok(ReleasedServer {
        definition: with_server(evaluation, stage, &server.aliases)?,
        variables: server_variables(&TaskEnv { state, run, stage, task })?,
        inputs,
        versions,
    })
}

/// Removes the secrets that are withheld from the current run, as in a pull request.
fn without_withheld_secrets(today: RunInState<'_>, stage: &Stage) -> Stage {
    let mut stage = stage.clone();
    if let Some(trigger) = &today.run.policy.trigger {
        stage.secrets.retain(|name| !trigger.withheld_secrets.contains(name));
    }
    stage
}

#[cfg(test)]
mod tests;
