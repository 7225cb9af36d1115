//! Election timeouts. They are short after a leader is lost, staggered so that two peers do not
//! campaign at once, and deterministic for replay.

use raft::{Raft, StateRole, Storage};

/// Gap between the election turns of two peers. By then the first has either won or cannot win.
const TURN_TICKS: usize = 3;
/// Extra delay before campaigning. A peer does not vote while it still hears from a leader, and the
/// last heartbeat may have reached the others later than this peer.
const SLACK_TICKS: usize = 2;
/// Half-life of the longest remembered pause after which the leader carried on.
const PAUSE_HALF_LIFE_TICKS: u32 = 600;
/// Longest leader silence that counts as normal: the heartbeat interval plus two ticks.
const NORMAL_SILENCE_TICKS: usize = 4;
/// Cap on the extra timeout added after leader pauses, as a multiple of the base timeout.
const TIMEOUT_FACTOR_MAX: usize = 4;
/// Last distinct election turn. Later turns get the same delay.
const TURN_MAX: usize = 6;
/// Maximum number of times that backoff doubles the timeout.
const DOUBLINGS_MAX: u32 = 3;

/// Overrides the election timeout whenever raft-rs may have drawn a new one, because its random
/// choice is not reproducible.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    seed: u64,
    /// The base (shortest) election timeout.
    base_ticks: usize,
    /// The (term, role, leader) at the last update.
    last_state: (u64, StateRole, u64),
    state_changes: u64,
    /// The last known leader, or 0 if there has been none.
    last_leader: u64,
    /// Number of campaigns since a leader was last known.
    failed_campaigns: u32,
    /// Ticks since the last message from the leader.
    silence_ticks: usize,
    /// Longest silence after which the leader carried on, as happens on a busy host.
    longest_pause: usize,
    longest_pause_age: u32,
}

impl ElectionTimer {
    pub(super) fn new(seed: u64, peer: u64, base_ticks: usize) -> Self {
        Self {
            seed: splitmix64_finalize(seed ^ splitmix64_finalize(peer)),
            base_ticks: base_ticks.max(1),
            last_state: (0, StateRole::Follower, 0),
            state_changes: 0,
            last_leader: 0,
            failed_campaigns: 0,
            silence_ticks: 0,
            longest_pause: 0,
            longest_pause_age: 0,
        }
    }

    /// Returns an exclusive upper bound on the timeout, for `max_election_tick`. raft-rs rejects
    /// timeouts at or above it.
    pub(super) fn timeout_limit(base_ticks: usize) -> usize {
        1 + base_ticks.max(1) * (1 + TIMEOUT_FACTOR_MAX + (1 << DOUBLINGS_MAX))
            + SLACK_TICKS
            + TURN_TICKS * TURN_MAX
    }

    /// Advances the timer by one tick.
    pub(super) fn tick<T: Storage>(&mut self, raft: &Raft<T>) {
        self.longest_pause_age += 1;
        if self.longest_pause_age >= PAUSE_HALF_LIFE_TICKS {
            self.longest_pause_age = 0;
            self.longest_pause /= 2;
        }

        let has_leader = raft.state == StateRole::Follower && raft.leader_id != 0;
        self.silence_ticks = if has_leader { raft.election_elapsed } else { 0 };
    }

    /// Sets the election timeout from the seed and the observed history, replacing the random value
    /// from raft-rs.
    pub(super) fn update_timeout<T: Storage>(&mut self, raft: &mut Raft<T>, voters: &[u64]) {
        let state = (raft.term, raft.state, raft.leader_id);
        if state != self.last_state {
            self.last_state = state;
            self.state_changes += 1;
            match (raft.leader_id, raft.state) {
                (raft::INVALID_ID, StateRole::Candidate) => self.failed_campaigns += 1,
                (raft::INVALID_ID, _) => {}
                (leader, _) => {
                    self.last_leader = leader;
                    self.failed_campaigns = 0;
                }
            }
            self.silence_ticks = 0;
        } else if self.silence_ticks > raft.election_elapsed {
            // The leader has ended a silence, which reset `election_elapsed`.
            if self.silence_ticks >= self.longest_pause {
                self.longest_pause = self.silence_ticks;
                self.longest_pause_age = 0;
            }
            self.silence_ticks = raft.election_elapsed;
        }

        let turn = self.turn(raft.id, raft.term, voters).min(TURN_MAX);
        let timeout = self.base_ticks
            + SLACK_TICKS
            + TURN_TICKS * turn
            + self.pause_allowance()
            + self.backoff();
        raft.set_randomized_election_timeout(timeout);
    }

    /// Stops waiting for `leader`, whose process has exited. This peer can then campaign sooner and
    /// vote for others at once.
    pub(super) fn stop_waiting_for<T: Storage>(&self, raft: &mut Raft<T>, leader: u64) {
        if raft.state == StateRole::Follower && raft.leader_id == leader {
            raft.election_elapsed =
                raft.election_elapsed.max(self.base_ticks + self.pause_allowance());
        }
    }

    /// Returns this peer's position in the election order. The peer whose ID follows the last
    /// leader's goes first, and that leader goes last. All peers that saw the same leader agree on
    /// the order.
    fn turn(&self, local_id: u64, term: u64, voters: &[u64]) -> usize {
        let count = voters.len().max(1);
        // Rank by ID, because raft-rs orders the members differently on each peer.
        let rank = |peer| voters.iter().filter(|id| **id < peer).count();
        let leader_rank = if voters.contains(&self.last_leader) {
            rank(self.last_leader)
        } else {
            (term % count as u64) as usize
        };
        (rank(local_id) + count - leader_rank - 1) % count
    }

    /// Returns the extra timeout that applies after a leader paused for long and then carried on.
    fn pause_allowance(&self) -> usize {
        (2 * self.longest_pause.saturating_sub(NORMAL_SILENCE_TICKS))
            .min(TIMEOUT_FACTOR_MAX * self.base_ticks)
    }

    /// Returns the backoff added after failed elections. On a slow disk, a vote can take longer
    /// than the timeout.
    fn backoff(&self) -> usize {
        let doublings = self.failed_campaigns.saturating_sub(1).min(DOUBLINGS_MAX);
        if doublings == 0 {
            return 0;
        }

        let jitter = splitmix64_finalize(self.seed.wrapping_add(self.state_changes))
            % self.base_ticks as u64;
        self.base_ticks * ((1 << doublings) - 1) + jitter as usize
    }
}

/// The SplitMix64 finalizer (Steele, Lea, Flood 2014).
pub(super) fn splitmix64_finalize(seed: u64) -> u64 {
    let z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
