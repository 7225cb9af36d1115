//! Runs a preview's child process, and supplies it with chunks.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use runyard_blobs::BlobStore;
use runyard_requests::grpc_status;
use runyard_transport::retry::busy_status;
use runyard_transport::task::blocking;
use runyard_types::{ProjectName, decode, encode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time::timeout;
use tonic::Status;

use super::job::{ANSWER_BYTES_MAX, ChildMessage, PreviewJob};
use crate::files::store_error_status;

/// How long a job waits for others to finish.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `job` in a child process of `program`, and returns its JSON. Dropping the future kills the
/// child.
pub(super) async fn run(
    program: &Path,
    store: &Arc<BlobStore>,
    project: &ProjectName,
    job: &PreviewJob,
) -> Result<String, Status> {
    let limits = job.limits();
    let _permit = timeout(QUEUE_TIMEOUT, limits.child_permits.acquire()).await.map_err(|_| {
        busy_status("the coordinator is busy with other previews; try again in a moment")
    })?;

    let mut child = Command::new(program)
        .arg("__preview")
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| {
            Status::internal(format!("failed to start the preview process: {error}"))
        })?;
    let pipes = child.stdout.take().zip(child.stdin.take());
    let (stdout, stdin) =
        pipes.ok_or_else(|| Status::internal("the preview process has no pipes"))?;

    timeout(limits.time, exchange(stdout, stdin, store, project, job)).await.map_err(|_| {
        let seconds = limits.time.as_secs();
        Status::failed_precondition(format!("the preview took over {seconds} s; {}", limits.remedy))
    })?
}

/// Sends `job` to a child, and serves its requests until it answers.
pub(super) async fn exchange(
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    store: &Arc<BlobStore>,
    project: &ProjectName,
    job: &PreviewJob,
) -> Result<String, Status> {
    let limits = job.limits();
    let exit_error = |_: io::Error| {
        Status::failed_precondition(format!(
            "the preview process ended without an answer, most likely at its memory limit of {} \
             GiB; {}",
            limits.memory_bytes >> 30,
            limits.remedy
        ))
    };

    send(&mut output, &encode(job)).await.map_err(exit_error)?;
    let mut bytes_read = 0;
    while bytes_read <= limits.read_bytes_max {
        let message = receive(&mut input).await.map_err(exit_error)?;
        let message = decode("a preview's message", &message);
        let id = match message.map_err(|error| grpc_status::internal(&error))? {
            ChildMessage::Done(answer) => return answer.map_err(Status::failed_precondition),
            ChildMessage::Chunk(id) => id,
        };

        let (store, project) = (Arc::clone(store), project.clone());
        let chunk = blocking(move || store.read_chunk(&project, &id)).await;
        let chunk =
            chunk.map_err(grpc_status::task_failed("read a chunk"))?.map_err(store_error_status)?;
        bytes_read += chunk.len() as u64;
        send(&mut output, &chunk).await.map_err(exit_error)?;
    }

    Err(Status::failed_precondition(format!(
        "the preview would read over {} MiB; {}",
        limits.read_bytes_max >> 20,
        limits.remedy
    )))
}

async fn send(output: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    output.write_all(&(message.len() as u32).to_le_bytes()).await?;
    output.write_all(message).await?;
    output.flush().await
}

async fn receive(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = input.read_u32_le().await? as usize;
    if length > 2 * ANSWER_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    input.read_exact(&mut message).await?;
    Ok(message)
}
