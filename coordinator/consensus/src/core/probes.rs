//! Throttles the probes that the leader sends to find a follower's log position.
//!
//! raft-rs resends a probe on every heartbeat response, ten times a second. Copies of a large probe
//! would saturate a slow link, and it would never get a response.

use std::collections::BTreeMap;

use raft::eraftpb::Message;

/// Probes with at most this many bytes of entries are not throttled.
const SMALL_BYTES: usize = 16 << 10;
/// Assumed link speed: 0.5 Mbit/s with 50 ms ticks.
const BYTES_PER_TICK: u64 = 3_200;

/// The last large probe sent to each peer.
#[derive(Debug, Default)]
pub(super) struct ProbeThrottle(BTreeMap<u64, SentProbe>);

#[derive(Debug)]
struct SentProbe {
    /// The term in which the probe was sent, and the index preceding its entries.
    place: (u64, u64),
    /// The tick until which the probe may still be in flight.
    until: u64,
}

impl ProbeThrottle {
    /// Returns whether `message` duplicates a probe that is still in flight. If not, records a
    /// large message as in flight.
    pub(super) fn is_under_way(&mut self, message: &Message, tick: u64) -> bool {
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        let place = (message.term, message.index);
        if bytes <= SMALL_BYTES {
            return false;
        }
        if self.0.get(&message.to).is_some_and(|last| last.place == place && tick < last.until) {
            return true;
        }
        let until = tick + bytes as u64 / BYTES_PER_TICK;
        self.0.insert(message.to, SentProbe { place, until });
        false
    }

    /// Forgets the in-flight probe to `peer` after a delivery failure.
    pub(super) fn lost(&mut self, peer: u64) {
        self.0.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    fn probe(index: u64, bytes: usize) -> Message {
        let entry = Entry { data: vec![0; bytes].into(), ..Entry::default() };
        Message { to: 2, term: 3, index, entries: vec![entry].into(), ..Message::default() }
    }

    #[test]
    fn f16_large_entry_is_not_resent_while_in_flight() {
        let mut probes = ProbeThrottle::default();
        let large = probe(7, 320_000);
        assert!(!probes.is_under_way(&large, 10));
        assert!(probes.is_under_way(&large, 12) && probes.is_under_way(&large, 109));
        assert!(!probes.is_under_way(&large, 110), "it may be lost by now");
        assert!(!probes.is_under_way(&probe(6, 320_000), 111), "the peer wants another one");
        probes.lost(2);
        assert!(!probes.is_under_way(&probe(6, 320_000), 112), "its way broke");
        let small = probe(7, 1_000);
        assert!(!probes.is_under_way(&small, 113) && !probes.is_under_way(&small, 113));
    }
}
