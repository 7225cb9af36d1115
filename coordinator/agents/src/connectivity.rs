//! Probes connectivity and bandwidth between nodes, which the workers of a gang depend on.
//!
//! Agents accept no inbound requests, so for each probe one agent listens briefly and the other
//! connects to it. Each node is probed against the next few by name, one path at a time across the
//! cluster. Probe results are lost on a leader change; only the exclusion of a node from gangs is
//! stored in the replicated state.

mod planner;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_leader::soft_state::LeaderSoftState;
use runyard_proto::agent::{CheckReport, CheckRequest, WayCheck, WayReport, to_agent};
use runyard_replication::ReplicatedState;
use runyard_state::Command;
use runyard_types::{ByteSize, NodeName};
use tokio_util::sync::CancellationToken;

use self::planner::{NetworkPath, PathProbeResult};
use crate::callbacks::PendingCallbacks;

/// How often to check for due probes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const PAUSE_BETWEEN_PROBES: Duration = Duration::from_millis(250);
/// Timeout for one probe. The two agents need at most a little over three seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum bandwidth for a gang, in bytes per second. Less usually means that a port on the path
/// has fallen back to 100 Mbit/s.
const BANDWIDTH_MIN: u64 = 30_000_000;
/// A path is reported if its bandwidth drops below `1 / DROP_FACTOR` of its best and also below
/// `MEASURABLE_BANDWIDTH_MAX`. On faster paths, such a small probe mostly measures what else the hosts were
/// doing in those milliseconds.
const DROP_FACTOR: u64 = 4;
const MEASURABLE_BANDWIDTH_MAX: u64 = 500_000_000;

/// The handles that connectivity probes use.
#[derive(Debug, Clone)]
pub struct ConnectivityContext {
    pub replicated: ReplicatedState,
    pub soft_state: Arc<LeaderSoftState>,
    /// Requests waiting for an agent's check report.
    pub check_reports: Arc<PendingCallbacks<CheckReport>>,
    /// Results of connectivity probes between nodes.
    pub connectivity: Arc<ConnectivityMonitor>,
}

/// This leader's probe results for the network paths between nodes.
#[derive(Debug, Default)]
pub struct ConnectivityMonitor(Mutex<ConnectivityState>);

#[derive(Debug, Default)]
struct ConnectivityState {
    results: BTreeMap<NetworkPath, PathProbeResult>,
    /// Each node's bandwidth, derived from the probe results.
    bandwidths: BTreeMap<NodeName, NodeBandwidth>,
}

/// Bandwidth between a node and its fastest neighbour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeBandwidth {
    /// Bytes per second in the latest probes; 0 if unknown.
    pub latest: u64,
    /// The highest value measured so far.
    best: u64,
}

impl ConnectivityMonitor {
    pub fn bandwidth(&self, node: &NodeName) -> NodeBandwidth {
        self.with_state(|probes| probes.bandwidths.get(node).copied().unwrap_or_default())
    }

    fn with_state<T>(&self, f: impl FnOnce(&mut ConnectivityState) -> T) -> T {
        f(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ConnectivityState {
    fn record_probe(&mut self, path: &NetworkPath, report: Option<WayReport>) {
        let result = PathProbeResult::updated(self.results.remove(path), report, Instant::now());
        self.results.insert(path.clone(), result);

        self.bandwidths.clear();
        for (path, result) in &self.results {
            for node in [&path.from, &path.to] {
                // Take the maximum: a slow path may be the other end's fault, in which case this
                // node's other paths are faster.
                let bandwidth = self.bandwidths.entry(node.clone()).or_default();
                bandwidth.latest = bandwidth.latest.max(result.bandwidth);
                bandwidth.best = bandwidth.best.max(result.best_bandwidth);
            }
        }
    }
}

impl NodeBandwidth {
    /// Returns a warning for the operator, or `None` if the bandwidth is normal or unknown.
    pub fn warning(self) -> Option<String> {
        let Self { latest: last, best } = self;
        let has_fallen = last < MEASURABLE_BANDWIDTH_MAX.min(best / DROP_FACTOR);
        let is_slow = last < BANDWIDTH_MIN || has_fallen;

        let drop_note =
            if has_fallen { format!(", down from {}/s", ByteSize(best)) } else { String::new() };
        (last > 0 && is_slow)
            .then(|| format!("bandwidth to other nodes is only {}/s{drop_note}", ByteSize(last)))
    }
}

/// Runs probes and records which nodes gangs cannot span, until `stop` is cancelled.
pub async fn run(ctx: ConnectivityContext, stop: CancellationToken) {
    loop {
        let delay = tokio::select! {
            // Cancel-safe: the next leader starts over, and the probe's listening port closes by
            // itself.
            () = stop.cancelled() => return,
            delay = probe_next_path(&ctx) => delay,
        };
        tokio::select! {
            // Both branches are cancel-safe.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(delay) => {}
        }
    }
}

/// Probes one path if any is due. Returns the delay until the next pass.
async fn probe_next_path(ctx: &ConnectivityContext) -> Duration {
    let view = ctx.replicated.local_view();
    let is_connected = |node: &NodeName| ctx.soft_state.session(node).is_some();
    let paths = planner::paths_to_probe(&view.state);
    let due_probe = ctx.connectivity.with_state(|probes| {
        probes.results.retain(|path, _| paths.contains(path));
        planner::next_due_probe(&view.state, &paths, &probes.results, is_connected, Instant::now())
    });
    if let Some((path, bytes)) = &due_probe {
        let report = probe_path(ctx, &path.from, &path.to, &path.address, *bytes).await;
        tracing::debug!(way = ?path, ?report, "probed connectivity between two nodes");
        ctx.connectivity.with_state(|probes| probes.record_probe(path, report));
    }

    let view = ctx.replicated.local_view();
    let updates = ctx
        .connectivity
        .with_state(|probes| planner::reachability_updates(&view.state, &paths, &probes.results));
    for update in updates {
        // `SetApart` records whether a node is excluded from gangs.
        // On failure, the next pass proposes the change again.
        if let Err(error) = ctx.replicated.propose(Command::SetApart(update)).await {
            tracing::debug!(%error, "failed to record node connectivity");
        }
    }

    if due_probe.is_some() { PAUSE_BETWEEN_PROBES } else { POLL_INTERVAL }
}

/// Returns whether two consecutive probes show that `from` cannot reach `to` at `address`.
pub(crate) async fn is_path_blocked(
    ctx: &ConnectivityContext,
    from: &NodeName,
    to: &NodeName,
    address: &str,
) -> bool {
    for _ in 0..planner::FAILURES_TO_BLOCK {
        let payload_bytes = 0;
        let report = probe_path(ctx, from, to, address, payload_bytes).await;
        // `failed` is the error message, and empty after a success.
        if report.is_none_or(|report| report.failed.is_empty()) {
            return false;
        }
    }
    true
}

/// Has one agent listen and the other connect to it. Returns `None` if the probe is inconclusive.
///
/// The protocol calls a network path a "way". A check with port 0 asks the agent to listen, and to
/// report the port.
async fn probe_path(
    ctx: &ConnectivityContext,
    from: &NodeName,
    to: &NodeName,
    address: &str,
    bytes: u64,
) -> Option<WayReport> {
    let token = ulid::Ulid::generate().to_string();
    let mut check = WayCheck { token, address: address.to_owned(), port: 0, bytes };
    let probe = async {
        check.port = request_check(ctx, to, check.clone()).await?.port;
        if check.port == 0 {
            return None;
        }
        request_check(ctx, from, check).await
    };
    tokio::time::timeout(PROBE_TIMEOUT, probe).await.ok().flatten()
}

async fn request_check(
    ctx: &ConnectivityContext,
    node: &NodeName,
    check: WayCheck,
) -> Option<WayReport> {
    let request = |ticket| to_agent::Message::Check(CheckRequest { ticket, way: Some(check) });
    let mut ticket = ctx.check_reports.send_request(&ctx.soft_state, node, request).await?;
    ticket.responses.recv().await?.way
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_or_degraded_node_bandwidth_is_reported() {
        let of = |last, best| NodeBandwidth { latest: last, best }.warning().unwrap_or_default();
        assert_eq!(of(0, 0), "");
        assert_eq!(of(118_000_000, 119_000_000), "");
        assert_eq!(of(11_000_000, 11_900_000), "bandwidth to other nodes is only 11 MB/s");
        let fell = "bandwidth to other nodes is only 118 MB/s, down from 2.9 GB/s";
        assert_eq!(of(118_000_000, 2_900_000_000), fell);
        assert_eq!(of(900_000_000, 6_000_000_000), "", "two agents on one busy machine");
    }
}
