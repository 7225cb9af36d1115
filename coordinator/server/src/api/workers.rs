//! The `Workers` service: tunnels into running workers, for executing commands and forwarding
//! ports.
//!
//! The agent connects back for each tunnel with a ticket, as it does for live logs. The coordinator
//! only relays bytes between the agent and the user.

mod relay;
mod target;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use runyard_agents::exec_tunnel::AgentStream;
use runyard_proto::agent::{EnterRequest, to_agent};
use runyard_proto::v1::errand::What;
use runyard_proto::v1::workers_server::Workers;
use runyard_proto::v1::{Errand, OpenRequest, WorkerOutput};
use runyard_requests::auth::authentication;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::{admission, names};
use runyard_transport::retry::busy_status;
use runyard_transport::{FairLimiter, task};
use runyard_types::ProjectName;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use self::relay::{ExecSession, relay};
use self::target::WorkerLocation;
use crate::context::ServerContext;

/// Limits on open tunnels: in total, and per user.
const TUNNELS_MAX: usize = 2_048;
const TUNNELS_PER_USER_MAX: usize = 512;
/// How long to wait for a placed worker to start. A worker with nothing to prepare starts within
/// this time.
const WORKER_START_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of messages buffered for a user.
const OUTGOING_MAX: usize = 4;
/// Timeout for the agent to call back. It may have to open a connection first.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(15);

/// Implements the `Workers` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct WorkersService {
    ctx: ServerContext,
    tunnel_limiter: Arc<FairLimiter<String>>,
}

impl WorkersService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx, tunnel_limiter: FairLimiter::new(TUNNELS_PER_USER_MAX, TUNNELS_MAX) }
    }

    /// Resolves a target to a running worker, waiting briefly for a worker that is about to start.
    async fn locate_worker(
        &self,
        project: &ProjectName,
        target: &str,
        rank: Option<u32>,
    ) -> Result<WorkerLocation, Status> {
        let mut changes = self.ctx.replicated.watch();
        let mut view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        let deadline = Instant::now() + WORKER_START_TIMEOUT;

        loop {
            if let Some(location) = target::find(&view.state, project, target, rank)? {
                return Ok(location);
            }
            // Treat a state that has shut down like a timeout.
            if !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
                return Err(Status::failed_precondition(format!(
                    "{target} is still being prepared; wait for it with `runyard watch {target} --wait-for \
                     running`"
                )));
            }
            view = self.ctx.replicated.local_view();
        }
    }

    /// Asks the agent on the worker's node to open the tunnel for `action`, which is a command or a
    /// port, and waits for its stream.
    async fn open_tunnel(
        &self,
        location: &WorkerLocation,
        action: Errand,
    ) -> Result<AgentStream, Status> {
        let WorkerLocation { worker, node } = location;
        let not_connected = || {
            Status::failed_precondition(format!(
                "cannot reach {worker}: node {node} is not connected; the worker keeps running"
            ))
        };

        self.ctx.soft_state.wait_for_session(node).await.ok_or_else(not_connected)?;

        let project = worker.attempt.task.project.to_string();
        let worker = worker.to_string();
        let request = |ticket| {
            let action = Some(action);
            to_agent::Message::Enter(EnterRequest { ticket, project, worker, errand: action })
        };
        let ticket = self.ctx.exec_tunnels.send_request(&self.ctx.soft_state, node, request).await;
        let mut ticket = ticket.ok_or_else(not_connected)?;

        let agent_stream =
            tokio::time::timeout(CALLBACK_TIMEOUT, ticket.responses.recv()).await.ok().flatten();
        let agent_stream = agent_stream.ok_or_else(|| {
            Status::failed_precondition(format!(
                "timed out after {CALLBACK_TIMEOUT:?} waiting for the agent on node {node} to open the tunnel; try again"
            ))
        })?;
        // The agent's first message has the reason for a refusal, or an empty one.
        match agent_stream.first.refused.as_str() {
            "" => Ok(agent_stream),
            reason => Err(Status::failed_precondition(format!("{reason} (on node {node})"))),
        }
    }
}

runyard_requests::grpc_service!(
    impl Workers for WorkersService {
        type OpenStream = Pin<Box<dyn Stream<Item = Result<WorkerOutput, Status>> + Send>>;


        async fn open(
            &self,
            request: Request<Streaming<OpenRequest>>,
        ) -> Result<Response<Self::OpenStream>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let address = admission::client_ip(request.extensions());
            let mut incoming = request.into_inner();
            let first_message = incoming.message().await?;
            let first_message =
                first_message.ok_or_else(|| Status::invalid_argument("the request is empty"))?;

            let project = names::parse_project(&first_message.project)?;
            let location =
                self.locate_worker(&project, &first_message.target, first_message.rank).await?;
            let view = self.ctx.replicated.local_view();
            target::authorize(&view.state, &principal.name, &principal.token_id, &location)?;

            let action = first_message.errand.unwrap_or_default();
            let description = match &action.what {
                Some(What::Exec(exec)) => exec.argv.join(" "),
                Some(What::Port(port)) => format!("port {port}"),
                None => {
                    return Err(Status::invalid_argument(
                        "the request specifies neither a command nor a port",
                    ));
                }
            };

            let permit =
                self.tunnel_limiter.try_acquire_for_owner(principal.name.clone()).ok_or_else(|| {
                    busy_status(
                        "too many tunnels into workers are open; close some, or try again in a moment",
                    )
                })?;
            principal
                .audit_details
                .set_text(format!("{} on node {}: {description}", location.worker, location.node));
            let agent_stream = self.open_tunnel(&location, action).await?;

            let (sender, receiver) = mpsc::channel(OUTGOING_MAX);
            let session = ExecSession::new(principal, address, first_message.target, location);
            let ctx = self.ctx.clone();
            drop(task::spawn("inside", async move {
                relay(ctx, session, agent_stream, first_message.input, incoming, sender).await;
                drop(permit);
            }));
            Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
        }
    }
);
