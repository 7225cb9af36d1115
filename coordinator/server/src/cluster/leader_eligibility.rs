//! Whether this peer could lead: it reaches the group's folder of blobs, and its log has room. What a leader does that
//! could not for long.
//!
//! Raft cannot tell. Whoever lost the folder, or whose disk is full, could win every election, and all others would wait
//! for it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use runyard_blobs::LocalStore;
use runyard_consensus::{DiskState, PeerId};
use runyard_proto::peer::ReachRequest;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::raft_transport::PeerTransport;

/// Between two looks at the folder.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a leader may go on like that before another one is to lead: a file server may be slow for a moment.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Between two tries to have another one lead.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(3);
/// How long another peer may take to say whether it could.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Finds out whether this peer could lead, and who else could.
#[derive(Debug, Clone)]
pub(crate) struct LeaderEligibility(PeerTransport);

impl LeaderEligibility {
    /// That of a peer which has just opened the store in the folder.
    pub(crate) fn new(links: PeerTransport) -> Self {
        links.note_able(Instant::now());
        Self(links)
    }

    /// Looks at the folder until `stop`. Where a file system does not answer, one look hangs and no other begins.
    pub(crate) async fn keep(self, store: Arc<LocalStore>, stop: CancellationToken) {
        let mut failed = 0_u32;
        loop {
            let (began, looking) = (Instant::now(), Arc::clone(&store));
            let looked = tokio::select! {
                // Its thread ends by itself.
                looked = tokio::task::spawn_blocking(move || looking.reach()) => looked,
                () = stop.cancelled() => return,
            };
            match looked {
                Ok(Ok(())) => {
                    failed = 0;
                    if self.has_room() {
                        self.0.note_able(began);
                    }
                }
                Ok(Err(error)) => {
                    failed += 1;
                    if failed.is_power_of_two() {
                        let error = &error as &dyn std::error::Error;
                        tracing::warn!(error, failed, "cannot reach the group's folder of blobs");
                    }
                }
                Err(_) => return,
            }
            tokio::select! {
                // Both cancel-safe: a token and a clock.
                () = stop.cancelled() => return,
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Whether this peer's log takes whatever a leader may have to write.
    fn has_room(&self) -> bool {
        let consensus = self.0.consensus();
        consensus.is_none_or(|consensus| consensus.status().disk == DiskState::Ready)
    }

    /// The way to the others.
    pub(crate) fn links(&self) -> &PeerTransport {
        &self.0
    }

    /// Lets another peer lead whenever this one could not for [`TIMEOUT`], or its log is full, if another one can: when the
    /// file server itself is away, a new leader would do no better. `able` says when this one last could.
    pub(crate) async fn give_way(&self, able: impl Fn() -> Instant) -> Infallible {
        let mut tries = 0;
        loop {
            // A log without room refuses work from the first moment on, and does not get over it soon.
            let due = able() + if self.has_room() { TIMEOUT } else { Duration::ZERO };
            if Instant::now() < due {
                sleep_until(due.min(Instant::now() + POLL_INTERVAL)).await;
                continue;
            }
            let able = self.able_others().await;
            // Another one each time: whoever was asked may not have caught up.
            let next = able.get(tries % able.len().max(1));
            if let (Some(next), Some(consensus)) = (next, self.0.consensus()) {
                tries += 1;
                tracing::warn!(
                    "this coordinator can't use the group's folder of blobs, or its own disk is full, and another one can lead: that one is to"
                );
                consensus.hand_over_to(*next);
            }
            sleep(STEP_DOWN_INTERVAL).await;
        }
    }

    /// Other peers that vote and could lead.
    async fn able_others(&self) -> Vec<PeerId> {
        let Some(consensus) = self.0.consensus() else { return Vec::new() };
        let (own, members) = (self.0.own().peer, consensus.status().members);
        drop(consensus);
        let asked = in_turn(own, &members.voters)
            .into_iter()
            .map(|id| async move { self.is_able(id).await.then_some(PeerId(id)) });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn is_able(&self, peer: u64) -> bool {
        if let Some(can_lead) = self.0.told().can_lead(peer, Instant::now()) {
            return can_lead;
        }
        // A program of before says so only when it is asked. That takes a connection, for which there may be no descriptor.
        let Ok(mut client) = self.0.client(peer) else { return false };
        matches!(timeout(ANSWER_MAX, client.reach(ReachRequest {})).await, Ok(Ok(_)))
    }
}

/// The others, beginning with the one behind `own`. Where several only believe that they can lead, each hands over to the
/// next, and so to whoever can; two of them would else take turns for ever.
fn in_turn(own: u64, voters: &[u64]) -> Vec<u64> {
    let mut others: Vec<u64> = voters.iter().copied().filter(|id| *id != own).collect();
    others.sort_unstable_by_key(|id| (*id < own, *id));
    others
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use runyard_transport::ca::Ca;

    use super::*;
    use crate::cluster::handshake::LocalPeer;
    use crate::testing::coordinator;

    #[test]
    fn each_that_only_believes_it_can_lead_hands_over_to_another() {
        let voters = [3, 1, 2];
        assert_eq!([1, 2, 3].map(|own| in_turn(own, &voters)[0]), [2, 3, 1]);
        assert_eq!(in_turn(2, &voters), [3, 1]);
    }

    #[tokio::test]
    async fn f21_one_whose_clock_is_wrong_is_not_asked_to_lead() {
        let voters = [1, 2, 3];
        let (ctx, dir) = coordinator(voters.map(PeerId).to_vec()).await;
        let own = LocalPeer { group: 7, generation: 1, peer: 1, address: String::new() };
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let identity = ca.issue_peer(own.peer, SystemTime::now()).expect("issued");
        let links = PeerTransport::new(own, identity, dir.path());
        links.attach(&ctx.replicated, &ctx.disks);
        assert!(links.can_lead(&voters), "it has just started");

        // Both others have shown for ten seconds that it is an hour later.
        let clocks = ctx.replicated.clocks();
        let now = clocks.now();
        for before in (0..100).rev().map(|tenth| tenth * 100) {
            let mut then = now;
            (then.steady_ms, then.wall_ms) = (now.steady_ms - before, now.wall_ms - before);
            for other in [2, 3] {
                clocks.note(other, (then.wall_ms + 3_600_000).unsigned_abs(), true, then);
            }
        }
        assert!(!links.can_lead(&voters));
    }
}
