//! Handing bytes on between a user and an agent, and the audit's word on it.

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

const LEFT: &str = "the caller left";

/// Somebody in a worker.
#[derive(Debug)]
pub(super) struct ExecSession {
    principal: Principal,
    address: Option<IpAddr>,
    /// As he named it.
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

    /// Why he may be there no longer, once that is so: the door looks after his token, but not after whose the worker is.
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

    /// The line that says how long he was there; the one before says what for.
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
            message: format!("{} was left after {lasted}: {how}", self.place.worker),
            request: ulid::Ulid::generate().to_string(),
            times: 1,
        }
    }
}

/// Hands on what both say until it is over. A user who has only said the first of it is at `incoming`.
pub(super) async fn relay(
    ctx: ServerContext,
    visit: ExecSession,
    arrival: AgentStream,
    incoming: (Option<WorkerInput>, Streaming<OpenRequest>),
    send: WorkerOutputSender,
) {
    let AgentStream { first, output, input } = arrival;
    let how = tokio::select! {
        how = hand_out(&visit.place, first, output, &send) => how,
        () = hand_in(incoming, input) => LEFT.to_owned(),
        () = send.closed() => LEFT.to_owned(),
        status = visit.refused(&ctx) => {
            let how = status.message().to_owned();
            // Whoever reads nothing any more need not know.
            let _ = send.try_send(Err(status));
            how
        }
    };
    ctx.audit.note(visit.over(&how));
}

/// To the user, until the last word; how it ended.
async fn hand_out(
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
                let why =
                    format!("the agent of node {node}, by which {worker} was reached, was lost");
                // He may have left as well.
                let _ = send.send(Err(Status::unavailable(why.clone()))).await;
                return why;
            }
        };
    }
}

/// To the agent, until the user has left; one who only says no more waits for the answer.
async fn hand_in(
    (first, mut incoming): (Option<WorkerInput>, Streaming<OpenRequest>),
    input: mpsc::Sender<Result<WorkerInput, Status>>,
) {
    let mut next = first;
    loop {
        if let Some(said) = next
            && input.send(Ok(said)).await.is_err()
        {
            // The agent hears no more; what it said last is on its way.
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
