//! What a peer was sent to find out how far it is.
//!
//! Raft says it again with each answer to a heartbeat, ten times a second. A large one would fill a slow link with copies of
//! itself, and never be answered.

use std::collections::BTreeMap;

use raft::eraftpb::Message;

/// What has fewer bytes of entries may be said again at any time.
const SMALL_BYTES: usize = 16 << 10;
/// Of a link that is reckoned with: half a megabit a second, and ticks of 50 ms.
const BYTES_PER_TICK: u64 = 3_200;

/// The last large message to each peer.
#[derive(Debug, Default)]
pub(super) struct ProbeThrottle(BTreeMap<u64, SentProbe>);

#[derive(Debug)]
struct SentProbe {
    /// The term in which it was sent, and the index that its entries follow.
    place: (u64, u64),
    /// Up to this tick it may be on its way.
    until: u64,
}

impl ProbeThrottle {
    /// Whether a message would only repeat one that is on its way still; if not, it is now.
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

    /// What was on its way to a peer is lost.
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
    fn f16_a_large_entry_is_not_said_again_while_it_is_on_its_way() {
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
