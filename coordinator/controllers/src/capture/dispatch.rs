//! Chooses the agent that makes a version, and waits for its outcome.

use std::time::Duration;

use runyard_capture_job::{CaptureJob, JobOutcome};
use runyard_leader::old_agents::{has_agent_before_0_5, has_agent_before_0_6};
use runyard_proto::agent::{CaptureJobRequest, to_agent};
use runyard_requests::grpc_status::internal;
use runyard_state::entity::Capture;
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
const NO_AGENT: &str = "no node can add rows or labels; start, upgrade or uncordon an agent, which \
                        must be of release 0.4.0 or later (0.5.0 for `labels.within` and `replace`, \
                        0.6.0 to prune rows or replace labels) and have no taint (see `runyard nodes`)";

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
    while candidates_for(ctx, project, job).is_empty() && Instant::now() < deadline {
        sleep(CONNECT_POLL_INTERVAL).await;
    }

    let mut failure = Status::failed_precondition(NO_AGENT);
    for node in candidates_for(ctx, project, job).into_iter().take(NODES_TRIED_MAX) {
        match run_on_node(ctx, project, job, &node).await {
            Err(status) if status.code() == Code::Unavailable => {
                failure = Status::unavailable(format!("on node {node}: {}", status.message()));
            }
            result => return result,
        }
    }
    Err(failure)
}

/// Returns the [`candidates`] that would not ignore a part of the job's table of labels.
fn candidates_for(
    ctx: &ControllerContext,
    project: &ProjectName,
    job: &CaptureJob,
) -> Vec<NodeName> {
    let mut nodes = candidates(ctx, project);
    if job.table.as_ref().is_some_and(|table| table.replaces) {
        let view = ctx.replicated.local_view();
        nodes.retain(|name| view.state.nodes.get(name).is_some_and(|it| !has_agent_before_0_6(it)));
    }
    nodes
}

/// Returns the nodes that may run a job, best first. A node that is closed to ordinary stages comes
/// last, and qualifies only if it already sees the project's data or traffic.
pub(super) fn candidates(ctx: &ControllerContext, project: &ProjectName) -> Vec<NodeName> {
    let view = ctx.replicated.local_view();
    let captures = || view.state.captures.values().filter(|it| it.project == *project);
    let needs_new_agent = captures().any(|it| needs_agent_0_5(it));
    let prunes = captures().flat_map(|it| &it.pending).any(|segment| segment.prunes);

    let mut ranked = Vec::from_iter(view.state.nodes.values().filter_map(|node| {
        let session = ctx.soft_state.session(&node.name)?;
        if needs_new_agent && has_agent_before_0_5(node) || prunes && has_agent_before_0_6(node) {
            return None;
        }

        let is_open = node.accepts_new_work() && node.all_taints().is_empty();
        let has_access = ctx.soft_state.is_project_granted(&node.name, project)
            || node.workers.iter().any(|worker| worker.attempt.task.project == *project);
        let is_gateway = !node.gateway.is_empty();

        (session.capabilities.runs_capture_jobs && (is_open || has_access || is_gateway))
            .then(|| ((!is_open, !has_access, is_gateway), node.name.clone()))
    }));
    ranked.sort();
    ranked.into_iter().map(|(_, node)| node).collect()
}

/// Returns whether an agent of release 0.4.0 would make a wrong version of the dataset.
fn needs_agent_0_5(capture: &Capture) -> bool {
    capture.settings.label_reach().is_some() || capture.pending.iter().any(|it| it.replaces)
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
