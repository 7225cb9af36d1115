//! Processes the `Ready` batches of raft-rs: ordered WAL writes, messages to send before or after
//! them, and entries to apply.

use std::sync::Arc;

use protobuf::Message as _;
use raft::ProgressState;
use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType, Message, MessageType};

use super::{ApplyItem, EntryPayload, LogWrite, RaftCore, RaftOutputs, UnsyncedWrite, tail};
use crate::{log::WalItem, members::Members};

impl RaftCore {
    pub(super) fn process_ready(&mut self, out: &mut RaftOutputs) {
        let mut ready = self.raw_node.ready();
        for message in ready.take_messages() {
            match message.get_msg_type() {
                MessageType::MsgAppend if self.is_duplicate_probe(&message) => {}
                MessageType::MsgAppend => {
                    self.commit_notifier.record_sent(&message);
                    out.send_append(message, self.config.max_append_bytes);
                }
                MessageType::MsgHeartbeat => out.send(&self.attach_replicated_index(message)),
                _ => out.send(&message),
            }
        }

        let mut items = Vec::new();
        let mut snapshot_to_restore = None;
        if let Some(hard_state) = ready.hs() {
            if self.vote_written != (hard_state.term, hard_state.vote) {
                // Write the term first: no entry on disk may have a later term than the recorded
                // one.
                items.push(WalItem::Vote { term: hard_state.term, vote: hard_state.vote });
                self.vote_written = (hard_state.term, hard_state.vote);
            }
            self.commit_unwritten = true;
        }

        if !ready.snapshot().is_empty() {
            // `tail::to_raft_snapshot` encoded the metadata, which was validated with the offer.
            if let Some(mut meta) = tail::parse_snapshot_meta(ready.snapshot()) {
                meta.is_from_peer = true;
                self.raw_node.mut_store().restore(&meta);
                self.members = Arc::new(meta.members.clone());
                self.dispatched_index = meta.index;
                self.restoring_index = Some(meta.index);
                items.push(WalItem::Snapshot(meta.clone()));
                snapshot_to_restore = Some(meta);
            }
        }

        let entries = ready.take_entries();
        let mut bytes: u64 = entries.iter().map(entry_memory_bytes).sum();
        self.raw_node.mut_store().append(&entries);
        items.extend(entries.into_iter().map(WalItem::Entry));

        // A new commit index alone does not justify a write, because it is relearned after a
        // restart.
        if !items.is_empty() && std::mem::take(&mut self.commit_unwritten) {
            items.push(WalItem::Commit(self.raw_node.raft.raft_log.committed));
        }
        if !items.is_empty() {
            self.issue_wal_write(items, out);
        }

        self.dispatch_committed(ready.take_committed_entries(), out);
        self.reads.complete_confirmed_reads(ready.take_read_states(), &mut out.responses);

        let number = ready.number();
        let mut messages = ready.take_persisted_messages();
        if self.last_synced_write < self.last_write {
            messages.retain_mut(|message| !self.send_without_waiting_for_disk(message, out));
        }
        self.raw_node.advance_append_async(ready);

        bytes += (messages.len() * size_of::<Message>()) as u64;
        let (written_term, _vote) = self.vote_written;
        self.hold_until_synced(UnsyncedWrite {
            write_number: self.last_write,
            ready_number: number,
            term: written_term,
            bytes,
            messages,
            restore: snapshot_to_restore,
        });
        self.release_synced(out);
    }

    /// Returns whether `message` duplicates a probe whose response may still be on its way.
    fn is_duplicate_probe(&mut self, message: &Message) -> bool {
        let progress = self.raw_node.raft.prs().get(message.to);
        let is_probe = progress.is_some_and(|progress| progress.state == ProgressState::Probe);
        is_probe && self.probes.should_skip_probe(message, self.ticks)
    }

    /// Queues work that must wait for a write. Items for the same write are merged, so that
    /// heartbeats do not grow the queue while the disk is stalled.
    fn hold_until_synced(&mut self, next: UnsyncedWrite) {
        self.unsynced_bytes += next.bytes;
        match self.unsynced.back_mut() {
            Some(last) if last.write_number == next.write_number && next.restore.is_none() => {
                last.ready_number = next.ready_number;
                last.bytes += next.bytes;
                last.messages.extend(next.messages);
            }
            _ => self.unsynced.push_back(next),
        }
    }

    /// Sends `message` without waiting for the disk if it promises nothing about durable state, and
    /// returns whether it did. The leader must hear from its followers even while they are busy
    /// writing.
    fn send_without_waiting_for_disk(&self, message: &mut Message, out: &mut RaftOutputs) -> bool {
        match message.get_msg_type() {
            // The reported commit index gates membership changes, so it must not be reported before
            // it would survive a restart.
            MessageType::MsgHeartbeatResponse => message.commit = 0,
            MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgReadIndex => {}
            _ => return false,
        }
        out.send(message);
        true
    }

    pub(super) fn issue_wal_write(&mut self, items: Vec<WalItem>, out: &mut RaftOutputs) {
        self.last_write += 1;
        out.writes.push(LogWrite { number: self.last_write, items });
    }

    pub(super) fn handle_synced(&mut self, write: u64, out: &mut RaftOutputs) {
        self.last_synced_write = self.last_synced_write.max(write);
        self.release_synced(out);
    }

    /// Notifies raft-rs of the writes that are now durable, and sends the messages that waited for
    /// them.
    fn release_synced(&mut self, out: &mut RaftOutputs) {
        let mut snapshot_to_restore = None;
        while self
            .unsynced
            .front()
            .is_some_and(|first| first.write_number <= self.last_synced_write)
        {
            if let Some(first) = self.unsynced.pop_front() {
                self.unsynced_bytes -= first.bytes;
                self.durable_term = first.term;
                self.raw_node.on_persist_ready(first.ready_number);
                snapshot_to_restore = first.restore.or(snapshot_to_restore);
                for message in &first.messages {
                    out.send(message);
                }
            }
        }

        // Replace the in-memory state only once the WAL records the snapshot. Entries committed
        // after the snapshot are persisted later, so they are applied after it. If several
        // snapshots arrived while the disk was stalled, restore only the last: it covers the
        // others, whose files may already be gone.
        out.apply.extend(snapshot_to_restore.map(ApplyItem::Restore));
    }

    fn dispatch_committed(&mut self, entries: Vec<Entry>, out: &mut RaftOutputs) {
        for entry in entries {
            let proposal = self.proposals.take_committed(entry.index, entry.term);
            let bytes = entry.data.len() as u64;
            self.dispatched_index = entry.index;
            self.apply_backlog_bytes += bytes;
            self.apply_backlog.push_back((entry.index, bytes));

            let body = match entry.entry_type {
                EntryType::EntryNormal if entry.data.is_empty() => EntryPayload::NoOp,
                EntryType::EntryNormal => EntryPayload::Command(entry.data),
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    self.change_members(&entry);
                    // Persist the commit index, so that a restarted peer does not revert to an
                    // older membership.
                    self.issue_wal_write(vec![WalItem::Commit(entry.index)], out);
                    EntryPayload::Members(Members::clone(&self.members))
                }
            };
            out.apply.push(ApplyItem::Entry {
                index: entry.index,
                term: entry.term,
                proposal,
                body,
            });
        }
    }

    fn change_members(&mut self, entry: &Entry) {
        let result = match entry.entry_type {
            EntryType::EntryConfChange => {
                let mut change = ConfChange::default();
                let parsed = change.merge_from_bytes(&entry.data);
                parsed
                    .map_err(raft::Error::from)
                    .and_then(|()| self.raw_node.apply_conf_change(&change))
            }
            EntryType::EntryNormal | EntryType::EntryConfChangeV2 => {
                let mut change = ConfChangeV2::default();
                let parsed = change.merge_from_bytes(&entry.data);
                parsed
                    .map_err(raft::Error::from)
                    .and_then(|()| self.raw_node.apply_conf_change(&change))
            }
        };

        match result {
            Ok(state) => {
                self.members = Arc::new(Members::from_raft(&state));
                self.membership.record_committed_change(entry.index);
                // This peer was elected with its own removal or demotion already in the log. Step
                // down, because raft-rs expects to find the leader among the members.
                if self.is_leader() && !self.members.has_vote(self.config.peer) {
                    let term = self.raw_node.raft.term;
                    self.raw_node.raft.become_follower(term, raft::INVALID_ID);
                }
            }
            // Every peer rejects the change in the same way, so the cluster stays consistent.
            Err(error) => {
                tracing::error!(index = entry.index, %error, "membership change rejected")
            }
        }
    }

    /// Returns whether to stop accepting entries (backpressure), so that those waiting to be synced
    /// or applied do not exhaust memory.
    pub(super) fn is_backlog_full(&self) -> bool {
        self.apply_backlog_bytes + self.unsynced_bytes > self.config.max_backlog_bytes
    }

    pub(super) fn handle_applied(&mut self, index: u64) {
        if index <= self.applied || index > self.dispatched_index {
            return;
        }

        self.applied = index;
        while self.apply_backlog.front().is_some_and(|(entry_index, _)| *entry_index <= index) {
            if let Some((_, bytes)) = self.apply_backlog.pop_front() {
                self.apply_backlog_bytes -= bytes;
            }
        }

        self.raw_node.advance_apply_to(index);
        self.restoring_index =
            self.restoring_index.filter(|snapshot_index| *snapshot_index > index);
        self.evict_replicated_entries();
    }
}

/// Returns the memory used by an entry, in bytes.
fn entry_memory_bytes(entry: &Entry) -> u64 {
    (size_of::<Entry>() + entry.data.len() + entry.context.len()) as u64
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::{
        core::{CoreConfig, InitialState, RaftInput, RaftResponse, RaftRole},
        error::ProposeError,
        ids::PeerId,
        snapshot::SnapshotMeta,
    };

    const BEHIND: u64 = 500;

    /// Creates peer 1 of a cluster of `voters`, with `entries` after index 1.
    fn one_of(voters: Vec<u64>, entries: Vec<Entry>) -> RaftCore {
        let initial_state = InitialState {
            term: 1,
            vote: 0,
            commit: 1,
            applied: 1,
            applied_term: 1,
            members: Members::with_only_voters(voters),
            entries,
            snapshot: None,
        };
        let config = CoreConfig { max_backlog_bytes: 100_000, ..CoreConfig::new(PeerId(1), 1) };
        RaftCore::new(config, initial_state).expect("it starts")
    }

    fn follower() -> RaftCore {
        one_of(vec![1, 2, 3], Vec::new())
    }

    /// Builds a term-1 entry that removes `peer`.
    fn removal(index: u64, peer: u64) -> Entry {
        let mut change = ConfChange { node_id: peer, ..ConfChange::default() };
        change.set_change_type(raft::eraftpb::ConfChangeType::RemoveNode);
        let data = change.write_to_bytes().expect("it has all fields").into();
        let mut entry = Entry { index, term: 1, data, ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChange);
        entry
    }

    fn said(message: &Message) -> RaftInput {
        RaftInput::Message(message.write_to_bytes().expect("it has all fields"))
    }

    fn last_write(out: &RaftOutputs) -> RaftInput {
        RaftInput::Synced { write: out.writes.last().expect("something is written").number }
    }

    /// Builds a message from the leader of term 2. Its entries, if any, follow index 1.
    fn from_leader(kind: MessageType, entries: Vec<Entry>) -> RaftInput {
        let mut message = Message { from: 2, to: 1, term: 2, ..Message::default() };
        message.set_msg_type(kind);
        if !entries.is_empty() {
            (message.index, message.log_term) = (1, 1);
            message.set_entries(entries.into());
        }
        RaftInput::Message(message.write_to_bytes().expect("it has all fields"))
    }

    #[test]
    fn f9_follower_answers_heartbeats_while_disk_is_busy() {
        let mut core = follower();
        let entry = Entry { index: 2, term: 2, data: b"x".to_vec().into(), ..Entry::default() };
        let out = core.step([from_leader(MessageType::MsgAppend, vec![entry])]);
        assert!(out.messages.is_empty(), "what it promises has to be durable");
        let write = out.writes.last().expect("it is written").number;
        let out = core.step([from_leader(MessageType::MsgHeartbeat, Vec::new())]);
        let mut answer = Message::default();
        let [envelope] = &out.messages[..] else { panic!("{:?}", out.messages) };
        answer.merge_from_bytes(&envelope.bytes).expect("a message");
        assert_eq!((answer.get_msg_type(), answer.commit), (MessageType::MsgHeartbeatResponse, 0));
        assert_eq!(core.step([RaftInput::Synced { write }]).messages.len(), 1, "the promise");
    }

    #[test]
    fn catch_up_entries_are_split_into_size_limited_appends() {
        const ENTRIES: usize = 40;
        let bytes_max = CoreConfig::new(PeerId(1), 1).max_append_bytes;
        let entry = |index| Entry {
            index,
            term: 1 + index / 7,
            data: vec![7; 30_000].into(),
            ..Entry::default()
        };
        let entries: Vec<Entry> = (5..5 + ENTRIES as u64).map(entry).collect();
        let mut message = Message { from: 1, to: 2, term: 9, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        (message.index, message.log_term) = (4, 1);
        message.set_entries(entries.clone().into());
        let mut out = RaftOutputs::default();
        out.send_append(message.clone(), bytes_max);
        let (mut before, mut came) = ((4, 1), Vec::new());
        for envelope in &out.messages {
            let mut piece = Message::default();
            piece.merge_from_bytes(&envelope.bytes).expect("a message");
            assert!(envelope.bytes.len() as u64 <= bytes_max);
            assert_eq!((piece.index, piece.log_term), before);
            came.extend(piece.take_entries());
            before = came.last().map(|entry: &Entry| (entry.index, entry.term)).expect("entries");
        }
        assert_eq!(came, entries);

        message.index = 8;
        let mut out = RaftOutputs::default();
        out.send_append(message, bytes_max);
        assert!(out.messages.is_empty(), "they do not follow upon what it names");
    }

    #[test]
    fn f1_term_is_not_durable_until_synced() {
        let mut core = follower();
        let out = core.step([from_leader(MessageType::MsgHeartbeat, Vec::new())]);
        assert_eq!((core.status().term, core.status().durable_term), (2, 1));
        core.step([last_write(&out)]);
        assert_eq!(core.status().durable_term, 2);
    }

    #[test]
    fn f9_follower_with_stalled_disk_applies_backpressure() {
        let mut core = follower();
        let (mut taken, mut last) = (0, 1);
        let mut append = |core: &mut RaftCore| {
            let data = vec![0; 1_000].into();
            let mut message =
                Message { from: 2, to: 1, term: 2, index: last, ..Message::default() };
            message.set_msg_type(MessageType::MsgAppend);
            message.log_term = if last == 1 { 1 } else { 2 };
            message.set_entries(
                vec![Entry { index: last + 1, term: 2, data, ..Entry::default() }].into(),
            );
            let out = core.step([said(&message)]);
            last = core.status().last_index;
            out
        };
        for _ in 0..1_000 {
            taken += append(&mut core).writes.len();
            // Without these heartbeat responses, the leader would have stepped down by now.
            let out = core.step([from_leader(MessageType::MsgHeartbeat, Vec::new())]);
            assert_eq!(out.messages.len(), 1);
        }
        assert!((50..=100).contains(&taken), "{taken}");
        assert!(core.unsynced.len() <= taken, "{}", core.unsynced.len());
        core.step([RaftInput::Synced { write: core.last_write }]);
        assert_eq!(append(&mut core).writes.len(), 1, "it takes more as soon as the disk does");
    }

    #[test]
    fn last_remaining_voter_leads_once_its_log_is_durable() {
        let mut core = one_of(vec![1, 2], vec![removal(2, 2)]);
        let mut message = Message { from: 2, to: 1, term: 2, commit: 2, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        (message.index, message.log_term) = (2, 1);
        message.set_entries(vec![Entry { index: 3, term: 2, ..Entry::default() }].into());
        let out = core.step([said(&message)]);
        assert!(core.is_sole_member());
        core.step([RaftInput::Applied { index: 2 }]);
        assert_eq!(core.status().role, RaftRole::Follower);
        core.step([last_write(&out)]);
        assert_eq!(core.status().role, RaftRole::Leader);
    }

    #[test]
    fn leader_elected_with_own_removal_in_log_steps_down_after_commit() {
        let mut core = one_of(vec![1, 2, 3], vec![removal(2, 1)]);
        let mut answer = Message { from: 2, to: 1, ..Message::default() };
        // Tick until the peer starts a pre-vote.
        while core.step([RaftInput::Tick]).messages.is_empty() {}
        answer.term = 2;
        for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
            answer.set_msg_type(kind);
            let out = core.step([said(&answer)]);
            core.step([last_write(&out)]);
        }
        assert_eq!((core.status().role, core.status().last_index), (RaftRole::Leader, 3));
        let out = core.step([RaftInput::Propose { id: 7, data: b"more".to_vec() }]);
        answer.set_msg_type(MessageType::MsgAppendResponse);
        answer.index = 3;
        let committed = core.step([said(&answer)]);
        assert!(!core.members.contains(PeerId(1)));
        let refused = RaftResponse::Refused { id: 7, error: ProposeError::Unknown };
        let after = core.step([last_write(&out)]);
        assert!(
            committed.responses.iter().chain(&after.responses).any(|answer| *answer == refused)
        );
        assert_eq!(core.status().role, RaftRole::Follower);
    }

    #[test]
    fn f16_read_completes_when_round_trip_exceeds_election_timeout() {
        /// Round-trip time.
        const TICKS: usize = 9;
        let mut core = one_of(vec![1, 2], Vec::new());
        let mut answer = Message { from: 2, to: 1, ..Message::default() };
        while core.step([RaftInput::Tick]).messages.is_empty() {}
        answer.term = 2;
        for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
            answer.set_msg_type(kind);
            let out = core.step([said(&answer)]);
            core.step([last_write(&out)]);
        }
        answer.set_msg_type(MessageType::MsgAppendResponse);
        answer.index = 2;
        core.step([said(&answer)]);

        let mut under_way = VecDeque::new();
        let mut inputs = vec![RaftInput::Read { id: 7 }];
        let answered = (0..4 * TICKS).any(|_| {
            let out = core.step(std::mem::take(&mut inputs));
            under_way.push_back(out.messages);
            inputs.push(RaftInput::Tick);
            let arrived = (under_way.len() > TICKS).then(|| under_way.pop_front()).flatten();
            for envelope in arrived.into_iter().flatten() {
                let mut request = Message::default();
                request.merge_from_bytes(&envelope.bytes).expect("a message");
                let mut answer = Message { from: 2, to: 1, term: 2, ..Message::default() };
                answer.set_msg_type(MessageType::MsgHeartbeatResponse);
                answer.context = request.context;
                inputs.push(said(&answer));
            }
            out.responses.contains(&RaftResponse::ReadAt { id: 7, index: 2 })
        });
        assert!(answered, "the answer came, and nobody took it");
        assert_eq!(core.status().role, RaftRole::Leader);
    }

    /// Returns a follower that has just downloaded a snapshot far ahead of its log.
    fn receiving() -> (RaftCore, RaftOutputs) {
        let mut core = follower();
        let out = receive(&mut core, BEHIND);
        (core, out)
    }

    /// Offers `core` a snapshot at `index` and reports it as downloaded.
    fn receive(core: &mut RaftCore, index: u64) -> RaftOutputs {
        let meta =
            SnapshotMeta::for_state(index, 2, Members::with_only_voters(vec![1, 2, 3]), b"state");
        let mut message = Message { from: 2, to: 1, term: 2, ..Message::default() };
        message.set_msg_type(MessageType::MsgSnapshot);
        message.set_snapshot(tail::to_raft_snapshot(&meta));
        let bytes = message.write_to_bytes().expect("it has all fields");
        let out = core.step([RaftInput::Message(bytes)]);
        assert!(out.fetch_snapshot.is_some() && out.apply.is_empty());
        core.step([RaftInput::SnapshotReceived { index }])
    }

    fn long(core: &mut RaftCore) {
        for _ in 0..100 {
            core.step([RaftInput::Tick]);
        }
    }

    #[test]
    fn received_snapshot_is_restored_only_after_wal_record_is_durable() {
        let (mut core, out) = receiving();
        let write = out.writes.last().expect("it is written");
        assert!(
            write
                .items
                .iter()
                .any(|item| matches!(item, WalItem::Snapshot(meta) if meta.is_from_peer))
        );
        assert!(out.apply.is_empty(), "its name is not durable yet");
        assert_eq!(core.status().applied, 1);
        let out = core.step([RaftInput::Synced { write: write.number }]);
        assert!(matches!(&out.apply[..], [ApplyItem::Restore(meta)] if meta.index == BEHIND));
    }

    #[test]
    fn f9_only_last_snapshot_received_during_disk_stall_is_restored() {
        let mut core = follower();
        let [_, _, last] = [0, 10, 20].map(|later| receive(&mut core, BEHIND + later));
        let write = last.writes.last().expect("it is written").number;
        let out = core.step([RaftInput::Synced { write }]);
        assert!(matches!(&out.apply[..], [ApplyItem::Restore(meta)] if meta.index == BEHIND + 20));
        core.step([RaftInput::Applied { index: BEHIND + 20 }]);
        assert_eq!(core.status().applied, BEHIND + 20);
    }

    #[test]
    fn follower_survives_leader_loss_at_every_step_of_snapshot_restore() {
        let (mut core, out) = receiving();
        // The leader is silent from here on. The follower must not campaign while it restores the
        // snapshot.
        long(&mut core);
        let out =
            core.step([RaftInput::Synced { write: out.writes.last().expect("written").number }]);
        assert_eq!(out.apply.len(), 1);
        long(&mut core);
        assert_eq!((core.status().role, core.status().applied), (RaftRole::Follower, 1));
        // It campaigns once the restore is complete, although no entry has arrived since.
        core.step([RaftInput::Applied { index: BEHIND }]);
        assert_eq!(core.status().applied, BEHIND);
        long(&mut core);
        assert_eq!(core.status().role, RaftRole::Candidate);
    }
}
