//! Exchanges wall-clock readings between peers, and gives up leadership if this peer's clock is
//! wrong.
//!
//! Every message carries its sender's time. Followers hear only the leader, so the leader also
//! relays the other peers' readings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use runyard_proto::peer::{Envelope, PeerClock};
use runyard_replication::{ClockSkewDetector, ReplicatedState, describe_skew};

/// How often the leader relays the other peers' readings to each peer.
const INTERVAL: Duration = Duration::from_secs(2);

/// Adds clock readings to the messages sent to one peer.
#[derive(Debug)]
pub(super) struct ClockGossipSender {
    clocks: Arc<ClockSkewDetector>,
    to: u64,
    last: Option<Instant>,
}

impl ClockGossipSender {
    pub(super) fn new(clocks: Arc<ClockSkewDetector>, to: u64) -> Self {
        Self { clocks, to, last: None }
    }

    pub(super) fn add(&mut self, envelope: &mut Envelope, leads: bool) {
        let now = self.clocks.now();
        envelope.wall_ms = now.wall_ms.unsigned_abs();
        if leads && self.last.is_none_or(|last| last.elapsed() >= INTERVAL) {
            self.last = Some(Instant::now());
            let others = self.clocks.direct(now).into_iter().filter(|(peer, _)| *peer != self.to);
            envelope.clocks = others.map(|(peer, wall_ms)| PeerClock { peer, wall_ms }).collect();
        }
    }
}

/// Records the peers' clock readings, and keeps this peer from leading while its clock is wrong.
#[derive(Debug, Clone)]
pub(super) struct ClockGossipReceiver {
    replicated: ReplicatedState,
    is_wrong: Arc<AtomicBool>,
}

impl ClockGossipReceiver {
    pub(super) fn new(replicated: ReplicatedState) -> Self {
        Self { replicated, is_wrong: Arc::default() }
    }

    pub(super) fn hear(&self, peer: u64, envelope: &Envelope) {
        let clocks = self.replicated.clocks();
        let now = clocks.now();
        let mut is_news = clocks.note(peer, envelope.wall_ms, true, now);
        for other in &envelope.clocks {
            is_news |= clocks.note(other.peer, other.wall_ms, false, now);
        }
        if is_news {
            self.judge();
        }
    }

    fn judge(&self) {
        let wrong = self.replicated.detected_clock_skew();
        let consensus = self.replicated.consensus();
        if self.is_wrong.swap(wrong.is_some(), Ordering::Relaxed) != wrong.is_some() {
            consensus.set_abstaining(wrong.is_some());
            match wrong {
                Some(off_ms) => tracing::error!(
                    "this coordinator's clock is {}: it will not lead until this is fixed; check NTP on \
                     this host",
                    describe_skew(off_ms)
                ),
                None => tracing::info!("this coordinator's clock is back in sync"),
            }
        }
        if wrong.is_some() {
            consensus.hand_over();
        }
    }
}
