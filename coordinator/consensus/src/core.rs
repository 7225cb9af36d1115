//! The synchronous, deterministic Raft core around raft-rs. It turns inputs into outputs and uses
//! no threads, clock, disk or randomness.

mod commit_notify;
mod elections;
mod inbound;
mod io;
mod logger;
mod membership;
mod probes;
mod proposals;
mod reads;
mod ready;
mod replicated_prefix;
mod tail;
#[cfg(test)]
mod tests;
mod validation;

use std::{collections::VecDeque, sync::Arc};

use raft::{RawNode, StateRole, eraftpb::Message};
use runyard_planted::{Bug, planted};

pub use io::{
    ApplyItem, CoreConfig, CoreStatus, EntryPayload, OutboundMessage, RaftInput, RaftOutputs,
    RaftResponse, RaftRole,
};
pub(crate) use io::{InitialState, LogWrite};
pub use membership::MembershipChange;

use self::{
    commit_notify::CommitNotifier, elections::ElectionTimer, membership::MembershipTracker,
    probes::ProbeThrottle, proposals::ProposalTracker, reads::ReadIndexQueue, tail::LogTail,
};
use crate::{
    error::FatalError, ids::PeerId, log::WalItem, members::Members, snapshot::SnapshotMeta,
};

/// The consensus state of one peer. See [`RaftInput`] and [`RaftOutputs`] for its contract.
pub struct RaftCore {
    raw_node: RawNode<LogTail>,
    config: CoreConfig,
    elections: ElectionTimer,
    probes: ProbeThrottle,
    commit_notifier: CommitNotifier,
    proposals: ProposalTracker,
    reads: ReadIndexQueue,
    members: Arc<Members>,
    membership: MembershipTracker,
    /// Sequence number of the last write issued.
    last_write: u64,
    /// Sequence number of the last durable write.
    last_synced_write: u64,
    /// `Ready` batches whose writes are not yet durable, with the messages that must wait for them.
    unsynced: VecDeque<UnsyncedWrite>,
    /// Bytes held by `unsynced`.
    unsynced_bytes: u64,
    /// The highest durable term.
    durable_term: u64,
    /// Whether the commit index has advanced since the last write. It is included in the next
    /// write.
    commit_unwritten: bool,
    /// The (term, vote) last issued to the WAL.
    vote_written: (u64, u64),
    /// A snapshot offered by a leader and currently being downloaded.
    pending_offer: Option<(SnapshotMeta, Message)>,
    /// Number of messages rejected as protocol violations.
    protocol_violations: u64,
    /// Ticks since startup.
    ticks: u64,
    /// Term and tick of this peer's last leadership transfer.
    last_transfer: (u64, u64),
    /// Target of the last leadership transfer. The next attempt prefers another peer, because this
    /// one may be abstaining.
    last_transfer_target: u64,
    /// Deadline, in ticks, for finding an active peer to transfer leadership to.
    transfer_deadline: u64,
    /// The requested target of the leadership transfer, if any.
    successor: Option<u64>,
    /// Whether this peer leaves leadership to other voters when there are any.
    is_abstaining: bool,
    /// Index of a received snapshot that has not been applied yet. The peer must not campaign
    /// meanwhile: raft-rs would look for the unapplied entries before the snapshot, which it does
    /// not have.
    restoring_index: Option<u64>,
    /// Index of the last entry that the state machine has applied.
    applied: u64,
    /// Index up to which every member had the log on disk, as last reported by a leader.
    replicated_index: u64,
    /// Index of the last entry passed to the state machine.
    dispatched_index: u64,
    /// Bytes held by `apply_backlog`.
    apply_backlog_bytes: u64,
    /// Sizes of the batches passed to the state machine, as (index, bytes).
    apply_backlog: VecDeque<(u64, u64)>,
}

/// Time that a transfer target gets to take over before another request, and time spent looking for
/// a target.
const TRANSFER_TICKS: u64 = 20;

/// Fraction of ticks, as (counted, total), that advance the leader's quorum check. A leader without
/// a quorum steps down after 0.75 to 1.5 s.
const QUORUM_TICKS: (u64, u64) = (2, 5);

struct UnsyncedWrite {
    /// Sequence number of the write that must become durable first.
    write_number: u64,
    /// Number of the last `Ready` batch that waits for that write.
    ready_number: u64,
    /// The Raft term as of this write.
    term: u64,
    /// Total size of the entries and messages.
    bytes: u64,
    messages: Vec<Message>,
    /// A received snapshot to restore the state machine from, once the write is durable.
    restore: Option<SnapshotMeta>,
}

impl std::fmt::Debug for RaftCore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftCore").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl RaftCore {
    /// Creates a core that starts from `initial_state`. In a single-node cluster, the peer becomes
    /// leader immediately.
    pub(crate) fn new(config: CoreConfig, initial_state: InitialState) -> Result<Self, FatalError> {
        let raft_config = raft::Config {
            id: config.peer.0,
            election_tick: config.election_ticks,
            max_election_tick: ElectionTimer::timeout_limit(config.election_ticks),
            heartbeat_tick: config.heartbeat_ticks,
            applied: initial_state.applied,
            max_size_per_msg: config.max_append_bytes,
            max_inflight_msgs: config.max_inflight_messages,
            check_quorum: true,
            pre_vote: true,
            batch_append: true,
            skip_bcast_commit: true,
            max_uncommitted_size: config.max_uncommitted_bytes.max(config.max_append_bytes),
            max_committed_size_per_ready: config.max_apply_bytes,
            ..raft::Config::default()
        };

        let InitialState { applied, term, vote, .. } = initial_state;
        let members = Arc::new(initial_state.members.clone());
        let tail = LogTail::new(initial_state);
        let raw = RawNode::new(&raft_config, tail, &logger::to_tracing())
            .map_err(|error| FatalError::Internal(format!("failed to start Raft: {error}")))?;

        let mut core = Self {
            raw_node: raw,
            elections: ElectionTimer::new(config.seed, config.peer.0, config.election_ticks),
            probes: ProbeThrottle::default(),
            commit_notifier: CommitNotifier::default(),
            proposals: ProposalTracker::default(),
            reads: ReadIndexQueue::new(config.peer.0, config.incarnation, config.election_ticks),
            membership: MembershipTracker::new(config.promote_ticks),
            config,
            members,
            last_write: 0,
            last_synced_write: 0,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            durable_term: term,
            commit_unwritten: false,
            vote_written: (term, vote),
            pending_offer: None,
            protocol_violations: 0,
            ticks: 0,
            last_transfer: (0, 0),
            last_transfer_target: 0,
            transfer_deadline: 0,
            successor: None,
            is_abstaining: false,
            restoring_index: None,
            applied,
            replicated_index: 0,
            dispatched_index: applied,
            apply_backlog_bytes: 0,
            apply_backlog: VecDeque::new(),
        };

        core.update_election_timeout();
        core.campaign_if_sole_member().map_err(|error| {
            FatalError::Internal(format!(
                "failed to become leader of a single-member cluster: {error}"
            ))
        })?;
        Ok(core)
    }

    /// Processes `inputs` in order and returns the resulting work. The inputs of one call are
    /// batched into one write and one message per peer (group commit).
    pub fn step(&mut self, inputs: impl IntoIterator<Item = RaftInput>) -> RaftOutputs {
        let mut out = RaftOutputs::default();
        for input in inputs {
            self.handle_input(input, &mut out);
            // Replace any random election timeout drawn by raft-rs with a deterministic one.
            self.update_election_timeout();
            self.proposals.fail_if_deposed(self.term(), self.is_leader(), &mut out.responses);
        }

        self.reads.send_request(&mut self.raw_node);
        while self.raw_node.has_ready() {
            self.process_ready(&mut out);
        }

        // The last remaining member receives no ticks, so it would never start an election
        // otherwise.
        if let Err(error) = self.campaign_if_sole_member() {
            tracing::error!(%error, "failed to become leader of a single-member cluster");
        }
        if has_committed_in_own_term(&self.raw_node) {
            self.reads.send_request(&mut self.raw_node);
        }
        while self.raw_node.has_ready() {
            self.process_ready(&mut out);
        }

        self.update_election_timeout();
        out.snapshot_wanted = self.raw_node.store().take_snapshot_wanted();
        out
    }

    /// Returns whether this peer needs ticks. A single-node cluster does not.
    pub fn needs_ticks(&self) -> bool {
        !self.is_sole_member()
    }

    /// Returns whether a follower may not know the commit index. If so, the caller should send
    /// [`RaftInput::NotifyCommit`] unless new entries go out first.
    pub fn needs_commit_notification(&self) -> bool {
        self.commit_notifier.uninformed_followers(&self.raw_node.raft).next().is_some()
    }

    /// Returns the term of the entry at `index`, if it is still in memory.
    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        self.raw_node.raft.raft_log.term(index).ok().filter(|term| *term > 0)
    }

    /// Returns the current term.
    pub(crate) fn term(&self) -> u64 {
        self.raw_node.raft.term
    }

    /// Returns this peer's role.
    pub fn role(&self) -> RaftRole {
        match self.raw_node.raft.state {
            StateRole::Leader => RaftRole::Leader,
            StateRole::Follower => RaftRole::Follower,
            StateRole::Candidate | StateRole::PreCandidate => RaftRole::Candidate,
        }
    }

    /// Returns this peer's current status.
    pub fn status(&self) -> CoreStatus {
        let raft = &self.raw_node.raft;
        CoreStatus {
            role: self.role(),
            term: raft.term,
            durable_term: self.durable_term,
            leader: Some(raft.leader_id).filter(|id| *id != 0).map(PeerId),
            commit: raft.raft_log.committed,
            applied: self.applied,
            last_index: raft.raft_log.last_index(),
            last_durable: raft.raft_log.persisted,
            pending_proposals: self.proposals.count(),
            members: self.members.clone(),
        }
    }

    /// Slows down the leader's quorum check. raft-rs steps down after one election timeout without
    /// hearing from a majority. On a slow link, retransmitting a lost packet takes longer than that
    /// and delays all messages behind it.
    fn slow_down_quorum_check(&mut self) {
        let (counted, total) = QUORUM_TICKS;
        if self.is_leader() && self.ticks % total >= counted {
            let elapsed = &mut self.raw_node.raft.election_elapsed;
            *elapsed = elapsed.saturating_sub(1);
        }
    }

    /// Sends the commit index to the followers that may not know it.
    fn notify_commit(&mut self) {
        let followers: Vec<u64> =
            self.commit_notifier.uninformed_followers(&self.raw_node.raft).collect();
        for peer in followers {
            self.raw_node.raft.send_append(peer);
        }
    }

    fn report_unreachable(&mut self, peer: PeerId) {
        self.probes.forget(peer.0);
        self.raw_node.report_unreachable(peer.0);
    }

    fn update_election_timeout(&mut self) {
        self.elections.update_timeout(&mut self.raw_node.raft, &self.members.voters);
    }

    fn is_sole_member(&self) -> bool {
        self.members.is_sole_member(self.config.peer)
    }

    /// Campaigns if this peer is the only member. A peer with unapplied membership changes may not
    /// actually be alone.
    fn campaign_if_sole_member(&mut self) -> raft::Result<()> {
        if self.is_sole_member() && !self.is_leader() && self.may_campaign() {
            self.raw_node.campaign()?;
            self.update_election_timeout();
        }
        Ok(())
    }

    fn is_leader(&self) -> bool {
        self.raw_node.raft.state == StateRole::Leader
    }

    /// Returns whether this peer may campaign now. It may not while restoring a snapshot or
    /// abstaining. A sole voter ignores abstention, but wins immediately and so must wait until its
    /// whole log is durable.
    fn may_campaign(&self) -> bool {
        let is_restoring = self.restoring_index.is_some() || self.raw_node.snap().is_some();
        let configuration = self.raw_node.raft.prs().conf();
        let is_sole_voter = configuration.voters().ids().iter().all(|id| id == self.config.peer.0);
        !is_restoring && if is_sole_voter { self.is_log_durable() } else { !self.is_abstaining }
    }

    /// Returns whether the whole log is durable, which raft-rs assumes of an election winner.
    fn is_log_durable(&self) -> bool {
        let log = &self.raw_node.raft.raft_log;
        log.persisted == log.last_index()
    }

    fn tick(&mut self, out: &mut RaftOutputs) {
        self.ticks += 1;
        if self.is_leader() || self.may_campaign() {
            self.raw_node.tick();
            self.slow_down_quorum_check();
        } else {
            // Keep counting the leader's silence, so that this peer can still vote for another
            // candidate.
            self.raw_node.raft.election_elapsed += 1;
        }

        self.elections.tick(&self.raw_node.raft);
        if self.ticks < self.transfer_deadline {
            self.try_transfer_leadership();
        }

        self.reads.tick(&mut out.responses);
        self.membership.tick(&mut self.raw_node, &self.members);
        self.notify_commit();
    }

    fn handle_input(&mut self, input: RaftInput, out: &mut RaftOutputs) {
        match input {
            RaftInput::Tick => self.tick(out),
            RaftInput::NotifyCommit => self.notify_commit(),
            RaftInput::Message(bytes) => self.handle_message(&bytes, out),
            RaftInput::Propose { id, data } => {
                let limit = self.config.max_entry_bytes;
                if let Err(error) = self.proposals.propose(&mut self.raw_node, id, data, limit) {
                    out.responses.push(RaftResponse::Refused { id, error });
                }
            }
            RaftInput::ChangeMembership { id, change } => {
                let result = self.membership.propose(
                    &mut self.raw_node,
                    &mut self.proposals,
                    &self.members,
                    id,
                    change,
                );
                if let Err(error) = result {
                    out.responses.push(RaftResponse::Refused { id, error });
                }
            }
            RaftInput::Read { id } if planted(Bug::StaleRead) && self.is_leader() => {
                out.responses.push(RaftResponse::ReadAt { id, index: self.applied });
            }
            RaftInput::Read { id } => self.reads.add(id, &mut out.responses),
            RaftInput::Synced { write } => self.handle_synced(write, out),
            RaftInput::Applied { index } => self.handle_applied(index),
            RaftInput::SnapshotSaved(meta) => {
                self.raw_node.mut_store().record_saved_snapshot(&meta);

                // Write the commit index first: the WAL must not record a snapshot beyond its
                // recorded commit index.
                let log = &self.raw_node.raft.raft_log;
                let commit = WalItem::Commit(log.committed.min(log.persisted));
                let mut items = vec![commit, WalItem::Snapshot(meta)];
                if planted(Bug::SnapshotBeyondLog) {
                    items.remove(0);
                }
                self.issue_wal_write(items, out);
            }
            RaftInput::SnapshotReceived { index } => {
                if let Some((meta, message)) =
                    self.pending_offer.take_if(|(meta, _)| meta.index == index)
                    && self.is_snapshot_consistent_with_log(&meta)
                {
                    self.step_raft(message);
                }
            }
            RaftInput::SnapshotDownloadFailed { index } => {
                self.pending_offer.take_if(|(meta, _)| meta.index == index);
            }
            RaftInput::SnapshotDamaged { index } => {
                out.snapshot_damaged |= self.raw_node.mut_store().forget_damaged_snapshot(index);
            }
            RaftInput::SnapshotSent { to, arrived } => {
                let status = if arrived {
                    raft::SnapshotStatus::Finish
                } else {
                    raft::SnapshotStatus::Failure
                };
                self.raw_node.report_snapshot(to.0, status);
            }
            RaftInput::Unreachable(peer) => self.report_unreachable(peer),
            RaftInput::PeerExited(peer) => {
                self.report_unreachable(peer);
                self.elections.stop_waiting_for(&mut self.raw_node.raft, peer.0);
            }
            RaftInput::Abstain(is_abstaining) => self.is_abstaining = is_abstaining,
            RaftInput::AllowTwoVoters(allows) => self.membership.allow_two_voters(allows),
            RaftInput::TransferLeadership => self.begin_leadership_transfer(None),
            RaftInput::TransferLeadershipTo(peer) => self.begin_leadership_transfer(Some(peer.0)),
        }
    }
}

/// Returns whether this peer is a leader that has committed an entry in its own term. Only such a
/// leader can confirm reads.
fn has_committed_in_own_term(raw: &RawNode<LogTail>) -> bool {
    raw.raft.state == StateRole::Leader && raw.raft.commit_to_current_term()
}
