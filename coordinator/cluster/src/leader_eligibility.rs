//! Tracks whether this peer is able to lead, and makes a leader step down if it is not. A leader
//! needs access to the shared blob directory and free space for its WAL.
//!
//! Raft knows nothing of this. A peer that lost the directory or has a full disk could otherwise
//! win every election and stall the cluster.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use runyard_blobs::BlobStore;
use runyard_blobs::store::BlobLocation;
use runyard_consensus::{DiskState, PeerId};
use runyard_proto::peer::ReachRequest;
use runyard_transport::task::blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::raft_transport::PeerTransport;

/// Polling interval for the blob directory.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a leader may be without the blob directory before it steps down. A file server may be
/// briefly slow.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long another peer must have been able to use a bucket while the leader was not. A slow or
/// recovering bucket answers the peers in no particular order, which must not move the leadership.
const BUCKET_STREAK_MIN: Duration = Duration::from_secs(15);
/// Interval between attempts to transfer leadership.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(3);
/// Timeout for asking another peer whether it can lead.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Determines whether this peer, and which other peers, are able to lead.
#[derive(Debug, Clone)]
pub struct LeaderEligibility {
    transport: PeerTransport,
    /// See [`BUCKET_STREAK_MIN`]; zero for a directory.
    streak_min: Duration,
}

impl LeaderEligibility {
    /// Creates the monitor for a peer that has just opened the blob store, and so is able to lead.
    pub fn new(transport: PeerTransport, store: &BlobLocation) -> Self {
        transport.record_able_to_lead(Instant::now());
        let streak_min = if store.folder().is_some() { Duration::ZERO } else { BUCKET_STREAK_MIN };
        Self { transport, streak_min }
    }

    /// Probes the blob directory until `stop` is cancelled. If the file system hangs, so does the
    /// current probe, and no new one starts.
    pub async fn monitor_blob_store(self, store: Arc<BlobStore>, stop: CancellationToken) {
        let mut failures = 0_u32;
        loop {
            let started_at = Instant::now();
            let store = Arc::clone(&store);
            let result = tokio::select! {
                // If cancelled, the blocking thread finishes by itself.
                result = blocking(move || store.check_reachable()) => result,
                () = stop.cancelled() => return,
            };

            match result {
                Ok(Ok(())) => {
                    failures = 0;
                    if self.has_wal_space() {
                        self.transport.record_able_to_lead(started_at);
                    }
                }
                Ok(Err(error)) => {
                    failures += 1;
                    if failures.is_power_of_two() {
                        let error = &error as &dyn std::error::Error;
                        tracing::warn!(
                            error,
                            failed = failures,
                            "cannot reach the shared blob directory"
                        );
                    }
                }
                Err(_) => return,
            }

            tokio::select! {
                // Both branches are cancel-safe.
                () = stop.cancelled() => return,
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Returns whether the WAL disk has space for everything that a leader may have to write.
    fn has_wal_space(&self) -> bool {
        let consensus = self.transport.consensus();
        consensus.is_none_or(|consensus| consensus.status().disk == DiskState::Ready)
    }

    /// Returns the transport to the other peers.
    pub fn transport(&self) -> &PeerTransport {
        &self.transport
    }

    /// Transfers leadership whenever this peer has been unable to lead for `GRACE_PERIOD` or its WAL
    /// disk is full. `last_eligible_at` returns when it was last able to lead.
    ///
    /// Does so only if another peer is able to lead: if the file server itself is down, a new
    /// leader would do no better.
    pub async fn step_down_when_ineligible(
        &self,
        last_eligible_at: impl Fn() -> Instant,
    ) -> Infallible {
        let mut attempts = 0;
        let mut eligible_since = BTreeMap::new();
        loop {
            // A full WAL disk rejects work immediately and is unlikely to recover soon, so there is
            // no grace period.
            let step_down_at = last_eligible_at()
                + if self.has_wal_space() { GRACE_PERIOD } else { Duration::ZERO };
            if Instant::now() < step_down_at {
                eligible_since.clear();
                sleep_until(step_down_at.min(Instant::now() + POLL_INTERVAL)).await;
                continue;
            }

            let streak_min = if self.has_wal_space() { self.streak_min } else { Duration::ZERO };
            let candidates = self.other_eligible_voters().await;
            let candidates =
                steadily_eligible(candidates, &mut eligible_since, Instant::now(), streak_min);
            // Rotate through the candidates, because the previous one may not have caught up.
            let successor = candidates.get(attempts % candidates.len().max(1));
            if let (Some(successor), Some(consensus)) = (successor, self.transport.consensus()) {
                attempts += 1;
                tracing::warn!(
                    "shared blob directory is unusable or the WAL disk is full; transferring leadership to \
                     another coordinator"
                );
                consensus.transfer_leadership_to(*successor);
            }
            sleep(STEP_DOWN_INTERVAL).await;
        }
    }

    /// Returns the other voters that are able to lead.
    async fn other_eligible_voters(&self) -> Vec<PeerId> {
        let Some(consensus) = self.transport.consensus() else { return Vec::new() };
        let local_id = self.transport.local_peer().peer;
        let members = consensus.status().members;
        drop(consensus);

        let checks = ring_order(local_id, &members.voters)
            .into_iter()
            .map(|id| async move { self.is_eligible_to_lead(id).await.then_some(PeerId(id)) });
        join_all(checks).await.into_iter().flatten().collect()
    }

    async fn is_eligible_to_lead(&self, peer: u64) -> bool {
        if let Some(can_lead) = self.transport.peer_health().can_lead(peer, Instant::now()) {
            return can_lead;
        }

        // A peer without a recent report must be asked. That is only a fallback, because it needs a
        // connection and file descriptors may be exhausted.
        let Ok(mut client) = self.transport.client(peer) else { return false };
        matches!(timeout(RESPONSE_TIMEOUT, client.reach(ReachRequest {})).await, Ok(Ok(_)))
    }
}

/// Returns the `candidates` that have been eligible in every check for `streak_min`.
/// `eligible_since` carries the start of each one's streak from check to check.
fn steadily_eligible(
    mut candidates: Vec<PeerId>,
    eligible_since: &mut BTreeMap<u64, Instant>,
    now: Instant,
    streak_min: Duration,
) -> Vec<PeerId> {
    eligible_since.retain(|id, _| candidates.contains(&PeerId(*id)));
    candidates.retain(|id| now - *eligible_since.entry(id.0).or_insert(now) >= streak_min);
    candidates
}

/// Returns the other voters in ring order, starting after `local_id`.
///
/// If several peers wrongly believe that they can lead, leadership moves around the ring until it
/// reaches one that can. Otherwise two of them could alternate forever.
fn ring_order(local_id: u64, voters: &[u64]) -> Vec<u64> {
    let mut other_voters: Vec<u64> = voters.iter().copied().filter(|id| *id != local_id).collect();
    other_voters.sort_unstable_by_key(|id| (*id < local_id, *id));
    other_voters
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use runyard_transport::ca::Ca;

    use super::*;
    use crate::handshake::LocalPeer;
    use crate::testing::TestPeer;

    #[test]
    fn leadership_transfer_candidates_rotate_through_other_voters() {
        let voters = [3, 1, 2];
        assert_eq!([1, 2, 3].map(|local_id| ring_order(local_id, &voters)[0]), [2, 3, 1]);
        assert_eq!(ring_order(2, &voters), [3, 1]);
    }

    #[test]
    fn peer_that_reaches_a_bucket_only_now_and_then_does_not_get_the_leadership() {
        let (start, mut since) = (Instant::now(), BTreeMap::new());
        let mut check = |seconds: u64, able: &[u64]| {
            let (able, now) =
                (able.iter().copied().map(PeerId), start + Duration::from_secs(seconds));
            steadily_eligible(able.collect(), &mut since, now, BUCKET_STREAK_MIN)
        };
        assert!(check(0, &[2, 3]).is_empty() && check(9, &[3]).is_empty());
        assert_eq!(check(15, &[2, 3]), [PeerId(3)]);
    }

    #[tokio::test]
    async fn f21_peer_with_skewed_clock_is_ineligible_to_lead() {
        let voters = [1, 2, 3];
        let (ctx, dir) = TestPeer::without_leader(voters.map(PeerId).to_vec()).await;
        let local_peer =
            LocalPeer { cluster_id: 7, generation: 1, peer: 1, address: String::new() };
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let identity = ca.issue_peer(local_peer.peer, SystemTime::now()).expect("issued");
        let links = PeerTransport::new(local_peer, identity, dir.path());
        links.attach(&ctx.replicated, &ctx.disks);
        assert!(links.can_lead(&voters), "it has just started");

        // For ten seconds, both other peers have reported a time one hour ahead.
        let clocks = ctx.replicated.skew_detector();
        let now = clocks.now();
        for before in (0..100).rev().map(|tenth| tenth * 100) {
            let mut then = now;
            (then.monotonic_ms, then.wall_ms) = (now.monotonic_ms - before, now.wall_ms - before);
            for other in [2, 3] {
                clocks.record(other, (then.wall_ms + 3_600_000).unsigned_abs(), true, then);
            }
        }
        assert!(!links.can_lead(&voters));
    }
}
