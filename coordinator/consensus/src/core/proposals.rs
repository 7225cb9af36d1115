//! Maps log entries to the local proposals that created them.

use std::collections::BTreeMap;

use raft::{RawNode, StateRole};

use super::{io::RaftResponse, tail::LogTail};
use crate::error::ProposeError;

/// Tracks pending proposals. raft-rs has no proposal IDs, but index and term identify a leader's
/// entry.
#[derive(Debug, Default)]
pub(super) struct ProposalTracker {
    /// Maps a log index to (term, proposal ID).
    pending: BTreeMap<u64, (u64, u64)>,
    term: u64,
}

impl ProposalTracker {
    pub(super) fn propose(
        &mut self,
        raw: &mut RawNode<LogTail>,
        id: u64,
        data: Vec<u8>,
        limit: usize,
    ) -> Result<(), ProposeError> {
        // On a follower, raft-rs would silently forward the proposal.
        if raw.raft.state != StateRole::Leader {
            return Err(ProposeError::not_leader(raw.raft.leader_id));
        }
        // Empty entries are reserved for a new leader's no-op.
        if data.is_empty() || data.len() > limit {
            return Err(ProposeError::TooLarge { bytes: data.len(), limit });
        }

        // The only remaining causes of failure are the limit on uncommitted bytes and a leadership
        // transfer in progress.
        raw.propose(Vec::new(), data).map_err(|_| ProposeError::Busy)?;
        self.track_last_entry(raw, id);
        Ok(())
    }

    /// Records that the last log entry belongs to proposal `id`.
    pub(super) fn track_last_entry(&mut self, raw: &RawNode<LogTail>, id: u64) {
        self.term = raw.raft.term;
        self.pending.insert(raw.raft.raft_log.last_index(), (self.term, id));
    }

    /// Removes and returns the ID of the local proposal that created this committed entry, if any.
    pub(super) fn take_committed(&mut self, index: u64, term: u64) -> Option<u64> {
        let (proposal_term, id) = self.pending.remove(&index)?;
        (proposal_term == term).then_some(id)
    }

    /// Fails all pending proposals with `Unknown` if this peer has lost leadership or leads in a
    /// new term, because it cannot know their outcome.
    pub(super) fn fail_if_deposed(
        &mut self,
        term: u64,
        is_leader: bool,
        responses: &mut Vec<RaftResponse>,
    ) {
        if is_leader && term == self.term {
            return;
        }

        let failed = std::mem::take(&mut self.pending).into_values();
        responses.extend(
            failed.map(|(_, id)| RaftResponse::Refused { id, error: ProposeError::Unknown }),
        );
    }

    pub(super) fn count(&self) -> usize {
        self.pending.len()
    }
}
