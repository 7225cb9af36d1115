//! Keeps the files that an ended worker leaves for its user: partial outputs, undeclared files, the
//! changes made in a shell, W&B's offline runs, TensorBoard's files with images or audio, and the last
//! checkpoint of a cancelled attempt.
//!
//! The worker's result only announces them, and the upload follows it, so that no device waits. The
//! leader decides what to keep, because only it knows the attempt's outcome and the project's limits.

mod baseline;
mod calls;
mod selection;
mod sources;
mod tensorboard_files;
#[cfg(test)]
mod tests;
mod undeclared;
mod wandb_runs;

pub(super) use baseline::record_baseline;
pub(super) use undeclared::{
    find_with_folder, has_no_undeclared_files, may_have_undeclared_files, record_start_paths,
};

use std::sync::Arc;

use runyard_blobs::{RelPath, Uploader};
use runyard_pipeline::output_path;
use runyard_proto::agent::{KeepFilesRequest, KeepPlan, StoredFiles, WorkerSpec};
use runyard_runtime::workspace::Workspace;
use runyard_transport::task::blocking;
use runyard_types::ByteSize;

use self::selection::{ByteLimit, Selection};
use self::sources::{FileSource, SourceKind};
use super::{WorkerContext, WorkerHandle};
use crate::checkpoints;
use crate::state_dir::AgentPaths;
use crate::worker_layout;

/// The most that a worker keeps of W&B's offline runs, and of TensorBoard's files.
const SIDE_FILES_BYTES_MAX: u64 = 2_000_000_000;
/// The entries that a search for W&B's runs visits without a blocking thread.
const QUICK_SEARCH_ENTRIES_MAX: usize = 64;

/// How a worker has ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkerEnd {
    pub(super) has_succeeded: bool,
    pub(super) was_stop_requested: bool,
}

/// Returns whether a worker may have files to keep, or `None` if a few small reads cannot tell.
/// It does not look for TensorBoard's files, which the merge of the metrics finds.
pub(super) fn check_quickly(
    paths: &AgentPaths,
    worker: &WorkerHandle,
    end: WorkerEnd,
) -> Option<bool> {
    let spec = worker.spec();
    if !can_keep_files(&spec) {
        return Some(false);
    }

    // A gang's attempt can fail although this worker has succeeded.
    let may_fail = !end.has_succeeded || spec.nnodes > 1;
    if spec.shell_host.is_some()
        || may_fail && may_have_outputs(&spec, &worker.workspace(paths))
        || !end.has_succeeded
            && undeclared::keeps_after_crash(&spec)
            && !has_no_undeclared_files(paths, worker)
        || end.was_stop_requested && spec.checkpoints.is_some()
    {
        return Some(true);
    }

    match find_wandb_runs(paths, worker, end.has_succeeded, QUICK_SEARCH_ENTRIES_MAX) {
        (runs, _) if !runs.is_empty() => Some(true),
        (_, false) => Some(false),
        // Other work may be waiting for the devices, so the search comes later.
        (_, true) => end.was_stop_requested.then_some(true),
    }
}

/// Returns whether a worker may have files to keep.
pub(super) async fn check(paths: &AgentPaths, worker: &Arc<WorkerHandle>, end: WorkerEnd) -> bool {
    if can_keep_files(&worker.spec())
        && !tensorboard_files::find(paths, worker, end.has_succeeded).await.is_empty()
    {
        return true;
    }
    if let Some(has_files) = check_quickly(paths, worker, end) {
        return has_files;
    }

    let (paths, worker) = (paths.clone(), worker.clone());
    let search =
        move || find_wandb_runs(&paths, &worker, end.has_succeeded, wandb_runs::ENTRIES_MAX);
    blocking(search).await.is_ok_and(|(runs, _)| !runs.is_empty())
}

/// Returns `false` for replicas and built-in stages.
fn can_keep_files(spec: &WorkerSpec) -> bool {
    spec.serve.is_none() && spec.preparation.is_empty()
}

fn may_have_outputs(spec: &WorkerSpec, workspace: &Workspace) -> bool {
    let exists = |path: &str| workspace.work_dir().join(path).symlink_metadata().is_ok();
    let has_results = || {
        !spec.results.is_empty()
            || std::fs::read_dir(workspace.results_dir())
                .is_ok_and(|mut list| list.next().is_some())
    };
    spec.outputs.iter().any(|output| exists(output_path::literal_dir(&output.path)))
        || spec.collect_results && has_results()
}

/// Returns the worker's offline runs, and whether the search ended at `entries_max`.
fn find_wandb_runs(
    paths: &AgentPaths,
    worker: &WorkerHandle,
    has_succeeded: bool,
    entries_max: usize,
) -> (Vec<RelPath>, bool) {
    let started_ms = || worker.open_shim_dir(paths).ok()??.started_ms().ok()?;
    let workspace = worker.folder(paths).join(worker_layout::WORKSPACE_DIR);
    let intact_code = worker.intact_code.get();
    let search =
        wandb_runs::Search { spec: &worker.spec(), has_succeeded, entries_max, intact_code };
    search.run(&workspace, || started_ms().unwrap_or(0))
}

/// Waits for the worker's result, and then uploads the files that the leader wants kept. The worker's
/// directory must exist until this returns.
pub(crate) async fn keep_files(ctx: &Arc<WorkerContext>, worker: &Arc<WorkerHandle>) {
    worker.wait_for_result().await;
    // An earlier agent process may have announced files.
    let may_be_expected = worker.is_adopted() && can_keep_files(&worker.spec());
    if may_be_expected || ctx.outbox.get(&worker.key).is_some_and(|it| it.has_files_to_keep) {
        // Boxed, because most workers never get here.
        Box::pin(upload_planned(ctx, worker)).await;
    }
    worker.set_has_kept_files();
}

async fn upload_planned(ctx: &Arc<WorkerContext>, worker: &Arc<WorkerHandle>) {
    let Some(plan) = calls::fetch_plan(&ctx.client, &worker.key).await else { return };
    let mut request = KeepFilesRequest::default();
    if plan.keeps_checkpoint && worker.spec().checkpoints.is_some() {
        checkpoints::save_checkpoints(&ctx.checkpoint_context(worker)).await;
        request.checkpoint = ctx.outbox.get(&worker.key).and_then(|mut it| it.checkpoints.pop());
    }

    let event_files = tensorboard_files::find(&ctx.paths, worker, plan.has_succeeded).await;
    let (paths, handle, listed_plan) = (ctx.paths.clone(), worker.clone(), plan.clone());
    let sources = blocking(move || list_sources(&paths, &handle, &listed_plan, &event_files)).await;
    let is_shell = worker.spec().shell_host.is_some();
    let mut bytes_left = if is_shell { plan.shell_bytes_max } else { plan.bytes_max };
    for source in sources.unwrap_or_default() {
        let shared_limit = ByteLimit { bytes: bytes_left, name: plan.limit_name.clone() };
        let limit =
            own_limit(source.kind, &worker.spec(), &plan).filter(|own| own.bytes <= bytes_left);
        let stored = store(ctx, worker, source, limit.unwrap_or(shared_limit)).await;
        bytes_left = bytes_left.saturating_sub(stored.bytes);
        if !stored.root.is_empty() || !stored.note.is_empty() {
            request.files.push(stored);
        }
    }

    // The agent's stop interrupts uploads. The next agent process starts again.
    if !ctx.tasks.stop.is_cancelled() {
        calls::record(&ctx.client, &worker.key, request).await;
    }
}

/// Lists what the worker wrote of the files that `plan` asks for, the most valuable first. Blocks.
fn list_sources(
    paths: &AgentPaths,
    worker: &WorkerHandle,
    plan: &KeepPlan,
    event_files: &[RelPath],
) -> Vec<FileSource> {
    let (spec, folder) = (worker.spec(), worker.folder(paths));
    let mut sources = Vec::new();
    if plan.keeps_partial || spec.shell_host.is_some() {
        sources = sources::list(&spec, &worker.workspace(paths));
        baseline::remove_unchanged(&folder, &mut sources);
    }

    let (runs, _) = find_wandb_runs(paths, worker, plan.has_succeeded, wandb_runs::ENTRIES_MAX);
    let workspace = folder.join(worker_layout::WORKSPACE_DIR);
    sources.extend(FileSource::of_logger(SourceKind::Wandb, &workspace, &runs));
    let exit = worker.read_exit_status(paths).ok().flatten();
    let has_finished = exit.is_some_and(|exit| exit.code == Some(0));
    if plan.has_succeeded
        || plan.keeps_partial && (has_finished || undeclared::keeps_after_crash(&spec))
    {
        sources.extend(undeclared::list(&folder, &spec, plan));
    }
    sources.extend(FileSource::of_logger(SourceKind::Tensorboard, &workspace, event_files));
    sources
}

fn own_limit(kind: SourceKind, spec: &WorkerSpec, plan: &KeepPlan) -> Option<ByteLimit> {
    let (bytes, subject) = match kind {
        SourceKind::Undeclared if !plan.undeclared_limit_name.is_empty() => {
            let name = plan.undeclared_limit_name.clone();
            return Some(ByteLimit { bytes: plan.undeclared_bytes_max, name });
        }
        SourceKind::Partial | SourceKind::Undeclared => return None,
        SourceKind::Changes => (spec.shell_host.as_ref()?.changes_bytes_max, "a shell's changes"),
        SourceKind::Wandb => (SIDE_FILES_BYTES_MAX, "W&B's runs"),
        SourceKind::Tensorboard => (SIDE_FILES_BYTES_MAX, "TensorBoard's files"),
    };
    Some(ByteLimit { bytes, name: format!("the limit for {subject} ({})", ByteSize(bytes)) })
}

/// Uploads what fits of `source`. A failure becomes a note.
async fn store(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    source: FileSource,
    limit: ByteLimit,
) -> StoredFiles {
    let (kind, name) = (source.kind.as_str().to_owned(), source.name.clone());
    let is_directory = source.is_directory;
    // `wandb sync` needs no links, and some of W&B's lead to other runs.
    let keeps_links = worker.spec().keep_links && source.kind != SourceKind::Wandb;
    let selected = blocking(move || selection::select(source, &limit, keeps_links)).await;
    let Selection { listing, mut notes } = selected
        .unwrap_or_else(|error| Selection { listing: None, notes: vec![error.to_string()] });

    let mut stored = StoredFiles { kind, name, is_directory, ..StoredFiles::default() };
    if let Some(listing) = listing.map(Arc::new) {
        let publish = async move |uploader: Uploader| uploader.publish(listing).await;
        match ctx.blobs(worker).retry_until_stored("the files", publish).await {
            Ok(tree) => {
                (stored.root, stored.bytes, stored.files) =
                    (tree.root.to_string(), tree.bytes, tree.files);
            }
            Err(fault) => notes.insert(0, fault.reason),
        }
    }
    StoredFiles { note: notes.join("; "), ..stored }
}
