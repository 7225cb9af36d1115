//! What goes into the core and what comes out.

use std::sync::Arc;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};

use super::MembershipChange;
use crate::{
    error::{ProposeError, ReadError},
    ids::PeerId,
    log::WalItem,
    members::Members,
    snapshot::SnapshotMeta,
};

/// The core's settings. All sizes are bounds on memory.
#[derive(Debug, Clone)]
pub struct CoreConfig {
    /// This peer.
    pub peer: PeerId,
    /// How often it was started.
    pub incarnation: u64,
    /// Where election timeouts are drawn from; the same seed and inputs give the same outputs.
    pub seed: u64,
    /// Ticks without a leader after which a peer votes for another one. It stands for election itself two ticks later,
    /// or three more for each peer whose turn comes first, and later still where leaders have paused or disks are slow.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats. Each costs all peers some wake-ups, also when nothing happens.
    pub heartbeat_ticks: usize,
    /// The largest entry in bytes.
    pub max_entry_bytes: usize,
    /// The largest message taken from another peer, in bytes.
    pub max_message_bytes: usize,
    /// How many bytes of entries one message carries (one entry goes in any case). The buffers of both ends stay as large
    /// as the longest message was.
    pub max_append_bytes: u64,
    /// How many messages with entries are under way to one peer.
    pub max_inflight_messages: usize,
    /// How many bytes of entries may wait to be committed.
    pub max_uncommitted_bytes: u64,
    /// How many bytes of entries are handed to apply at once.
    pub max_apply_bytes: u64,
    /// How many bytes of entries may wait to be durable or applied before a follower takes no more.
    pub max_backlog_bytes: u64,
    /// Ticks for which a new peer must have kept up before it votes.
    pub promote_ticks: u64,
}

impl CoreConfig {
    /// The defaults of DESIGN's limits for this peer.
    pub fn new(peer: PeerId, incarnation: u64) -> Self {
        Self {
            peer,
            incarnation,
            seed: peer.0 ^ incarnation.rotate_left(32),
            election_ticks: 6,
            heartbeat_ticks: 2,
            max_entry_bytes: 1 << 20,
            max_message_bytes: 4 << 20,
            max_append_bytes: 128 << 10,
            max_inflight_messages: 64,
            max_uncommitted_bytes: 64 << 20,
            max_apply_bytes: 4 << 20,
            max_backlog_bytes: 64 << 20,
            promote_ticks: 200,
        }
    }
}

/// Where a peer begins: the newest snapshot, or the founding, and the entries behind it.
#[derive(Debug, Clone)]
pub(crate) struct InitialState {
    pub(crate) term: u64,
    pub(crate) vote: u64,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) applied_term: u64,
    pub(crate) members: Members,
    /// Those behind `applied`.
    pub(crate) entries: Vec<Entry>,
    pub(crate) snapshot: Option<SnapshotMeta>,
}

/// What happened.
#[derive(Debug, Clone)]
pub enum RaftInput {
    /// A tick of the clock passed.
    Tick,
    /// Others are to hear now what is committed. Ticks tell them, too, but later.
    Tell,
    /// Another peer's [`OutboundMessage`] arrived.
    Message(Vec<u8>),
    /// Somebody wants `data` in the log; `id` names the proposal until its answer.
    Propose {
        /// Unique among this start's proposals.
        id: u64,
        /// Not empty.
        data: Vec<u8>,
    },
    /// Somebody wants the group's members changed; `id` is one of the proposals'.
    Change {
        /// Unique among this start's proposals.
        id: u64,
        /// The one change.
        change: MembershipChange,
    },
    /// Somebody wants to read what is true now.
    Read {
        /// Unique among this start's reads.
        id: u64,
    },
    /// All writes up to this number are durable.
    Synced {
        /// A `LogWrite`'s number.
        write: u64,
    },
    /// All entries up to this one are applied.
    Applied {
        /// Its index.
        index: u64,
    },
    /// A snapshot's file is durable.
    SnapshotSaved(SnapshotMeta),
    /// The file asked for by `fetch_snapshot` is durable here.
    SnapshotReceived {
        /// The snapshot's index.
        index: u64,
    },
    /// It cannot be had; the leader will offer one again.
    SnapshotLost {
        /// The snapshot's index.
        index: u64,
    },
    /// The file of this peer's own snapshot of `index` is damaged or gone: nobody can have it.
    SnapshotDamaged {
        /// The snapshot's index.
        index: u64,
    },
    /// What became of a snapshot's way to a peer. Must follow each message that names one, or
    /// that peer gets no entries any more.
    SnapshotSent {
        /// The peer.
        to: PeerId,
        /// Whether it has the file.
        arrived: bool,
    },
    /// The last message to this peer could not be delivered.
    Unreachable(PeerId),
    /// The process of this peer has ended: it hears nothing, and will say nothing.
    Gone(PeerId),
    /// This peer should not lead any longer (its disk is slow).
    HandOver,
    /// This peer should let that one lead.
    HandOverTo(PeerId),
    /// Whether this peer leaves leading to others, from now on: it votes, and does not stand for election.
    Abstain(bool),
    /// Whether two may vote while this peer leads, from now on. Neither can be lost then; else a second one waits for a third.
    AllowTwo(bool),
}

/// A message for another peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboundMessage {
    /// The addressee.
    pub to: PeerId,
    /// Opaque; becomes the addressee's [`RaftInput::Message`].
    pub bytes: Vec<u8>,
    /// The snapshot that it names, if it does: the sender's shell answers with
    /// [`RaftInput::SnapshotSent`].
    pub names_snapshot: bool,
    /// It brings entries, which may be long: where links are slow, others must not wait for it. Those that do should arrive
    /// in the order in which they were sent.
    pub brings_entries: bool,
}

/// Something for the log, in the order of its number.
#[derive(Debug, Clone)]
pub(crate) struct LogWrite {
    pub(crate) number: u64,
    pub(crate) items: Vec<WalItem>,
}

/// Something for the state machine, in order. It is committed, and durable here.
#[derive(Debug, Clone)]
pub enum ApplyItem {
    /// An entry.
    Entry {
        /// Its index.
        index: u64,
        /// Its term.
        term: u64,
        /// The proposal of this start that it is, if it is one.
        proposal: Option<u64>,
        /// What it says.
        body: EntryPayload,
    },
    /// The state machine's state is replaced by this snapshot.
    Restore(SnapshotMeta),
}

/// What an entry says.
#[derive(Debug, Clone)]
pub enum EntryPayload {
    /// A new leader's first entry.
    Nothing,
    /// Bytes for the state machine.
    Command(Bytes),
    /// The members from here on.
    Members(Members),
}

/// An answer that does not wait for the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RaftResponse {
    /// The proposal has no reply.
    Refused {
        /// The proposal.
        id: u64,
        /// Why.
        error: ProposeError,
    },
    /// The read may be served once all up to `index` is applied.
    ReadAt {
        /// The read.
        id: u64,
        /// The index.
        index: u64,
    },
    /// The read cannot be served.
    ReadRefused {
        /// The read.
        id: u64,
        /// Why.
        error: ReadError,
    },
}

/// What is to be done. Writes, applications and answers are in order; messages may be lost.
#[derive(Debug, Default)]
pub struct RaftOutputs {
    /// To send, now.
    pub messages: Vec<OutboundMessage>,
    /// To make durable, in order, each before the next; then [`RaftInput::Synced`].
    pub(crate) writes: Vec<LogWrite>,
    /// To apply, in order; then [`RaftInput::Applied`].
    pub apply: Vec<ApplyItem>,
    /// To hand to whoever asked.
    pub answers: Vec<RaftResponse>,
    /// To fetch from that peer; then [`RaftInput::SnapshotReceived`] or [`RaftInput::SnapshotLost`].
    pub fetch_snapshot: Option<(PeerId, SnapshotMeta)>,
    /// A peer needs a newer snapshot than there is: one is to be taken.
    pub snapshot_wanted: bool,
    /// The newest snapshot is damaged: one is to be taken in its place, though nothing may have happened since.
    pub snapshot_damaged: bool,
    /// How many messages raft did not see: too large, garbled, not for us, or such as no member says.
    pub refused_messages: u64,
}

impl RaftOutputs {
    /// Raft joins what it appends for a peer to one message, without a limit, and no peer takes a message of any size. It
    /// may also join entries to an empty message that names another place; those it sends again when it hears of the gap.
    pub(super) fn send_append(&mut self, mut message: Message, bytes_max: u64) {
        let entries = message.take_entries();
        let follows = |first: &Entry| first.index == message.index + 1;
        if !entries.first().is_none_or(follows) {
            return;
        }
        let (mut piece, mut bytes) = (message.clone(), 0);
        for entry in entries {
            bytes += entry.data.len();
            if bytes as u64 > bytes_max && !piece.entries.is_empty() {
                self.send(&piece);
                bytes = entry.data.len();
                (piece.index, piece.log_term) = (entry.index - 1, last_term(&piece));
                piece.entries.clear();
            }
            piece.entries.push(entry);
        }
        self.send(&piece);
    }

    pub(super) fn send(&mut self, message: &Message) {
        // Encoding fails only for a message without required fields; raft's have none.
        if let Ok(bytes) = message.write_to_bytes() {
            let names_snapshot = message.has_snapshot();
            let brings_entries = message.get_msg_type() == MessageType::MsgAppend;
            let to = PeerId(message.to);
            self.messages.push(OutboundMessage { to, bytes, names_snapshot, brings_entries });
        }
    }
}

fn last_term(message: &Message) -> u64 {
    message.entries.last().map_or(message.log_term, |entry| entry.term)
}

/// A peer's part in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRole {
    /// It proposes.
    Leader,
    /// It follows, or waits for a leader.
    Follower,
    /// It stands for election.
    Candidate,
}

/// Where a core stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreStatus {
    /// Its part.
    pub role: RaftRole,
    /// Raft's term.
    pub term: u64,
    /// The highest term that is durable here. Whoever is told a later one may hear of an earlier one after a power cut.
    pub durable_term: u64,
    /// Who leads, if known.
    pub leader: Option<PeerId>,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index known to be applied here.
    pub applied: u64,
    /// The end of the log.
    pub last_index: u64,
    /// The end of what is durable here.
    pub last_durable: u64,
    /// Proposals without an answer.
    pub proposals: usize,
    /// Who belongs to the group, as far as is known to be committed here.
    pub members: Arc<Members>,
}
