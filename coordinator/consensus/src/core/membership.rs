//! Who joins, votes and leaves: one change at a time, each decided by the leader.
//!
//! Two that vote can't do without either, so a group passes from one to three and back in a single change, for which both
//! majorities are needed until it is complete.

use std::collections::BTreeMap;

use raft::{
    RawNode, StateRole,
    eraftpb::{ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2},
};

use super::{proposals::ProposalTracker, tail::LogTail};
use crate::{error::ProposeError, ids::PeerId, members::Members};

/// A step of the group's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// A new peer follows. Once it has kept up for long enough, the leader lets it vote; a second one, together with a third.
    Add(PeerId),
    /// A peer leaves for ever. Of two others, the one that does not lead only follows from then on.
    Remove(PeerId),
}

/// A part of a change: what becomes of a peer.
type ConfChangeStep = (ConfChangeType, u64);

/// Ticks between two changes. Whoever starts again knows by then, from its own disk, the change before:
/// two peers whose memberships are two changes apart could each find a majority.
const CHANGE_INTERVAL_TICKS: u64 = 20;
/// Ticks within which a learner must have all that was there at the beginning of them.
const ROUND_TICKS: u64 = 20;

/// The leader's view of changes under way.
#[derive(Debug)]
pub(super) struct MembershipTracker {
    now: u64,
    /// The index of the last change, and the tick at which it was committed.
    last: (u64, u64),
    promote_ticks: u64,
    learners: BTreeMap<u64, CatchUpRound>,
    /// Two may vote, though neither can be lost then.
    allows_two: bool,
}

/// A learner's race: it has to reach `goal` soon, then the next one.
#[derive(Debug, Clone, Copy)]
struct CatchUpRound {
    goal: u64,
    begun: u64,
    /// Since when it has reached each goal in time.
    kept_up_since: u64,
}

impl MembershipTracker {
    pub(super) fn new(promote_ticks: u64) -> Self {
        let learners = BTreeMap::new();
        Self { now: 0, last: (0, 0), promote_ticks, learners, allows_two: false }
    }

    /// Whether two may vote, from now on.
    pub(super) fn allow_two(&mut self, allows: bool) {
        self.allows_two = allows;
    }

    /// A change is committed; the next one has to wait.
    pub(super) fn changed(&mut self, index: u64) {
        self.last = (index, self.now);
    }

    /// Proposes a change in the name of `id`.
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
                MembershipChange::Add(PeerId(0)) => return refuse("0 is not a peer's id"),
                MembershipChange::Add(peer) if members.has(peer) => {
                    return refuse("the peer is a member");
                }
                MembershipChange::Remove(peer) if !members.has(peer) => {
                    return refuse("the peer is no member");
                }
                MembershipChange::Remove(peer) if peer.0 == own => {
                    return refuse("the leader cannot remove itself; let another peer lead first");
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

    /// A peer leaves a group that `own` leads. Where two that vote would be left, `own` alone does.
    fn removal(&self, members: &Members, own: u64, peer: u64) -> Vec<ConfChangeStep> {
        let mut steps = vec![(ConfChangeType::RemoveNode, peer)];
        if members.voters.len() == 3 && members.voters.contains(&peer) && !self.allows_two {
            let other = members.voters.iter().find(|id| **id != own && **id != peer);
            steps.extend(other.map(|other| (ConfChangeType::AddLearnerNode, *other)));
        }
        steps
    }

    /// Proposes a change. One of several steps is completed by another one that has none.
    fn change(
        &self,
        raw: &mut RawNode<LogTail>,
        members: &Members,
        steps: &[ConfChangeStep],
    ) -> Result<(), ProposeError> {
        if raw.raft.state != StateRole::Leader {
            return Err(ProposeError::not_leader(raw.raft.leader_id));
        }
        // Raft would put an empty entry in place of a change that it does not take.
        let is_next = members.are_joint() == steps.is_empty();
        if raw.raft.has_pending_conf() || !is_next || !self.is_settled(raw, members) {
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

    /// Whether a majority knows of the last change, and has for a while.
    fn is_settled(&self, raw: &RawNode<LogTail>, members: &Members) -> bool {
        let (index, at) = self.last;
        if index == 0 || (members.voters.len() < 2 && !members.are_joint()) {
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

    /// A tick passed: completes a change of several steps, and lets learners vote that have kept up for long enough.
    pub(super) fn tick(&mut self, raw: &mut RawNode<LogTail>, members: &Members) {
        self.now += 1;
        if raw.raft.state != StateRole::Leader {
            self.learners.clear();
            return;
        }
        if members.are_joint() {
            // It is tried at each tick until it may be.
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
            // Also on its way to the next goal: two seldom reach theirs at the same tick.
            if now >= round.kept_up_since + self.promote_ticks {
                due.push(*id);
            }
        }
        let promoted = self.promoted(members, &due);
        let steps: Vec<ConfChangeStep> =
            promoted.iter().map(|id| (ConfChangeType::AddNode, *id)).collect();
        if !steps.is_empty() && self.change(raw, members, &steps).is_ok() {
            let peers: Vec<PeerId> = promoted.iter().copied().map(PeerId).collect();
            tracing::info!(?peers, "learners have kept up and are to vote");
        }
    }

    /// Those that are to vote next, of the learners that are `due`.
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
