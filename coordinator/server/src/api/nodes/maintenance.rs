//! The RPCs that list, plan and cancel maintenance windows.

use runyard_proto::v1::{self, ListMaintenanceResponse, PlanMaintenanceRequest};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{Maintenance, NodeSelector};
use runyard_state::{CancelMaintenance, Command, CommandReply, PlanMaintenance, State};
use runyard_types::states::MaintenanceState;
use runyard_types::{DurationMs, NodeName, TimestampMs};
use tonic::Status;

use crate::context::ServerContext;

pub(crate) async fn list(ctx: &ServerContext) -> Result<ListMaintenanceResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let windows = view.state.maintenance.iter();
    let items = windows.map(|(number, window)| to_message(&view.state, *number, window)).collect();
    Ok(ListMaintenanceResponse { index: view.index, items })
}

pub(crate) async fn plan(
    ctx: &ServerContext,
    principal: Principal,
    request: PlanMaintenanceRequest,
) -> Result<v1::Maintenance, Status> {
    let PlanMaintenanceRequest { node, label, from_ms, lasts_ms, lead_ms, reason, every_ms } =
        request;
    let selector = match (node.as_str(), label.split_once('=')) {
        ("", Some((key, value))) => NodeSelector::Label(key.to_owned(), value.to_owned()),
        (name, None) if label.is_empty() => NodeSelector::Node(
            NodeName::new(name).map_err(|error| Status::invalid_argument(error.to_string()))?,
        ),
        _ => {
            return Err(Status::invalid_argument(
                "specify either a node or a label as KEY=VALUE to select all matching nodes, but not both",
            ));
        }
    };

    let command = Command::PlanMaintenance(PlanMaintenance {
        selector,
        from: TimestampMs(from_ms),
        duration: DurationMs(lasts_ms),
        drain_lead_time: DurationMs(lead_ms),
        reason,
        principal: principal.name,
        every: (every_ms > 0).then_some(DurationMs(every_ms)),
    });
    let number =
        match propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await? {
            CommandReply::Maintenance(number) => number,
            reply => return Err(grpc_status::unexpected_reply("schedule maintenance", &reply)),
        };

    let view = ctx.replicated.local_view();
    let window = view.state.maintenance.get(&number);
    let window = window
        .ok_or_else(|| Status::aborted("the maintenance window has already been cancelled"))?;
    Ok(to_message(&view.state, number, window))
}

pub(crate) async fn cancel(
    ctx: &ServerContext,
    principal: Principal,
    number: u64,
) -> Result<(), Status> {
    let command = CancelMaintenance { number, principal: principal.name };
    propose_idempotent(
        &ctx.replicated,
        principal.idempotency_key,
        Command::CancelMaintenance(command),
    )
    .await
    .map(drop)
}

fn to_message(state: &State, number: u64, window: &Maintenance) -> v1::Maintenance {
    let (node, label) = match &window.selector {
        NodeSelector::Node(name) => (name.to_string(), String::new()),
        label @ NodeSelector::Label(..) => (String::new(), label.to_string()),
    };
    // `drained` is unset until draining starts, which is the lead time before the window.
    let state_label = match window.drained {
        None => MaintenanceState::Planned,
        Some(_) if state.clock.wall < window.from => MaintenanceState::Draining,
        Some(_) => MaintenanceState::Away,
    };

    v1::Maintenance {
        number,
        node,
        label,
        from_ms: window.from.0,
        until_ms: window.until.0,
        lead_ms: window.drain_lead_time.0,
        reason: window.reason.clone(),
        principal: window.principal.clone(),
        // The nodes that the window has cordoned.
        closed: window.drained.iter().flatten().map(ToString::to_string).collect(),
        state: state_label.into(),
        every_ms: window.every.map_or(0, |every| every.0),
    }
}
