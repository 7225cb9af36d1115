//! Describes the private server of a stage to its agent.

use runyard_pipeline::{InlineServer, Listener, Protocol, Stage};
use runyard_proto::agent as wire;
use runyard_state::entity::{ResolvedSource, Run, Task};

use super::{wire_input, wire_python};
use crate::private_server::{server_inputs, server_task};
use crate::reports::convert;
use crate::{model_places, routes, stage_spec, stored_pipelines};

/// Returns `None` if `client` has no server. `client_spec` describes its command.
pub(super) fn server_spec(
    run: &Run,
    client: &Stage,
    task: &Task,
    client_spec: &wire::WorkerSpec,
) -> Option<wire::EvaluationServer> {
    let server = client.server.as_ref()?;
    let Listener { port, protocol, ready, ready_check, health_service } = server.listener()?;
    let stage = &server.stage;
    // No `..`: a new key must be passed to the agent, or be ignored for one of these reasons.
    #[rustfmt::skip]
    let Stage {
        name, shell, uses_entrypoint, secrets, resources,
        // These arrive through `command()`, the task's variables and inputs, or the functions below.
        kind: _, run: _, env: _, image: _, commit_image: _, python: _, inputs: _, model_places: _,
        // These do not change how a server runs.
        needs: _, condition: _, approval: _, priority: _, chosen_by: _, code: _, code_exclude: _,
        imported_files: _,
        // A server cannot have these.
        evaluates: _, test: _, server: _, examples: _, overlap: _, outputs: _, nodes: _, launch: _,
        network: _, matrix: _, tune: _, seed: _, sibling: _, retry: _, timeout: _, cache: _,
        reruns_if_empty: _, from_run: _, args: _, if_false: _, results: _, lost_after: _, lease: _,
        checkpoint: _, idle: _, hang: _, preparation: _, shell_host: _, tracks_mlflow: _, quotes_commas: _,
        allowed: _, needs_single_run: _,
    } = stage;

    let own = server_task(task);
    let mut spec = wire::WorkerSpec {
        stage: name.to_string(),
        command: stage.command()?.to_owned(),
        pipeline_version: stored_pipelines::worker_version(stored_pipelines::server_version(
            run, task,
        )),
        shell: shell.clone().unwrap_or_default(),
        env: (*own.env).clone(),
        code_root: run.server_code_root_of(task).map(|root| root.to_string()).unwrap_or_default(),
        python: stage_spec::pinned_python_environment(stage, &own).as_ref().map(wire_python),
        image: own.image().map(ToString::to_string).unwrap_or_default(),
        uses_entrypoint: *uses_entrypoint,
        secrets: secrets.iter().map(ToString::to_string).collect(),
        resources: Some(convert::resources_message(resources)),
        ready_check: ready_check.as_ref().map(routes::ready_check),
        serve: Some(wire::Serve { port: port.map_or(0, u32::from), ..Default::default() }),
        ..Default::default()
    };
    let mut evaluated_root = String::new();
    if let Some(inline) = &server.inline {
        share_with_client(&mut spec, inline, resources.gpu.count, client_spec);
    } else {
        evaluated_root = add_deployed_model(&mut spec, client, task)?;
    }

    let probe = wire::RouteRevision {
        ready_path: ready.path,
        ready_within_ms: ready.within.0,
        grpc: protocol == Protocol::Grpc,
        health_service,
        checked_by_agent: ready_check.is_some(),
        ..Default::default()
    };
    Some(wire::EvaluationServer {
        spec: Some(Box::new(spec)),
        probe: Some(probe),
        warm_up_file: ready.warm_up.unwrap_or_default(),
        evaluated_root,
        has_own_devices: server.inline.is_some(),
    })
}

/// Gives an inline server its client's inputs and stage variables, and the last `device_count` of the
/// worker's devices.
fn share_with_client(
    spec: &mut wire::WorkerSpec,
    inline: &InlineServer,
    device_count: u32,
    client: &wire::WorkerSpec,
) {
    // A pipeline file cannot declare a variable with this prefix.
    let stage_variables = client.env.iter().filter(|(name, _)| name.starts_with("RUNYARD_"));
    spec.env.extend(stage_variables.map(|(name, value)| (name.clone(), value.clone())));
    spec.run.clone_from(&client.run);
    spec.stage.clone_from(&client.stage);

    let inputs = client.inputs.iter().filter(|input| inline.inputs.contains(input.name.as_str()));
    spec.inputs = inputs.cloned().collect();
    spec.model_places.clone_from(&client.model_places);

    let client_count = client.devices.len().saturating_sub(device_count as usize);
    spec.devices = client.devices.iter().skip(client_count).cloned().collect();
}

/// Gives a deploy stage's server its model and inputs, and returns the root of the evaluated model.
fn add_deployed_model(
    spec: &mut wire::WorkerSpec,
    evaluation: &Stage,
    task: &Task,
) -> Option<String> {
    let stage = &evaluation.deployed_server()?.stage;
    let (deploy, (model_root, inputs)) =
        stage.deploy().zip(server_inputs(evaluation, &task.inputs))?;
    let inputs = inputs.iter().map(|input| stage_spec::describe_input(stage, &spec.env, input));
    spec.inputs = inputs.filter_map(wire_input).collect();
    spec.model_places = model_places::of_server(evaluation, &task.inputs);

    // A candidate has no version or revision yet, and its cached result must serve as the champion's.
    let serve = spec.serve.as_mut()?;
    serve.deployment = deploy.name.to_string();
    serve.model = deploy.model.name.to_string();
    serve.model_root = model_root.to_string();

    let evaluated = evaluation.evaluates.first()?;
    let root = task.inputs.iter().find_map(|input| match input.source {
        ResolvedSource::Tree(root) if input.name == evaluated.as_str() => Some(root.to_string()),
        _ => None,
    });
    Some(root.unwrap_or_default())
}
