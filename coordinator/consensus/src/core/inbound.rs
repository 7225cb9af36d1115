//! Handles messages from other peers, including snapshot offers, and transfers leadership.

use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::{RaftCore, RaftOutputs, TRANSFER_TICKS, tail};
use crate::ids::PeerId;
use crate::snapshot::SnapshotMeta;

impl RaftCore {
    /// Handles an untrusted message from another peer, after validating its size, encoding,
    /// recipient and type.
    pub(super) fn handle_message(&mut self, bytes: &[u8], out: &mut RaftOutputs) {
        if bytes.len() > self.config.max_message_bytes {
            out.refused_messages += 1;
            return;
        }

        let mut message = Message::default();
        let is_well_formed = message.merge_from_bytes(bytes).is_ok();
        let is_misaddressed =
            message.to != self.config.peer.0 || message.from == self.config.peer.0;
        if !is_well_formed || is_misaddressed {
            out.refused_messages += 1;
            return;
        }
        if let Err(reason) = self.validate_message(&message) {
            self.reject(&message, reason, out);
            return;
        }

        match message.get_msg_type() {
            // Backpressure: drop the append, and the leader resends it. Even the response to an
            // empty append would have to wait for the disk.
            MessageType::MsgAppend if self.is_backlog_full() => {}
            MessageType::MsgTimeoutNow if !self.may_campaign() => {}
            MessageType::MsgSnapshot => self.handle_snapshot_offer(message, out),
            MessageType::MsgHeartbeat => self.handle_heartbeat(message),
            _ => self.step_raft(message),
        }
    }

    /// Counts an invalid message. Logs at exponentially growing intervals, because a faulty member
    /// may keep sending them for days.
    fn reject(&mut self, message: &Message, reason: &'static str, out: &mut RaftOutputs) {
        out.refused_messages += 1;
        self.protocol_violations += 1;
        if self.protocol_violations.is_power_of_two() {
            tracing::error!(
                peer = %PeerId(message.from),
                why = reason,
                refused = self.protocol_violations,
                "rejected invalid Raft message from a member"
            );
        }
    }

    /// Handles a snapshot offer. The message only identifies the file, so it is passed to raft-rs
    /// once the file has been downloaded.
    fn handle_snapshot_offer(&mut self, message: Message, out: &mut RaftOutputs) {
        match tail::parse_snapshot_meta(message.get_snapshot()) {
            Some(meta) if meta.index > self.raw_node.raft.raft_log.committed => {
                let from = PeerId(message.from);
                let previous = self.pending_offer.take();
                let (is_same_snapshot, is_same_leader) =
                    previous.as_ref().map_or((false, false), |(downloading, offer)| {
                        (
                            *downloading == meta,
                            (offer.from, offer.term) == (message.from, message.term),
                        )
                    });

                // A leader repeats its offer when it gets no response, so the download in progress
                // takes priority. It also takes priority over another leader's snapshot at the same
                // index: a different version may have serialized that one differently, and both
                // would be downloaded into the same file.
                let takes_priority = |(downloading, _): &(SnapshotMeta, Message)| {
                    !is_same_snapshot && (is_same_leader || downloading.index == meta.index)
                };
                if let Some(previous) = previous.filter(takes_priority) {
                    self.pending_offer = Some(previous);
                    return;
                }

                self.pending_offer = Some((meta.clone(), message));
                if !is_same_snapshot {
                    out.fetch_snapshot = Some((from, meta));
                }
            }
            // This peer already has those entries. raft-rs responds with its position.
            Some(meta) if self.is_snapshot_consistent_with_log(&meta) => self.step_raft(message),
            Some(_) => {
                self.reject(&message, "the snapshot is inconsistent with the local log", out)
            }
            None => self.reject(&message, "the snapshot metadata is malformed", out),
        }
    }

    pub(super) fn step_raft(&mut self, message: Message) {
        // The only errors are a response from an unknown peer and a local-only message type.
        // Dropping either is harmless.
        if let Err(error) = self.raw_node.step(message) {
            tracing::debug!(%error, "raft message dropped");
        }
    }

    /// Starts a leadership transfer to `successor`, or to any suitable voter if it is `None`.
    pub(super) fn begin_leadership_transfer(&mut self, successor: Option<u64>) {
        self.successor = successor;
        self.transfer_deadline = self.ticks + TRANSFER_TICKS;
        self.try_transfer_leadership();
    }

    /// Transfers leadership to the requested successor, or else to the most up-to-date active
    /// voter. Each tick tries again until `transfer_deadline`, so setting that to 0 ends the tries.
    pub(super) fn try_transfer_leadership(&mut self) {
        let (requested_term, requested_at) = self.last_transfer;
        let is_eligible = |id: u64| self.successor.is_none_or(|successor| successor == id);
        // A repeated request restarts the target's election, which on a slow disk would then never
        // finish.
        let is_in_progress = requested_term == self.raw_node.raft.term
            && self.ticks < requested_at + TRANSFER_TICKS
            && is_eligible(self.last_transfer_target);
        if !self.is_leader() {
            self.transfer_deadline = 0;
        }
        if !self.is_leader() || is_in_progress {
            return;
        }

        let local_id = self.config.peer.0;
        let voters = self.members.voters.iter().filter(|id| **id != local_id && is_eligible(**id));
        let target = voters
            .filter_map(|id| Some((*id, self.raw_node.raft.prs().get(*id)?)))
            .filter(|(_, progress)| progress.recent_active)
            .max_by_key(|(id, progress)| {
                let was_last_target =
                    requested_term == self.raw_node.raft.term && *id == self.last_transfer_target;
                // Prefer a peer that was not just tried, then the longest log, then the lowest ID.
                (!was_last_target, progress.matched, std::cmp::Reverse(*id))
            });

        if let Some((id, _)) = target {
            self.last_transfer = (self.raw_node.raft.term, self.ticks);
            self.last_transfer_target = id;
            self.transfer_deadline = 0;
            self.raw_node.transfer_leader(id);
        }
    }
}
