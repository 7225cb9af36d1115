//! Reads the result of the ad hoc run that a stage names under `from-run:`.

use runyard_blobs::BlobStore;
use runyard_leader::content_key::list_snapshot_files;
use runyard_leader::from_run::{AdhocTask, OutputSource, WantedWork, select_written_files};
use runyard_pipeline::{Output, Stage};
use runyard_proto::unkept_notice;
use runyard_proto::v1::CodeFile;
use runyard_stage_cache::StageCacheEntry;
use runyard_state::State;
use runyard_state::entity::{OutputRoot, Run, TaskResult};
use runyard_types::RunName;

use super::lookup::list_changes;

/// Returns the result of the ad hoc run `name`, with the outputs that `wanted` declares. A plan gives
/// the `planned` files of its snapshot, which is not uploaded.
///
/// # Errors
/// Returns why that result is not the wanted one.
pub(super) fn find(
    store: &BlobStore,
    state: &State,
    name: &RunName,
    wanted: WantedWork<'_>,
    planned: Option<&[CodeFile]>,
) -> Result<StageCacheEntry, String> {
    let WantedWork { run, stage, .. } = wanted;
    let adhoc = AdhocTask::find(state, run, name)?;
    let files_of = |run: &Run| {
        let files = run.code_root.map(|root| list_snapshot_files(store, &run.project, root));
        files.unwrap_or(Ok(Vec::new())).map_err(|_| "its code is no longer stored")
    };
    let own_snapshot = files_of(adhoc.run)?;
    let snapshot = planned.map_or_else(|| files_of(run), |files| Ok(files.to_vec()))?;

    let list_tree = |root| list_snapshot_files(store, &run.project, root).ok();
    let changes = adhoc.differences(wanted, &snapshot, &own_snapshot, &list_tree);
    if !changes.is_empty() {
        return Err(format!("changed: {}", list_changes(changes.iter(), changes.len())));
    }
    if !adhoc.is_trusted_by((state, run, stage), &snapshot, &own_snapshot) {
        return Err(
            "it had unmerged code or fewer rights, and a version is made from it".to_owned()
        );
    }

    let mut result = TaskResult::clone(&adhoc.task.result);
    result.warning = unkept_notice::remove(&result.warning).unwrap_or(result.warning);
    result.outputs.clear();
    for (name, output) in &stage.outputs {
        result.outputs.insert(name.to_string(), output_tree(store, state, &adhoc, stage, output)?);
    }
    Ok(StageCacheEntry::new(state, (adhoc.run, adhoc.task, adhoc.attempt), result))
}

/// Returns the tree of `output`. It may store that tree's directories, but copies no file.
fn output_tree(
    store: &BlobStore,
    state: &State,
    adhoc: &AdhocTask<'_>,
    stage: &Stage,
    output: &Output,
) -> Result<OutputRoot, String> {
    const GONE: &str = "its files are no longer stored";
    let (project, kind) = (&adhoc.run.project, output.kind.clone());
    let tree = match adhoc.source_of(state, output)? {
        OutputSource::Tree(tree) => OutputRoot { kind, ..tree.clone() },
        OutputSource::WrittenFiles(root) => {
            let written = store.listing(project, root).map_err(|_| GONE)?;
            let selected = select_written_files(written, stage, output)
                .ok_or_else(|| format!("it wrote nothing to `{}`", output.path))?;
            let (bytes, files) = (selected.bytes(), selected.files.len() as u64);
            let root = store.merge_listings(project, &[selected]).map_err(|it| it.to_string())?;
            OutputRoot { root, kind, bytes, files }
        }
    };
    if store.has_tree(project, tree.root).unwrap_or(false) { Ok(tree) } else { Err(GONE.into()) }
}
