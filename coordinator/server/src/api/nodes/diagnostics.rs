//! Runs host diagnostics on a node through its agent.

use std::time::Duration;

use runyard_proto::agent::{CheckRequest, to_agent};
use runyard_proto::v1::HostCheck;
use runyard_support::wall_ms;
use runyard_types::NodeName;
use tonic::Status;

use super::view::CLOCK_MS_MAX;
use crate::context::ServerContext;

/// Timeout for the agent's response. The checks take a second or two, but a hung driver would block
/// forever. Shorter than the client's request timeout.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Asks a node's agent to run its host checks, and adds a check of its clock.
pub(super) async fn ask(ctx: &ServerContext, node: &NodeName) -> Result<Vec<HostCheck>, Status> {
    let away = || {
        Status::failed_precondition(format!(
            "cannot run host checks: the agent on node {node} is not connected"
        ))
    };
    let request = |ticket| to_agent::Message::Check(CheckRequest { ticket, way: None });
    let mut ticket = ctx.checkups.ask(&ctx.live, node, request).await.ok_or_else(away)?;
    let report = match tokio::time::timeout(TIMEOUT, ticket.parts.recv()).await {
        Ok(Some(report)) => report,
        Ok(None) | Err(_) => {
            return Err(Status::failed_precondition(format!(
                "timed out after {TIMEOUT:?} waiting for host checks from node {node}; its agent may be \
                 older than this coordinator"
            )));
        }
    };
    let mut checks = report.checks;
    checks.push(clock(report.now_ms, wall_ms()));
    Ok(checks)
}

fn clock(theirs_ms: u64, ours_ms: u64) -> HostCheck {
    let off = format!("{} ms offset from the coordinator", theirs_ms.abs_diff(ours_ms));
    match theirs_ms.abs_diff(ours_ms) > CLOCK_MS_MAX {
        true => HostCheck::warn("clock", off, "synchronize both clocks with NTP or chrony"),
        false => HostCheck::ok("clock", off),
    }
}
