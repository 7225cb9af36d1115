//! The parts of an evaluation's cache key that come from its `server:`.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::BlobStore;
use runyard_blobs::tree::ChunkSource as _;
use runyard_pipeline::named_files::{SOURCE_BYTES_MAX, find};
use runyard_pipeline::{EvaluationServer, Stage};
use runyard_proto::v1::CodeFile;
use runyard_state::entity::{ReleasedStage, Run};
use runyard_types::Digest;
use serde_json::json;

use crate::stage_spec::visible_params;

/// Returns the name of the server's counterpart of a component.
pub(super) fn component(name: &str) -> String {
    format!("{name} of the server")
}

/// Returns the files that the server's command, variables and parameters name or import. A change to
/// one makes a new revision even outside `code:`, so it must be evaluated.
pub(super) fn named_files(
    store: &BlobStore,
    run: &Run,
    released: Option<&ReleasedStage>,
    files: &[CodeFile],
    stage: &Stage,
) -> BTreeSet<String> {
    let mut texts = BTreeSet::from_iter(stage.env.values().cloned());
    texts.extend(stage.command().map(str::to_owned));
    if let Some(released) = released {
        let prefix = format!("{}RUNYARD_PARAM_", EvaluationServer::PREFIX);
        let params = released.env.values().flatten().filter(|(name, _)| name.starts_with(&prefix));
        texts.extend(params.map(|(_, value)| value.clone()));
    } else {
        texts.extend(visible_params(run, stage).into_values());
    }

    let source = store.chunk_source(&run.project);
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

/// Returns the components for how one replica runs. Their number, the rollout and the gateway do not
/// affect an evaluation.
pub(super) fn settings(evaluation: &Stage) -> Vec<(String, String)> {
    let Some(server) = &evaluation.server else { return Vec::new() };
    let stage = &server.stage;
    let Some(deploy) = stage.deploy() else { return Vec::new() };

    let options = &deploy.options;
    let replaced =
        Vec::from_iter(stage.inputs.iter().filter(|(_, it)| server.replaces(&it.source)));
    let settings = [
        ("the command", json!([deploy.run, stage.shell])),
        ("the Python environment", json!(stage.python)),
        ("the secrets", json!(stage.secrets)),
        ("the resources", json!(stage.resources)),
        ("the name", json!([deploy.name, deploy.model.name])),
        ("`port` or `protocol`", json!([deploy.port, deploy.protocol])),
        (
            "`ready`",
            json!([
                deploy.ready.path,
                deploy.ready.warm_up,
                options.ready_check,
                options.health_service
            ]),
        ),
        ("the model inputs", json!(replaced)),
    ];
    let model_dir = stage.model_dir().map(|dir| ("`model-dir`", json!(dir)));
    let entrypoint = stage.uses_entrypoint.then_some(("`entrypoint`", json!(true)));
    settings
        .into_iter()
        .chain(model_dir)
        .chain(entrypoint)
        .map(|(name, value)| (component(name), value.to_string()))
        .collect()
}
