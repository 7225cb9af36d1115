//! The task of a stage with `server:` has the inputs and variables of both its client and its
//! server. This module adds those of the server, and separates the two sets again.

use std::borrow::Cow;
use std::collections::BTreeMap;

use runyard_pipeline::{EvaluationServer, Stage, param_variable};
use runyard_state::State;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run, Task};
use runyard_types::Digest;

use crate::expressions::TaskEnv;
use crate::preparation::commit_variables;
use crate::stage_spec::visible_params;

const PREFIX: &str = EvaluationServer::PREFIX;

/// The warning of an evaluation whose result has `has_unopened_model`.
pub const UNOPENED_MODEL_WARNING: &str = "the server opened no file of the model, so the scores may \
    be those of another model; make the server load it from $RUNYARD_MODEL or from its `model-dir`";

/// Returns the variables that the server of a deploy stage gets from its run.
pub(crate) fn replica_variables(env: &TaskEnv<'_>) -> Result<BTreeMap<String, String>, String> {
    let mut variables = env.variables()?;
    let params = visible_params(env.run, env.stage).into_iter();
    variables.extend(params.map(|(name, value)| (param_variable(&name), value)));
    variables.extend(commit_variables(env.state, env.run, env.stage));
    Ok(variables)
}

/// Returns a task's declared variables, with all those of its server if it has one.
///
/// # Errors
/// Fails if a variable cannot be evaluated.
pub fn joint_variables(env: &TaskEnv<'_>) -> Result<BTreeMap<String, String>, String> {
    // A released evaluation's variables already include its server's.
    if env.run.released_stage(env.task).is_some() {
        return env.variables();
    }
    let mut variables = own_variables(env)?;
    if let Some(server) = env.stage.deployed_server() {
        // The evaluation's built-in stages have pinned the server's inputs.
        let stage = &Stage { needs: env.stage.needs.clone(), ..server.stage.clone() };
        variables.extend(server_variables(&TaskEnv { stage, ..*env })?);
    }
    Ok(variables)
}

/// Returns a task's declared variables, with those of its inline server.
pub(crate) fn own_variables(env: &TaskEnv<'_>) -> Result<BTreeMap<String, String>, String> {
    let mut variables = env.variables()?;
    if let Some(server) = env.stage.inline_server() {
        // The server's expressions have the scope of its client, such as a trial's values.
        let stage = &Stage { env: server.env.clone(), ..env.stage.clone() };
        variables.extend(with_prefix(TaskEnv { stage, ..*env }.variables()?));
    }
    Ok(variables)
}

fn with_prefix(variables: BTreeMap<String, String>) -> BTreeMap<String, String> {
    variables.into_iter().map(|(name, value)| (format!("{PREFIX}{name}"), value)).collect()
}

/// Returns the variables of a deploy stage under the names that they have in an evaluation's task.
pub(crate) fn server_variables(env: &TaskEnv<'_>) -> Result<BTreeMap<String, String>, String> {
    replica_variables(env).map(with_prefix)
}

/// Gives an input of a deploy stage the name that it has in an evaluation's task.
pub fn server_input(input: ResolvedInput) -> ResolvedInput {
    ResolvedInput { name: format!("{PREFIX}{}", input.name), ..input }
}

/// Checks that the run's evaluations tested the server of `stage` with `root` as its base model. They
/// pin that alias at submission, but a deploy stage reads it when it starts.
pub(crate) fn check_tested_base(
    state: &State,
    run: &Run,
    stage: &Stage,
    root: Digest,
) -> Result<(), String> {
    for evaluation in run.upstream(stage) {
        if evaluation.deployed_server().is_some_and(|server| server.stage.name == stage.name)
            && let Some(task) = state.stage_tasks(&run.project, &run.name, &evaluation.name).next()
            && let Some(base) =
                task.inputs.iter().find(|it| it.name == EvaluationServer::MODEL_INPUT)
            && base.source != ResolvedSource::Tree(root)
        {
            return Err(format!(
                "{} is not the version with which {} tested this server; start a new run",
                base.declared_source, evaluation.name
            ));
        }
    }
    Ok(())
}

/// Returns `task` without what belongs to the server of its `stage`.
pub(crate) fn client_task<'a>(stage: &Stage, task: &'a Task) -> Cow<'a, Task> {
    let Some(server) = &stage.server else { return Cow::Borrowed(task) };
    let mut env = (*task.env).clone();
    env.retain(|name, _| !name.starts_with(PREFIX));

    let mut client = Task { env: env.into(), ..task.clone() };
    client.inputs.retain(|input| !stage.is_server_input(&input.name));
    client.resources.memory = server.client_resources.memory;
    Cow::Owned(client)
}

/// Returns the model of an evaluation's server, and its inputs as the deploy stage names them. `inputs`
/// are those of the evaluation's task.
pub(crate) fn server_inputs(
    evaluation: &Stage,
    inputs: &[ResolvedInput],
) -> Option<(Digest, Vec<ResolvedInput>)> {
    let server = evaluation.deployed_server()?;
    let input = |name: &str| inputs.iter().find(|input| input.name == name);
    let evaluated = input(evaluation.evaluates.first()?.as_str())?;
    let model = input(EvaluationServer::MODEL_INPUT).unwrap_or(evaluated);
    let ResolvedSource::Tree(model_root) = model.source else { return None };

    let mut own = own_inputs(inputs);
    for (name, input) in server.stage.inputs.iter().filter(|(_, it)| server.replaces(&it.source)) {
        let (name, workspace_path) = (name.to_string(), input.at.clone());
        own.push(ResolvedInput { name, workspace_path, ..evaluated.clone() });
    }
    Some((model_root, own))
}

fn own_name(name: &str) -> Option<String> {
    name.strip_prefix(PREFIX).map(str::to_owned)
}

fn own_inputs(inputs: &[ResolvedInput]) -> Vec<ResolvedInput> {
    let renamed = |input: &ResolvedInput| {
        Some(ResolvedInput { name: own_name(&input.name)?, ..input.clone() })
    };
    inputs.iter().filter_map(renamed).collect()
}

/// Returns `task` with only its server's variables and inputs, as its definition names them. The
/// evaluated model is not among them, nor is an input that an inline server shares with its client.
pub(crate) fn server_task(task: &Task) -> Task {
    let env = task.env.iter().filter_map(|(name, value)| Some((own_name(name)?, value.clone())));
    Task { env: BTreeMap::from_iter(env).into(), inputs: own_inputs(&task.inputs), ..task.clone() }
}
