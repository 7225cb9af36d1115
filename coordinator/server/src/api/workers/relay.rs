//! Relays bytes between a user and an agent, and records the session in the audit log.

use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;

use runyard_proto::agent::EnterOutput;
use runyard_proto::v1::{OpenRequest, WorkerInput, WorkerOutput, worker_input, worker_output};
use runyard_support::wall_ms;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Status, Streaming};

use super::target::{self, WorkerLocation};
use crate::agents::exec_tunnel::AgentStream;
use crate::audit::AuditRecord;
use crate::auth::authentication::Principal;
use crate::auth::revocation::POLL_INTERVAL;
use crate::context::ServerContext;

const LEFT: &str = "the client disconnected";

/// A user's interactive session in a worker.
#[derive(Debug)]
pub(super) struct ExecSession {
    principal: Principal,
    address: Option<IpAddr>,
    /// The target as the user named it.
    target: String,
    place: WorkerLocation,
    begun: Instant,
}

pub(super) type WorkerOutputSender = mpsc::Sender<Result<WorkerOutput, Status>>;

impl ExecSession {
    pub(super) fn new(
        principal: Principal,
        address: Option<IpAddr>,
        target: String,
        place: WorkerLocation,
    ) -> Self {
        Self { principal, address, target, place, begun: Instant::now() }
    }

    /// Waits until the user loses access to the worker, and returns the error. The auth middleware
    /// keeps checking the token, but not who owns the worker.
    async fn refused(&self, ctx: &ServerContext) -> Status {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let view = ctx.replicated.local_view();
            let Principal { name, token, .. } = &self.principal;
            if let Err(status) = target::check(&view.state, name, token, &self.place) {
                return status;
            }
        }
    }

    /// Returns the audit record with the session's duration. The record from the start of the
    /// session gives its purpose.
    fn over(self, how: &str) -> AuditRecord {
        let lasted = Duration::from_millis(self.begun.elapsed().as_millis() as u64);
        let lasted = humantime::format_duration(lasted);
        AuditRecord {
            at_ms: wall_ms(),
            user: self.principal.name,
            token: self.principal.token,
            address: self.address.map(|ip| ip.to_canonical().to_string()).unwrap_or_default(),
            call: "Workers/Open".to_owned(),
            project: self.place.worker.attempt.task.project.to_string(),
            subject: self.target,
            result: "ok".to_owned(),
            message: format!("session in {} ended after {lasted}: {how}", self.place.worker),
            request: ulid::Ulid::generate().to_string(),
            times: 1,
        }
    }
}

/// Relays data in both directions until the session ends. `incoming` is the input in the user's
/// first message, and the stream of further messages.
pub(super) async fn relay(
    ctx: ServerContext,
    visit: ExecSession,
    arrival: AgentStream,
    incoming: (Option<WorkerInput>, Streaming<OpenRequest>),
    send: WorkerOutputSender,
) {
    let AgentStream { first, output, input } = arrival;
    let how = tokio::select! {
        how = relay_worker_output(&visit.place, first, output, &send) => how,
        () = relay_user_input(incoming, input) => LEFT.to_owned(),
        () = send.closed() => LEFT.to_owned(),
        status = visit.refused(&ctx) => {
            let how = status.message().to_owned();
            // Best effort: a client that has stopped reading does not need the error.
            let _ = send.try_send(Err(status));
            how
        }
    };
    ctx.audit.note(visit.over(&how));
}

/// Forwards the agent's output to the user until it ends. Returns a description of how it ended.
async fn relay_worker_output(
    place: &WorkerLocation,
    first: EnterOutput,
    mut output: Streaming<EnterOutput>,
    send: &WorkerOutputSender,
) -> String {
    let mut next = first.output;
    loop {
        if let Some(said) = next {
            let exited = match &said.part {
                Some(worker_output::Part::Exited(exited)) => Some(exited.code),
                _ => None,
            };
            if send.send(Ok(said)).await.is_err() {
                return LEFT.to_owned();
            }
            if let Some(code) = exited {
                return format!("exit code {code}");
            }
        }
        next = match output.message().await {
            Ok(Some(message)) => message.output,
            Ok(None) | Err(_) => {
                let WorkerLocation { worker, node } = place;
                let why = format!(
                    "lost the connection to {worker}: the agent on node {node} disconnected"
                );
                // The user may have disconnected too.
                let _ = send.send(Err(Status::unavailable(why.clone()))).await;
                return why;
            }
        };
    }
}

/// Forwards the user's input to the agent until the user disconnects. A user who only closes the
/// input stream still waits for output.
async fn relay_user_input(
    (first, mut incoming): (Option<WorkerInput>, Streaming<OpenRequest>),
    input: mpsc::Sender<Result<WorkerInput, Status>>,
) {
    let mut next = first;
    loop {
        if let Some(said) = next
            && input.send(Ok(said)).await.is_err()
        {
            // The agent accepts no more input, but its final output may still be in transit.
            return pending().await;
        }
        next = match incoming.message().await {
            Ok(Some(message)) => message.input,
            Ok(None) => {
                let end = WorkerInput { part: Some(worker_input::Part::End(true)) };
                let _ = input.send(Ok(end)).await;
                return pending().await;
            }
            Err(_) => return,
        };
    }
}
