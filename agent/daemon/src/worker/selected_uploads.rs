//! Keeps a captured dataset's uploads out of the stage that selects its rows. The stage gets only their
//! names, and those that it selects join its output by reference.

use std::collections::HashSet;
use std::path::Path;

use runyard_blobs::tree::merge;
use runyard_blobs::{PublishedTree, TransferError, TreeListing, Uploader};
use runyard_capture::upload_time_ms;
use runyard_pipeline::{Preparation, PreparationStep};
use runyard_proto::agent::{Input, WorkerSpec};

use super::{WorkerContext, WorkerHandle};
use crate::built_in_stage::{SELECTED_UPLOADS_FILE, WITHHELD_UPLOADS_FILE};
use crate::fault::WorkerFailure;
use crate::worker_blobs::parse_root_digest;

const LABEL: &str = "the selected uploads";

/// Returns whether `input` is the version from which the worker selects rows.
pub(super) fn is_captured_version(spec: &WorkerSpec, input: &Input) -> bool {
    input.name == Preparation::FILES
        && serde_json::from_str::<Preparation>(&spec.preparation)
            .is_ok_and(|preparation| preparation.step == PreparationStep::Select)
}

/// Removes the uploads from `version`, and names them in a file in `work`. Blocks.
pub(super) fn withhold(version: &mut TreeListing, work: &Path) -> Result<(), WorkerFailure> {
    let paths = version.files.iter().map(|file| file.path.as_str());
    let uploads = paths.filter(|path| upload_time_ms(path).is_some());
    let names: String = uploads.flat_map(|path| [path, "\0"]).collect();
    version.retain_files(|path| upload_time_ms(path).is_none());
    fs_err::write(work.join(WITHHELD_UPLOADS_FILE), names)
        .map_err(|error| WorkerFailure::system_error_from(&error))
}

/// Stores a tree with the stage's `output` and the uploads that it has selected from `version`.
pub(super) async fn add(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    version: &Input,
    output: PublishedTree,
) -> Result<PublishedTree, WorkerFailure> {
    let list = worker.workspace(&ctx.paths).work_dir().join(SELECTED_UPLOADS_FILE);
    // A stage that an earlier release started has copied its uploads, and has no list.
    if list.metadata().is_ok_and(|list| list.len() == 0) || matches!(list.try_exists(), Ok(false)) {
        return Ok(output);
    }

    let root = parse_root_digest(LABEL, &version.root)?;
    let downloader = ctx.blobs(worker).downloader(LABEL);
    let publish = async move |uploader: Uploader| {
        let names = fs_err::read_to_string(&list)
            .map_err(|source| TransferError::Io { operation: "read the selection", source })?;
        let selected: HashSet<&str> = names.split_terminator('\0').collect();
        let mut uploads = downloader.listing(root).await?;
        uploads.retain_files(|path| selected.contains(path));

        let bytes = output.bytes + uploads.bytes();
        let files = output.files + uploads.files.len() as u64;
        let merged = merge(&[downloader.listing(output.root).await?, uploads])?;
        uploader.publish_nodes(&merged).await?;
        Ok(PublishedTree { root: merged.root, bytes, files, ..output })
    };
    ctx.blobs(worker).retry_until_stored(LABEL, publish).await
}

#[cfg(test)]
mod tests {
    use runyard_blobs::tree::ContentRef;
    use runyard_blobs::{FileEntry, RelPath};
    use runyard_types::Digest;

    use super::*;

    #[test]
    fn select_stage_gets_the_tables_and_only_the_names_of_uploads() {
        let upload = "_files/2026-01-02/030405.678-0123456789abcdef.jpg";
        let path = |text: &str| RelPath::parse(text).expect("a path");
        let chunks = ContentRef { size: 1, list_levels: 0, id: Digest::of(b"x") };
        let file = |name: &str| FileEntry { path: path(name), executable: false, size: 1, chunks };
        let mut version = TreeListing {
            root: Digest::of(b"root"),
            dirs: vec![path("_files"), path("_files/2026-01-02")],
            files: vec![file(upload), file("rows.parquet")],
            links: Vec::new(),
            nodes: Default::default(),
        };

        let work = tempfile::tempdir().expect("a folder");
        withhold(&mut version, work.path()).expect("written");
        assert_eq!((version.dirs, version.files), (Vec::new(), vec![file("rows.parquet")]));
        let names = fs_err::read_to_string(work.path().join(WITHHELD_UPLOADS_FILE)).expect("read");
        assert_eq!(names, format!("{upload}\0"));
    }
}
