//! Exchanges wall-clock readings between peers, and gives up leadership if this peer's clock is
//! wrong.
//!
//! Every message carries its sender's time. Followers hear only the leader, so the leader also
//! relays the other peers' readings.
//!
//! A reading is *direct* if it came from the clock's own peer, and was not relayed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use runyard_proto::peer::{Envelope, PeerClock};
use runyard_replication::{ClockSkewDetector, ReplicatedState, describe_skew};

/// How often the leader relays the other peers' readings to each peer.
const RELAY_INTERVAL: Duration = Duration::from_secs(2);

/// Adds clock readings to the messages sent to one peer.
#[derive(Debug)]
pub(crate) struct ClockGossipSender {
    clocks: Arc<ClockSkewDetector>,
    recipient: u64,
    relayed_at: Option<Instant>,
}

impl ClockGossipSender {
    pub(crate) fn new(clocks: Arc<ClockSkewDetector>, recipient: u64) -> Self {
        Self { clocks, recipient, relayed_at: None }
    }

    pub(crate) fn add_readings(&mut self, envelope: &mut Envelope, is_leader: bool) {
        let now = self.clocks.now();
        envelope.wall_ms = now.wall_ms.unsigned_abs();
        if is_leader
            && self.relayed_at.is_none_or(|relayed_at| relayed_at.elapsed() >= RELAY_INTERVAL)
        {
            self.relayed_at = Some(Instant::now());
            let readings = self
                .clocks
                .direct_readings(now)
                .into_iter()
                .filter(|(peer, _)| *peer != self.recipient);
            envelope.clocks = readings.map(|(peer, wall_ms)| PeerClock { peer, wall_ms }).collect();
        }
    }
}

/// Records the peers' clock readings, and keeps this peer from leading while its clock is wrong.
#[derive(Debug, Clone)]
pub(crate) struct ClockGossipReceiver {
    replicated: ReplicatedState,
    is_skewed: Arc<AtomicBool>,
}

impl ClockGossipReceiver {
    pub(crate) fn new(replicated: ReplicatedState) -> Self {
        Self { replicated, is_skewed: Arc::default() }
    }

    pub(crate) fn record_readings(&self, peer: u64, envelope: &Envelope) {
        let clocks = self.replicated.skew_detector();
        let now = clocks.now();
        let is_direct = true;
        let mut has_changed = clocks.record(peer, envelope.wall_ms, is_direct, now);
        for relayed in &envelope.clocks {
            let is_direct = false;
            has_changed |= clocks.record(relayed.peer, relayed.wall_ms, is_direct, now);
        }
        if has_changed {
            self.abstain_if_skewed();
        }
    }

    fn abstain_if_skewed(&self) {
        let skew = self.replicated.detected_clock_skew();
        let consensus = self.replicated.consensus();
        if self.is_skewed.swap(skew.is_some(), Ordering::Relaxed) != skew.is_some() {
            consensus.set_abstaining(skew.is_some());
            match skew {
                Some(skew_ms) => tracing::error!(
                    "this coordinator's clock is {}: it will not lead until this is fixed; check NTP on \
                     this host",
                    describe_skew(skew_ms)
                ),
                None => tracing::info!("this coordinator's clock is back in sync"),
            }
        }

        if skew.is_some() {
            consensus.transfer_leadership();
        }
    }
}
