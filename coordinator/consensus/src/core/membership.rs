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
    now: u64,
    /// Index of the last change, and the tick at which it was committed.
    last: (u64, u64),
    promote_ticks: u64,
    learners: BTreeMap<u64, CatchUpRound>,
    /// Whether two voters are allowed, although such a cluster tolerates no failure.
    allows_two: bool,
}

/// A learner's catch-up progress. It must reach `goal` within the round, and then gets a new goal.
#[derive(Debug, Clone, Copy)]
struct CatchUpRound {
    goal: u64,
    begun: u64,
    /// The tick since which the learner has reached every goal in time.
    kept_up_since: u64,
}

impl MembershipTracker {
    pub(super) fn new(promote_ticks: u64) -> Self {
        let learners = BTreeMap::new();
        Self { now: 0, last: (0, 0), promote_ticks, learners, allows_two: false }
    }

    /// Sets whether a cluster of two voters is allowed.
    pub(super) fn allow_two(&mut self, allows: bool) {
        self.allows_two = allows;
    }

    /// Records a committed change, which delays the next one.
    pub(super) fn changed(&mut self, index: u64) {
        self.last = (index, self.now);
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
        let (own, leads) = (raw.raft.id, raw.raft.state == StateRole::Leader);
        if leads {
            let refuse = |why| Err(ProposeError::Membership { why });
            match change {
                MembershipChange::Add(PeerId(0)) => return refuse("0 is not a valid peer ID"),
                MembershipChange::Add(peer) if members.has(peer) => {
                    return refuse("the peer is already a member");
                }
                MembershipChange::Remove(peer) if !members.has(peer) => {
                    return refuse("the peer is not a member");
                }
                MembershipChange::Remove(peer) if peer.0 == own => {
                    return refuse("the leader cannot remove itself; transfer leadership first");
                }
                MembershipChange::Add(_) | MembershipChange::Remove(_) => {}
            }
        }
        let steps = match change {
            MembershipChange::Add(peer) => vec![(ConfChangeType::AddLearnerNode, peer.0)],
            MembershipChange::Remove(peer) => self.removal(members, own, peer.0),
        };
        self.change(raw, members, &steps)?;
        proposals.proposed(raw, id);
        Ok(())
    }

    /// Returns the steps that remove `peer` from a cluster led by `own`. If two voters would remain
    /// and that is not allowed, only `own` stays a voter.
    fn removal(&self, members: &Members, own: u64, peer: u64) -> Vec<ConfChangeStep> {
        let mut steps = vec![(ConfChangeType::RemoveNode, peer)];
        if members.voters.len() == 3 && members.voters.contains(&peer) && !self.allows_two {
            let other = members.voters.iter().find(|id| **id != own && **id != peer);
            steps.extend(other.map(|other| (ConfChangeType::AddLearnerNode, *other)));
        }
        steps
    }

    /// Proposes a membership change. Several steps enter joint consensus, and a later call with no
    /// steps leaves it.
    fn change(
        &self,
        raw: &mut RawNode<LogTail>,
        members: &Members,
        steps: &[ConfChangeStep],
    ) -> Result<(), ProposeError> {
        if raw.raft.state != StateRole::Leader {
            return Err(ProposeError::not_leader(raw.raft.leader_id));
        }
        // Check first, because raft-rs replaces a change that it rejects with an empty entry.
        let is_next = members.is_joint_consensus() == steps.is_empty();
        if raw.raft.has_pending_conf() || !is_next || !self.is_last_change_settled(raw, members) {
            return Err(ProposeError::Busy);
        }
        let proposed = match *steps {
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
                change.set_changes(steps.iter().map(single).collect::<Vec<_>>().into());
                raw.propose_conf_change(Vec::new(), change)
            }
        };
        proposed.map_err(|_| ProposeError::Busy)
    }

    /// Returns whether a majority knows that the last change is committed and the minimum interval
    /// has passed.
    fn is_last_change_settled(&self, raw: &RawNode<LogTail>, members: &Members) -> bool {
        let (index, at) = self.last;
        if index == 0 || (members.voters.len() < 2 && !members.is_joint_consensus()) {
            return true;
        }
        let knows = |id: &&u64| {
            **id == raw.raft.id
                || raw.raft.prs().get(**id).is_some_and(|known| known.committed_index >= index)
        };
        let most_know = |voters: &[u64]| {
            voters.is_empty() || voters.iter().filter(knows).count() * 2 > voters.len()
        };
        self.now >= at + CHANGE_INTERVAL_TICKS
            && most_know(&members.voters)
            && most_know(&members.voters_outgoing)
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
            // Retried at every tick until it succeeds.
            let _ = self.change(raw, members, &[]);
        }
        self.learners.retain(|id, _| members.learners.contains(id));
        let (now, last) = (self.now, raw.raft.raft_log.last_index());
        let mut due = Vec::new();
        for id in &members.learners {
            let matched = raw.raft.prs().get(*id).map_or(0, |progress| progress.matched);
            let new = CatchUpRound { goal: last, begun: now, kept_up_since: now };
            let round = self.learners.entry(*id).or_insert(new);
            if matched >= round.goal {
                (round.goal, round.begun) = (last, now);
            } else if now > round.begun + ROUND_TICKS {
                *round = new;
            }
            // A learner also qualifies in mid-round, because two learners rarely reach their goals
            // at the same tick.
            if now >= round.kept_up_since + self.promote_ticks {
                due.push(*id);
            }
        }
        let promoted = self.promoted(members, &due);
        let steps: Vec<ConfChangeStep> =
            promoted.iter().map(|id| (ConfChangeType::AddNode, *id)).collect();
        if !steps.is_empty() && self.change(raw, members, &steps).is_ok() {
            let peers: Vec<PeerId> = promoted.iter().copied().map(PeerId).collect();
            tracing::info!(?peers, "promoting caught-up learners to voters");
        }
    }

    /// Selects which of the `due` learners to promote next.
    fn promoted<'a>(&self, members: &Members, due: &'a [u64]) -> &'a [u64] {
        match (members.voters.len(), due) {
            (1, [_, _, ..]) => &due[..2],
            (1, _) if !self.allows_two => &[],
            _ => &due[..due.len().min(1)],
        }
    }
}

fn single(&(kind, peer): &ConfChangeStep) -> ConfChangeSingle {
    let mut single = ConfChangeSingle { node_id: peer, ..ConfChangeSingle::default() };
    single.set_change_type(kind);
    single
}
