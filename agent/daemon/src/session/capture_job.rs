//! Builds the next version of a captured dataset in a child process, at the leader's request.

pub(crate) mod child;

use std::io;
use std::process::Stdio;
use std::time::Duration;

use runyard_blobs::{Chunk, RemoteStore, TransferError};
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{CaptureJobRequest, CaptureJobResult, CheckReport};
use runyard_types::{ProjectName, decode, encode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use self::child::{CAPTURE_JOB_VERB, FromChild, from_wire, node_fault, to_wire};
use crate::client::CoordinatorClient;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one transfer, or for the work between two transfers. The leader waits as long as
/// reports arrive, because a timeout for the whole job would always fail a large join.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn handle(client: &CoordinatorClient, request: CaptureJobRequest) {
    let mut rpc = AgentClient::new(client.channels.unary());
    let mut report = CheckReport { ticket: request.ticket.clone(), ..Default::default() };

    let report_until_unwanted = async {
        loop {
            sleep(REPORT_INTERVAL).await;
            let reply = timeout(REPORT_TIMEOUT, rpc.checked(report.clone())).await;
            if matches!(reply, Ok(Ok(done)) if done.get_ref().is_unwanted) {
                break;
            }
        }
    };
    let result = tokio::select! {
        result = Box::pin(run(client, request)) => result,
        () = Box::pin(report_until_unwanted) => return,
    };

    let (code, text) = result.map_or_else(to_wire, |outcome| (Code::Ok as i32, outcome));
    report.capture_job = Some(CaptureJobResult { code, text });
    if let Err(status) = rpc.checked(report).await {
        tracing::info!(%status, "failed to report a version of a captured dataset");
    }
}

/// Returns the outcome as JSON. Dropping the future kills the child.
async fn run(client: &CoordinatorClient, request: CaptureJobRequest) -> Result<String, Status> {
    let store = client.remote_store(&ProjectName::new(&request.project).map_err(node_fault)?);
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    let work = move || Box::pin(serve_child(store, request.job_json));
    client.transfers.run_data_transfer(&stop, work).await.map_err(node_fault)?
}

/// Starts the child, and does its transfers until it has an outcome.
async fn serve_child(store: RemoteStore, job_json: String) -> Result<String, Status> {
    // An upgrade may have replaced the binary at its real path.
    let mut child = spawn(Command::new("/proc/self/exe").arg(CAPTURE_JOB_VERB).env_clear())?;

    let mut input = job_json.into_bytes();
    loop {
        let reply = match step(&mut child, input, STEP_TIMEOUT).await? {
            FromChild::Done(result) => return result.map_err(from_wire),
            FromChild::Get(ids) => transfer(Box::pin(store.get_blobs(&ids))).await,
            FromChild::Put(chunks) => {
                let chunks = chunks.into_iter().map(|(id, data)| Chunk { id, data }).collect();
                transfer(Box::pin(store.put_blobs(chunks))).await.map(|()| Vec::new())
            }
        };
        input = encode(&reply.map_err(to_wire));
    }
}

fn spawn(command: &mut Command) -> Result<Child, Status> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
    child
        .map_err(|error| node_fault(format!("failed to start the process that adds rows: {error}")))
}

/// Sends `input` to the child, and returns its next message.
async fn step(child: &mut Child, input: Vec<u8>, limit: Duration) -> Result<FromChild, Status> {
    let work = async {
        if let Ok(message) = exchange(child, input).await {
            return decode("a capture job's message", &message).map_err(node_fault);
        }
        let status = child.wait().await.map_err(node_fault)?;
        Err(node_fault(format!(
            "the process that adds rows ended early ({status}); check the node's free memory and the \
             agent's log"
        )))
    };
    let stalled = "the process that adds rows made no progress; check the node's load";
    timeout(limit, work).await.map_err(|_| node_fault(stalled))?
}

async fn exchange(child: &mut Child, input: Vec<u8>) -> io::Result<Vec<u8>> {
    let pipes = child.stdin.as_mut().zip(child.stdout.as_mut());
    let (stdin, stdout) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    stdin.write_u64(input.len() as u64).await?;
    stdin.write_all(&input).await?;
    drop(input);

    let mut message = vec![0; stdout.read_u64().await? as usize];
    stdout.read_exact(&mut message).await?;
    Ok(message)
}

async fn transfer<T>(call: impl Future<Output = Result<T, TransferError>>) -> Result<T, Status> {
    let result = timeout(STEP_TIMEOUT, call).await;
    let result = result.map_err(|_| node_fault("timed out waiting for the blob store"))?;
    result.map_err(|error| {
        tracing::warn!(%error, "failed to transfer captured data");
        match &error {
            TransferError::Corrupt { .. } => Status::data_loss(error.to_string()),
            TransferError::Remote { source, .. }
                if matches!(
                    source.code(),
                    Code::NotFound | Code::DataLoss | Code::ResourceExhausted
                ) =>
            {
                Status::new(source.code(), source.message())
            }
            other => node_fault(other),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn job_goes_to_another_node_if_its_child_is_killed_or_hangs() {
        for (script, limit, cause) in [
            ("kill -KILL $$", STEP_TIMEOUT, "free memory"),
            ("exec sleep 600", Duration::ZERO, "no progress"),
        ] {
            let mut child = spawn(Command::new("sh").args(["-c", script])).expect("started");
            let status = step(&mut child, vec![0; 1 << 20], limit).await.expect_err("no message");
            assert_eq!(status.code(), Code::Unavailable);
            assert!(status.message().contains(cause), "{status}");
        }
    }
}
