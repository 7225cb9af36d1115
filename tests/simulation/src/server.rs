//! A simulated coordinator: the real consensus peer on a simulated disk, plus the leader's
//! in-memory state.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use runyard_consensus::sim::SimDisk;
use runyard_consensus::{
    BootstrapConfig, ClusterId, FatalError, LockstepPeer, MembershipChange, OutboundMessage,
    PeerId, ProposeError, RaftConfig, RaftInput, RaftRole, RecoveredPeer, SLOW_DISK_THRESHOLD,
    SnapshotMeta, StartError, StepEffects, init,
};
use runyard_leader::gang_release_commands;
use runyard_proto::agent::Hello;
use runyard_replication::StateView;
use runyard_state::{
    ApplyResult, ArchiveRuns, Command, CommandReply, Entry, EntryTimestamp, STATE_VERSION, SetPeer,
    SetVersion, State,
};
use runyard_types::{AttemptKey, DurationMs, NodeName, TimestampMs, WorkerKey, encode};

use crate::clock::SimClock;
use crate::coordinator_host::CoordinatorHost;
use crate::leader::SimLeader;
use crate::old_leader;
use crate::random::SimRng;
use crate::releases::repository::SimRepository;
use crate::secrets::{self, SecretsDelivery};
use crate::state_machine::{self, ApplyJournal, SimStateMachine};
use crate::wire::{ToAgent, ToPeer, UserOperation, UserRequest, UserResponse, UserResult};

const GROUP: ClusterId = ClusterId(1);
const SEGMENT_BYTES: u64 = 256 << 10;

/// The inputs and outputs of one coordinator step.
#[derive(Debug)]
pub(crate) struct StepContext<'a> {
    /// This machine's monotonic time.
    pub(crate) now: u64,
    pub(crate) wall: u64,
    pub(crate) random: &'a mut SimRng,
    pub(crate) repository: &'a SimRepository,
    pub(crate) out: ServerOutput,
}

impl<'a> StepContext<'a> {
    pub(crate) fn new(
        now: u64,
        clock: SimClock,
        random: &'a mut SimRng,
        repository: &'a SimRepository,
    ) -> Self {
        Self {
            now: clock.ticks(now),
            wall: clock.wall(now),
            random,
            repository,
            out: ServerOutput::default(),
        }
    }
}

/// The effects of a coordinator step, for the simulation to carry out.
#[derive(Debug, Default)]
pub(crate) struct ServerOutput {
    pub(crate) peers: Vec<OutboundMessage>,
    pub(crate) agents: Vec<(NodeName, ToAgent)>,
    pub(crate) users: Vec<UserResponse>,
    /// A snapshot to fetch from another peer.
    pub(crate) fetch: Option<(PeerId, SnapshotMeta)>,
    /// Served reads, each as the highest index applied when it was requested and the index at which
    /// it was served.
    pub(crate) reads: Vec<(u64, u64)>,
    /// Errors of the proposals that were not accepted.
    pub(crate) refused: Vec<ProposeError>,
    /// The command to propose once the archive segment now being written is complete.
    pub(crate) segment: Option<ArchiveRuns>,
    /// This coordinator's own details, for the leader to propose.
    pub(crate) announcement: Option<(PeerId, SetPeer)>,
    /// Whether the coordinator is transferring leadership because its disk is too slow.
    pub(crate) hands_over: bool,
    /// Responses to nodes' requests for secrets.
    pub(crate) given: Vec<SecretsDelivery>,
}

/// What to do when a proposal's reply arrives.
#[derive(Debug)]
pub(crate) enum ProposalContinuation {
    Nothing,
    Poll,
    Hello { node: NodeName, hello: Box<Hello> },
    Report { node: NodeName, finished: Vec<AttemptKey> },
    Seal { node: NodeName, life: u64, worker: WorkerKey, last: bool },
    User { user: usize, number: u64 },
}

#[derive(Debug)]
enum ReadContinuation {
    /// Confirms that all entries of earlier terms are applied, so that this peer may act as leader.
    Lead {
        term: u64,
    },
    User {
        user: usize,
        number: u64,
        known: u64,
    },
    /// Confirms leadership before answering a heartbeat.
    Beat {
        node: NodeName,
        session: u64,
        sent: u64,
    },
    /// Confirms leadership before delivering a worker's secrets.
    Secrets {
        node: NodeName,
        worker: WorkerKey,
    },
}

/// A running coordinator. A crash loses everything except the peer's directory.
#[derive(Debug)]
pub(crate) struct SimServer {
    pub(crate) peer: LockstepPeer<SimStateMachine>,
    pub(crate) journal: ApplyJournal,
    /// The newest state version that its binary supports.
    knows: u32,
    last_id: u64,
    after: BTreeMap<u64, ProposalContinuation>,
    questions: BTreeMap<u64, ReadContinuation>,
    /// The term in which it last issued the read that precedes acting as leader.
    asked: u64,
    pub(crate) leader: Option<SimLeader>,
    view: Arc<StateView>,
    /// When the currently pending disk write began to wait.
    writes_since: Option<u64>,
}

fn dir() -> PathBuf {
    PathBuf::from("/coordinator")
}

/// Initializes the directory of one of the cluster's initial members.
pub(crate) fn found(disk: &SimDisk, peer: PeerId, voters: &[PeerId]) -> Result<(), StartError> {
    let (group, voters) = (GROUP, voters.to_vec());
    let founding = BootstrapConfig {
        cluster_id: group,
        peer,
        generation: 1,
        voters,
        segment_bytes: SEGMENT_BYTES,
    };
    init(&dir(), disk, &founding)
}

/// Initializes the directory of a peer that joins a cluster with the initial members `founders`.
pub(crate) fn enter(
    disk: &SimDisk,
    peer: PeerId,
    founders: &[PeerId],
    generation: u64,
) -> Result<(), StartError> {
    let (group, voters) = (GROUP, founders.to_vec());
    let founding = BootstrapConfig {
        cluster_id: group,
        peer,
        generation,
        voters,
        segment_bytes: SEGMENT_BYTES,
    };
    runyard_consensus::init_joining(&dir(), disk, &founding)
}

/// Initializes the directory of the first peer of a cluster restored from a backup.
pub(crate) fn restore(
    disk: &SimDisk,
    peer: PeerId,
    generation: u64,
    state: &State,
) -> Result<(), StartError> {
    let (group, voters) = (GROUP, vec![peer]);
    let founding = BootstrapConfig {
        cluster_id: group,
        peer,
        generation,
        voters,
        segment_bytes: SEGMENT_BYTES,
    };
    runyard_consensus::init_from_snapshot(
        &dir(),
        disk,
        &founding,
        &state_machine::serialise(generation, state),
    )
}

/// Recovers the state of a peer whose cluster is lost.
pub(crate) fn salvage(
    seat: &CoordinatorHost,
) -> Result<RecoveredPeer<SimStateMachine>, StartError> {
    let machine = SimStateMachine::new(ApplyJournal::default(), seat.knows());
    runyard_consensus::salvage(config(seat, None), Arc::new(seat.disk.clone()), machine)
}

fn config(seat: &CoordinatorHost, generation: Option<u64>) -> RaftConfig {
    RaftConfig {
        segment_bytes: SEGMENT_BYTES,
        snapshot_every_entries: seat.snapshot_every,
        max_entry_bytes: 64 << 10,
        generation,
        ..RaftConfig::new(dir(), GROUP, seat.id)
    }
}

impl SimServer {
    /// Starts a coordinator. `generation` is the value in its configuration.
    pub(crate) fn start(seat: &CoordinatorHost, generation: u64) -> Result<Self, StartError> {
        let config = config(seat, Some(generation));
        let journal = ApplyJournal::default();
        let machine = SimStateMachine::new(journal.clone(), seat.knows());
        let peer = LockstepPeer::start(config, Arc::new(seat.disk.clone()), machine)?;
        Ok(Self {
            peer,
            journal,
            knows: seat.knows(),
            last_id: 0,
            after: BTreeMap::new(),
            questions: BTreeMap::new(),
            asked: 0,
            leader: None,
            view: Arc::new(StateView { index: u64::MAX, state: Arc::default() }),
            writes_since: None,
        })
    }

    pub(crate) fn state(&self) -> &State {
        &self.peer.machine().state
    }

    /// Returns the state view that the leader's loops use.
    pub(crate) fn view(&mut self) -> Arc<StateView> {
        if self.view.index != self.index() {
            let state = Arc::new(self.state().clone());
            self.view = Arc::new(StateView { index: self.index(), state });
        }
        Arc::clone(&self.view)
    }

    /// Returns whether this is the cluster's only member, which needs no ticks.
    pub(crate) fn is_alone(&self) -> bool {
        let status = self.peer.status();
        status.members.is_sole_member(self.peer.identity().peer)
    }

    /// Returns the index of the last entry that changed the state.
    pub(crate) fn index(&self) -> u64 {
        self.peer.machine().index
    }

    /// Handles a message from any sender.
    pub(crate) fn take(
        &mut self,
        turn: &mut StepContext<'_>,
        message: ToPeer,
    ) -> Result<(), FatalError> {
        match message {
            ToPeer::Raft(bytes) => self.step(turn, RaftInput::Message(bytes)),
            ToPeer::Agent(node, message) if self.serves() => self.hear(turn, &node, message),
            ToPeer::Agent(node, _) => {
                turn.out.agents.push((node, ToAgent::Elsewhere(self.peer.status().leader)));
                Ok(())
            }
            ToPeer::User(call) => self.answer(turn, call),
            ToPeer::Announcement(peer) => {
                self.propose(turn, vec![Command::SetPeer(peer)], ProposalContinuation::Nothing)
            }
        }
    }

    fn answer(&mut self, turn: &mut StepContext<'_>, call: UserRequest) -> Result<(), FatalError> {
        let UserRequest { user, number, asked } = call;
        let command = match asked {
            UserOperation::Read { known } => {
                self.last_id += 1;
                self.questions.insert(self.last_id, ReadContinuation::User { user, number, known });
                return self.step(turn, RaftInput::Read { id: self.last_id });
            }
            UserOperation::Submit(submission) => Some(Command::SubmitRun(submission)),
            UserOperation::Change(command) => Some(*command),
            UserOperation::Once(once) => Some(Command::Once(once)),
            UserOperation::SetSecret(setting) => setting.command(self.state()),
        };
        if !self.serves() {
            let said = UserResult::Elsewhere(self.peer.status().leader);
            turn.out.users.push(UserResponse { user, number, said });
            return Ok(());
        }
        let Some(command) =
            command.filter(|command| self.state().check_version_allows(command).is_ok())
        else {
            turn.out.users.push(UserResponse { user, number, said: UserResult::Refused });
            return Ok(());
        };
        self.propose(turn, vec![command], ProposalContinuation::User { user, number })
    }

    fn serves(&self) -> bool {
        self.leader.is_some() && !self.awaits_raise()
    }

    /// Returns whether this is the newest binary on an older state. Version 1 is that of a cluster that is being founded.
    pub(crate) fn awaits_raise(&self) -> bool {
        self.knows == STATE_VERSION && (2..STATE_VERSION).contains(&self.state().version)
    }

    /// Raises the state to the newest version, once all coordinators support it.
    pub(crate) fn raise(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let raise = Command::SetVersion(SetVersion {
            version: STATE_VERSION,
            principal: "upgrade".to_owned(),
        });
        if self.state().dry_run(raise.clone()).is_err() {
            return Ok(());
        }
        self.propose(turn, vec![raise], ProposalContinuation::Nothing)
    }

    /// Announces this coordinator's address and supported state version to the cluster.
    pub(crate) fn announce(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let own = self.peer.identity().peer;
        let known = self.state().peers.get(&own.0);
        if known.is_some_and(|known| known.removed || known.state_version == self.knows) {
            return Ok(());
        }
        let peer = SetPeer {
            peer: own.0,
            address: format!("c{own}:7444"),
            addresses: Vec::new(),
            version: String::new(),
            state_version: self.knows,
        };
        if self.leader.is_some() {
            return self.propose(turn, vec![Command::SetPeer(peer)], ProposalContinuation::Nothing);
        }
        turn.out.announcement = self.peer.status().leader.map(|leader| (leader, peer));
        Ok(())
    }

    /// Starts a quorum read; the heartbeat is answered once it confirms leadership.
    pub(crate) fn ask_for(
        &mut self,
        turn: &mut StepContext<'_>,
        node: NodeName,
        session: u64,
        sent: u64,
    ) -> Result<(), FatalError> {
        self.last_id += 1;
        self.questions.insert(self.last_id, ReadContinuation::Beat { node, session, sent });
        self.step(turn, RaftInput::Read { id: self.last_id })
    }

    /// Starts a quorum read for a secrets request. Only a confirmed leader knows which node
    /// currently owns an attempt.
    pub(crate) fn ask_for_secrets(
        &mut self,
        turn: &mut StepContext<'_>,
        node: NodeName,
        worker: WorkerKey,
    ) -> Result<(), FatalError> {
        self.last_id += 1;
        self.questions.insert(self.last_id, ReadContinuation::Secrets { node, worker });
        self.step(turn, RaftInput::Read { id: self.last_id })
    }

    /// Returns the current value of the state's elapsed clock.
    pub(crate) fn elapsed(&self, now: u64) -> u64 {
        let since = self.leader.as_ref().map_or(0, |leader| now - leader.last_entry);
        self.state().clock.elapsed.0 + since
    }

    /// Proposes one entry if this peer is the leader. `after` runs when the reply arrives.
    pub(crate) fn propose(
        &mut self,
        turn: &mut StepContext<'_>,
        mut commands: Vec<Command>,
        after: ProposalContinuation,
    ) -> Result<(), FatalError> {
        let min_version = self.state().version;
        if self.awaits_raise() {
            commands.retain(old_leader::precedes_raise);
        } else if (2..STATE_VERSION).contains(&min_version) {
            commands.retain_mut(|command| old_leader::adapt(self.state(), command));
        }
        let Some(leader) = self.leader.as_mut().filter(|_| !commands.is_empty()) else {
            return Ok(());
        };
        let delta = DurationMs(turn.now - std::mem::replace(&mut leader.last_entry, turn.now));
        let at = EntryTimestamp { wall: TimestampMs(turn.wall), delta };
        let data = encode(&Entry { min_version, at, commands });
        secrets::assert_hidden("an entry of the log", &data);
        self.last_id += 1;
        self.after.insert(self.last_id, after);
        self.step(turn, RaftInput::Propose { id: self.last_id, data })
    }

    /// Returns whether a command of the last poll has no reply yet.
    pub(crate) fn is_polling(&self) -> bool {
        self.after.values().any(|after| matches!(after, ProposalContinuation::Poll))
    }

    /// Returns whether the hello of this session is proposed and has no reply yet.
    pub(crate) fn is_opening_session(&self, node: &NodeName, session: u64) -> bool {
        self.after.values().any(|after| {
            matches!(after, ProposalContinuation::Hello { node: sender, hello }
                if sender == node && hello.session_counter == session)
        })
    }

    /// Requests a membership change. The outcome is visible only in the log.
    pub(crate) fn change(
        &mut self,
        turn: &mut StepContext<'_>,
        change: MembershipChange,
    ) -> Result<(), FatalError> {
        self.last_id += 1;
        self.step(turn, RaftInput::ChangeMembership { id: self.last_id, change })
    }

    /// Feeds one input to the real consensus peer and carries out its effects.
    pub(crate) fn step(
        &mut self,
        turn: &mut StepContext<'_>,
        input: RaftInput,
    ) -> Result<(), FatalError> {
        let effects = self.peer.step([input])?;
        self.carry_out(turn, effects)
    }

    /// Advances the Raft clock. A leader whose disk is too slow transfers leadership.
    pub(crate) fn tick(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        self.step(turn, RaftInput::Tick)?;
        if !self.is_held_up(turn.now, SLOW_DISK_THRESHOLD.as_millis() as u64) {
            return Ok(());
        }
        turn.out.hands_over = self.peer.status().role == RaftRole::Leader;
        self.step(turn, RaftInput::TransferLeadership)
    }

    /// Returns whether a disk write has been pending for more than `ms`.
    pub(crate) fn is_held_up(&self, now: u64, ms: u64) -> bool {
        self.writes_since.is_some_and(|since| now - since > ms)
    }

    /// Completes the pending disk write.
    pub(crate) fn write(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let effects = self.peer.flush_writes()?;
        self.writes_since = None;
        self.carry_out(turn, effects)
    }

    /// Runs the first step after a start. A sole member becomes leader immediately.
    pub(crate) fn wake(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let effects = self.peer.step([])?;
        self.carry_out(turn, effects)
    }

    /// Receives a snapshot that this peer requested.
    pub(crate) fn receive(
        &mut self,
        turn: &mut StepContext<'_>,
        mark: &SnapshotMeta,
        bytes: &[u8],
    ) -> Result<(), FatalError> {
        let effects = self.peer.receive_snapshot(mark, bytes)?;
        self.carry_out(turn, effects)
    }

    fn carry_out(
        &mut self,
        turn: &mut StepContext<'_>,
        effects: StepEffects<Vec<ApplyResult>>,
    ) -> Result<(), FatalError> {
        match self.peer.is_writing() {
            true => _ = self.writes_since.get_or_insert(turn.now),
            false => self.writes_since = None,
        }
        turn.out.peers.extend(effects.messages);
        turn.out.fetch = effects.fetch_snapshot.or(turn.out.fetch.take());
        self.lead_or_follow(turn)?;
        for (id, reply) in effects.replies {
            let Some(after) = self.after.remove(&id) else { continue };
            match reply {
                Ok(applied) => self.go_on(turn, after, &applied)?,
                Err(error) => refused(turn, &after, error),
            }
        }
        for (id, read) in effects.reads {
            let Some(question) = self.questions.remove(&id) else { continue };
            match (question, read) {
                (ReadContinuation::User { user, number, known }, Ok(_)) => {
                    turn.out.reads.push((known, self.index()));
                    turn.out.users.push(UserResponse { user, number, said: UserResult::Done });
                }
                (ReadContinuation::Lead { term }, Ok(_)) => {
                    let status = self.peer.status();
                    if status.role == RaftRole::Leader && status.term == term {
                        self.leader = Some(SimLeader::new(term, turn.now));
                    }
                }
                (ReadContinuation::Beat { node, session, sent }, Ok(_)) => {
                    self.confirm(turn, node, session, sent);
                }
                (ReadContinuation::Secrets { node, worker }, Ok(_)) => {
                    turn.out.given.push(SecretsDelivery::new(self.view(), node, worker));
                }
                (ReadContinuation::Lead { .. }, Err(_)) => self.asked = 0,
                (
                    ReadContinuation::User { .. }
                    | ReadContinuation::Beat { .. }
                    | ReadContinuation::Secrets { .. },
                    Err(_),
                ) => {}
            }
        }
        Ok(())
    }

    /// Tracks role changes. A new leader first issues a read to confirm that it has applied all
    /// committed entries; a deposed leader drops its leader state.
    fn lead_or_follow(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let status = self.peer.status();
        self.leader.take_if(|leader| status.role != RaftRole::Leader || leader.term != status.term);
        if status.role != RaftRole::Leader || self.leader.is_some() || self.asked == status.term {
            return Ok(());
        }
        self.asked = status.term;
        self.last_id += 1;
        self.questions.insert(self.last_id, ReadContinuation::Lead { term: status.term });
        self.step(turn, RaftInput::Read { id: self.last_id })
    }

    fn go_on(
        &mut self,
        turn: &mut StepContext<'_>,
        after: ProposalContinuation,
        applied: &[ApplyResult],
    ) -> Result<(), FatalError> {
        match after {
            ProposalContinuation::Nothing | ProposalContinuation::Poll => Ok(()),
            ProposalContinuation::Hello { node, hello } => {
                let is_welcome = applied.iter().all(|one| one.outcome.is_ok());
                if is_welcome { self.welcome(turn, node, *hello) } else { Ok(()) }
            }
            ProposalContinuation::Report { node, finished } => {
                let view = self.view();
                let mut commands = Vec::new();
                if let Some(leader) = &self.leader {
                    let released = |key| gang_release_commands(&leader.live, &view.state, key);
                    commands.extend(finished.iter().flat_map(released));
                }
                self.propose(turn, commands, ProposalContinuation::Nothing)?;
                self.tell_orphans(turn, &node)
            }
            ProposalContinuation::Seal { node, life, worker, last } => {
                self.say_sealed(turn, node, life, worker, last);
                Ok(())
            }
            ProposalContinuation::User { user, number } => {
                let said = match applied.first().map(|one| &one.outcome) {
                    Some(Ok(CommandReply::Run { name, .. })) => UserResult::Run(name.clone()),
                    Some(Ok(_)) => UserResult::Done,
                    Some(Err(_)) | None => UserResult::Refused,
                };
                turn.out.users.push(UserResponse { user, number, said });
                Ok(())
            }
        }
    }
}

/// Handles a proposal that failed without a reply. Its outcome is unknown, so the requester has to
/// retry.
fn refused(turn: &mut StepContext<'_>, after: &ProposalContinuation, error: ProposeError) {
    if let (ProposalContinuation::User { user, number }, ProposeError::NotLeader { hint }) =
        (after, &error)
    {
        let (user, number, said) = (*user, *number, UserResult::Elsewhere(*hint));
        turn.out.users.push(UserResponse { user, number, said });
    }
    turn.out.refused.push(error);
}
