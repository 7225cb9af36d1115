//! Configuration, inputs and outputs of the Raft core.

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

/// Configuration of the Raft core. All sizes are memory bounds.
#[derive(Debug, Clone)]
pub struct CoreConfig {
    /// This peer's ID.
    pub peer: PeerId,
    /// Number of times that this peer has started.
    pub incarnation: u64,
    /// Seed for election timeouts. The same seed and inputs produce the same outputs.
    pub seed: u64,
    /// Ticks without hearing from a leader before a peer will vote for another.
    ///
    /// The peer itself campaigns two ticks later, plus three for each peer ahead of it in the
    /// election order. It waits longer if leaders have paused or disks are slow.
    pub election_ticks: usize,
    /// Ticks between heartbeats. Each heartbeat wakes all peers, even in an idle cluster.
    pub heartbeat_ticks: usize,
    /// Maximum size of an entry, in bytes.
    pub max_entry_bytes: usize,
    /// Maximum size of a message accepted from another peer, in bytes.
    pub max_message_bytes: usize,
    /// Maximum bytes of entries per message. A single entry is sent regardless of its size. Buffers
    /// at both ends stay as large as the largest message so far.
    pub max_append_bytes: u64,
    /// Maximum number of in-flight append messages per peer.
    pub max_inflight_messages: usize,
    /// Maximum bytes of uncommitted entries.
    pub max_uncommitted_bytes: u64,
    /// Maximum bytes of entries passed to the state machine in one batch.
    pub max_apply_bytes: u64,
    /// Backpressure limit: bytes of entries waiting to be synced or applied before a follower stops
    /// accepting more.
    pub max_backlog_bytes: u64,
    /// Ticks for which a learner must keep up before it is promoted to voter.
    pub promote_ticks: u64,
}

impl CoreConfig {
    /// Returns the default configuration for `peer`.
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

/// The state that a peer starts from: the newest snapshot or the bootstrap state, and the entries
/// after it.
#[derive(Debug, Clone)]
pub(crate) struct InitialState {
    pub(crate) term: u64,
    pub(crate) vote: u64,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) applied_term: u64,
    pub(crate) members: Members,
    /// The entries after `applied`.
    pub(crate) entries: Vec<Entry>,
    pub(crate) snapshot: Option<SnapshotMeta>,
}

/// An event for the Raft core to process.
#[derive(Debug, Clone)]
pub enum RaftInput {
    /// One clock tick has elapsed.
    Tick,
    /// Sends the commit index to followers now, instead of at the next tick.
    NotifyCommit,
    /// An [`OutboundMessage`] from another peer has arrived.
    Message(Vec<u8>),
    /// Proposes appending `data` to the log. `id` identifies the proposal until it is resolved.
    Propose {
        /// Unique among the proposals of this incarnation.
        id: u64,
        /// The command. Must not be empty.
        data: Vec<u8>,
    },
    /// Proposes a membership change. `id` shares its ID space with other proposals.
    ChangeMembership {
        /// Unique among the proposals of this incarnation.
        id: u64,
        /// The change to make.
        change: MembershipChange,
    },
    /// Requests a linearizable read.
    Read {
        /// Unique among the reads of this incarnation.
        id: u64,
    },
    /// All writes up to and including `write` are durable.
    Synced {
        /// Sequence number of a `LogWrite`.
        write: u64,
    },
    /// All entries up to and including `index` have been applied.
    Applied {
        /// Index of the last applied entry.
        index: u64,
    },
    /// A local snapshot file has been saved durably.
    SnapshotSaved(SnapshotMeta),
    /// The snapshot requested by `fetch_snapshot` has been downloaded and is durable.
    SnapshotReceived {
        /// The snapshot's index.
        index: u64,
    },
    /// A snapshot download failed. The leader will offer a snapshot again.
    SnapshotDownloadFailed {
        /// The snapshot's index.
        index: u64,
    },
    /// This peer's snapshot file at `index` is corrupt or missing, so it cannot be sent to other
    /// peers.
    SnapshotDamaged {
        /// The snapshot's index.
        index: u64,
    },
    /// Reports the result of a snapshot transfer. Must follow every message that offers a snapshot,
    /// or replication to that peer stalls.
    SnapshotSent {
        /// The recipient.
        to: PeerId,
        /// Whether the recipient has the file.
        arrived: bool,
    },
    /// The last message to the given peer could not be delivered.
    Unreachable(PeerId),
    /// The given peer's process has exited.
    PeerExited(PeerId),
    /// Transfers leadership to any suitable voter, for example because the local disk is slow.
    TransferLeadership,
    /// Transfers leadership to the given peer.
    TransferLeadershipTo(PeerId),
    /// Sets whether this peer abstains from leadership. An abstaining peer votes but does not
    /// campaign.
    Abstain(bool),
    /// Sets whether this peer, as leader, allows a cluster of two voters, which tolerates no
    /// failure. Otherwise a second voter is promoted only together with a third.
    AllowTwoVoters(bool),
}

/// A message for another peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboundMessage {
    /// The recipient.
    pub to: PeerId,
    /// Opaque payload, to be passed to the recipient as [`RaftInput::Message`].
    pub bytes: Vec<u8>,
    /// Whether the message offers a snapshot. If so, the caller must report the result with
    /// [`RaftInput::SnapshotSent`].
    pub offers_snapshot: bool,
    /// Whether this is an append message, which may be large. On slow links, other messages must
    /// not queue behind it. Append messages should be delivered in order.
    pub is_append: bool,
}

/// A batch of WAL items. Batches must be written in the order of `number`.
#[derive(Debug, Clone)]
pub(crate) struct LogWrite {
    pub(crate) number: u64,
    pub(crate) items: Vec<WalItem>,
}

/// An item for the state machine to apply in order. It is committed and locally durable.
#[derive(Debug, Clone)]
pub enum ApplyItem {
    /// A log entry.
    Entry {
        /// The entry's index.
        index: u64,
        /// The entry's term.
        term: u64,
        /// The proposal ID, if this incarnation of the peer proposed the entry.
        proposal: Option<u64>,
        /// The entry's payload.
        body: EntryPayload,
    },
    /// Replaces the state machine's state with this snapshot.
    Restore(SnapshotMeta),
}

/// The payload of a log entry.
#[derive(Debug, Clone)]
pub enum EntryPayload {
    /// The no-op entry that a new leader appends first.
    NoOp,
    /// A command for the state machine.
    Command(Bytes),
    /// The membership in effect from this entry on.
    Members(Members),
}

/// A response that does not wait for the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RaftResponse {
    /// A proposal was rejected or its outcome is unknown. No reply from the state machine follows.
    Refused {
        /// The proposal's ID.
        id: u64,
        /// The reason.
        error: ProposeError,
    },
    /// A read may be served once all entries up to `index` are applied.
    ReadAt {
        /// The read's ID.
        id: u64,
        /// The read index.
        index: u64,
    },
    /// A read cannot be served.
    ReadRefused {
        /// The read's ID.
        id: u64,
        /// The reason.
        error: ReadError,
    },
}

/// Work that the caller must perform after a step. Writes, apply items and responses are ordered.
/// Messages may be dropped.
#[derive(Debug, Default)]
pub struct RaftOutputs {
    /// Messages to send immediately.
    pub messages: Vec<OutboundMessage>,
    /// Writes to make durable in order, each before the next. Acknowledge them with
    /// [`RaftInput::Synced`].
    pub(crate) writes: Vec<LogWrite>,
    /// Items to apply in order. Acknowledge them with [`RaftInput::Applied`].
    pub apply: Vec<ApplyItem>,
    /// Responses to deliver to proposers and readers.
    pub responses: Vec<RaftResponse>,
    /// A snapshot to download from the given peer. Report the result with
    /// [`RaftInput::SnapshotReceived`] or [`RaftInput::SnapshotDownloadFailed`].
    pub fetch_snapshot: Option<(PeerId, SnapshotMeta)>,
    /// Requests a snapshot because another peer needs a newer one than exists.
    pub snapshot_wanted: bool,
    /// Requests a snapshot to replace the newest one, which is corrupt, even if nothing was applied
    /// since.
    pub snapshot_damaged: bool,
    /// Number of messages rejected before reaching raft-rs: too large, malformed, misaddressed or
    /// in violation of the protocol.
    pub refused_messages: u64,
}

impl RaftOutputs {
    /// Sends an append message, split into pieces of at most `bytes_max` bytes of entries.
    ///
    /// raft-rs batches all appends for a peer into one message of unlimited size, but peers reject
    /// oversized messages. It may also attach entries to an empty message with a different index.
    /// Such a message is dropped, and raft-rs resends the entries when it learns of the gap.
    pub(super) fn send_append(&mut self, mut message: Message, bytes_max: u64) {
        let entries = message.take_entries();
        let is_contiguous = |first: &Entry| first.index == message.index + 1;
        if !entries.first().is_none_or(is_contiguous) {
            return;
        }

        let mut piece = message.clone();
        let mut bytes = 0;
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
        // Encoding fails only if a required field is missing, and Raft messages have no required
        // fields.
        if let Ok(bytes) = message.write_to_bytes() {
            let offers_snapshot = message.has_snapshot();
            let is_append = message.get_msg_type() == MessageType::MsgAppend;
            let to = PeerId(message.to);
            self.messages.push(OutboundMessage { to, bytes, offers_snapshot, is_append });
        }
    }
}

fn last_term(message: &Message) -> u64 {
    message.entries.last().map_or(message.log_term, |entry| entry.term)
}

/// A peer's role in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRole {
    /// Accepts proposals and replicates the log.
    Leader,
    /// Follows a leader or waits for one.
    Follower,
    /// Is campaigning for election.
    Candidate,
}

/// The current status of a Raft core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreStatus {
    /// This peer's role.
    pub role: RaftRole,
    /// The current Raft term.
    pub term: u64,
    /// The highest locally durable term. A later term may be rolled back by a power failure.
    pub durable_term: u64,
    /// The current leader, if known.
    pub leader: Option<PeerId>,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index known to be applied locally.
    pub applied: u64,
    /// Index of the last log entry.
    pub last_index: u64,
    /// Index of the last locally durable entry.
    pub last_durable: u64,
    /// Number of pending proposals.
    pub pending_proposals: usize,
    /// The latest membership that this peer knows to be committed.
    pub members: Arc<Members>,
}
