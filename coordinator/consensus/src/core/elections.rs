//! When a peer stands for election: soon after its leader is lost, two never at once, and the same in each replay.

use raft::{Raft, StateRole, Storage};

/// Between the turns of two peers: by then the first one has won, or cannot.
const TURN_TICKS: usize = 3;
/// Nobody votes while he hears a leader. The last heartbeat may have reached others later than this peer.
const SLACK_TICKS: usize = 2;
/// A silence that was not the leader's end is remembered for so long, then half of it, and so on.
const MEMORY_TICKS: u32 = 600;
/// Silences up to this are an ordinary host's: two more than there are between heartbeats.
const USUAL_TICKS: usize = 4;
/// Patience is at most so many times the shortest timeout.
const TIMEOUT_FACTOR_MAX: usize = 4;
/// Later turns are as late as this one.
const TURN_MAX: usize = 6;
/// The times that the timeout is doubled.
const DOUBLED_MAX: u32 = 3;

/// Sets raft's timeout after whatever may have made it draw a new one: what raft draws differs from run to run.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    seed: u64,
    /// The shortest timeout.
    ticks: usize,
    seen: (u64, StateRole, u64),
    changes: u64,
    /// Who led last.
    led: u64,
    /// Candidacies since then.
    in_vain: u32,
    /// For how long the leader has said nothing.
    silence: usize,
    /// The longest silence after which it went on, as on a host that is busy.
    longest: usize,
    since_longest: u32,
}

impl ElectionTimer {
    pub(super) fn new(seed: u64, peer: u64, ticks: usize) -> Self {
        Self {
            seed: mix(seed ^ mix(peer)),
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

    /// Raft takes no timeout that is as long as this.
    pub(super) fn limit(ticks: usize) -> usize {
        1 + ticks.max(1) * (1 + TIMEOUT_FACTOR_MAX + (1 << DOUBLED_MAX))
            + SLACK_TICKS
            + TURN_TICKS * TURN_MAX
    }

    /// A tick has passed.
    pub(super) fn tick<T: Storage>(&mut self, raft: &Raft<T>) {
        self.since_longest += 1;
        if self.since_longest >= MEMORY_TICKS {
            (self.since_longest, self.longest) = (0, self.longest / 2);
        }
        let hears = raft.state == StateRole::Follower && raft.leader_id != 0;
        self.silence = if hears { raft.election_elapsed } else { 0 };
    }

    /// The timeout follows from the seed and from what happened; not from what raft drew.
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

    /// The leader's process has ended: it is not waited for any longer, by this peer's vote neither.
    pub(super) fn give_up<T: Storage>(&self, raft: &mut Raft<T>, leader: u64) {
        if raft.state == StateRole::Follower && raft.leader_id == leader {
            raft.election_elapsed = raft.election_elapsed.max(self.ticks + self.patience());
        }
    }

    /// Whose turn comes how early: first he who follows the last leader in the order of ids, and that one at the end.
    /// All who have heard the same leader agree.
    fn turn(&self, own: u64, term: u64, voters: &[u64]) -> usize {
        let count = voters.len().max(1);
        // Raft's order of members differs from peer to peer.
        let at = |peer| voters.iter().filter(|id| **id < peer).count();
        let led = match voters.contains(&self.led) {
            true => at(self.led),
            false => (term % count as u64) as usize,
        };
        (at(own) + count - led - 1) % count
    }

    /// What is added where leaders were silent for long and went on.
    fn patience(&self) -> usize {
        (2 * self.longest.saturating_sub(USUAL_TICKS)).min(TIMEOUT_FACTOR_MAX * self.ticks)
    }

    /// What is added after an election that came to nothing: on slow disks a vote may take longer than the timeout.
    fn pause(&self) -> usize {
        let doubled = self.in_vain.saturating_sub(1).min(DOUBLED_MAX);
        if doubled == 0 {
            return 0;
        }
        let draw = mix(self.seed.wrapping_add(self.changes)) % self.ticks as u64;
        self.ticks * ((1 << doubled) - 1) + draw as usize
    }
}

/// SplitMix64's finaliser (Steele, Lea, Flood 2014).
pub(super) fn mix(seed: u64) -> u64 {
    let z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
