//! Handles messages from other peers, including snapshot offers, and transfers leadership.

use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::{HAND_OVER_TICKS, RaftCore, RaftOutputs, tail};
use crate::ids::PeerId;
use crate::snapshot::SnapshotMeta;

impl RaftCore {
    /// Handles an untrusted message from another peer, after validating its size, encoding,
    /// recipient and type.
    pub(super) fn message(&mut self, bytes: &[u8], out: &mut RaftOutputs) {
        if bytes.len() > self.config.max_message_bytes {
            out.refused_messages += 1;
            return;
        }
        let mut message = Message::default();
        let whole = message.merge_from_bytes(bytes).is_ok();
        let foreign = message.to != self.config.peer.0 || message.from == self.config.peer.0;
        if !whole || foreign {
            out.refused_messages += 1;
            return;
        }
        if let Err(why) = self.check(&message) {
            self.refuse(&message, why, out);
            return;
        }
        match message.get_msg_type() {
            // Backpressure: drop the append, and the leader resends it. Even the response to an
            // empty append would have to wait for the disk.
            MessageType::MsgAppend if self.is_full() => {}
            MessageType::MsgTimeoutNow if !self.may_stand() => {}
            MessageType::MsgSnapshot => self.offer(message, out),
            MessageType::MsgHeartbeat => self.handle_heartbeat_replicated_index(message),
            _ => self.step_raft(message),
        }
    }

    /// Counts an invalid message. Logs at exponentially growing intervals, because a faulty member
    /// may keep sending them for days.
    fn refuse(&mut self, message: &Message, why: &'static str, out: &mut RaftOutputs) {
        out.refused_messages += 1;
        self.refused += 1;
        if self.refused.is_power_of_two() {
            let (peer, refused) = (PeerId(message.from), self.refused);
            tracing::error!(%peer, why, refused, "rejected invalid Raft message from a member");
        }
    }

    /// Handles a snapshot offer. The message only identifies the file, so it is passed to raft-rs
    /// once the file has been downloaded.
    fn offer(&mut self, message: Message, out: &mut RaftOutputs) {
        match tail::parse_snapshot_meta(message.get_snapshot()) {
            Some(mark) if mark.index > self.raw.raft.raft_log.committed => {
                let from = PeerId(message.from);
                let before = self.offered.take();
                let (is_same, is_of_leader) =
                    before.as_ref().map_or((false, false), |(known, m)| {
                        (*known == mark, (m.from, m.term) == (message.from, message.term))
                    });
                // A leader repeats its offer when it gets no response, so the download in progress
                // takes priority. It also takes priority over another leader's snapshot at the same
                // index: a different version may have serialized that one differently, and both
                // would be downloaded into the same file.
                let comes_first = |(known, _): &(SnapshotMeta, Message)| {
                    !is_same && (is_of_leader || known.index == mark.index)
                };
                if let Some(before) = before.filter(comes_first) {
                    self.offered = Some(before);
                    return;
                }
                self.offered = Some((mark.clone(), message));
                if !is_same {
                    out.fetch_snapshot = Some((from, mark));
                }
            }
            // This peer already has those entries. raft-rs responds with its position.
            Some(mark) if self.is_snapshot_consistent_with_log(&mark) => self.step_raft(message),
            Some(_) => {
                self.refuse(&message, "the snapshot is inconsistent with the local log", out)
            }
            None => self.refuse(&message, "the snapshot metadata is malformed", out),
        }
    }

    pub(super) fn step_raft(&mut self, message: Message) {
        // The only errors are a response from an unknown peer and a local-only message type.
        // Dropping either is harmless.
        if let Err(error) = self.raw.step(message) {
            tracing::debug!(%error, "raft message dropped");
        }
    }

    /// Starts a leadership transfer to `successor`, or to any suitable voter if it is `None`.
    pub(super) fn begin_leadership_transfer(&mut self, successor: Option<u64>) {
        self.successor = successor;
        self.hand_over_until = self.ticks + HAND_OVER_TICKS;
        self.hand_over();
    }

    /// Transfers leadership to the requested successor, or else to the most up-to-date active
    /// voter.
    pub(super) fn hand_over(&mut self) {
        let (term, at) = self.handed_over;
        let is_wanted = |id: u64| self.successor.is_none_or(|successor| successor == id);
        // A repeated request restarts the target's election, which on a slow disk would then never
        // finish.
        let is_under_way = term == self.raw.raft.term
            && self.ticks < at + HAND_OVER_TICKS
            && is_wanted(self.handed_over_to);
        if !self.leads() {
            self.hand_over_until = 0;
        }
        if !self.leads() || is_under_way {
            return;
        }
        let own = self.config.peer.0;
        let voters = self.members.voters.iter().filter(|id| **id != own && is_wanted(**id));
        let best = voters
            .filter_map(|id| Some((*id, self.raw.raft.prs().get(*id)?)))
            .filter(|(_, progress)| progress.recent_active)
            .max_by_key(|(id, progress)| {
                let was_asked = term == self.raw.raft.term && *id == self.handed_over_to;
                (!was_asked, progress.matched, std::cmp::Reverse(*id))
            });
        if let Some((id, _)) = best {
            self.handed_over = (self.raw.raft.term, self.ticks);
            self.handed_over_to = id;
            self.hand_over_until = 0;
            self.raw.transfer_leader(id);
        }
    }
}
