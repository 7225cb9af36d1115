//! Lists the results files of an evaluation's tasks, and streams their contents from the store.
//! The coordinator holds one chunk of them at a time.
//!
//! A *job* is the work of the gate's child process, and a *part* is one task's results files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _};
use runyard_blobs::store::unless_unavailable;
use runyard_blobs::tree::{ChunkSource as _, Tree};
use runyard_blobs::{BlobStore, ChunkRef};
use runyard_evaluation::gate::ResultsSource;
use runyard_requests::grpc_status::{store_unavailable, task_failed};
use runyard_state::entity::{OutputRoot, Task, TaskState};
use runyard_transport::task::blocking;
use runyard_types::ProjectName;
use tonic::Status;

use super::job::{GateJob, JobFile, JobPart};

/// Maximum size of one model's results files, in bytes.
const ROWS_BYTES_MAX: u64 = 256 << 20;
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
        .tree(&task.key.project, root)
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

/// Lists the files of a results tree, with `prefix` before each path.
pub(super) fn job_files(tree: &Tree, prefix: &str) -> Vec<JobFile> {
    let files = tree.files.iter().map(|file| JobFile {
        name: format!("{prefix}{}", file.path),
        size: file.chunks.iter().map(|chunk| u64::from(chunk.len)).sum(),
        chunks: file.chunks.clone(),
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
    let chunks = job.files().flat_map(|file| &file.chunks).copied().collect();
    stream_files(store, project, job.to_header(), chunks, awaits_store)
}

/// Like [`child_input`], for any job's header and the chunks of its files.
pub(super) fn stream_files<'a>(
    store: &'a Arc<BlobStore>,
    project: &'a ProjectName,
    header: Result<Vec<u8>, String>,
    chunks: Vec<ChunkRef>,
    awaits_store: &'a AtomicBool,
) -> impl Stream<Item = Result<Bytes, String>> + use<'a> {
    let contents = stream::iter(chunks).then(move |chunk| {
        let (store, project) = (Arc::clone(store), project.clone());
        async move {
            awaits_store.store(true, Ordering::Relaxed);
            let read = move || unless_unavailable(|| read_chunk(&store, &project, chunk));
            let bytes = blocking(read).await.unwrap_or_else(|error| Some(Err(error.to_string())));
            awaits_store.store(bytes.is_none(), Ordering::Relaxed);

            let bytes = bytes.unwrap_or_else(|| Err("the blob store is unavailable".to_owned()));
            bytes.map_err(|error| format!("failed to read the blob store: {error}"))
        }
    });

    stream::iter([header.map(Bytes::from)]).chain(contents)
}

fn read_chunk(store: &BlobStore, project: &ProjectName, chunk: ChunkRef) -> Result<Bytes, String> {
    let bytes = store.chunk_source(project).chunk(&chunk.id).map_err(|error| error.to_string())?;
    // The child splits its input by the listed sizes.
    if bytes.len() != chunk.len as usize {
        return Err(format!("the length of chunk {} does not match the chunk list", chunk.id));
    }
    Ok(bytes)
}
