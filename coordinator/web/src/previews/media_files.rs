//! Finds the images and audio that a gate's changed examples name, in their evaluation's outputs.
//!
//! Outputs can be gone although the results remain, so a missing file never fails the diff.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use runyard_blobs::tree::{ContentRef, TreeBrowser, TreeItem};
use runyard_blobs::{BlobStore, RelPath};
use runyard_evaluation::gate::ResultsSource;
use runyard_pipeline::output_path::literal_dir;
use runyard_requests::{grpc_status, names};
use runyard_state::State;
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};
use serde_json::json;
use tonic::Status;

use super::media_cells::{DiffAnswer, TaskCells};
use crate::context::WebContext;
use crate::{api, files, sources};

/// An output of an evaluation's task.
#[derive(Debug)]
struct StoredOutput {
    /// Its path or pattern in the working directory.
    path: RelPath,
    root: Digest,
}

/// Returns the report in a child's `answer`, with the `files` of each example and model.
pub(super) async fn complete_diff(
    ctx: &WebContext,
    project: ProjectName,
    answer: String,
) -> Result<String, Status> {
    let answer = blocking(move || serde_json::from_str::<DiffAnswer>(&answer)).await;
    let DiffAnswer { mut report, cells: tasks } = answer
        .map_err(grpc_status::task_failed("read the diff"))?
        .map_err(|error| grpc_status::internal(&error))?;
    let outputs = load_outputs(ctx, &project, &tasks).await;

    let add_files = move |store: &BlobStore| {
        for (TaskCells { side, cells, .. }, outputs) in tasks.iter().zip(outputs) {
            let paths = Vec::from_iter(cells.iter().map(|cell| cell.path.as_str()));
            let found = match outputs {
                // Such an evaluation only names its inputs.
                Ok(outputs) if outputs.is_empty() => continue,
                Ok(outputs) => find_files(store, &project, &outputs, &paths),
                Err(error) => vec![Err(error); paths.len()],
            };
            for (cell, found) in cells.iter().zip(found) {
                let Some(item) = report["items"].get_mut(cell.item) else { continue };
                item[side]["files"][&cell.column] = match found {
                    Ok(file) => {
                        json!({ "path": cell.path, "source": sources::file_source(file), "bytes": file.size })
                    }
                    Err(error) => json!({ "path": cell.path, "missing": error.message() }),
                };
            }
        }
        Ok(report.to_string())
    };
    files::read_store(ctx, add_files).await
}

/// Returns the outputs of each task. A baseline's may belong to an earlier run, which may be archived.
async fn load_outputs(
    ctx: &WebContext,
    project: &ProjectName,
    tasks: &[TaskCells],
) -> Vec<Result<Vec<StoredOutput>, Status>> {
    let (mut views, mut outputs) = (BTreeMap::new(), Vec::new());
    for TaskCells { results, .. } in tasks {
        let run = results.task.split('/').next().unwrap_or_default();
        let view = match views.remove(run) {
            Some(view) => view,
            None => match ctx.host.with_archived(project.as_str(), run).await {
                Ok(ctx) => api::latest_view(&ctx).await,
                Err(error) => Err(error),
            },
        };
        views.insert(run, view.clone());
        outputs.push(view.and_then(|view| outputs_beside(&view.state, project, results)));
    }
    outputs
}

/// Returns the outputs that were written together with `results`.
fn outputs_beside(
    state: &State,
    project: &ProjectName,
    results: &ResultsSource,
) -> Result<Vec<StoredOutput>, Status> {
    let key = &results.task;
    let task = sources::only_task(state, &names::resolve_target(state, project, key)?, key)?;
    if !task.result.outputs.values().any(|output| output.root.to_string() == results.root) {
        return Err(Status::not_found(format!("{key} has run again since this verdict")));
    }

    let run = task.key.run().and_then(|run| state.run(project, run));
    let stage = run.and_then(|run| run.definition_of(task));
    let mut outputs = Vec::new();
    for (name, output) in stage.iter().flat_map(|stage| &stage.outputs) {
        let Ok(path) = RelPath::parse(&output.path) else { continue };
        let root = sources::output_root(state, project, key, name.as_str())?;
        outputs.push(StoredOutput { path, root });
    }
    Ok(outputs)
}

/// Looks up paths that are relative to the working directory, or else to one output. Each directory
/// is read once. Blocks.
fn find_files(
    store: &BlobStore,
    project: &ProjectName,
    outputs: &[StoredOutput],
    paths: &[&str],
) -> Vec<Result<ContentRef, Status>> {
    let chunks = store.chunk_source(project);
    let mut trees: Vec<Result<_, Status>> =
        outputs.iter().map(|output| Ok(TreeBrowser::new(&chunks, output.root))).collect();
    let mut find_in = |index: usize, path: &str| -> Result<Option<ContentRef>, Status> {
        let Ok(path) = RelPath::parse(path) else { return Ok(None) };
        let tree = trees[index].as_mut().map_err(|error| error.clone())?;
        match tree.find(&path).map_err(files::store_error_status) {
            Ok(Some(TreeItem::File(content))) => Ok(Some(content)),
            Ok(_) => Ok(None),
            Err(error) => {
                // A store that is down is not asked again for every cell.
                trees[index] = Err(error.clone());
                Err(error)
            }
        }
    };

    let find = |path: &&str| {
        let path = RelPath::parse(path).map_err(|_| {
            Status::not_found("the path must be relative, and below the working directory")
        })?;
        for (index, output) in outputs.iter().enumerate() {
            for path in output.paths_in_tree(&path) {
                if let Some(content) = find_in(index, path)? {
                    return Ok(content);
                }
            }
        }

        let mut found = Vec::new();
        for index in 0..outputs.len() {
            found.extend(find_in(index, path.as_str())?);
        }
        match found[..] {
            [content] => Ok(content),
            [] => Err(Status::not_found("the file is in none of the evaluation's outputs")),
            _ => Err(Status::not_found("several outputs have this file; write its whole path")),
        }
    };
    paths.iter().map(find).collect()
}

impl StoredOutput {
    /// Returns where the output's tree has a `file` of the working directory, for each reading of its
    /// path: as that file, as a directory and as a pattern.
    fn paths_in_tree<'a>(&self, file: &'a RelPath) -> Vec<&'a str> {
        let (path, file) = (self.path.as_str(), file.as_str());
        if path == file {
            return file.rsplit('/').take(1).collect();
        }
        let below = |directory: &str| match directory {
            "" => Some(file),
            _ => file.strip_prefix(directory)?.strip_prefix('/'),
        };
        [path, literal_dir(path)].into_iter().filter_map(below).collect()
    }
}
