//! A bidirectional byte stream into a running worker, with control messages, for exec and port
//! forwarding.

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
    ///
    /// The request is retried only if it was not executed, because the command may not be
    /// idempotent.
    pub async fn open_exec_stream(
        &self,
        target: &str,
        rank: Option<u32>,
        what: What,
    ) -> Result<ExecStream> {
        let first = OpenRequest {
            project: self.project.clone(),
            target: target.to_owned(),
            rank,
            errand: Some(Errand { what: Some(what) }),
            input: None,
        };
        let (requests, mut responses) = retry_if_not_executed(|| async {
            let (requests, receive) = mpsc::channel(OUTGOING_MAX);
            // The channel is empty, so this does not block.
            let _ = requests.send(first.clone()).await;
            let answer = self.workers().open(ReceiverStream::new(receive)).await;
            answer.map(|answer| answer.map(|responses| (requests, responses)))
        })
        .await?;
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
    pub fn control(&self) -> ExecControlSender {
        ExecControlSender(self.requests.clone())
    }

    /// Copies bytes in both directions until the stream ends, and returns the exit code. Dropping
    /// the future ends the remote command or connection.
    pub async fn serve(
        self,
        input: impl AsyncRead + Unpin,
        stdout: impl AsyncWrite + Unpin,
        stderr: impl AsyncWrite + Unpin,
    ) -> Result<u32> {
        let Self { worker, requests, mut responses } = self;
        let window = FlowWindow::default();
        let (out, out_arrived) = duplex(WINDOW_BYTES);
        let (mut err, err_arrived) = duplex(WINDOW_BYTES);
        let taken = |bytes| input_request(worker_input::Part::Taken(bytes));
        let receiving = async {
            let mut out = Some(out);
            while let Some(message) =
                responses.message().await.map_err(|status| lost(&worker, status))?
            {
                // Each buffer holds a full flow-control window, so these writes never block control
                // messages.
                match message.part {
                    Some(worker_output::Part::Stdout(bytes)) => {
                        if let Some(out) = &mut out {
                            out.write_all(&bytes).await.map_err(closed)?;
                        }
                    }
                    Some(worker_output::Part::Stderr(bytes)) => {
                        err.write_all(&bytes).await.map_err(closed)?;
                    }
                    Some(worker_output::Part::End(_)) => out = None,
                    Some(worker_output::Part::Taken(bytes)) => window.taken(bytes),
                    Some(worker_output::Part::Exited(exited)) => {
                        drop(err);
                        return Ok(exited.code);
                    }
                    Some(worker_output::Part::Entered(_)) | None => {}
                }
            }
            Err(lost(&worker, Status::unavailable("the response stream ended unexpectedly")))
        };
        let feeding = async {
            let data = |bytes| input_request(worker_input::Part::Data(bytes));
            flow_control::send(input, &window, &requests, data, pending()).await;
            let _ = requests.send(input_request(worker_input::Part::End(true))).await;
            pending::<()>().await;
        };
        let writing = async {
            tokio::try_join!(
                receiving,
                async {
                    flow_control::write(out_arrived, stdout, &requests, taken).await.map_err(closed)
                },
                async {
                    flow_control::write(err_arrived, stderr, &requests, taken).await.map_err(closed)
                },
            )
        };
        tokio::select! {
            over = writing => over.map(|(code, (), ())| code),
            // `feeding` never completes: output is still received after the input has ended.
            () = feeding => Ok(0),
        }
    }
}

fn closed(error: io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::new(CliErrorKind::OutputClosed, "output closed"),
        _ => CliError::failed("failed to write the received data").because(error),
    }
}

fn lost(worker: &str, status: Status) -> CliError {
    let error = CliError::from(status);
    match error.kind {
        CliErrorKind::Unreachable => {
            let told = format!(
                "lost the connection to {worker}, which ended your session there: {}",
                error.message()
            );
            error.with_message(told).help("the worker is still running; try again")
        }
        _ => error,
    }
}
