//! Election timeouts. They are short after a leader is lost, staggered so that two peers do not
//! campaign at once, and deterministic for replay.

use raft::{Raft, StateRole, Storage};

/// Gap between the election turns of two peers. By then the first has either won or cannot win.
const TURN_TICKS: usize = 3;
/// Extra delay before campaigning. A peer does not vote while it still hears from a leader, and the
/// last heartbeat may have reached the others later than this peer.
const SLACK_TICKS: usize = 2;
/// Half-life of the longest remembered pause after which the leader carried on.
const MEMORY_TICKS: u32 = 600;
/// Longest leader silence that counts as normal: the heartbeat interval plus two ticks.
const USUAL_TICKS: usize = 4;
/// Cap on the extra timeout added after leader pauses, as a multiple of the base timeout.
const TIMEOUT_FACTOR_MAX: usize = 4;
/// Last distinct election turn. Later turns get the same delay.
const TURN_MAX: usize = 6;
/// Maximum number of times that backoff doubles the timeout.
const DOUBLED_MAX: u32 = 3;

/// Overrides the election timeout whenever raft-rs may have drawn a new one, because its random
/// choice is not reproducible.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    seed: u64,
    /// The base (shortest) election timeout.
    ticks: usize,
    seen: (u64, StateRole, u64),
    changes: u64,
    /// The last known leader.
    led: u64,
    /// Number of campaigns since a leader was last known.
    in_vain: u32,
    /// Ticks since the last message from the leader.
    silence: usize,
    /// Longest silence after which the leader carried on, as happens on a busy host.
    longest: usize,
    since_longest: u32,
}

impl ElectionTimer {
    pub(super) fn new(seed: u64, peer: u64, ticks: usize) -> Self {
        Self {
            seed: splitmix64_finalize(seed ^ splitmix64_finalize(peer)),
            ticks: ticks.max(1),
            seen: (0, StateRole::Follower, 0),
            changes: 0,
            led: 0,
            in_vain: 0,
            silence: 0,
            longest: 0,
            since_longest: 0,
        }
    }

    /// Returns an exclusive upper bound on the timeout, for `max_election_tick`. raft-rs rejects
    /// timeouts at or above it.
    pub(super) fn limit(ticks: usize) -> usize {
        1 + ticks.max(1) * (1 + TIMEOUT_FACTOR_MAX + (1 << DOUBLED_MAX))
            + SLACK_TICKS
            + TURN_TICKS * TURN_MAX
    }

    /// Advances the timer by one tick.
    pub(super) fn tick<T: Storage>(&mut self, raft: &Raft<T>) {
        self.since_longest += 1;
        if self.since_longest >= MEMORY_TICKS {
            (self.since_longest, self.longest) = (0, self.longest / 2);
        }
        let hears = raft.state == StateRole::Follower && raft.leader_id != 0;
        self.silence = if hears { raft.election_elapsed } else { 0 };
    }

    /// Sets the election timeout from the seed and the observed history, replacing the random value
    /// from raft-rs.
    pub(super) fn settle<T: Storage>(&mut self, raft: &mut Raft<T>, voters: &[u64]) {
        let now = (raft.term, raft.state, raft.leader_id);
        if now != self.seen {
            self.seen = now;
            self.changes += 1;
            match (raft.leader_id, raft.state) {
                (0, StateRole::Candidate) => self.in_vain += 1,
                (0, _) => {}
                (leader, _) => (self.led, self.in_vain) = (leader, 0),
            }
            self.silence = 0;
        } else if self.silence > raft.election_elapsed {
            if self.silence >= self.longest {
                (self.longest, self.since_longest) = (self.silence, 0);
            }
            self.silence = raft.election_elapsed;
        }
        let turn = self.turn(raft.id, raft.term, voters).min(TURN_MAX);
        let timeout = self.ticks + SLACK_TICKS + TURN_TICKS * turn + self.patience() + self.pause();
        raft.set_randomized_election_timeout(timeout);
    }

    /// Stops waiting for `leader`, whose process has exited. This peer can then campaign sooner and
    /// vote for others at once.
    pub(super) fn give_up<T: Storage>(&self, raft: &mut Raft<T>, leader: u64) {
        if raft.state == StateRole::Follower && raft.leader_id == leader {
            raft.election_elapsed = raft.election_elapsed.max(self.ticks + self.patience());
        }
    }

    /// Returns this peer's position in the election order. The peer whose ID follows the last
    /// leader's goes first, and that leader goes last. All peers that saw the same leader agree on
    /// the order.
    fn turn(&self, own: u64, term: u64, voters: &[u64]) -> usize {
        let count = voters.len().max(1);
        // Rank by ID, because raft-rs orders the members differently on each peer.
        let at = |peer| voters.iter().filter(|id| **id < peer).count();
        let led = match voters.contains(&self.led) {
            true => at(self.led),
            false => (term % count as u64) as usize,
        };
        (at(own) + count - led - 1) % count
    }

    /// Returns the extra timeout that applies after a leader paused for long and then carried on.
    fn patience(&self) -> usize {
        (2 * self.longest.saturating_sub(USUAL_TICKS)).min(TIMEOUT_FACTOR_MAX * self.ticks)
    }

    /// Returns the backoff added after failed elections. On a slow disk, a vote can take longer
    /// than the timeout.
    fn pause(&self) -> usize {
        let doubled = self.in_vain.saturating_sub(1).min(DOUBLED_MAX);
        if doubled == 0 {
            return 0;
        }
        let draw = splitmix64_finalize(self.seed.wrapping_add(self.changes)) % self.ticks as u64;
        self.ticks * ((1 << doubled) - 1) + draw as usize
    }
}

/// The SplitMix64 finalizer (Steele, Lea, Flood 2014).
pub(super) fn splitmix64_finalize(seed: u64) -> u64 {
    let z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
