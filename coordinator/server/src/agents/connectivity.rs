//! Whether nodes reach each other as the workers of a gang have to, and how fast.
//!
//! Agents take no calls, so one waits for a moment where another one is sent to. Each node is tried with the next few by name, one
//! way at a time in the whole cluster. What is found here is forgotten with the leader; that no gang may span a node is the state's.

mod planner;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_proto::agent::{CheckRequest, WayCheck, WayReport, to_agent};
use runyard_state::Command;
use runyard_types::{ByteSize, NodeName};
use tokio_util::sync::CancellationToken;

use self::planner::{NetworkPath, PathProbeResult};
use super::context::ConnectivityContext;

/// Between two looks for what is due, and between two ways that are.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const NEXT_AFTER: Duration = Duration::from_millis(250);
/// Two agents that look need a little over three seconds at most.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Less than this between two hosts is no network for a gang: one port on the way has fallen back to 100 Mbit/s, as a rule.
const PER_SECOND_MIN: u64 = 30_000_000;
/// A way that has lost so much of what it had is told of, if it was left with less than this: of a faster one, so few bytes say
/// more about what else its hosts did in those milliseconds.
const PART_MIN: u64 = 4;
const PER_SECOND_SURE: u64 = 500_000_000;

/// What this leader knows of the ways between nodes.
#[derive(Debug, Default)]
pub(crate) struct ConnectivityMonitor(Mutex<ConnectivityState>);

#[derive(Debug, Default)]
struct ConnectivityState {
    ways: BTreeMap<NetworkPath, PathProbeResult>,
    /// What follows from them for each node.
    speeds: BTreeMap<NodeName, NodeBandwidth>,
}

/// How much comes through between a node and the best of its neighbours.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct NodeBandwidth {
    /// Bytes a second at the last tries; 0 if that is not known.
    pub(crate) last: u64,
    /// The most that it ever was.
    best: u64,
}

impl ConnectivityMonitor {
    pub(crate) fn speed(&self, node: &NodeName) -> NodeBandwidth {
        self.with(|known| known.speeds.get(node).copied().unwrap_or_default())
    }

    fn with<T>(&self, f: impl FnOnce(&mut ConnectivityState) -> T) -> T {
        f(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ConnectivityState {
    fn note(&mut self, way: &NetworkPath, report: Option<WayReport>) {
        let found = PathProbeResult::after(self.ways.remove(way), report, Instant::now());
        self.ways.insert(way.clone(), found);
        self.speeds.clear();
        for (way, found) in &self.ways {
            for node in [&way.from, &way.to] {
                // Of a way that is slow, the other end may be the cause: then others are faster.
                let speed = self.speeds.entry(node.clone()).or_default();
                speed.last = speed.last.max(found.speed);
                speed.best = speed.best.max(found.best);
            }
        }
    }
}

impl NodeBandwidth {
    /// What an operator is to know; nothing if it is as it should be, or not known.
    pub(crate) fn complaint(self) -> Option<String> {
        let Self { last, best } = self;
        let has_fallen = last < PER_SECOND_SURE.min(best / PART_MIN);
        let is_slow = last < PER_SECOND_MIN || has_fallen;
        let before = match has_fallen {
            true => format!(", and was {}/s before", ByteSize(best)),
            false => String::new(),
        };
        (last > 0 && is_slow)
            .then(|| format!("its way to other nodes takes only {}/s{before}", ByteSize(last)))
    }
}

/// Has agents look, and notes which nodes gangs can't span, until `stop`.
pub(crate) async fn run(ctx: ConnectivityContext, stop: CancellationToken) {
    loop {
        let rest = tokio::select! {
            // Whoever leads next begins anew: nothing is left but a port that closes by itself.
            () = stop.cancelled() => return,
            rest = pass(&ctx) => rest,
        };
        tokio::select! {
            // Both cancel-safe: a token and a clock.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(rest) => {}
        }
    }
}

/// Tries one way, if one is due; the time until the next look.
async fn pass(ctx: &ConnectivityContext) -> Duration {
    let view = ctx.replicated.local_view();
    if !view.state.knows_ways_between_nodes() {
        return POLL_INTERVAL;
    }
    let can = |node: &NodeName| ctx.live.session(node).map(|session| session.capabilities.meet);
    let ways = planner::ways(&view.state);
    let due = ctx.connectivity.with(|known| {
        known.ways.retain(|way, _| ways.contains(way));
        planner::due(&view.state, &ways, &known.ways, can, Instant::now())
    });
    if let Some((way, bytes)) = &due {
        let report = tokio::time::timeout(TIMEOUT, check(ctx, way, *bytes)).await.ok().flatten();
        tracing::debug!(?way, ?report, "a way between two nodes was tried");
        ctx.connectivity.with(|known| known.note(way, report));
    }
    let view = ctx.replicated.local_view();
    for set in ctx.connectivity.with(|known| planner::news(&view.state, &ways, &known.ways, can)) {
        // It is found again with the next look.
        if let Err(error) = ctx.replicated.propose(Command::SetApart(set)).await {
            tracing::debug!(%error, "whether nodes reach each other could not be noted");
        }
    }
    if due.is_some() { NEXT_AFTER } else { POLL_INTERVAL }
}

/// Lets one agent wait for the other; `None` if nobody can tell whether they reach each other.
async fn check(ctx: &ConnectivityContext, way: &NetworkPath, bytes: u64) -> Option<WayReport> {
    let token = ulid::Ulid::generate().to_string();
    let mut check = WayCheck { token, address: way.address.clone(), port: 0, bytes };
    check.port = ask(ctx, &way.to, check.clone()).await?.port;
    if check.port == 0 {
        return None;
    }
    ask(ctx, &way.from, check).await
}

async fn ask(ctx: &ConnectivityContext, node: &NodeName, way: WayCheck) -> Option<WayReport> {
    let request = |ticket| to_agent::Message::Check(CheckRequest { ticket, way: Some(way) });
    let mut ticket = ctx.checkups.ask(&ctx.live, node, request).await?;
    ticket.parts.recv().await?.way
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_way_that_is_slow_or_was_faster_is_told_of() {
        let of = |last, best| NodeBandwidth { last, best }.complaint().unwrap_or_default();
        assert_eq!(of(0, 0), "");
        assert_eq!(of(118_000_000, 119_000_000), "");
        assert_eq!(of(11_000_000, 11_900_000), "its way to other nodes takes only 11 MB/s");
        let fell = "its way to other nodes takes only 118 MB/s, and was 2.9 GB/s before";
        assert_eq!(of(118_000_000, 2_900_000_000), fell);
        assert_eq!(of(900_000_000, 6_000_000_000), "", "two agents on one busy machine");
    }
}
