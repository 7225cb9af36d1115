//! Lists the results files of an evaluation's tasks, and streams their contents from the store.
//! The coordinator holds one piece of them at a time.
//!
//! A *job* is the work of the gate's child process, and a *part* is one task's results files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _};
use runyard_blobs::BlobStore;
use runyard_blobs::store::unless_unavailable;
use runyard_blobs::tree::{ContentReader, ContentRef, TreeListing};
use runyard_evaluation::gate::{DecisionRecord, ResultsSource};
use runyard_requests::grpc_status::{store_unavailable, task_failed};
use runyard_state::entity::{OutputRoot, Task, TaskState};
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use super::job::{GateJob, JobFile, JobPart};

/// Maximum size of one model's results files, in bytes.
const ROWS_BYTES_MAX: u64 = 256 << 20;
/// The size of the pieces in which files are passed to the child.
const PIECE_BYTES: u64 = 256 << 10;
/// The name of the output that holds an evaluation's results.
pub(super) const RESULTS_OUTPUT: &str = "results";

/// Returns the results of `task`. A task that did not succeed has none, because its files may lack
/// rows.
pub(super) fn results(task: &Task) -> Result<&OutputRoot, String> {
    if task.state != TaskState::Succeeded {
        return Err(format!(
            "the gate needs the results of every evaluation task, but {key} is in state {}; see \
             `runyard logs {key}`",
            task.state.as_str(),
            key = task.key
        ));
    }
    task.result.outputs.get(RESULTS_OUTPUT).ok_or_else(|| no_results(task))
}

fn no_results(task: &Task) -> String {
    format!(
        "{} produced no results; write rows to $RUNYARD_RESULTS/ or list the files in `results:`",
        task.key
    )
}

/// Lists the results files of `tasks`, which together are one model's evaluation.
pub(super) fn list(store: &BlobStore, tasks: &[&Task]) -> Result<Vec<JobPart>, String> {
    let mut parts = Vec::new();
    let mut total_bytes = 0u64;
    for task in tasks {
        let part = part(store, task)?;
        total_bytes =
            part.files.iter().fold(total_bytes, |sum, file| sum.saturating_add(file.size));
        if total_bytes > ROWS_BYTES_MAX {
            return Err(format!(
                "the results of {} exceed the gate's size limit of {} MiB per model; write Parquet \
                 or gzip files, or leave out columns that no check uses",
                task.key,
                ROWS_BYTES_MAX >> 20
            ));
        }
        parts.push(part);
    }
    Ok(parts)
}

fn part(store: &BlobStore, task: &Task) -> Result<JobPart, String> {
    let root = results(task)?.root;
    let tree = store
        .listing(&task.key.project, root)
        .map_err(|error| format!("failed to read the results of {}: {error}", task.key))?;
    // The other tasks' rows would hide that this task wrote none.
    if tree.files.is_empty() && task.key.index.is_some() {
        return Err(no_results(task));
    }

    // Only a matrix task has a label, such as `seed=0`.
    let prefix = if task.label.is_empty() { String::new() } else { format!("{}/", task.label) };
    let files = job_files(&tree, &prefix);

    let axes = task.param_values.iter().map(|(axis, value)| (axis.to_owned(), value.to_owned()));
    let source = ResultsSource {
        task: task.key.to_string(),
        root: root.to_string(),
        prefix,
        axes: axes.collect(),
    };
    Ok(JobPart { source, files })
}

/// Reads a decision record, unless it is gone.
pub(super) fn read_record(
    store: &BlobStore,
    project: &ProjectName,
    digest: Digest,
) -> Option<DecisionRecord> {
    DecisionRecord::from_bytes(&store.get_blob(project, &digest).ok()?).ok()
}

/// Lists the results that a decision record names, unless they are gone.
pub(super) fn recorded_parts(
    store: &BlobStore,
    project: &ProjectName,
    sources: &[ResultsSource],
) -> Option<Vec<JobPart>> {
    let part = |source: &ResultsSource| {
        let tree = store.listing(project, Digest::parse(&source.root).ok()?).ok()?;
        Some(JobPart { source: source.clone(), files: job_files(&tree, &source.prefix) })
    };
    sources.iter().map(part).collect()
}

/// Lists the files of a results tree, with `prefix` before each path.
pub(super) fn job_files(tree: &TreeListing, prefix: &str) -> Vec<JobFile> {
    let files = tree.files.iter().map(|file| JobFile {
        name: format!("{prefix}{}", file.path),
        size: file.size,
        content: Some(file.chunks),
    });
    files.collect()
}

/// Runs `read` off the async runtime's threads. Fails if the store was unavailable to it.
pub(super) async fn read_store<T: Send + 'static>(
    store: &Arc<BlobStore>,
    read: impl FnOnce(&BlobStore) -> T + Send + 'static,
) -> Result<T, Status> {
    let store = Arc::clone(store);
    let outcome = blocking(move || unless_unavailable(|| read(&store))).await;
    outcome.map_err(task_failed("read the blob store"))?.ok_or_else(store_unavailable)
}

/// Returns the input of the gate's child process: the job, then the contents of its files.
/// `awaits_store` is set while the input waits for the store, and stays set if that is unavailable.
pub(super) fn child_input<'a>(
    store: &'a Arc<BlobStore>,
    project: &'a ProjectName,
    job: &GateJob,
    awaits_store: &'a AtomicBool,
) -> impl Stream<Item = Result<Bytes, String>> + use<'a> {
    let contents = job.files().filter_map(|file| file.content).collect();
    stream_files(store, project, job.to_header(), contents, awaits_store)
}

/// Like [`child_input`], for any job's header and the contents of its files.
pub(super) fn stream_files<'a>(
    store: &'a Arc<BlobStore>,
    project: &'a ProjectName,
    header: Result<Vec<u8>, String>,
    contents: Vec<ContentRef>,
    awaits_store: &'a AtomicBool,
) -> impl Stream<Item = Result<Bytes, String>> + use<'a> {
    let pieces = stream::iter(contents).flat_map(move |content| {
        stream::try_unfold(
            (ContentReader::new(content), 0),
            move |(mut reader, offset)| async move {
                if offset >= content.size {
                    return Ok::<_, String>(None);
                }

                let (store, project) = (Arc::clone(store), project.clone());
                let read = move || {
                    let piece = reader.read(&store.chunk_source(&project), offset, PIECE_BYTES);
                    piece.map(|piece| (piece, reader)).map_err(|error| error.to_string())
                };
                awaits_store.store(true, Ordering::Relaxed);
                let outcome = blocking(move || unless_unavailable(read)).await;
                let outcome = outcome.unwrap_or_else(|error| Some(Err(error.to_string())));
                awaits_store.store(outcome.is_none(), Ordering::Relaxed);

                let (piece, reader) = outcome
                    .unwrap_or_else(|| Err("the blob store is unavailable".to_owned()))
                    .map_err(|error| format!("failed to read the blob store: {error}"))?;
                Ok(Some((Bytes::from(piece), (reader, offset + PIECE_BYTES))))
            },
        )
    });

    stream::iter([header.map(Bytes::from)]).chain(pieces.boxed())
}
