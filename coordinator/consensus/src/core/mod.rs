//! The sync core around raft-rs: inputs in, outputs out; no thread, clock, disk or random source.

mod commit_notify;
mod elections;
#[cfg(test)]
mod fuzz_tests;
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

/// One peer's consensus. See [`RaftInput`] and [`RaftOutputs`] for its contract.
pub struct RaftCore {
    raw: RawNode<LogTail>,
    config: CoreConfig,
    elections: ElectionTimer,
    probes: ProbeThrottle,
    told: CommitNotifier,
    proposals: ProposalTracker,
    reads: ReadIndexQueue,
    members: Arc<Members>,
    membership: MembershipTracker,
    /// The number of the last write handed out.
    written: u64,
    /// The number of the last write that is durable.
    synced: u64,
    /// Readies whose writes are not durable yet, with what may be said only then.
    unsynced: VecDeque<UnsyncedWrite>,
    /// What they hold in memory.
    unsynced_bytes: u64,
    /// The highest term that is durable.
    durable_term: u64,
    /// A commit index that is not in any write yet. It goes with the next one.
    commit_unwritten: bool,
    /// Raft's vote as it was last handed out to be written.
    vote_written: (u64, u64),
    /// A snapshot that a leader offers and whose file is being fetched.
    offered: Option<(SnapshotMeta, Message)>,
    /// Messages that no member would send.
    refused: u64,
    /// Ticks since the start.
    ticks: u64,
    /// The term in which this peer last had another one take over, and the tick.
    handed_over: (u64, u64),
    /// Who was to take over then: the next time another one is asked, for that one may not want to.
    handed_over_to: u64,
    /// Up to this tick another peer is to take over, as soon as one is heard.
    hand_over_until: u64,
    /// Who it is to be, if not anybody.
    successor: Option<u64>,
    /// This peer is not to lead, if another one can.
    abstains: bool,
    /// The index of a received snapshot that is not applied yet. Raft knows no entry before it, and would
    /// look for those that it takes for unapplied if it stood for election meanwhile.
    restoring: Option<u64>,
    applied: u64,
    /// Every member had the entries up to this one on its disk when a leader last said so.
    shared: u64,
    handed_to_apply: u64,
    backlog_bytes: u64,
    /// Sizes of what was handed to apply: (index, bytes).
    backlog: VecDeque<(u64, u64)>,
}

/// What another peer gets to take over before it is asked again, and how long one is looked for.
const HAND_OVER_TICKS: u64 = 20;

/// Of so many ticks, those that count for a leader which waits for most others: it steps down after 0.75 to 1.5 s.
const QUORUM_TICKS: (u64, u64) = (2, 5);

struct UnsyncedWrite {
    write: u64,
    ready: u64,
    /// Raft's term as of that write.
    term: u64,
    /// Of entries and messages.
    bytes: u64,
    messages: Vec<Message>,
    restore: Option<SnapshotMeta>,
}

impl std::fmt::Debug for RaftCore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftCore").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl RaftCore {
    /// A peer that begins where `boot` says. A group of one is led at once.
    pub(crate) fn new(config: CoreConfig, boot: InitialState) -> Result<Self, FatalError> {
        let raft = raft::Config {
            id: config.peer.0,
            election_tick: config.election_ticks,
            max_election_tick: ElectionTimer::limit(config.election_ticks),
            heartbeat_tick: config.heartbeat_ticks,
            applied: boot.applied,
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
        let (applied, term, vote) = (boot.applied, boot.term, boot.vote);
        let members = Arc::new(boot.members.clone());
        let tail = LogTail::new(boot);
        let raw = RawNode::new(&raft, tail, &logger::to_tracing())
            .map_err(|error| FatalError::Broken(format!("raft does not start: {error}")))?;
        let mut core = Self {
            raw,
            elections: ElectionTimer::new(config.seed, config.peer.0, config.election_ticks),
            probes: ProbeThrottle::default(),
            told: CommitNotifier::default(),
            proposals: ProposalTracker::default(),
            reads: ReadIndexQueue::new(config.peer.0, config.incarnation, config.election_ticks),
            membership: MembershipTracker::new(config.promote_ticks),
            config,
            members,
            written: 0,
            synced: 0,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            durable_term: term,
            commit_unwritten: false,
            vote_written: (term, vote),
            offered: None,
            refused: 0,
            ticks: 0,
            handed_over: (0, 0),
            handed_over_to: 0,
            hand_over_until: 0,
            successor: None,
            abstains: false,
            restoring: None,
            applied,
            shared: 0,
            handed_to_apply: applied,
            backlog_bytes: 0,
            backlog: VecDeque::new(),
        };
        core.settle();
        core.lead_alone().map_err(|error| {
            FatalError::Broken(format!("a group of one has no leader: {error}"))
        })?;
        Ok(core)
    }

    /// Takes the inputs in order, then says what is to be done. Many inputs in one call become
    /// one write and one message per peer: group commit.
    pub fn step(&mut self, inputs: impl IntoIterator<Item = RaftInput>) -> RaftOutputs {
        let mut out = RaftOutputs::default();
        for input in inputs {
            self.take(input, &mut out);
            // Raft draws election timeouts from a random source of its own; ours replay.
            self.settle();
            let (term, leads) = (self.raw.raft.term, self.leads());
            self.proposals.fail_if_deposed(term, leads, &mut out.answers);
        }
        self.reads.ask(&mut self.raw);
        while self.raw.has_ready() {
            self.ready(&mut out);
        }
        // Whoever is left alone gets no ticks that would lead to an election.
        if let Err(error) = self.lead_alone() {
            tracing::error!(%error, "a group of one has no leader");
        }
        if leads_new_term(&self.raw) {
            self.reads.ask(&mut self.raw);
        }
        while self.raw.has_ready() {
            self.ready(&mut out);
        }
        self.settle();
        out.snapshot_wanted = self.raw.store().take_snapshot_wanted();
        out
    }

    /// Whether this peer must be told of passing time. A group of one needs no ticks.
    pub fn needs_ticks(&self) -> bool {
        !self.alone()
    }

    /// Whether others are to hear what is committed: by [`RaftInput::Tell`], unless entries go to them before.
    pub fn has_to_tell(&self) -> bool {
        self.told.lack(&self.raw.raft).next().is_some()
    }

    /// The term of an entry that is still in memory.
    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        self.raw.raft.raft_log.term(index).ok().filter(|term| *term > 0)
    }

    /// This peer's part.
    pub fn role(&self) -> RaftRole {
        match self.raw.raft.state {
            StateRole::Leader => RaftRole::Leader,
            StateRole::Follower => RaftRole::Follower,
            StateRole::Candidate | StateRole::PreCandidate => RaftRole::Candidate,
        }
    }

    /// Where this peer stands.
    pub fn status(&self) -> CoreStatus {
        let raft = &self.raw.raft;
        CoreStatus {
            role: self.role(),
            term: raft.term,
            durable_term: self.durable_term,
            leader: Some(raft.leader_id).filter(|id| *id != 0).map(PeerId),
            commit: raft.raft_log.committed,
            applied: self.applied,
            last_index: raft.raft_log.last_index(),
            last_durable: raft.raft_log.persisted,
            proposals: self.proposals.count(),
            members: self.members.clone(),
        }
    }

    /// Raft's leader steps down when most others said nothing for as long as an election waits. A packet that is lost on a slow
    /// link is here later than that, and so is all that was said after it: the leader's clock goes slower.
    fn forbear(&mut self) {
        let (steps, of) = QUORUM_TICKS;
        if self.leads() && self.ticks % of >= steps {
            let elapsed = &mut self.raw.raft.election_elapsed;
            *elapsed = elapsed.saturating_sub(1);
        }
    }

    /// Tells those who may not know it what is committed.
    fn tell(&mut self) {
        let lack: Vec<u64> = self.told.lack(&self.raw.raft).collect();
        for peer in lack {
            self.raw.raft.send_append(peer);
        }
    }

    fn unreachable(&mut self, peer: PeerId) {
        self.probes.lost(peer.0);
        self.raw.report_unreachable(peer.0);
    }

    fn settle(&mut self) {
        self.elections.settle(&mut self.raw.raft, &self.members.voters);
    }

    fn alone(&self) -> bool {
        self.members.is_only(self.config.peer)
    }

    /// Nobody else can; whoever has changes of membership to apply yet may not be alone.
    fn lead_alone(&mut self) -> raft::Result<()> {
        if self.alone() && !self.leads() && self.may_stand() {
            self.raw.campaign()?;
            self.settle();
        }
        Ok(())
    }

    fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether this peer may stand for election now. Not while it restores a snapshot, or is to leave that to others; and
    /// the only voter, who has won as soon as it stands, not before all that it has is durable.
    fn may_stand(&self) -> bool {
        let is_restoring = self.restoring.is_some() || self.raw.snap().is_some();
        let tracked = self.raw.raft.prs().conf();
        let is_only = tracked.voters().ids().iter().all(|id| id == self.config.peer.0);
        !is_restoring && if is_only { self.is_durable() } else { !self.abstains }
    }

    /// Whether all of the log is durable, as raft takes for granted of whoever wins an election.
    fn is_durable(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted == log.last_index()
    }

    fn take(&mut self, input: RaftInput, out: &mut RaftOutputs) {
        match input {
            RaftInput::Tick => {
                self.ticks += 1;
                if self.leads() || self.may_stand() {
                    self.raw.tick();
                    self.forbear();
                } else {
                    // It has not heard its leader for as long as anybody else, and may vote for another one.
                    self.raw.raft.election_elapsed += 1;
                }
                self.elections.tick(&self.raw.raft);
                if self.ticks < self.hand_over_until {
                    self.hand_over();
                }
                self.reads.tick(&mut out.answers);
                self.membership.tick(&mut self.raw, &self.members);
                self.tell();
            }
            RaftInput::Tell => self.tell(),
            RaftInput::Message(bytes) => self.message(&bytes, out),
            RaftInput::Propose { id, data } => {
                let limit = self.config.max_entry_bytes;
                if let Err(error) = self.proposals.propose(&mut self.raw, id, data, limit) {
                    out.answers.push(RaftResponse::Refused { id, error });
                }
            }
            RaftInput::Change { id, change } => {
                let (raw, proposals) = (&mut self.raw, &mut self.proposals);
                let proposed = self.membership.propose(raw, proposals, &self.members, id, change);
                if let Err(error) = proposed {
                    out.answers.push(RaftResponse::Refused { id, error });
                }
            }
            RaftInput::Read { id } if planted(Bug::StaleRead) && self.leads() => {
                out.answers.push(RaftResponse::ReadAt { id, index: self.applied });
            }
            RaftInput::Read { id } => self.reads.add(id, &mut out.answers),
            RaftInput::Synced { write } => self.synced(write, out),
            RaftInput::Applied { index } => self.applied(index),
            RaftInput::SnapshotSaved(mark) => {
                self.raw.mut_store().snapshot_saved(&mark);
                // What is committed and not yet in a write must not be named before it is.
                let log = &self.raw.raft.raft_log;
                let commit = WalItem::Commit(log.committed.min(log.persisted));
                let mut items = vec![commit, WalItem::Snapshot(mark)];
                if planted(Bug::SnapshotBeyondLog) {
                    items.remove(0);
                }
                self.write(items, out);
            }
            RaftInput::SnapshotReceived { index } => {
                if let Some((mark, message)) = self.offered.take_if(|(mark, _)| mark.index == index)
                    && self.can_follow(&mark)
                {
                    self.step_raft(message);
                }
            }
            RaftInput::SnapshotLost { index } => {
                self.offered.take_if(|(mark, _)| mark.index == index);
            }
            RaftInput::SnapshotDamaged { index } => {
                out.snapshot_damaged |= self.raw.mut_store().snapshot_damaged(index);
            }
            RaftInput::SnapshotSent { to, arrived } => {
                let status = if arrived {
                    raft::SnapshotStatus::Finish
                } else {
                    raft::SnapshotStatus::Failure
                };
                self.raw.report_snapshot(to.0, status);
            }
            RaftInput::Unreachable(peer) => self.unreachable(peer),
            RaftInput::Gone(peer) => {
                self.unreachable(peer);
                self.elections.give_up(&mut self.raw.raft, peer.0);
            }
            RaftInput::Abstain(abstains) => self.abstains = abstains,
            RaftInput::AllowTwo(allows) => self.membership.allow_two(allows),
            RaftInput::HandOver => self.begin_to_hand_over(None),
            RaftInput::HandOverTo(peer) => self.begin_to_hand_over(Some(peer.0)),
        }
    }
}

/// Reads are confirmed only by a leader that has committed an entry of its own term.
fn leads_new_term(raw: &RawNode<LogTail>) -> bool {
    raw.raft.state == StateRole::Leader && raw.raft.commit_to_current_term()
}
