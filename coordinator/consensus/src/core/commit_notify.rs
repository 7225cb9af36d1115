//! What a leader has told others of what is committed.
//!
//! Whatever brings entries says it, too. A message for that alone, and its answer, would be half of all that a client who makes
//! one change after the other has the group say. So there is one only where no entry follows soon.

use std::collections::BTreeMap;

use raft::eraftpb::Message;
use raft::{ProgressState, Raft, StateRole};

use super::tail::LogTail;

/// For each peer, up to which entry it was told that all is committed.
#[derive(Debug, Default)]
pub(super) struct CommitNotifier(BTreeMap<u64, u64>);

impl CommitNotifier {
    /// This message is sent.
    pub(super) fn by(&mut self, message: &Message) {
        self.0.insert(message.to, message.commit);
    }

    /// Those of whom a leader knows that they follow, and who may not know yet what is committed.
    pub(super) fn lack<'a>(&'a self, raft: &'a Raft<LogTail>) -> impl Iterator<Item = u64> + 'a {
        let leads = raft.state == StateRole::Leader;
        let (own, commit) = (raft.id, raft.raft_log.committed);
        let others = raft.prs().iter().filter(move |(id, _)| leads && **id != own);
        let following = others.filter(|(_, progress)| {
            progress.state == ProgressState::Replicate && !progress.is_paused()
        });
        following
            .map(|(id, _)| *id)
            .filter(move |id| self.0.get(id).is_none_or(|told| *told < commit))
    }
}
