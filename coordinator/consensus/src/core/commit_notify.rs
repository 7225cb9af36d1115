//! Tracks the commit index that the leader has sent to each follower.
//!
//! Every append message carries the commit index. Separate notifications and their responses would
//! make up half of the cluster's messages when a client makes one change at a time. The leader
//! therefore sends one only if no new entry follows soon.

use std::collections::BTreeMap;

use raft::eraftpb::Message;
use raft::{ProgressState, Raft, StateRole};

use super::tail::LogTail;

/// The last commit index sent to each peer.
#[derive(Debug, Default)]
pub(super) struct CommitNotifier(BTreeMap<u64, u64>);

impl CommitNotifier {
    /// Records the commit index carried by an outgoing message.
    pub(super) fn record_sent(&mut self, message: &Message) {
        self.0.insert(message.to, message.commit);
    }

    /// Returns the actively replicating followers that may not know the current commit index. Empty
    /// unless this peer is the leader.
    pub(super) fn uninformed_followers<'a>(
        &'a self,
        raft: &'a Raft<LogTail>,
    ) -> impl Iterator<Item = u64> + 'a {
        let is_leader = raft.state == StateRole::Leader;
        let local_id = raft.id;
        let commit = raft.raft_log.committed;

        let followers = raft.prs().iter().filter(move |(id, _)| is_leader && **id != local_id);
        let replicating = followers.filter(|(_, progress)| {
            progress.state == ProgressState::Replicate && !progress.is_paused()
        });
        replicating
            .map(|(id, _)| *id)
            .filter(move |id| self.0.get(id).is_none_or(|sent_commit| *sent_commit < commit))
    }
}
