//! Who belongs to the group at one index of its log.

use std::collections::BTreeSet;

use raft::eraftpb::ConfState;

use crate::{
    ids::PeerId,
    log::codec::{FieldReader, MalformedRecord, put_u32, put_u64},
};

/// The members of the group as of one index. During a change of membership two majorities are
/// needed: that of `voters` and that of `voters_outgoing`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// Peers that vote.
    pub voters: Vec<u64>,
    /// Peers that only follow.
    pub learners: Vec<u64>,
    /// Voters of the membership being left.
    pub voters_outgoing: Vec<u64>,
    /// Peers that become learners when the change is complete.
    pub learners_next: Vec<u64>,
    /// Whether the change completes by itself.
    pub auto_leave: bool,
}

/// More members than any group has; a larger count in a file is damage.
const MEMBERS_MAX: u32 = 1024;

impl Members {
    /// A group whose voters are `voters` and that has no learner.
    pub fn of_voters(voters: Vec<u64>) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Whether this peer is all there is.
    pub fn is_only(&self, peer: PeerId) -> bool {
        self.voters == [peer.0] && self.learners.is_empty() && self.voters_outgoing.is_empty()
    }

    /// Whether a change is under way for which two majorities are needed.
    pub fn are_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Those who can decide by themselves. While a change is under way these are the voters from before it: without most of
    /// them it is never complete.
    pub fn deciding(&self) -> &[u64] {
        if self.are_joint() { &self.voters_outgoing } else { &self.voters }
    }

    /// Whether the peer's vote counts, as it does of one that is about to lose it.
    pub(crate) fn has_vote(&self, peer: PeerId) -> bool {
        self.voters.contains(&peer.0) || self.voters_outgoing.contains(&peer.0)
    }

    /// Whether these can be the members of any group. Raft ends the process over others.
    pub(crate) fn are_possible(&self) -> bool {
        let Self { voters, learners, voters_outgoing, learners_next, auto_leave } = self;
        let set = |lists: &[&Vec<u64>]| -> Option<BTreeSet<u64>> {
            let all: BTreeSet<u64> = lists.iter().flat_map(|list| list.iter().copied()).collect();
            let count: usize = lists.iter().map(|list| list.len()).sum();
            (all.len() == count && !all.contains(&0)).then_some(all)
        };
        // Who loses his vote follows when the change is complete; until then he is among those who had one.
        let before = set(&[voters_outgoing, learners]);
        let after = set(&[voters, learners, learners_next]);
        !voters.is_empty()
            && before.is_some()
            && after.is_some()
            && learners_next.iter().all(|id| voters_outgoing.contains(id))
            && (self.are_joint() || !auto_leave)
    }

    /// Whether the peer belongs to the group, voting or not.
    pub fn has(&self, peer: PeerId) -> bool {
        [&self.voters, &self.learners, &self.voters_outgoing]
            .iter()
            .any(|list| list.contains(&peer.0))
    }

    pub(crate) fn to_raft(&self) -> ConfState {
        ConfState {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.voters_outgoing.clone(),
            learners_next: self.learners_next.clone(),
            auto_leave: self.auto_leave,
            ..ConfState::default()
        }
    }

    pub(crate) fn from_raft(from: &ConfState) -> Self {
        Self {
            voters: from.voters.clone(),
            learners: from.learners.clone(),
            voters_outgoing: from.voters_outgoing.clone(),
            learners_next: from.learners_next.clone(),
            auto_leave: from.auto_leave,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for list in [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next] {
            put_u32(out, u32::try_from(list.len()).expect("a group has few members"));
            for id in list {
                put_u64(out, *id);
            }
        }
        out.push(u8::from(self.auto_leave));
    }

    pub(crate) fn decode(from: &mut FieldReader<'_>) -> Result<Self, MalformedRecord> {
        let mut list = || -> Result<Vec<u64>, MalformedRecord> {
            let count = from.u32()?;
            if count > MEMBERS_MAX {
                return Err(MalformedRecord("a list of members is too long"));
            }
            (0..count).map(|_| from.u64()).collect()
        };
        let (voters, learners) = (list()?, list()?);
        let (voters_outgoing, learners_next) = (list()?, list()?);
        let auto_leave = from.u8()? != 0;
        Ok(Self { voters, learners, voters_outgoing, learners_next, auto_leave })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_that_raft_could_not_put_together_are_told_from_those_of_a_change_under_way() {
        let members = |voters: &[u64], learners: &[u64], outgoing: &[u64], next: &[u64]| Members {
            voters: voters.into(),
            learners: learners.into(),
            voters_outgoing: outgoing.into(),
            learners_next: next.into(),
            auto_leave: false,
        };
        for possible in [
            members(&[1], &[2], &[], &[]),
            members(&[1, 2, 3], &[4], &[1], &[]),
            members(&[1], &[4], &[1, 2, 3], &[3]),
        ] {
            assert!(possible.are_possible(), "{possible:?}");
        }
        for impossible in [
            members(&[], &[1], &[], &[]),
            members(&[1, 1], &[], &[], &[]),
            members(&[1, 0], &[], &[], &[]),
            members(&[1], &[1], &[], &[]),
            members(&[1], &[2], &[1, 2], &[]),
            members(&[1], &[], &[1, 2], &[1]),
            members(&[1], &[], &[], &[2]),
            Members { auto_leave: true, ..members(&[1], &[], &[], &[]) },
        ] {
            assert!(!impossible.are_possible(), "{impossible:?}");
        }
    }
}
