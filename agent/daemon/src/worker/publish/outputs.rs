//! Uploads a finished worker's outputs, and its *results files*, which hold an evaluation's rows.

use std::sync::Arc;

use runyard_blobs::files::{LinkPolicy, RootDir, ScanLimits, ScanOptions, scan_paths_below};
use runyard_blobs::{PublishedTree, RelPath, Uploader};
use runyard_proto::agent::{OutputSpec, WorkerReport, WorkerSpec};
use runyard_proto::v1::Output;
use runyard_runtime::workspace::Workspace;
use runyard_transport::task::blocking;

use super::warnings::add_warning;
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;
use crate::worker::{
    WorkerContext, WorkerHandle, kept_files, output_files, result_files, selected_uploads,
};

/// The output name under which results files are published.
const RESULTS: &str = "results";

pub(super) fn has_outputs(paths: &AgentPaths, worker: &WorkerHandle, spec: &WorkerSpec) -> bool {
    let declared = !spec.outputs.is_empty() && spec.collect_outputs;
    let results = !spec.results.is_empty() && spec.collect_results;
    declared || results || wrote_results(spec, &worker.workspace(paths))
}

/// Returns whether `$RUNYARD_RESULTS` contains files that should be collected.
fn wrote_results(spec: &WorkerSpec, workspace: &Workspace) -> bool {
    let has_any =
        || std::fs::read_dir(workspace.results_dir()).is_ok_and(|mut list| list.next().is_some());
    spec.results.is_empty() && (spec.collect_results || spec.collect_outputs) && has_any()
}

/// Uploads the declared outputs and the results files.
pub(super) async fn upload_outputs(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    spec: &WorkerSpec,
    report: &mut WorkerReport,
) -> Result<Vec<Output>, WorkerFailure> {
    let mut published = Vec::new();
    let workspace = worker.workspace(&ctx.paths);
    let declared = if spec.collect_outputs { spec.outputs.as_slice() } else { &[] };
    for output in declared {
        if spec.optional_outputs.contains(&output.name) {
            let (work, output, spec) = (workspace.work_dir(), output.clone(), worker.spec());
            let found = blocking(move || output_files::find(&work, &output, &spec.inputs)).await?;
            if found.is_ok_and(|found| found.entries.is_empty()) {
                continue;
            }
        }

        let label = format!("output `{}`", output.name);
        let mut tree = upload_output(ctx, worker, output, &label).await?;
        let version = spec.inputs.iter().find(|it| selected_uploads::is_captured_version(spec, it));
        if let Some(version) = version {
            tree = Box::pin(selected_uploads::add(ctx, worker, version, tree)).await?;
        }
        if tree.files == 0 && spec.rank == 0 {
            if !output.exclude.is_empty() {
                add_warning(report, format!("{label} has no files; check its `exclude` patterns"));
            } else if output.kind == "model" {
                let remedy = format!("check that the command saves its model in `{}`", output.path);
                add_warning(report, format!("{label} has no files; {remedy}"));
            }
        }
        published.push(output_to_wire(&output.name, &output.kind, &tree));
    }

    if let Some(tree) = upload_results(ctx, worker, spec, &workspace).await? {
        published.push(output_to_wire(RESULTS, RESULTS, &tree));
    }
    Ok(published)
}

async fn upload_output(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    output: &OutputSpec,
    label: &str,
) -> Result<PublishedTree, WorkerFailure> {
    let invalid =
        |reason: String| WorkerFailure::user_failure(format!("{label}: `path`: {reason}"));
    let path = RelPath::parse(&output.path).map_err(|error| invalid(error.to_string()))?;
    let (spec, work) = (worker.spec(), worker.workspace(&ctx.paths).work_dir());
    let links = LinkPolicy::keep_if(spec.keep_links);
    let options = ScanOptions { links, exclude: output.exclude.clone(), ..ScanOptions::default() };
    // A directory has all of its files anyway.
    let adds_files = output.takes_folder && !work.join(path.as_str()).is_dir();
    if !adds_files && !output_files::is_pattern(&work, &path) {
        let publish = async move |uploader: Uploader| {
            uploader.with_scan_options(options).publish_dir(&work, &path).await
        };
        return ctx.blobs(worker).retry_until_stored_and_cache(label, publish).await;
    }

    let (folder, work_dir, output) = (worker.folder(&ctx.paths), work.clone(), output.clone());
    let search = blocking(move || {
        let found = kept_files::find_with_folder(&folder, &spec, &output);
        let is_empty = found.as_ref().is_ok_and(|found| found.entries.is_empty());
        let explain = || output_files::explain_lack_of_matches(&work_dir, &output, &spec.inputs);
        (found, is_empty.then(explain))
    });
    let (found, lack_of_matches) = search.await?;
    let found = Arc::new(found.map_err(invalid)?);
    if let Some(reason) = lack_of_matches {
        return Err(WorkerFailure::user_failure(format!("{label} is missing: {reason}")));
    }

    let publish = async move |uploader: Uploader| {
        let scan = move || {
            let root = RootDir::open(&work)?;
            scan_paths_below(root, &found.base, &found.entries, ScanLimits::default(), &options)
        };
        uploader.publish(blocking(scan).await??).await
    };
    ctx.blobs(worker).retry_until_stored_and_cache(label, publish).await
}

/// Makes `uploader` store each results file once, so that a link such as `latest.csv` does not
/// double its rows.
fn for_results(uploader: Uploader) -> Uploader {
    let links = LinkPolicy::Deduplicate;
    uploader.with_scan_options(ScanOptions { links, ..ScanOptions::default() })
}

async fn upload_results(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    spec: &WorkerSpec,
    workspace: &Workspace,
) -> Result<Option<PublishedTree>, WorkerFailure> {
    if spec.results.is_empty() {
        if !wrote_results(spec, workspace) {
            return Ok(None);
        }
        let folder = workspace.results_dir();
        let publish = async move |uploader: Uploader| {
            for_results(uploader).publish_dir(&folder, &RelPath::default()).await
        };
        return ctx
            .blobs(worker)
            .retry_until_stored("the files in $RUNYARD_RESULTS", publish)
            .await
            .map(Some);
    }
    if !spec.collect_results {
        return Ok(None);
    }

    let (work, patterns) = (workspace.work_dir(), spec.results.clone());
    let files = blocking(move || {
        result_files::matching(&work, &patterns).map_err(WorkerFailure::user_failure)
    });
    let files = files.await??;
    if files.is_empty() && spec.rank > 0 {
        // In a gang, it is enough that the first worker has results.
        return Ok(None);
    }
    if files.is_empty() {
        let patterns = spec.results.join("`, `");
        return Err(WorkerFailure::user_failure(format!(
            "no results: no file in the stage's working directory matches `{patterns}`"
        )));
    }

    let work = workspace.work_dir();
    let publish =
        async move |uploader: Uploader| for_results(uploader).publish_paths(&work, &files).await;
    ctx.blobs(worker).retry_until_stored("the results files", publish).await.map(Some)
}

fn output_to_wire(name: &str, kind: &str, tree: &PublishedTree) -> Output {
    Output {
        name: name.to_owned(),
        kind: kind.to_owned(),
        root: tree.root.to_string(),
        bytes: tree.bytes,
        files: tree.files,
        expired: None,
    }
}
