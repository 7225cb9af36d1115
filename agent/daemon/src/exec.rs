//! Interactive access to running workers: command execution and port forwarding.
//!
//! The agent receives a request in its session, and calls a coordinator back with the request's
//! ticket. The protocol calls this entering a worker, and the command or port an errand.

mod capture;
mod port;
mod process;
mod terminal;
mod unattended;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use runyard_proto::MESSAGE_BYTES_MAX;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{EnterOutput, EnterRequest};
use runyard_proto::v1::{self, WorkerInput, WorkerOutput, errand, worker_input, worker_output};
use runyard_runtime::container::published_port;
use runyard_runtime::{IsolationMode, WorkerDirState};
use runyard_transport::flow_control::{self, FlowWindow, WINDOW_BYTES};
use runyard_transport::task::blocking;
use runyard_types::{NodeName, ProjectName, WorkerKey};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

pub(crate) use capture::{CapturedOutput, capture_in_worker, capture_on_host};
use process::{ExecControl, ExecProcess};
pub(crate) use unattended::run_for_exit_code;

use crate::client::CoordinatorClient;
use crate::containers::ContainerManager;
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;
use crate::worker::{ProcessHost, WorkerHandle, WorkerRegistry, report_open_session};

/// Capacity of the queue of messages to the coordinator.
const OUTGOING_MAX: usize = 16;

/// The parts of the agent needed to run a command in a worker or to forward one of its ports.
#[derive(Debug)]
pub(crate) struct ExecContext {
    pub(crate) node: NodeName,
    pub(crate) paths: AgentPaths,
    pub(crate) host: Arc<ProcessHost>,
    pub(crate) containers: Arc<ContainerManager>,
    pub(crate) registry: Arc<WorkerRegistry>,
    pub(crate) client: Arc<CoordinatorClient>,
}

/// Serves one exec or port-forward request until it ends.
pub(crate) async fn handle_exec_request(ctx: &Arc<ExecContext>, request: EnterRequest) {
    let (sender, receiver) = mpsc::channel(OUTGOING_MAX);
    let opened = open_streams(ctx, &request).await;
    let error_message = opened.as_ref().err().cloned().unwrap_or_default();
    let output = opened.is_ok().then(|| {
        let (worker, node) = (request.worker.clone(), ctx.node.to_string());
        let part = worker_output::Part::Entered(v1::Entered { worker, node });
        WorkerOutput { part: Some(part) }
    });
    // Does not block: the queue is still empty.
    let ticket = request.ticket.to_owned();
    let _ = sender.send(EnterOutput { ticket, refused: error_message, output }).await;

    let mut client =
        AgentClient::new(ctx.client.channels.exec()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    match (opened, client.enter(ReceiverStream::new(receiver)).await) {
        (Ok(streams), Ok(input)) => tokio::select! {
            () = streams.serve(input.into_inner(), sender) => {}
            // Never completes.
            () = hold_off_idle_timeout(ctx, &request) => {}
        },
        // The client has gone. Dropping the streams ends the command or connection.
        (Ok(_), Err(status)) => tracing::info!(%status, "failed to open exec stream to the client"),
        (Err(_), _) => {}
    }
}

/// Starts the requested command or connection. On failure, returns a message for the user.
async fn open_streams(
    ctx: &Arc<ExecContext>,
    request: &EnterRequest,
) -> Result<ExecStreams, String> {
    let action = request.errand.as_ref().and_then(|errand| errand.what.clone());
    let Some(action) = action else {
        return Err("the agent does not support this request; upgrade the agent".to_owned());
    };
    let worker = find_worker(&ctx.registry, request);
    let worker =
        worker.ok_or_else(|| format!("worker {} is no longer on this node", request.worker))?;

    let (handle, paths) = (worker.clone(), ctx.paths.clone());
    let shim_dir = blocking(move || {
        let shim = handle
            .open_shim_dir(&paths)
            .map_err(|error| WorkerFailure::system_error_from(&error))?;
        let running = shim.filter(|shim_dir| {
            shim_dir.state().is_ok_and(|state| state == WorkerDirState::Running)
        });
        let shim_dir = running
            .ok_or_else(|| WorkerFailure::user_failure(format!("{} is not running", handle.key)))?;

        // A shim without isolation runs only a client, such as `docker run`, so a command beside it
        // would have access to the bare host. A container is entered through its engine instead.
        let shim_spec =
            shim_dir.spec().map_err(|error| WorkerFailure::system_error_from(&error))?;
        match shim_spec.isolation {
            IsolationMode::None if handle.spec().image.is_empty() => {
                Err(WorkerFailure::user_failure(format!(
                    "{} has no isolated environment to enter",
                    handle.key
                )))
            }
            IsolationMode::None | IsolationMode::Auto | IsolationMode::User => {
                Ok((shim_dir, published_port(&shim_spec.argv)))
            }
        }
    });
    let (shim_dir, published) =
        WorkerFailure::flatten(shim_dir.await).map_err(|fault| fault.reason)?;

    match action {
        errand::What::Port(port) => port::connect(ctx, shim_dir, port, published).await,
        errand::What::Exec(exec) => {
            let (ctx, worker) = (ctx.clone(), worker.clone());
            // May block: for a container, the stage's environment is found by scanning all
            // processes.
            let command = blocking(move || {
                let command = process::build_command(&ctx, &worker, &shim_dir, &exec);
                command.map(|command| (command, exec.terminal)).map_err(WorkerFailure::user_failure)
            });
            let ((command, container_processes), terminal_size) =
                WorkerFailure::flatten(command.await).map_err(|fault| fault.reason)?;
            process::start(command, container_processes, terminal_size.as_ref())
        }
    }
}

fn find_worker(registry: &WorkerRegistry, request: &EnterRequest) -> Option<Arc<WorkerHandle>> {
    let project = ProjectName::new(&request.project).ok()?;
    registry.get(&WorkerKey::parse(&project, &request.worker).ok()?)
}

/// Reports the session as use of its worker's shell, until the future is dropped.
async fn hold_off_idle_timeout(ctx: &ExecContext, request: &EnterRequest) {
    let action = request.errand.as_ref().and_then(|errand| errand.what.as_ref());
    let is_passive = matches!(action, Some(errand::What::Exec(exec)) if exec.is_passive);
    match find_worker(&ctx.registry, request) {
        Some(worker) if !is_passive => report_open_session(&ctx.paths, &worker).await,
        _ => std::future::pending().await,
    }
}

/// An output stream, with the constructor of the message that carries its bytes.
type OutputSource = (fn(Bytes) -> worker_output::Part, Box<dyn AsyncRead + Send + Unpin>);

/// The input and output streams of a command or a forwarded connection.
struct ExecStreams {
    input: Box<dyn AsyncWrite + Send + Unpin>,
    outputs: Vec<OutputSource>,
    /// `None` for a forwarded connection.
    process: Option<ExecProcess>,
}

fn output_message(part: worker_output::Part) -> EnterOutput {
    EnterOutput { output: Some(WorkerOutput { part: Some(part) }), ..EnterOutput::default() }
}

impl ExecStreams {
    /// Relays bytes in both directions until the command or connection ends, or the client
    /// disconnects.
    async fn serve(self, mut incoming: Streaming<WorkerInput>, sender: mpsc::Sender<EnterOutput>) {
        let Self { input, outputs, mut process } = self;
        let control = process.as_ref().map(ExecProcess::control);
        let window = FlowWindow::default();
        let exited = CancellationToken::new();
        let (input_writer, input_reader) = duplex(WINDOW_BYTES);

        let acknowledge = |bytes| output_message(worker_output::Part::Taken(bytes));
        let relay_input = async {
            tokio::select! {
                // A command may close its stdin and keep running.
                _ = flow_control::copy_and_acknowledge(input_reader, input, &sender, acknowledge) => {}
                () = exited.cancelled() => {}
            }
        };

        let is_port = process.is_none();
        let relay_output = async {
            let relays = outputs.into_iter().map(|(part, output)| {
                flow_control::send(
                    output,
                    &window,
                    &sender,
                    move |bytes| output_message(part(bytes)),
                    exited.cancelled(),
                )
            });
            join_all(relays).await;
            if is_port {
                let _ = sender.send(output_message(worker_output::Part::End(true))).await;
            }
        };

        let wait_for_exit = async {
            let Some(process) = &mut process else { return 0 };
            let code = process.wait().await;
            exited.cancel();
            code
        };

        let code = tokio::select! {
            (code, (), ()) = async { tokio::join!(wait_for_exit, relay_input, relay_output) } => code,
            // The client has gone. Returning sends SIGHUP to the process, or closes the connection.
            () = handle_input(&mut incoming, input_writer, &window, control.as_ref(), &exited) => return,
        };

        let _ = sender.send(output_message(worker_output::Part::Exited(v1::Exited { code }))).await;
        drop(sender);
        // Wait for the client to close; returning earlier would cancel the RPC before it has
        // received everything.
        while let Ok(Some(_)) = incoming.message().await {}
    }
}

/// Handles the client's messages until it disconnects. Must not wait on anything else, because the
/// other tasks may be blocked on a flow-control acknowledgement.
async fn handle_input(
    incoming: &mut Streaming<WorkerInput>,
    input_writer: DuplexStream,
    window: &FlowWindow,
    control: Option<&ExecControl>,
    exited: &CancellationToken,
) {
    let mut input_writer = Some(input_writer);
    while let Ok(Some(message)) = incoming.message().await {
        match message.part {
            Some(worker_input::Part::Data(bytes)) => {
                if let Some(writer) = &mut input_writer {
                    // The reader may have gone.
                    let _ = writer.write_all(&bytes).await;
                }
            }
            Some(worker_input::Part::End(_)) => input_writer = None,
            Some(worker_input::Part::Taken(bytes)) => window.acknowledge(bytes),
            Some(worker_input::Part::Size(size)) => {
                if let Some(control) = control
                    && !exited.is_cancelled()
                {
                    control.resize(&size);
                }
            }
            Some(worker_input::Part::Signal(number)) => {
                if let Some(control) = control
                    && !exited.is_cancelled()
                {
                    control.signal(number);
                }
            }
            // An unknown message from a newer version.
            None => {}
        }
    }
}
