//! Raft's safety properties, checked against every peer's log after each of its steps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use runyard_consensus::{CoreStatus, LockstepPeer, Members, PeerId, RaftRole};

use crate::state_machine::SimStateMachine;

/// What has been observed of the cluster's logs.
#[derive(Debug, Default)]
pub(crate) struct RaftInvariants {
    /// The leader of each term.
    leaders: BTreeMap<u64, PeerId>,
    /// The term of the preceding entry, keyed by each entry's index and term.
    before: BTreeMap<(u64, u64), u64>,
    /// By index: the entry's term, and the term of the leader that committed it.
    committed: BTreeMap<u64, (u64, u64)>,
    /// The newest committed membership, and the index at which it was observed.
    members: (u64, Members),
    /// All peers that were ever voters.
    voted: BTreeSet<u64>,
}

/// What has been observed of one peer's log since it last started.
#[derive(Debug, Default)]
pub(crate) struct ObservedLog {
    terms: BTreeMap<u64, u64>,
    commit: u64,
    /// Term and index of the last entry that the peer reported durable; `term` is its durable term.
    /// Both survive a restart.
    pub(crate) durable: (u64, u64),
    pub(crate) term: u64,
}

impl ObservedLog {
    /// Resets the volatile observations after a crash. What the peer reported durable must still be
    /// there when it restarts.
    pub(crate) fn end_life(&mut self) {
        self.terms.clear();
        self.commit = 0;
    }
}

impl RaftInvariants {
    /// Checks election safety, log matching, leader completeness, and that no committed entry is
    /// ever replaced.
    pub(crate) fn check(
        &mut self,
        id: PeerId,
        peer: &LockstepPeer<SimStateMachine>,
        seen: &mut ObservedLog,
    ) -> Result<(), String> {
        let status = peer.status();
        self.take_in(id, peer, &status, seen)?;
        let new = (Bound::Excluded(seen.commit), Bound::Included(status.commit.max(seen.commit)));
        for (index, term) in seen.terms.range(new) {
            let (known, _) = *self.committed.entry(*index).or_insert((*term, status.term));
            if known != *term {
                return Err(format!(
                    "peer {id} has entry {index} of term {term} as committed, and it is of term {known}"
                ));
            }
        }
        seen.commit = seen.commit.max(status.commit);
        if status.applied > self.members.0 {
            self.members = (status.applied, Members::clone(&status.members));
            self.voted.extend(&status.members.voters);
        }
        if status.role == RaftRole::Leader {
            self.check_leader(id, peer, &status)?;
        }
        seen.durable =
            (peer.term_of(status.last_durable).unwrap_or(seen.durable.0), status.last_durable);
        seen.term = status.durable_term;
        Ok(())
    }

    /// Checks that a restarted peer has everything that it reported durable, unless a later leader
    /// replaced it.
    pub(crate) fn check_return(
        id: PeerId,
        peer: &LockstepPeer<SimStateMachine>,
        seen: &ObservedLog,
    ) -> Result<(), String> {
        let status = peer.status();
        let end = (peer.term_of(status.last_index).unwrap_or(seen.durable.0), status.last_index);
        if end < seen.durable || status.term < seen.term {
            return Err(format!(
                "peer {id} had {:?} (term, index) in term {} on its disk, and comes back with {end:?} in term {}",
                seen.durable, seen.term, status.term
            ));
        }
        Ok(())
    }

    /// Records new entries and checks log matching: two logs that share an entry's index and term
    /// are identical up to that entry.
    fn take_in(
        &mut self,
        id: PeerId,
        peer: &LockstepPeer<SimStateMachine>,
        status: &CoreStatus,
        seen: &mut ObservedLog,
    ) -> Result<(), String> {
        let mut index = status.last_index;
        while seen.terms.last_key_value().is_some_and(|(last, _)| *last > index) {
            seen.terms.pop_last();
        }
        loop {
            let Some(term) = peer.term_of(index) else {
                // Earlier entries are covered by a snapshot, which may have replaced different
                // ones.
                seen.terms = seen.terms.split_off(&(index + 1));
                break;
            };
            if seen.terms.insert(index, term) == Some(term) || index == 0 {
                break;
            }
            if let Some(before) = peer.term_of(index - 1) {
                let known = *self.before.entry((index, term)).or_insert(before);
                if known != before || before > term {
                    return Err(format!(
                        "entry {index} of term {term} follows one of term {before} at peer {id}, and one of term \
                         {known} elsewhere"
                    ));
                }
            }
            index -= 1;
        }
        Ok(())
    }

    fn check_leader(
        &mut self,
        id: PeerId,
        peer: &LockstepPeer<SimStateMachine>,
        status: &CoreStatus,
    ) -> Result<(), String> {
        match self.leaders.insert(status.term, id) {
            Some(known) if known == id => return Ok(()),
            Some(known) => {
                return Err(format!("{known} and {id} both lead in term {}", status.term));
            }
            None => {}
        }
        let earlier = |(_, (_, by)): &(&u64, &(u64, u64))| *by < status.term;
        let Some((index, (term, by))) = self.committed.iter().rev().find(earlier) else {
            return Ok(());
        };
        let own = peer.term_of(*index);
        if *index > status.last_index || own.is_some_and(|own| own != *term) {
            return Err(format!(
                "{id} leads in term {} without entry {index} of term {term}, committed in term {by}",
                status.term
            ));
        }
        Ok(())
    }

    /// Resets for a cluster re-bootstrapped with one peer; the earlier log no longer counts.
    pub(crate) fn rebootstrap(&mut self, index: u64, id: PeerId) {
        self.before.clear();
        self.committed.clear();
        self.members = (index, Members::with_only_voters(vec![id.0]));
    }

    /// Returns whether a peer is a member of the cluster, voting or not.
    pub(crate) fn has(&self, id: PeerId) -> bool {
        self.members.1.contains(id)
    }

    /// Returns whether a peer is or ever was a voter.
    pub(crate) fn has_voted(&self, id: u64) -> bool {
        self.voted.contains(&id)
    }

    /// Returns the number of voters.
    pub(crate) fn voters(&self) -> usize {
        self.members.1.voters.len()
    }

    /// Returns the number of terms that had a leader.
    pub(crate) fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }
}
