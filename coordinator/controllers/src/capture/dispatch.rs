//! Chooses the agent that makes a version, and waits for its outcome.

use std::time::Duration;

use runyard_capture_job::{CaptureJob, JobOutcome};
use runyard_proto::agent::{CaptureJobRequest, to_agent};
use runyard_requests::grpc_status::internal;
use runyard_state::entity::ReleaseVersion;
use runyard_types::{NodeName, ProjectName};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use crate::context::ControllerContext;

/// How long a job waits for an agent, such as after a restart or a change of leader.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout between an agent's reports, which it sends every two seconds.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
const NODES_TRIED_MAX: usize = 3;
/// An older agent would store some uploads under other names than their rows have.
const FIRST_WITH_NAMED_UPLOADS: ReleaseVersion = ReleaseVersion(0, 7, 0);
const NO_AGENT: &str = "no node can add rows or labels; start, upgrade or uncordon an agent, which \
                        must have no taint (see `runyard nodes`)";

/// Returns the cause and the remedy if no node can make the versions of a project's captured datasets.
pub fn missing_agent(ctx: &ControllerContext, project: &ProjectName) -> Option<&'static str> {
    candidates(ctx, project).is_empty().then_some(NO_AGENT)
}

/// Runs `job` on a node, and on another if that one is lost or cannot reach the store.
pub(super) async fn run(
    ctx: &ControllerContext,
    project: &ProjectName,
    job: &CaptureJob,
) -> Result<JobOutcome, Status> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    while candidates(ctx, project).is_empty() && Instant::now() < deadline {
        sleep(CONNECT_POLL_INTERVAL).await;
    }

    let mut failure = Status::failed_precondition(NO_AGENT);
    for node in candidates(ctx, project).into_iter().take(NODES_TRIED_MAX) {
        match run_on_node(ctx, project, job, &node).await {
            Err(status) if status.code() == Code::Unavailable => {
                failure = Status::unavailable(format!("on node {node}: {}", status.message()));
            }
            result => return result,
        }
    }
    Err(failure)
}

/// Returns the nodes that may run a job, best first. A node that is closed to ordinary stages comes
/// last, and qualifies only if it already sees the project's data or traffic.
pub(super) fn candidates(ctx: &ControllerContext, project: &ProjectName) -> Vec<NodeName> {
    let view = ctx.replicated.local_view();

    let mut ranked = Vec::from_iter(view.state.nodes.values().filter_map(|node| {
        if ctx.soft_state.session(&node.name).is_none() || node.has_outdated_agent() {
            return None;
        }

        let is_open = node.accepts_new_work() && node.all_taints().is_empty();
        let has_access = ctx.soft_state.is_project_granted(&node.name, project)
            || node.workers.iter().any(|worker| worker.attempt.task.project == *project);
        let is_gateway = !node.gateway.is_empty();
        let is_old = node.has_agent_before(FIRST_WITH_NAMED_UPLOADS);

        (is_open || has_access || is_gateway)
            .then(|| ((is_old, !is_open, !has_access, is_gateway), node.name.clone()))
    }));
    ranked.sort();
    ranked.into_iter().map(|(_, node)| node).collect()
}

async fn run_on_node(
    ctx: &ControllerContext,
    project: &ProjectName,
    job: &CaptureJob,
    node: &NodeName,
) -> Result<JobOutcome, Status> {
    let lost = || Status::unavailable("the agent stopped answering; see its log");
    let job_json = serde_json::to_string(job).map_err(|error| internal(&error))?;
    ctx.soft_state.grant_project(node, project);

    let project = project.to_string();
    let request =
        |ticket| to_agent::Message::CaptureJob(CaptureJobRequest { ticket, project, job_json });
    let sent = ctx.check_reports.send_request(&ctx.soft_state, node, request);
    let mut ticket = timeout(REPORT_TIMEOUT, sent).await.ok().flatten().ok_or_else(lost)?;
    loop {
        let report = timeout(REPORT_TIMEOUT, ticket.responses.recv()).await;
        let Some(result) = report.ok().flatten().ok_or_else(lost)?.capture_job else { continue };
        return match Code::from_i32(result.code) {
            Code::Ok => serde_json::from_str(&result.text).map_err(|error| internal(&error)),
            code => Err(Status::new(code, result.text)),
        };
    }
}
