//! What a message must be before raft sees it. Raft trusts its members: it stops the process over what none of them
//! would say. But one may run on a damaged disk, or be another program than it was; that ends no other peer.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::RaftCore;
use crate::snapshot::SnapshotMeta;

/// No group has that many elections or entries, and sums with such numbers stay far from overflowing.
const NUMBER_MAX: u64 = 1 << 62;

impl RaftCore {
    /// # Errors
    ///
    /// Why no member of this group would say so.
    pub(super) fn check(&self, message: &Message) -> Result<(), &'static str> {
        let (raft, kind) = (&self.raw.raft, message.get_msg_type());
        let numbers = [
            message.term,
            message.log_term,
            message.index,
            message.commit,
            message.commit_term,
            message.reject_hint,
        ];
        require(numbers.iter().all(|number| *number < NUMBER_MAX), "a number in it is impossible")?;
        require(message.from != 0, "it has no sender")?;
        // Questions about reads are the one thing that raft says outside of terms.
        let is_timeless = kind == MessageType::MsgReadIndex;
        require((message.term == 0) == is_timeless, "its term is impossible")?;
        match kind {
            MessageType::MsgAppend => check_entries(message),
            MessageType::MsgSnapshot => {
                let term = message.get_snapshot().get_metadata().term;
                require((1..=message.term).contains(&term), "its snapshot is of a later term")
            }
            // A leader names only what this peer has once said to have.
            MessageType::MsgHeartbeat => require(
                message.commit <= raft.raft_log.last_index(),
                "entries are committed that this peer has lost: its disk was put back to an older state, or is damaged; \
                 replace this peer by a new one",
            ),
            MessageType::MsgAppendResponse => {
                require(message.request_snapshot == 0, "it asks for a snapshot out of turn")?;
                let is_beyond = message.index > raft.raft_log.last_index();
                let is_answer = self.leads() && message.term == raft.term && !message.reject;
                require(!(is_beyond && is_answer), "it has entries that the leader has not")
            }
            // This peer asks for votes only once all that it has is durable.
            MessageType::MsgRequestVoteResponse => {
                let asks = raft.state == StateRole::Candidate;
                require(message.reject || !asks || self.is_durable(), "nobody asked for its vote")
            }
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
                require(message.entries.len() == 1, "it asks for no read")
            }
            MessageType::MsgRequestVote
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgTimeoutNow => Ok(()),
            // Proposals are forwarded by the server, which knows who asks.
            MessageType::MsgPropose
            | MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
            | MessageType::MsgTransferLeader => Err("a peer says this to itself only"),
        }
    }

    /// Whether a snapshot goes on from, or lies within, what is committed here.
    pub(super) fn can_follow(&self, mark: &SnapshotMeta) -> bool {
        let log = &self.raw.raft.raft_log;
        mark.index != log.committed || log.match_term(mark.index, mark.term)
    }
}

/// Entries follow upon each other and upon the one before them, and none is of a later term than its leader.
fn check_entries(message: &Message) -> Result<(), &'static str> {
    let mut before = (message.index, message.log_term);
    require(before.0 > 0 && before.1 > 0, "its entries follow upon nothing")?;
    for entry in &message.entries {
        require(entry.index == before.0 + 1 && entry.term >= before.1, "its entries have gaps")?;
        before = (entry.index, entry.term);
    }
    require(before.1 <= message.term, "its entries are of a later term")
}

fn require(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(otherwise) }
}
