//! Relays bytes between a user and an agent, and records the session in the audit log.
//!
//! The agent protocol calls opening such a session *entering* the worker.

use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;

use runyard_agents::exec_tunnel::AgentStream;
use runyard_proto::agent::EnterOutput;
use runyard_proto::v1::{OpenRequest, WorkerInput, WorkerOutput, worker_input, worker_output};
use runyard_requests::audit::AuditRecord;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::auth::revocation::ACCESS_RECHECK_INTERVAL;
use runyard_support::wall_ms;
use runyard_types::states::AuditResult;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Status, Streaming};

use super::target::{self, WorkerLocation};
use crate::context::ServerContext;

const CLIENT_DISCONNECTED: &str = "the client disconnected";

/// A user's interactive session in a worker.
#[derive(Debug)]
pub(super) struct ExecSession {
    principal: Principal,
    address: Option<IpAddr>,
    /// The target as the user named it.
    target: String,
    location: WorkerLocation,
    started_at: Instant,
}

pub(super) type WorkerOutputSender = mpsc::Sender<Result<WorkerOutput, Status>>;

impl ExecSession {
    pub(super) fn new(
        principal: Principal,
        address: Option<IpAddr>,
        target: String,
        location: WorkerLocation,
    ) -> Self {
        Self { principal, address, target, location, started_at: Instant::now() }
    }

    /// Waits until the user loses access to the worker, and returns the error. The auth middleware
    /// keeps checking the token, but not who owns the worker.
    async fn wait_for_lost_access(&self, ctx: &ServerContext) -> Status {
        loop {
            tokio::time::sleep(ACCESS_RECHECK_INTERVAL).await;
            let view = ctx.replicated.local_view();
            let Principal { name, token_id: token, .. } = &self.principal;
            if let Err(status) = target::authorize(&view.state, name, token, &self.location) {
                return status;
            }
        }
    }

    /// Returns the audit record with the session's duration. The record from the start of the
    /// session gives its purpose.
    fn into_audit_record(self, end_reason: &str) -> AuditRecord {
        let duration = Duration::from_millis(self.started_at.elapsed().as_millis() as u64);
        let duration = humantime::format_duration(duration);

        AuditRecord {
            at_ms: wall_ms(),
            user: self.principal.name,
            token: self.principal.token_id,
            address: self.address.map(|ip| ip.to_canonical().to_string()).unwrap_or_default(),
            call: "Workers/Open".to_owned(),
            project: self.location.worker.attempt.task.project.to_string(),
            subject: self.target,
            result: AuditResult::Ok.into(),
            message: format!(
                "session in {} ended after {duration}: {end_reason}",
                self.location.worker
            ),
            // The record's unique ID, and the number of requests that it stands for.
            request: ulid::Ulid::generate().to_string(),
            times: 1,
        }
    }
}

/// Relays data in both directions until the session ends. `first_input` is from the user's first
/// message, and `incoming` has the further messages.
pub(super) async fn relay(
    ctx: ServerContext,
    session: ExecSession,
    agent_stream: AgentStream,
    first_input: Option<WorkerInput>,
    incoming: Streaming<OpenRequest>,
    sender: WorkerOutputSender,
) {
    let AgentStream { first: first_output, output, input } = agent_stream;
    let end_reason = tokio::select! {
        reason = relay_worker_output(&session.location, first_output, output, &sender) => reason,
        () = relay_user_input(first_input, incoming, input) => CLIENT_DISCONNECTED.to_owned(),
        () = sender.closed() => CLIENT_DISCONNECTED.to_owned(),
        status = session.wait_for_lost_access(&ctx) => {
            let end_reason = status.message().to_owned();
            // Best effort: a client that has stopped reading does not need the error.
            let _ = sender.try_send(Err(status));
            end_reason
        }
    };

    ctx.audit.record(session.into_audit_record(&end_reason));
}

/// Forwards the agent's output to the user until it ends. Returns a description of how it ended.
async fn relay_worker_output(
    location: &WorkerLocation,
    first_output: EnterOutput,
    mut output: Streaming<EnterOutput>,
    sender: &WorkerOutputSender,
) -> String {
    let mut next = first_output.output;
    loop {
        if let Some(chunk) = next {
            let exit_code = match &chunk.part {
                Some(worker_output::Part::Exited(exit)) => Some(exit.code),
                _ => None,
            };
            if sender.send(Ok(chunk)).await.is_err() {
                return CLIENT_DISCONNECTED.to_owned();
            }
            if let Some(code) = exit_code {
                return format!("exit code {code}");
            }
        }

        next = match output.message().await {
            Ok(Some(message)) => message.output,
            Ok(None) | Err(_) => {
                let WorkerLocation { worker, node } = location;
                let reason = format!(
                    "lost the connection to {worker}: the agent on node {node} disconnected"
                );
                // The user may have disconnected too.
                let _ = sender.send(Err(Status::unavailable(reason.clone()))).await;
                return reason;
            }
        };
    }
}

/// Forwards the user's input to the agent until the user disconnects. A user who only closes the
/// input stream still waits for output.
async fn relay_user_input(
    first_input: Option<WorkerInput>,
    mut incoming: Streaming<OpenRequest>,
    input: mpsc::Sender<Result<WorkerInput, Status>>,
) {
    let mut next = first_input;
    loop {
        if let Some(chunk) = next
            && input.send(Ok(chunk)).await.is_err()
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
