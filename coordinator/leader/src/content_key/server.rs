//! The parts of a stage's cache key that come from its `server:`.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::BlobStore;
use runyard_blobs::tree::ChunkSource as _;
use runyard_pipeline::named_files::{SOURCE_BYTES_MAX, find};
use runyard_pipeline::{Distribution, EvaluationServer, Listener, Stage};
use runyard_proto::v1::CodeFile;
use runyard_state::entity::{ReleasedStage, Run};
use runyard_types::{Digest, ProjectName};
use serde_json::json;

use crate::stage_spec::visible_params;

/// Returns the name of the server's counterpart of a component.
pub(super) fn component(name: &str) -> String {
    format!("{name} of the server")
}

/// Returns the values of the server's `env` among a task's `variables`. A template in one can name
/// another file for each task.
pub fn server_values(client: &Stage, variables: &BTreeMap<String, String>) -> Vec<String> {
    let names = client.server.iter().flat_map(|server| server.stage.env.keys());
    let value = |name| variables.get(&format!("{}{name}", EvaluationServer::PREFIX)).cloned();
    names.filter_map(value).collect()
}

/// Returns the files that the server's command, variables and parameters name or import. A change to
/// one makes a new revision even outside `code:`, so it must be evaluated.
pub(super) fn named_files(
    store: &BlobStore,
    run: &Run,
    released: Option<&ReleasedStage>,
    files: &[CodeFile],
    client: &Stage,
    server_values: &[String],
) -> BTreeSet<String> {
    let mut params: Vec<String> = match (released, client.deployed_server()) {
        (Some(released), Some(_)) => {
            let prefix = format!("{}RUNYARD_PARAM_", EvaluationServer::PREFIX);
            let params =
                released.env.values().flatten().filter(|(name, _)| name.starts_with(&prefix));
            params.map(|(_, value)| value.clone()).collect()
        }
        (Some(released), None) => released.params.values().cloned().collect(),
        (None, Some(server)) => visible_params(run, &server.stage).into_values().collect(),
        (None, None) => visible_params(run, client).into_values().collect(),
    };
    params.extend_from_slice(server_values);
    files_named_by_server(store, &run.project, files, client, params)
}

/// Like `named_files`, where the server's parameters have the values `params`.
pub fn files_named_by_server(
    store: &BlobStore,
    project: &ProjectName,
    files: &[CodeFile],
    client: &Stage,
    params: Vec<String>,
) -> BTreeSet<String> {
    let Some(server) = &client.server else { return BTreeSet::new() };
    let mut texts: BTreeSet<String> = server.stage.env.values().cloned().chain(params).collect();
    texts.extend(server.stage.command().map(str::to_owned));
    if server.inline.is_some() {
        texts.extend(client.matrix.iter().flat_map(|it| it.axes.values().flatten()).cloned());
        for parameter in client.tune.iter().flat_map(|tune| &tune.parameters) {
            if let Distribution::Values { values, .. } = &parameter.distribution {
                texts.extend(values.iter().cloned());
            }
        }
    }

    let source = store.chunk_source(project);
    let read = |path: &str| -> Option<String> {
        let mut bytes: Vec<u8> = Vec::new();
        for id in &files.iter().find(|file| file.path == path)?.chunks {
            let chunk = Digest::parse(id).ok().and_then(|id| source.chunk(&id).ok())?;
            bytes.extend_from_slice(&chunk);
            if bytes.len() as u64 > SOURCE_BYTES_MAX {
                return None;
            }
        }
        Some(String::from_utf8_lossy(&bytes).into_owned())
    };
    let paths = BTreeSet::from_iter(files.iter().map(|file| file.path.as_str()));
    find(&Vec::from_iter(texts).join("\n"), &[], &paths, &read).files
}

/// Adds the digests of the server's files. A baseline's server has other files at the same paths.
pub(super) fn add_files(digests: &mut BTreeMap<String, String>, server: BTreeMap<String, String>) {
    for (path, digest) in server {
        digests.entry(path).or_default().extend([" server:", digest.as_str()]);
    }
}

/// Returns the components for how the server runs. A deployment's replicas, rollout and gateway do not
/// affect an evaluation.
pub(super) fn settings(client: &Stage) -> Vec<(String, String)> {
    let Some(server) = &client.server else { return Vec::new() };
    let Some(Listener { port, protocol, ready, ready_check, health_service }) = server.listener()
    else {
        return Vec::new();
    };
    // No `..`: a new key must be listed here, or be ignored for one of these reasons.
    #[rustfmt::skip]
    let Stage {
        shell, python, secrets, resources, inputs, uses_entrypoint,
        // These reach the key through `command()`, `model_dir()`, the task's variables and inputs, or the files.
        kind: _, run: _, model_places: _, env: _, image: _, commit_image: _, chosen_by: _, code: _,
        code_exclude: _, imported_files: _,
        // These do not change what a server answers.
        name: _, needs: _, condition: _, approval: _, priority: _,
        // A server cannot have these.
        evaluates: _, test: _, server: _, examples: _, overlap: _, outputs: _, nodes: _, launch: _,
        network: _, matrix: _, tune: _, seed: _, sibling: _, retry: _, timeout: _, cache: _,
        reruns_if_empty: _, from_run: _, args: _, if_false: _, results: _, lost_after: _, lease: _,
        checkpoint: _, idle: _, hang: _, preparation: _, shell_host: _, tracks_mlflow: _, quotes_commas: _,
        allowed: _, needs_single_run: _,
    } = &server.stage;

    let mut settings = vec![
        ("the command", json!([server.stage.command(), shell])),
        ("the Python environment", json!(python)),
        ("the secrets", json!(secrets)),
        ("`port` or `protocol`", json!([port, protocol])),
        ("`ready`", json!([ready.path, ready.warm_up, ready_check, health_service])),
    ];
    if let Some(deploy) = server.stage.deploy() {
        let replaced: Vec<_> =
            inputs.iter().filter(|(_, it)| server.replaces(&it.source)).collect();
        settings.extend([
            ("the resources", json!(resources)),
            ("the name", json!([deploy.name, deploy.model.name])),
            ("the model inputs", json!(replaced)),
        ]);
    }
    if let Some(inline) = &server.inline {
        settings.push(("the number of devices", json!(resources.gpu.count)));
        settings.push(("the inputs", json!(inline.inputs)));
    }
    settings.extend(server.stage.model_dir().map(|dir| ("`model-dir`", json!(dir))));
    settings.extend(uses_entrypoint.then_some(("`entrypoint`", json!(true))));
    settings.into_iter().map(|(name, value)| (component(name), value.to_string())).collect()
}
