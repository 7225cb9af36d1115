//! The cluster's membership at a given log index.

use std::collections::BTreeSet;

use raft::eraftpb::ConfState;

use crate::{
    codec::{FieldReader, MalformedRecord, put_u32, put_u64},
    ids::PeerId,
};

/// The cluster's members as of one log index. During joint consensus, decisions need a majority of
/// both `voters` and `voters_outgoing`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// Peers that vote.
    pub voters: Vec<u64>,
    /// Peers that replicate the log but do not vote.
    pub learners: Vec<u64>,
    /// Voters of the previous membership, during joint consensus.
    pub voters_outgoing: Vec<u64>,
    /// Peers that become learners when the change is complete.
    pub learners_next: Vec<u64>,
    /// Whether raft-rs leaves joint consensus automatically.
    pub auto_leave: bool,
}

/// Sanity limit on a member list. A larger count in a file indicates corruption.
const MEMBERS_MAX: u32 = 1024;

impl Members {
    /// Creates a membership with the given voters and no learners.
    pub fn with_only_voters(voters: Vec<u64>) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Returns whether `peer` is the only member.
    pub fn is_sole_member(&self, peer: PeerId) -> bool {
        self.voters == [peer.0] && self.learners.is_empty() && self.voters_outgoing.is_empty()
    }

    /// Returns whether the cluster is in joint consensus, where two majorities are needed.
    pub fn is_joint_consensus(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns the voters that determine the quorum. During joint consensus these are the outgoing
    /// voters, because the change cannot complete without a majority of them.
    pub fn quorum_voters(&self) -> &[u64] {
        if self.is_joint_consensus() { &self.voters_outgoing } else { &self.voters }
    }

    /// Returns whether `peer` is a voter, including an outgoing one.
    pub(crate) fn has_vote(&self, peer: PeerId) -> bool {
        self.voters.contains(&peer.0) || self.voters_outgoing.contains(&peer.0)
    }

    /// Returns whether this is a valid membership. raft-rs panics on an invalid one.
    pub(crate) fn is_valid_membership(&self) -> bool {
        let Self { voters, learners, voters_outgoing, learners_next, auto_leave } = self;
        let distinct_ids = |lists: &[&Vec<u64>]| -> Option<BTreeSet<u64>> {
            let ids: BTreeSet<u64> = lists.iter().flat_map(|list| list.iter().copied()).collect();
            let count: usize = lists.iter().map(|list| list.len()).sum();
            (ids.len() == count && !ids.contains(&0)).then_some(ids)
        };

        // A demoted voter becomes a learner when the change completes. Until then it is among the
        // outgoing voters.
        let outgoing = distinct_ids(&[voters_outgoing, learners]);
        let incoming = distinct_ids(&[voters, learners, learners_next]);
        !voters.is_empty()
            && outgoing.is_some()
            && incoming.is_some()
            && learners_next.iter().all(|id| voters_outgoing.contains(id))
            && (self.is_joint_consensus() || !auto_leave)
    }

    /// Returns whether `peer` is a member, either voter or learner.
    pub fn contains(&self, peer: PeerId) -> bool {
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

    pub(crate) fn from_raft(state: &ConfState) -> Self {
        Self {
            voters: state.voters.clone(),
            learners: state.learners.clone(),
            voters_outgoing: state.voters_outgoing.clone(),
            learners_next: state.learners_next.clone(),
            auto_leave: state.auto_leave,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for list in [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next] {
            put_u32(out, u32::try_from(list.len()).expect("a cluster has few members"));
            for id in list {
                put_u64(out, *id);
            }
        }
        out.push(u8::from(self.auto_leave));
    }

    pub(crate) fn decode(reader: &mut FieldReader<'_>) -> Result<Self, MalformedRecord> {
        let mut read_list = || -> Result<Vec<u64>, MalformedRecord> {
            let count = reader.u32()?;
            if count > MEMBERS_MAX {
                return Err(MalformedRecord("the member list is too long"));
            }
            (0..count).map(|_| reader.u64()).collect()
        };

        let voters = read_list()?;
        let learners = read_list()?;
        let voters_outgoing = read_list()?;
        let learners_next = read_list()?;
        let auto_leave = reader.u8()? != 0;
        Ok(Self { voters, learners, voters_outgoing, learners_next, auto_leave })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_membership_is_distinguished_from_joint_configuration() {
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
            assert!(possible.is_valid_membership(), "{possible:?}");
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
            assert!(!impossible.is_valid_membership(), "{impossible:?}");
        }
    }
}
