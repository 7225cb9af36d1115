//! Throttles the probes that the leader sends to find a follower's log position.
//!
//! raft-rs resends a probe on every heartbeat response, ten times a second. Copies of a large probe
//! would saturate a slow link, and it would never get a response.

use std::collections::BTreeMap;

use raft::eraftpb::Message;

/// Probes with at most this many bytes of entries are not throttled.
const UNTHROTTLED_BYTES_MAX: usize = 16 << 10;
/// Assumed link speed: 0.5 Mbit/s with 50 ms ticks.
const BYTES_PER_TICK: u64 = 3_200;

/// The last large probe sent to each peer.
#[derive(Debug, Default)]
pub(super) struct ProbeThrottle(BTreeMap<u64, SentProbe>);

#[derive(Debug)]
struct SentProbe {
    /// The term in which the probe was sent, and the index preceding its entries.
    position: (u64, u64),
    /// The tick until which the probe may still be in flight.
    in_flight_until: u64,
}

impl ProbeThrottle {
    /// Returns whether `message` duplicates a probe that is still in flight. If not, records a
    /// large message as in flight.
    pub(super) fn should_skip_probe(&mut self, message: &Message, tick: u64) -> bool {
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        let position = (message.term, message.index);
        if bytes <= UNTHROTTLED_BYTES_MAX {
            return false;
        }
        if self
            .0
            .get(&message.to)
            .is_some_and(|last| last.position == position && tick < last.in_flight_until)
        {
            return true;
        }

        let in_flight_until = tick + bytes as u64 / BYTES_PER_TICK;
        self.0.insert(message.to, SentProbe { position, in_flight_until });
        false
    }

    /// Forgets the in-flight probe to `peer` after a delivery failure.
    pub(super) fn forget(&mut self, peer: u64) {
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
        assert!(!probes.should_skip_probe(&large, 10));
        assert!(probes.should_skip_probe(&large, 12) && probes.should_skip_probe(&large, 109));
        assert!(!probes.should_skip_probe(&large, 110), "it may be lost by now");
        assert!(!probes.should_skip_probe(&probe(6, 320_000), 111), "the peer wants another one");
        probes.forget(2);
        assert!(!probes.should_skip_probe(&probe(6, 320_000), 112), "its way broke");
        let small = probe(7, 1_000);
        assert!(!probes.should_skip_probe(&small, 113) && !probes.should_skip_probe(&small, 113));
    }
}
