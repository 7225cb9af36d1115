//! Collects the stacks of stalled attempts, probes the links between their nodes, and proposes the
//! diagnosis. A new leader repeats any diagnosis that is not recorded yet.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::{self, FuturesUnordered};
use runyard_leader::hangs::{self, HangEvidence};
use runyard_proto::agent::{StacksRequest, WorkerStacks, to_agent};
use runyard_state::Command;
use runyard_types::{AttemptKey, NodeName, WorkerKey};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::connectivity;
use crate::connectivity::ConnectivityContext;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the sum of the agent's own timeouts.
const STACKS_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of attempts that are diagnosed at once, and of concurrent probes for each.
const DIAGNOSES_MAX: usize = 8;
const PROBES_AT_ONCE: usize = 32;

/// Diagnoses hangs and clears their warnings until `stop` is cancelled.
pub async fn run(ctx: ConnectivityContext, stop: CancellationToken) {
    stop.run_until_cancelled(watch(&ctx)).await;
}

async fn watch(ctx: &ConnectivityContext) {
    let mut diagnoses = FuturesUnordered::new();
    let mut in_diagnosis = BTreeSet::new();
    let mut changes = ctx.replicated.watch();
    loop {
        changes.mark_unchanged();
        // An attempt is unsettled until its workers are released and their logs are stored.
        let is_idle = in_diagnosis.is_empty()
            && ctx.replicated.local_view().state.unsettled_attempts.is_empty();
        if is_idle && changes.changed().await.is_err() {
            return;
        }

        // Cancel-safe: the diagnoses stay in their set.
        tokio::select! {
            Some(key) = diagnoses.next() => {
                in_diagnosis.remove(&key);
                continue;
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }

        let view = ctx.replicated.local_view();
        for key in view.state.unsettled_attempts.iter() {
            if in_diagnosis.len() < DIAGNOSES_MAX
                && let Some(workers) = hangs::stalled_workers(&ctx.soft_state, &view.state, key)
                && in_diagnosis.insert(key.clone())
            {
                diagnoses.push(diagnose(ctx, key.clone(), workers));
            }
        }

        for command in hangs::clear_hang_commands(&ctx.soft_state, &view.state) {
            propose(ctx, command).await;
        }
    }
}

async fn diagnose(
    ctx: &ConnectivityContext,
    key: AttemptKey,
    workers: Vec<(WorkerKey, NodeName)>,
) -> AttemptKey {
    let nodes: Vec<NodeName> = workers.iter().map(|(_, node)| node.clone()).collect();
    let stacks =
        join_all(workers.into_iter().map(|(worker, node)| request_stacks(ctx, worker, node)));
    let (stacks, cut_links) = tokio::join!(stacks, find_cut_links(ctx, &key, &nodes));

    // An agent that does not answer may also be unable to report its worker's progress.
    let command = stacks.into_iter().collect::<Option<_>>().and_then(|workers| {
        let evidence = HangEvidence { workers, cut_links };
        hangs::record_hang_command(
            &ctx.soft_state,
            &ctx.replicated.local_view().state,
            &key,
            &evidence,
        )
    });
    if let Some(command) = command {
        propose(ctx, command).await;
    }
    key
}

async fn request_stacks(
    ctx: &ConnectivityContext,
    worker: WorkerKey,
    node: NodeName,
) -> Option<(NodeName, WorkerStacks)> {
    let project = worker.attempt.task.project.to_string();
    let worker = worker.to_string();
    // The ticket pairs the request with the agent's answer, which arrives as a check report.
    let request = |ticket| to_agent::Message::Stacks(StacksRequest { ticket, project, worker });
    let response = async {
        ctx.check_reports
            .send_request(&ctx.soft_state, &node, request)
            .await?
            .responses
            .recv()
            .await
    };
    let stacks = timeout(STACKS_TIMEOUT, response).await.ok()??.stacks?;
    Some((node, stacks))
}

async fn find_cut_links(
    ctx: &ConnectivityContext,
    key: &AttemptKey,
    nodes: &[NodeName],
) -> Vec<(NodeName, NodeName)> {
    let view = ctx.replicated.local_view();
    let network = view.state.tasks.get(&key.task).and_then(|task| {
        runyard_leader::gang_network::gang_network(&view.state, task, task.attempt(key.number)?)
    });

    let mut probes = Vec::new();
    for (from, to) in hangs::links_to_probe(nodes) {
        let Some(target) = view.state.nodes.get(&to) else { continue };
        let address = target.address_in_network(network).to_owned();
        probes.push(async move {
            connectivity::is_path_blocked(ctx, &from, &to, &address).await.then_some((from, to))
        });
    }

    let results: Vec<_> = stream::iter(probes).buffer_unordered(PROBES_AT_ONCE).collect().await;
    results.into_iter().flatten().collect()
}

async fn propose(ctx: &ConnectivityContext, command: Command) {
    // The next poll finds whatever is still due.
    if let Err(error) = ctx.replicated.propose(command).await {
        tracing::debug!(%error, "failed to record the start or end of a hang");
    }
}
