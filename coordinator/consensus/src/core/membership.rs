//! Membership changes: adding, promoting and removing peers. The leader makes one change at a time.
//!
//! A cluster of two voters tolerates no failure, so a cluster goes from one voter to three, and
//! back, in a single change. That change uses joint consensus, which requires both majorities until
//! it completes.

use std::collections::BTreeMap;

use raft::{
    RawNode, StateRole,
    eraftpb::{ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2},
};

use super::{proposals::ProposalTracker, tail::LogTail};
use crate::{error::ProposeError, ids::PeerId, members::Members};

/// A change to the cluster's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a peer as a learner. The leader promotes it to voter once it has kept up for long
    /// enough. A second voter is promoted only together with a third.
    Add(PeerId),
    /// Removes a peer permanently. If two voters would remain, the follower is demoted to learner.
    Remove(PeerId),
}

/// One step of a membership change: the operation and the peer's ID.
type ConfChangeStep = (ConfChangeType, u64);

/// Minimum ticks between membership changes. By then, a peer that restarts finds the previous
/// change on its own disk. Two peers whose memberships are two changes apart could each find a
/// majority.
const CHANGE_INTERVAL_TICKS: u64 = 20;
/// Length of a catch-up round. Within it, a learner must receive all entries that existed when the
/// round began.
const ROUND_TICKS: u64 = 20;

/// The leader's state for membership changes in progress.
#[derive(Debug)]
pub(super) struct MembershipTracker {
    /// Ticks since startup.
    now: u64,
    /// Index of the last change (0 if there was none), and the tick at which it was committed.
    last_change: (u64, u64),
    /// How long a learner must keep up before it is promoted.
    promote_ticks: u64,
    learners: BTreeMap<u64, CatchUpRound>,
    /// Whether two voters are allowed, although such a cluster tolerates no failure.
    allows_two_voters: bool,
}

/// A learner's catch-up progress. It must reach `goal_index` within the round, and then gets a new
/// goal.
#[derive(Debug, Clone, Copy)]
struct CatchUpRound {
    goal_index: u64,
    started_at: u64,
    /// The tick since which the learner has reached every goal in time.
    kept_up_since: u64,
}

impl MembershipTracker {
    pub(super) fn new(promote_ticks: u64) -> Self {
        let learners = BTreeMap::new();
        Self { now: 0, last_change: (0, 0), promote_ticks, learners, allows_two_voters: false }
    }

    /// Sets whether a cluster of two voters is allowed.
    pub(super) fn allow_two_voters(&mut self, allows: bool) {
        self.allows_two_voters = allows;
    }

    /// Records a committed change, which delays the next one.
    pub(super) fn record_committed_change(&mut self, index: u64) {
        self.last_change = (index, self.now);
    }

    /// Validates `change` and proposes it under the proposal ID `id`.
    pub(super) fn propose(
        &self,
        raw: &mut RawNode<LogTail>,
        proposals: &mut ProposalTracker,
        members: &Members,
        id: u64,
        change: MembershipChange,
    ) -> Result<(), ProposeError> {
        let local_id = raw.raft.id;
        if raw.raft.state == StateRole::Leader {
            let refuse = |reason| Err(ProposeError::Membership { reason });
            match change {
                MembershipChange::Add(PeerId(0)) => return refuse("0 is not a valid peer ID"),
                MembershipChange::Add(peer) if members.contains(peer) => {
                    return refuse("the peer is already a member");
                }
                MembershipChange::Remove(peer) if !members.contains(peer) => {
                    return refuse("the peer is not a member");
                }
                MembershipChange::Remove(peer) if peer.0 == local_id => {
                    return refuse("the leader cannot remove itself; transfer leadership first");
                }
                MembershipChange::Add(_) | MembershipChange::Remove(_) => {}
            }
        }

        let steps = match change {
            MembershipChange::Add(peer) => vec![(ConfChangeType::AddLearnerNode, peer.0)],
            MembershipChange::Remove(peer) => self.removal_steps(members, local_id, peer.0),
        };
        self.propose_steps(raw, members, &steps)?;
        proposals.track_last_entry(raw, id);
        Ok(())
    }

    /// Returns the steps that remove `peer` from a cluster led by `leader_id`. If two voters would
    /// remain and that is not allowed, only `leader_id` stays a voter.
    fn removal_steps(&self, members: &Members, leader_id: u64, peer: u64) -> Vec<ConfChangeStep> {
        let mut steps = vec![(ConfChangeType::RemoveNode, peer)];
        if members.voters.len() == 3 && members.voters.contains(&peer) && !self.allows_two_voters {
            let follower = members.voters.iter().find(|id| **id != leader_id && **id != peer);
            steps.extend(follower.map(|follower| (ConfChangeType::AddLearnerNode, *follower)));
        }
        steps
    }

    /// Proposes a membership change. Several steps enter joint consensus, and a later call with no
    /// steps leaves it.
    fn propose_steps(
        &self,
        raw: &mut RawNode<LogTail>,
        members: &Members,
        steps: &[ConfChangeStep],
    ) -> Result<(), ProposeError> {
        if raw.raft.state != StateRole::Leader {
            return Err(ProposeError::not_leader(raw.raft.leader_id));
        }
        // Check first, because raft-rs replaces a change that it rejects with an empty entry.
        let is_expected_phase = members.is_joint_consensus() == steps.is_empty();
        if raw.raft.has_pending_conf()
            || !is_expected_phase
            || !self.is_last_change_settled(raw, members)
        {
            return Err(ProposeError::Busy);
        }

        let result = match *steps {
            [(kind, peer)] => {
                let mut change = ConfChange { node_id: peer, ..ConfChange::default() };
                change.set_change_type(kind);
                raw.propose_conf_change(Vec::new(), change)
            }
            _ => {
                let mut change = ConfChangeV2::default();
                if !steps.is_empty() {
                    change.set_transition(ConfChangeTransition::Explicit);
                }
                change.set_changes(steps.iter().map(step_to_raft).collect::<Vec<_>>().into());
                raw.propose_conf_change(Vec::new(), change)
            }
        };
        result.map_err(|_| ProposeError::Busy)
    }

    /// Returns whether a majority knows that the last change is committed and the minimum interval
    /// has passed.
    fn is_last_change_settled(&self, raw: &RawNode<LogTail>, members: &Members) -> bool {
        let (index, committed_at) = self.last_change;
        if index == 0 || (members.voters.len() < 2 && !members.is_joint_consensus()) {
            return true;
        }

        let knows_commit = |id: &&u64| {
            **id == raw.raft.id
                || raw
                    .raft
                    .prs()
                    .get(**id)
                    .is_some_and(|progress| progress.committed_index >= index)
        };
        let majority_knows = |voters: &[u64]| {
            voters.is_empty() || voters.iter().filter(knows_commit).count() * 2 > voters.len()
        };
        self.now >= committed_at + CHANGE_INTERVAL_TICKS
            && majority_knows(&members.voters)
            && majority_knows(&members.voters_outgoing)
    }

    /// Advances one tick. Leaves joint consensus when possible, and promotes learners that have
    /// kept up for long enough.
    pub(super) fn tick(&mut self, raw: &mut RawNode<LogTail>, members: &Members) {
        self.now += 1;
        if raw.raft.state != StateRole::Leader {
            self.learners.clear();
            return;
        }

        if members.is_joint_consensus() {
            // A change without steps leaves joint consensus. Retried at every tick until accepted.
            let _ = self.propose_steps(raw, members, &[]);
        }

        self.learners.retain(|id, _| members.learners.contains(id));
        let now = self.now;
        let last_index = raw.raft.raft_log.last_index();
        let mut caught_up = Vec::new();
        for id in &members.learners {
            let matched = raw.raft.prs().get(*id).map_or(0, |progress| progress.matched);
            let new_round =
                CatchUpRound { goal_index: last_index, started_at: now, kept_up_since: now };
            let round = self.learners.entry(*id).or_insert(new_round);
            if matched >= round.goal_index {
                round.goal_index = last_index;
                round.started_at = now;
            } else if now > round.started_at + ROUND_TICKS {
                *round = new_round;
            }

            // A learner also qualifies in mid-round, because two learners rarely reach their goals
            // at the same tick.
            if now >= round.kept_up_since + self.promote_ticks {
                caught_up.push(*id);
            }
        }

        let promoted = self.select_for_promotion(members, &caught_up);
        let steps: Vec<ConfChangeStep> =
            promoted.iter().map(|id| (ConfChangeType::AddNode, *id)).collect();
        if !steps.is_empty() && self.propose_steps(raw, members, &steps).is_ok() {
            let peers: Vec<PeerId> = promoted.iter().copied().map(PeerId).collect();
            tracing::info!(?peers, "promoting caught-up learners to voters");
        }
    }

    /// Selects which of the `caught_up` learners to promote next.
    fn select_for_promotion<'a>(&self, members: &Members, caught_up: &'a [u64]) -> &'a [u64] {
        match (members.voters.len(), caught_up) {
            (1, [_, _, ..]) => &caught_up[..2],
            (1, _) if !self.allows_two_voters => &[],
            _ => &caught_up[..caught_up.len().min(1)],
        }
    }
}

fn step_to_raft(&(kind, peer): &ConfChangeStep) -> ConfChangeSingle {
    let mut change = ConfChangeSingle { node_id: peer, ..ConfChangeSingle::default() };
    change.set_change_type(kind);
    change
}
