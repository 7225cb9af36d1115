//! Runs host diagnostics on a node through its agent.

use std::time::Duration;

use runyard_proto::agent::{CheckRequest, to_agent};
use runyard_proto::v1::HostCheck;
use runyard_support::wall_ms;
use runyard_types::NodeName;
use tonic::Status;

use super::view::CLOCK_OFFSET_MS_MAX;
use crate::context::ServerContext;

/// Timeout for the agent's response. The checks take a second or two, but a hung driver would block
/// forever. Shorter than the client's request timeout.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Asks a node's agent to run its host checks, and adds a check of its clock.
pub(super) async fn run_host_checks(
    ctx: &ServerContext,
    node: &NodeName,
) -> Result<Vec<HostCheck>, Status> {
    let not_connected = || {
        Status::failed_precondition(format!(
            "cannot run host checks: the agent on node {node} is not connected"
        ))
    };
    // Setting `way` would ask for a connectivity probe instead of the host checks.
    let request = |ticket| to_agent::Message::Check(CheckRequest { ticket, way: None });
    let mut ticket = ctx
        .check_reports
        .send_request(&ctx.soft_state, node, request)
        .await
        .ok_or_else(not_connected)?;

    let report = match tokio::time::timeout(TIMEOUT, ticket.responses.recv()).await {
        Ok(Some(report)) => report,
        Ok(None) | Err(_) => {
            return Err(Status::failed_precondition(format!(
                "timed out after {TIMEOUT:?} waiting for host checks from node {node}; its agent may be \
                 older than this coordinator"
            )));
        }
    };

    let mut checks = report.checks;
    checks.push(clock_check(report.now_ms, wall_ms()));
    Ok(checks)
}

fn clock_check(node_ms: u64, coordinator_ms: u64) -> HostCheck {
    let offset_ms = node_ms.abs_diff(coordinator_ms);
    let detail = format!("{offset_ms} ms offset from the coordinator");
    if offset_ms > CLOCK_OFFSET_MS_MAX {
        HostCheck::warn("clock", detail, "synchronize both clocks with NTP or chrony")
    } else {
        HostCheck::ok("clock", detail)
    }
}
