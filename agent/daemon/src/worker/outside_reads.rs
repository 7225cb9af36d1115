//! Notices when a process outside a stage has read its shared inputs, and therefore got zeros.
//!
//! A stage's overlay is mounted with `noatime`, and the agent reads only the content that a placeholder
//! stands for. So nothing else changes a placeholder's access time.

use std::path::Path;

use runyard_blobs::RelPath;
use runyard_blobs::files::{PlaceholderLayer, RootDir, placeholder_content};
use runyard_transport::task::blocking;

use super::file_walk::{WalkEntry, walk};
use super::snapshot::list_files;
use super::{WorkerContext, WorkerHandle};
use crate::worker_layout::WORKSPACE_DIR;

/// Returns whether the worker is a host process with an overlay. A container does not know the host's
/// paths, and its engine may not keep `noatime`.
pub(super) fn is_possible(ctx: &WorkerContext, worker: &WorkerHandle) -> bool {
    worker.has_large_inputs()
        && worker.spec().image.is_empty()
        && PlaceholderLayer::exists_in(&worker.folder(&ctx.paths))
}

/// Returns a warning that names the files that were read from outside, if any.
pub(super) async fn warning(ctx: &WorkerContext, worker: &WorkerHandle) -> Option<String> {
    if !is_possible(ctx, worker) {
        return None;
    }

    let workspace = worker.folder(&ctx.paths).join(WORKSPACE_DIR);
    let files = blocking(move || read_placeholders(&workspace)).await.ok()?;
    (!files.is_empty()).then(|| {
        format!(
            "a process outside the stage read {} and got only zeros, because shared inputs have \
             content only inside the stage. If the stage started that process, its result is wrong: set \
             RUNYARD_INPUT_SHARING=off on the agent, and start a new run without its checkpoints",
            list_files(&files)
        )
    })
}

/// Returns the placeholders in `workspace` that were read. Blocks.
fn read_placeholders(workspace: &Path) -> Vec<String> {
    let Ok(root) = RootDir::open(workspace) else { return Vec::new() };
    let is_placeholder = |path: &RelPath| {
        let entry = root.open_entry(path).ok();
        entry.is_some_and(|file| matches!(placeholder_content(&file), Ok(Some(_))))
    };

    let mut files = Vec::new();
    walk(&root, &RelPath::default(), usize::MAX, |found| {
        if was_read(found) && is_placeholder(&found.path) {
            let path = found.path.as_str();
            files.push(path.strip_prefix("work/").unwrap_or(path).to_owned());
        }
        true
    });
    files.sort();
    files
}

/// A stage that renames the file or changes its mode does not hide the read, and `touch` is none.
fn was_read(found: &WalkEntry) -> bool {
    let Ok(file) = found.entry.metadata() else { return false };
    let (Ok(accessed), Ok(modified)) = (file.accessed(), file.modified()) else { return false };

    let is_after_creation = file.created().ok().is_none_or(|created| accessed > created);
    file.is_file() && file.len() > 0 && accessed > modified && is_after_creation
}
