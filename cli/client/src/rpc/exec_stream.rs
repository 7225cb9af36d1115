//! A bidirectional byte stream into a running worker, with control messages, for exec and port
//! forwarding.
//!
//! In the protocol, an *errand* is the command or port, and `Taken` acknowledges consumed bytes.

use std::future::pending;
use std::io;

use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_proto::v1::{
    Errand, OpenRequest, WorkerInput, WorkerOutput, errand::What, worker_input, worker_output,
};
use runyard_transport::flow_control::{self, FlowWindow, WINDOW_BYTES};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, duplex};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{Client, retry_if_not_executed};

/// Maximum number of messages queued for the coordinator.
const OUTGOING_MAX: usize = 16;

/// A command that was started in a worker, or a connection to one of its ports.
#[derive(Debug)]
pub struct ExecStream {
    /// The worker's key.
    pub worker: String,
    requests: mpsc::Sender<OpenRequest>,
    responses: Streaming<WorkerOutput>,
}

/// Sends control messages on an `ExecStream`, alongside its data.
#[derive(Debug, Clone)]
pub struct ExecControlSender(mpsc::Sender<OpenRequest>);

impl ExecControlSender {
    pub async fn send(&self, part: worker_input::Part) {
        // The send fails only if the stream has closed.
        let _ = self.0.send(input_request(part)).await;
    }
}

fn input_request(part: worker_input::Part) -> OpenRequest {
    OpenRequest { input: Some(WorkerInput { part: Some(part) }), ..OpenRequest::default() }
}

impl Client {
    /// Opens a stream into the running worker of `target`. `rank` selects a member of its gang.
    /// `action` is the command to run or the port to connect to.
    ///
    /// The request is retried only if it was not executed, because the command may not be
    /// idempotent.
    pub async fn open_exec_stream(
        &self,
        target: &str,
        rank: Option<u32>,
        action: What,
    ) -> Result<ExecStream> {
        let open_request = OpenRequest {
            project: self.project.clone(),
            target: target.to_owned(),
            rank,
            errand: Some(Errand { what: Some(action) }),
            input: None,
        };

        let (requests, mut responses) = retry_if_not_executed(|| async {
            let (requests, receiver) = mpsc::channel(OUTGOING_MAX);
            // The channel is empty, so this does not block.
            let _ = requests.send(open_request.clone()).await;
            let response = self.workers().open(ReceiverStream::new(receiver)).await;
            response.map(|response| response.map(|responses| (requests, responses)))
        })
        .await?;

        // The first response confirms that the stream has reached a worker, and names it.
        match responses.message().await?.and_then(|message| message.part) {
            Some(worker_output::Part::Entered(entered)) => {
                Ok(ExecStream { worker: entered.worker, requests, responses })
            }
            _ => Err(CliError::new(
                CliErrorKind::Internal,
                "the coordinator's response does not identify the worker",
            )),
        }
    }
}

impl ExecStream {
    pub fn control_sender(&self) -> ExecControlSender {
        ExecControlSender(self.requests.clone())
    }

    /// Copies bytes in both directions until the stream ends, and returns the exit code. Dropping
    /// the future ends the remote command or connection.
    pub async fn copy_until_exit(
        self,
        input: impl AsyncRead + Unpin,
        stdout: impl AsyncWrite + Unpin,
        stderr: impl AsyncWrite + Unpin,
    ) -> Result<u32> {
        let Self { worker, requests, mut responses } = self;
        let window = FlowWindow::default();
        let (stdout_buffer, buffered_stdout) = duplex(WINDOW_BYTES);
        let (mut stderr_buffer, buffered_stderr) = duplex(WINDOW_BYTES);
        let acknowledge = |bytes| input_request(worker_input::Part::Taken(bytes));

        let receive_output = async {
            let mut stdout_buffer = Some(stdout_buffer);
            while let Some(message) = responses
                .message()
                .await
                .map_err(|status| connection_lost_error(&worker, status))?
            {
                // Each buffer holds a full flow-control window, so these writes never block control
                // messages.
                match message.part {
                    Some(worker_output::Part::Stdout(bytes)) => {
                        if let Some(stdout_buffer) = &mut stdout_buffer {
                            stdout_buffer.write_all(&bytes).await.map_err(write_error)?;
                        }
                    }
                    Some(worker_output::Part::Stderr(bytes)) => {
                        stderr_buffer.write_all(&bytes).await.map_err(write_error)?;
                    }
                    Some(worker_output::Part::End(_)) => stdout_buffer = None,
                    Some(worker_output::Part::Taken(bytes)) => window.acknowledge(bytes),
                    Some(worker_output::Part::Exited(exited)) => {
                        drop(stderr_buffer);
                        return Ok(exited.code);
                    }
                    Some(worker_output::Part::Entered(_)) | None => {}
                }
            }
            Err(connection_lost_error(
                &worker,
                Status::unavailable("the response stream ended unexpectedly"),
            ))
        };

        let send_input = async {
            let data = |bytes| input_request(worker_input::Part::Data(bytes));
            let never_stop = pending();
            flow_control::send(input, &window, &requests, data, never_stop).await;
            let _ = requests.send(input_request(worker_input::Part::End(true))).await;
            pending::<()>().await;
        };

        let write_output = async {
            tokio::try_join!(
                receive_output,
                async {
                    flow_control::copy_and_acknowledge(
                        buffered_stdout,
                        stdout,
                        &requests,
                        acknowledge,
                    )
                    .await
                    .map_err(write_error)
                },
                async {
                    flow_control::copy_and_acknowledge(
                        buffered_stderr,
                        stderr,
                        &requests,
                        acknowledge,
                    )
                    .await
                    .map_err(write_error)
                },
            )
        };

        tokio::select! {
            result = write_output => result.map(|(code, (), ())| code),
            // `send_input` never completes: output is still received after the input has ended.
            () = send_input => Ok(0),
        }
    }
}

fn write_error(error: io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::new(CliErrorKind::OutputClosed, "output closed"),
        _ => CliError::failed("failed to write the received data").because(error),
    }
}

fn connection_lost_error(worker: &str, status: Status) -> CliError {
    let error = CliError::from(status);
    match error.kind {
        CliErrorKind::Unreachable => {
            let description = format!(
                "lost the connection to {worker}, which ended your session there: {}",
                error.message()
            );
            error.with_message(description).help("the worker is still running; try again")
        }
        _ => error,
    }
}
