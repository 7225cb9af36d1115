//! Asks the leader which files to keep, and has them recorded.

use std::time::{Duration, Instant};

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{KeepFilesRequest, KeepPlan, KeepPlanRequest};
use runyard_transport::retry::{Backoff, request_with_timeout};
use runyard_types::WorkerKey;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::client::CoordinatorClient;

/// Timeout for one call. The leader reads the structure of each tree.
const RPC_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to retry a failing call while the cluster is reachable.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(600);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// Waits until the worker's attempt has an outcome, and returns the plan. Returns `None` if the
/// cluster expects no files.
pub(super) async fn fetch_plan(client: &CoordinatorClient, key: &WorkerKey) -> Option<KeepPlan> {
    let request =
        KeepPlanRequest { project: key.attempt.task.project.to_string(), worker: key.to_string() };
    let mut polls = 0_u32;
    loop {
        let plan = call(client, key, |mut agent| {
            let request = request_with_timeout(request.clone(), RPC_TIMEOUT);
            async move { agent.plan_kept_files(request).await }
        });
        let plan = plan.await.ok()?;
        if !plan.is_pending {
            return plan.is_expected.then_some(plan);
        }

        tokio::time::sleep(BACKOFF.random_delay(polls, None)).await;
        polls = polls.saturating_add(1);
    }
}

/// Has the leader record the stored files. If it cannot verify them, records only why.
pub(super) async fn record(client: &CoordinatorClient, key: &WorkerKey, request: KeepFilesRequest) {
    let (project, worker) = (key.attempt.task.project.to_string(), key.to_string());
    let mut request = KeepFilesRequest { project, worker, ..request };
    let Err(status) = send_files(client, key, &request).await else { return };

    request.checkpoint = None;
    for stored in &mut request.files {
        stored.root.clear();
        stored.note = format!("failed to record the files: {}", status.message());
    }
    // `call` has logged a failure, and nothing else can be done about it.
    let _ = send_files(client, key, &request).await;
}

async fn send_files(
    client: &CoordinatorClient,
    key: &WorkerKey,
    request: &KeepFilesRequest,
) -> Result<(), Status> {
    let sent = call(client, key, |mut agent| {
        let request = request_with_timeout(request.clone(), RPC_TIMEOUT);
        async move { agent.keep_files(request).await }
    });
    sent.await.map(drop)
}

/// Repeats a call until it succeeds or is refused. Waits out a cluster outage indefinitely.
async fn call<T, F>(
    client: &CoordinatorClient,
    key: &WorkerKey,
    send: impl Fn(AgentClient<Channel>) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let (mut failures, mut failing_since) = (0_u32, Instant::now());
    loop {
        let status = match send(AgentClient::new(client.channels.unary())).await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => status,
        };

        if !*client.connected.borrow() {
            failing_since = Instant::now();
        }
        let is_refused = matches!(status.code(), Code::PermissionDenied | Code::InvalidArgument);
        if is_refused || failing_since.elapsed() >= FAILURE_TIMEOUT {
            tracing::info!(worker = %key, %status, "the cluster does not keep the worker's files");
            return Err(status);
        }

        tokio::time::sleep(BACKOFF.random_delay(failures, None)).await;
        failures = failures.saturating_add(1);
    }
}
