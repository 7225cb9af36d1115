//! Tells what a worker wrote from what it started with: its code, inputs and overlays.
//!
//! The *baseline* holds the versions of those files that could be mistaken for the worker's own. It is
//! in the worker's directory, so that it survives the agent.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use runyard_blobs::RelPath;
use runyard_proto::agent::WorkerSpec;
use runyard_runtime::workspace::Workspace;
use runyard_transport::task::blocking;

use super::sources::{self, FileSource, FileVersion, SourceKind};
use crate::fault::WorkerFailure;
use crate::state_dir::{AgentPaths, replace_file};
use crate::worker::WorkerHandle;
use crate::worker::snapshot::list_files;

const BASELINE_FILE: &str = "baseline";

type Baseline = BTreeMap<String, FileVersion>;

/// Records the baseline of a prepared worker. `earlier_changes`, which another shell made, count
/// as changed from the start, so that this shell keeps them too.
pub(in crate::worker) async fn record_baseline(
    paths: &AgentPaths,
    worker: &Arc<WorkerHandle>,
    earlier_changes: Vec<RelPath>,
) -> Result<(), WorkerFailure> {
    let spec = worker.spec();
    let has_sources =
        spec.shell_host.is_some() || !spec.outputs.is_empty() || !spec.results.is_empty();
    if !has_sources || !spec.preparation.is_empty() {
        return Ok(());
    }

    let (folder, workspace) = (worker.folder(paths), worker.workspace(paths));
    let recorded = blocking(move || save(&folder, &spec, &workspace, &earlier_changes)).await?;
    recorded.map_err(|error| WorkerFailure::system_error_from(&error))
}

pub(super) fn save(
    folder: &Path,
    spec: &WorkerSpec,
    workspace: &Workspace,
    earlier_changes: &[RelPath],
) -> std::io::Result<()> {
    let files = sources::list(spec, workspace).into_iter().flat_map(|source| source.files);
    let mut baseline: Baseline = files.map(|(path, version)| (path.to_string(), version)).collect();
    // What an earlier attempt wrote counts as written by this one.
    if spec.shell_host.is_none() {
        let restored = crate::checkpoints::restored_paths(folder, spec);
        baseline.retain(|path, _| !restored.contains(path));
    }
    for path in earlier_changes {
        if let Some(version) = baseline.get_mut(path.as_str()) {
            *version = FileVersion::EARLIER_CHANGE;
        }
    }

    if baseline.is_empty() {
        return Ok(());
    }
    replace_file(&folder.join(BASELINE_FILE), &serde_json::to_vec(&baseline)?)
}

/// Removes from `sources` the files that are as the worker found them, and notes a shell's deletions.
pub(super) fn remove_unchanged(folder: &Path, sources: &mut [FileSource]) {
    let saved = fs_err::read(folder.join(BASELINE_FILE)).unwrap_or_default();
    let baseline: Baseline = serde_json::from_slice(&saved).unwrap_or_default();

    for source in sources {
        if source.kind == SourceKind::Changes && !source.is_truncated {
            source.files.sort_by(|a, b| a.0.cmp(&b.0));
            let is_deleted = |path: &&String| {
                source.files.binary_search_by(|(file, _)| file.as_str().cmp(path.as_str())).is_err()
            };
            let (dropped, deleted): (Vec<&String>, Vec<&String>) = (baseline.keys())
                .filter(is_deleted)
                .partition(|path| baseline.get(*path) == Some(&FileVersion::EARLIER_CHANGE));
            if !dropped.is_empty() {
                source.drops_earlier_changes = true;
                let files = list_files(&dropped);
                source.notes.push(format!("dropped the earlier changes to the deleted {files}"));
            }
            if !deleted.is_empty() {
                source.notes.push(format!("the deletion of {} is not kept", list_files(&deleted)));
            }
        }
        source.files.retain(|(path, version)| baseline.get(path.as_str()) != Some(version));
    }
}
