//! Fuzz tests: arbitrary messages from cluster members, at any time, must never crash a peer.

use std::panic::{AssertUnwindSafe, catch_unwind};

use protobuf::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry,
    EntryType, Message, MessageType,
};
use runyard_testkit::case_count;

use super::{
    ApplyItem, CoreConfig, InitialState, MembershipChange, RaftCore, RaftInput, RaftOutputs,
    elections::splitmix64_finalize, tail,
};
use crate::{ids::PeerId, members::Members, snapshot::SnapshotMeta};

const KINDS: [MessageType; 19] = [
    MessageType::MsgHup,
    MessageType::MsgBeat,
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgUnreachable,
    MessageType::MsgSnapStatus,
    MessageType::MsgCheckQuorum,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

struct FuzzRng(u64);

impl FuzzRng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(1);
        splitmix64_finalize(self.0) % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Returns a value that is usually close to `number`, because plausible values reach deeper
    /// into raft-rs.
    fn near(&mut self, number: u64) -> u64 {
        match self.below(40) {
            0 => u64::MAX - self.below(2),
            1 => 0,
            2 => number + 1_000 + self.below(1_000),
            3..=9 => (number + self.below(7)).saturating_sub(3),
            _ => number,
        }
    }

    fn members(&mut self) -> Members {
        let mut some = |most| (0..self.below(most)).map(|_| self.below(5)).collect::<Vec<_>>();
        let plain = Members { learners: some(2), ..Members::with_only_voters(some(5)) };
        let learners_next = some(2);
        match self.below(4) {
            0 => plain,
            1 => Members {
                voters_outgoing: vec![1, 2],
                learners_next,
                auto_leave: self.one_in(2),
                ..plain
            },
            _ => Members::with_only_voters(vec![1, 2, 3]),
        }
    }

    fn entry(&mut self, index: u64, term: u64) -> Entry {
        let mut entry = Entry { index, term, data: b"data".to_vec().into(), ..Entry::default() };
        let kinds = [ConfChangeType::AddNode, ConfChangeType::AddLearnerNode];
        let mut change = ConfChange { node_id: self.below(5), ..ConfChange::default() };
        change.set_change_type(match self.below(4) {
            n @ 0..2 => kinds[n as usize],
            _ => ConfChangeType::RemoveNode,
        });
        match self.below(16) {
            // An entry marked as a membership change whose payload is not one.
            0 => entry.set_entry_type(EntryType::EntryConfChange),
            1 => entry.set_entry_type(EntryType::EntryConfChangeV2),
            2..=4 => {
                entry.set_entry_type(EntryType::EntryConfChange);
                entry.data = change.write_to_bytes().expect("it has all fields").into();
            }
            kind @ 5..7 => {
                entry.set_entry_type(EntryType::EntryConfChangeV2);
                let mut change = ConfChangeV2::default();
                if kind == 5 {
                    change.set_transition(ConfChangeTransition::Explicit);
                    let mut single =
                        ConfChangeSingle { node_id: self.below(5), ..ConfChangeSingle::default() };
                    single.set_change_type(kinds[0]);
                    change.set_changes(vec![single].into());
                }
                entry.data = change.write_to_bytes().expect("it has all fields").into();
            }
            _ => {}
        }
        entry
    }

    fn message(&mut self, core: &RaftCore) -> Message {
        let (raft, log) = (&core.raw_node.raft, &core.raw_node.raft.raft_log);
        let known = if self.one_in(2) { log.last_index() } else { log.committed };
        let index = self.near(known);
        let mut message = Message {
            to: if self.one_in(50) { 9 } else { 1 },
            from: if self.one_in(20) { self.below(6) } else { 2 + self.below(2) },
            term: self.near(raft.term),
            index,
            commit: self.near(known),
            reject: self.one_in(4),
            reject_hint: self.near(known),
            request_snapshot: if self.one_in(30) { self.near(known) } else { 0 },
            ..Message::default()
        };
        let kind = KINDS[self.below(KINDS.len() as u64) as usize];
        message.set_msg_type(kind);
        if kind == MessageType::MsgReadIndex && !self.one_in(5) {
            message.term = 0;
        }
        message.log_term = match self.below(8) {
            0 => self.near(raft.term),
            _ => log.term(index).unwrap_or_default(),
        };
        message.commit_term = log.term(message.commit).unwrap_or_default();
        if self.one_in(30) {
            message.context = b"CampaignTransfer".to_vec().into();
        }
        let mut entries = Vec::new();
        for next in 0..self.below(4) {
            let at = index.wrapping_add(next + 1);
            let at = if self.one_in(20) { self.near(at.min(1 << 40)) } else { at };
            let term = if self.one_in(10) { self.near(raft.term) } else { message.term };
            entries.push(self.entry(at, term));
        }
        message.set_entries(entries.into());
        if kind == MessageType::MsgSnapshot || self.one_in(50) {
            let term = if self.one_in(4) { self.near(raft.term) } else { message.log_term.max(1) };
            let meta = SnapshotMeta::for_state(index, term, self.members(), b"state");
            message.set_snapshot(tail::to_raft_snapshot(&meta));
        }
        message
    }

    /// Returns a random value in `done..=last`.
    fn up_to(&mut self, done: u64, last: u64) -> u64 {
        done + self.below(last - done + 1)
    }
}

/// Simulated progress of the disk and the state machine: work requested and work completed.
#[derive(Default)]
struct PendingIo {
    written: u64,
    synced: u64,
    handed: u64,
    applied: u64,
    fetched: Option<u64>,
}

impl PendingIo {
    fn note(&mut self, out: &RaftOutputs) {
        self.written = out.writes.last().map_or(self.written, |write| write.number);
        for what in &out.apply {
            self.handed = match what {
                ApplyItem::Entry { index, .. } => *index,
                ApplyItem::Restore(meta) => meta.index,
            };
        }
        let fetched = out.fetch_snapshot.as_ref().map(|(_, meta)| meta.index);
        self.fetched = fetched.or(self.fetched);
    }
}

fn begin(dice: &mut FuzzRng) -> RaftCore {
    let members = match dice.below(4) {
        0 => Members::with_only_voters(vec![1]),
        1 => Members::with_only_voters(vec![1, 2]),
        2 => Members { learners: vec![2], ..Members::with_only_voters(vec![1]) },
        _ => Members::with_only_voters(vec![1, 2, 3]),
    };
    let initial_state = InitialState {
        term: 3,
        vote: 0,
        commit: 1 + dice.below(5),
        applied: 1,
        applied_term: 1,
        members,
        entries: (2..8).map(|index| dice.entry(index, 1 + index / 4)).collect(),
        snapshot: None,
    };
    RaftCore::new(CoreConfig::new(PeerId(1), 1), initial_state).expect("it starts")
}

fn live(seed: u64) -> u64 {
    let mut dice = FuzzRng(splitmix64_finalize(seed));
    let (mut core, mut work) =
        (begin(&mut dice), PendingIo { handed: 1, applied: 1, ..PendingIo::default() });
    let mut heard = 0;
    for step in 0..400 {
        let inputs: Vec<RaftInput> = (0..1 + dice.below(3))
            .map(|_| match dice.below(16) {
                0..=2 => RaftInput::Tick,
                3..=5 => {
                    work.synced = dice.up_to(work.synced, work.written);
                    RaftInput::Synced { write: work.synced }
                }
                6 | 7 => {
                    work.applied = dice.up_to(work.applied.min(work.handed), work.handed);
                    RaftInput::Applied { index: work.applied }
                }
                8 => RaftInput::Propose { id: step, data: b"data".to_vec() },
                9 => RaftInput::Read { id: step },
                10 => match work.fetched.take() {
                    Some(index) => RaftInput::SnapshotReceived { index },
                    None => RaftInput::ChangeMembership {
                        id: step,
                        change: MembershipChange::Remove(PeerId(2)),
                    },
                },
                _ => {
                    let bytes = dice.message(&core).write_to_bytes();
                    RaftInput::Message(bytes.expect("it has all fields"))
                }
            })
            .collect();
        let messages = inputs.iter().filter(|input| matches!(input, RaftInput::Message(_))).count();
        let out = core.step(inputs);
        heard += messages as u64 - out.refused_messages;
        work.note(&out);
    }
    heard
}

#[test]
fn fuzzed_raft_messages_do_not_panic_a_peer() {
    let mut heard = 0;
    let seeds = case_count(100, 500);
    for seed in 0..seeds.into() {
        match catch_unwind(AssertUnwindSafe(|| live(seed))) {
            Ok(count) => heard += count,
            Err(_) => panic!("seed {seed}"),
        }
    }
    assert!(heard as f64 > 50.0 * f64::from(seeds), "raft has to see most of it: {heard}");
}
