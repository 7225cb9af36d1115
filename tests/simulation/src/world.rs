//! The simulated world: virtual time and the event loop.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_consensus::{MembershipChange, PeerId, RaftInput, SnapshotMeta};
use runyard_state::entity::{Run, RunState, TokenKind};
use runyard_state::{ArchiveRuns, Command, CreateToken, JoinNode, SetVersion, State};
use runyard_types::{Digest, NodeName, ProjectName, WorkerKey};

use crate::agent::{HostEvent, SimAgent};
use crate::client::{CLIENT_USER, ClientView, SimClients};
use crate::clock::SimClock;
use crate::coordinator_host::CoordinatorHost;
use crate::fault_kind::{FaultKind, FaultKinds};
use crate::gateway::SimGateway;
use crate::history::AppliedHistory;
use crate::network::{FAULT_MS_MIN, NetworkConditions, SimEndpoint, SimNetwork};
use crate::raft_invariants::RaftInvariants;
use crate::random::SimRng;
use crate::releases::pipelines::TeamHabits;
use crate::releases::repository::SimRepository;
use crate::replace::{PeerReplacement, check_strangers};
use crate::server::{self, ProposalContinuation, SimServer};
use crate::summary::{InvariantViolation, SimOptions, SimSummary};
use crate::wire::{ToAgent, ToPeer, UserResponse};
use crate::{admin_actions, invariants, researchers, secrets, traffic};

/// Each host's name and number of GPUs.
const HOSTS: [(&str, u32); 5] = [("n1", 2), ("n2", 2), ("n3", 2), ("n4", 1), ("n5", 0)];
/// Hosts that run a gateway, in histories that serve models.
const GATEWAYS: [&str; 2] = ["n1", "n5"];
/// All work must finish within this time after the last fault.
const BOUND_MS: u64 = 4 * 3_600_000;
/// A leader with a stalled disk must be replaced within this time, even in the worst network
/// conditions.
const HELD_UP_MAX_MS: u64 = 100_000;
/// Steps between full invariant checks.
const FULL_CHECK: u64 = 1_000;
/// Steps between scans of all files for secrets. Log entries and snapshots are scanned when they
/// are created.
const DISK_CHECK: u64 = 5_000;

#[derive(Debug, Clone)]
pub(crate) enum SimEvent {
    ToPeer(usize, ToPeer),
    /// A message to an agent from the coordinator with this index.
    ToAgent(usize, NodeName, ToAgent),
    ToUser(UserResponse),
    /// A host-local event, for the given agent incarnation.
    Local(NodeName, u64, HostEvent),
    /// Timers of a coordinator's consensus (`Tick`) and reconcilers (`Reconcile`), for the given
    /// incarnation.
    Tick(usize, u64),
    Reconcile(usize, u64),
    /// The coordinator is due to notify its peers of the commit index.
    Tell(usize, u64),
    /// A coordinator's snapshot download completes or fails.
    Fetched {
        to: usize,
        life: u64,
        from: PeerId,
        mark: SnapshotMeta,
    },
    /// A coordinator learns the outcome of a snapshot that it offered.
    Sent {
        from: usize,
        life: u64,
        to: PeerId,
        arrived: bool,
    },
    Archive(usize, u64, ArchiveRuns),
    /// A coordinator's pending disk write completes (`Written`), or its disk returns to normal
    /// speed (`Fast`).
    Written(usize, u64),
    Fast(usize),
    /// A coordinator's disk has free space again.
    Room(usize),
    PeerUp(usize),
    AgentTick(NodeName),
    AgentUp(NodeName),
    Client,
    People,
    Research,
    Traffic,
    Operate,
    Fault,
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) options: SimOptions,
    pub(crate) now: u64,
    step: u64,
    order: u64,
    pub(crate) queue: BTreeMap<(u64, u64), SimEvent>,
    pub(crate) random: SimRng,
    /// The RNG of the operators who serve models and manage secrets, if this history has them.
    pub(crate) people: Option<SimRng>,
    /// The RNG of the researchers who run sweeps and share GPUs, if this history has them.
    pub(crate) researchers: Option<SimRng>,
    /// The RNG of the workload that captures traffic, if this history has it.
    pub(crate) traffic: Option<SimRng>,
    pub(crate) repository: SimRepository,
    pub(crate) network: SimNetwork,
    pub(crate) seats: Vec<CoordinatorHost>,
    /// The cluster's generation; raised by each recovery.
    pub(crate) generation: u64,
    /// The generation of the last re-bootstrap, or 0 if there was none.
    pub(crate) anew: u64,
    /// The initial members at the last bootstrap.
    pub(crate) founders: Vec<PeerId>,
    /// The last saved backup of the state, with its log index.
    pub(crate) backup: Option<(u64, State)>,
    /// Interval between consensus ticks.
    pub(crate) tick_ms: u64,
    pub(crate) laws: RaftInvariants,
    /// The membership change in progress.
    pub(crate) goal: Option<MembershipChange>,
    pub(crate) replacing: Option<PeerReplacement>,
    pub(crate) history: AppliedHistory,
    pub(crate) hosts: BTreeMap<NodeName, SimAgent>,
    /// Paused hosts, each with the time at which it resumes.
    pub(crate) paused: BTreeMap<NodeName, u64>,
    pub(crate) client: SimClients,
    pub(crate) started: BTreeMap<WorkerKey, u64>,
    pub(crate) faults: bool,
    pub(crate) summary: SimSummary,
}

/// Simulates one history.
///
/// # Errors
/// Returns the first invariant violation, with the seed that replays it.
pub fn run(options: SimOptions) -> Result<SimSummary, InvariantViolation> {
    let mut world = World::new(options);
    // Report failed assertions in product code as violations too.
    let played = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.play()));
    let what = match played {
        Ok(Ok(())) => return Ok(world.summary),
        Ok(Err(what)) => what,
        Err(panic) => match panic.downcast::<String>() {
            Ok(said) => format!("panic: {said}"),
            Err(panic) => format!("panic: {}", panic.downcast_ref::<&str>().unwrap_or(&"?")),
        },
    };
    Err(InvariantViolation { options, step: world.step, at_ms: world.now, what })
}

impl World {
    fn new(options: SimOptions) -> Self {
        let mut random = SimRng::new(options.seed);
        let mut weather = NetworkConditions::draw(&mut random);
        let mut people = admin_actions::draw(options.seed);
        let mut traffic = traffic::draw(options.seed);
        // The release rules concern sequences of releases, which need time between the faults.
        let is_moderate = people.as_mut().or(traffic.as_mut()).is_some_and(|own| own.chance(800));
        if is_moderate {
            weather = weather.moderated();
        }
        weather.fault_ms = options.fault_ms.unwrap_or(weather.fault_ms).max(FAULT_MS_MIN);
        let network = SimNetwork::new(weather);
        let peers = *random.pick(&[1, 3, 3, 3, 5]).unwrap_or(&3);
        // Some histories include an upgrade; the others run only the newest binary.
        let is_next = random.chance(600);
        // An upgrade from version 4 also starts the release rules.
        let old_version = if random.chance(500) { 4 } else { runyard_state::STATE_VERSION - 1 };
        let seats: Vec<CoordinatorHost> = (1..=peers)
            .map(|id| CoordinatorHost::new(PeerId(id), is_next, old_version, &mut random))
            .collect();
        let hosts = HOSTS.iter().map(|(name, devices)| {
            let name = NodeName::new(name).expect("our own names are valid");
            (
                name.clone(),
                SimAgent::new(name, *devices, SimClock::draw(&mut random), 0..seats.len()),
            )
        });
        let mut hosts: BTreeMap<NodeName, SimAgent> = hosts.collect();
        let habits = people
            .as_mut()
            .map(|people| TeamHabits::draw(people, options.seed))
            .unwrap_or_default();
        for host in hosts.values_mut().filter(|_| people.is_some() || traffic.is_some()) {
            host.gateway = GATEWAYS.contains(&host.name.as_str()).then(SimGateway::default);
        }
        let tick_ms = *random.pick(&[50, 250, 500, 500, 500]).unwrap_or(&500);
        Self {
            options,
            now: 0,
            step: 0,
            order: 0,
            queue: BTreeMap::new(),
            network,
            random,
            researchers: researchers::draw(options.seed).filter(|_| people.is_none()),
            people,
            traffic,
            repository: SimRepository::new(habits),
            founders: seats.iter().map(|seat| seat.id).collect(),
            seats,
            generation: 1,
            anew: 0,
            backup: None,
            tick_ms: if is_moderate { 500 } else { tick_ms },
            laws: RaftInvariants::default(),
            goal: None,
            replacing: None,
            history: AppliedHistory::default(),
            hosts,
            paused: BTreeMap::new(),
            client: SimClients::default(),
            started: BTreeMap::new(),
            faults: true,
            summary: SimSummary { peers, ..SimSummary::default() },
        }
    }

    fn play(&mut self) -> Result<(), String> {
        let voters = self.founders.clone();
        for peer in 0..self.seats.len() {
            let seat = &self.seats[peer];
            server::found(&seat.disk, seat.id, &voters)
                .map_err(|error| format!("the group is not founded: {error}"))?;
            self.server_up(peer)?;
        }
        while !self.seats.iter().any(leads) {
            self.next()?;
        }
        self.join_hosts()?;
        for name in self.hosts.keys().cloned().collect::<Vec<_>>() {
            self.after(1, SimEvent::AgentUp(name.clone()));
            self.after(500, SimEvent::AgentTick(name));
        }
        self.after(200, SimEvent::Client);
        self.after(5_000, SimEvent::Fault);
        self.after(10_000, SimEvent::Operate);
        if self.people.is_some() {
            self.after(100, SimEvent::People);
        }
        if self.researchers.is_some() {
            self.after(100, SimEvent::Research);
        }
        if self.traffic.is_some() {
            self.after(100, SimEvent::Traffic);
        }
        while self.step < self.options.steps {
            self.next()?;
        }
        self.heal();
        let healed = self.now;
        loop {
            self.next()?;
            if self.step.is_multiple_of(50) {
                let Some(unrest) = self.unrest() else { break };
                if self.now > healed + BOUND_MS {
                    let stand = |seat: &CoordinatorHost| Some(seat.server.as_ref()?.peer.status());
                    let peers: Vec<_> = self.seats.iter().filter_map(stand).collect();
                    return Err(format!(
                        "no rest {BOUND_MS} ms after the last fault: {unrest}; the coordinators: {peers:?}"
                    ));
                }
            }
        }
        self.check_all()?;
        self.check_secrets()?;
        self.summary.steps = self.step;
        self.summary.simulated_ms = self.now;
        self.summary.converged_ms = self.now - healed;
        self.summary.processes = self.started.len() as u64;
        self.summary.elections = self.laws.elections();
        self.summary.disturbed = self.network.disturbed;
        self.summary.state = Digest::of(&runyard_types::encode(self.history.state())).short();
        Ok(())
    }

    /// Returns why the world is not yet quiescent, or `None` if it is.
    fn unrest(&self) -> Option<String> {
        if !self.client.is_idle() {
            return Some("a user waits for an answer".into());
        }
        if !self.seats.iter().any(leads) {
            return Some("nobody leads".into());
        }
        if self.history.state().version < runyard_state::STATE_VERSION {
            return Some("the state is not raised".into());
        }
        if let Some(goal) = self.goal {
            return Some(format!("the group does not agree on {goal:?}"));
        }
        if let Some(replacing) = self.replacing {
            return Some(format!("a coordinator waits for its successor: {replacing:?}"));
        }
        for seat in self.seats.iter().filter(|seat| !seat.is_gone) {
            let at = seat.server.as_ref().map(SimServer::index);
            if at != Some(self.history.index()) {
                return Some(format!(
                    "coordinator {} is at {at:?}, not {}",
                    seat.id,
                    self.history.index()
                ));
            }
        }
        invariants::unrest(self.history.state(), &self.hosts)
    }

    fn join_hosts(&mut self) -> Result<(), String> {
        let (version, principal) = (self.seats[0].knows(), "ops".to_owned());
        let mut commands = vec![Command::SetVersion(SetVersion { version, principal })];
        for name in self.hosts.keys() {
            let hash = Digest::of(name.as_str().as_bytes());
            commands.push(Command::CreateToken(CreateToken {
                id: format!("join-{name}"),
                kind: TokenKind::AgentJoin,
                name: String::new(),
                hash,
                ttl: None,
                principal: "ops".into(),
            }));
            commands.push(Command::JoinNode(JoinNode {
                name: name.clone(),
                fingerprint: hash,
                token: format!("join-{name}"),
                secret_hash: hash,
            }));
        }
        // Retry on the current leader until the commands are applied; they are idempotent.
        while self.history.state().nodes.is_empty() {
            if let Some(peer) = self.seats.iter().position(leads) {
                let commands = commands.clone();
                self.serve(peer, |server, turn| {
                    server.propose(turn, commands, ProposalContinuation::Nothing)
                })?;
            }
            for _ in 0..20 * self.seats.len().pow(2) {
                self.next()?;
            }
        }
        Ok(())
    }

    pub(crate) fn after(&mut self, ms: u64, event: SimEvent) {
        self.order += 1;
        self.queue.insert((self.now + ms, self.order), event);
    }

    /// Returns the time until which the event's recipient is paused. Its events are delayed but
    /// keep their order.
    fn paused_until(&self, event: &SimEvent) -> u64 {
        match event {
            SimEvent::ToPeer(peer, _)
            | SimEvent::Tick(peer, _)
            | SimEvent::Tell(peer, _)
            | SimEvent::Reconcile(peer, _)
            | SimEvent::Fetched { to: peer, .. }
            | SimEvent::Sent { from: peer, .. }
            | SimEvent::Written(peer, _)
            | SimEvent::Archive(peer, ..) => self.seats[*peer].paused_until,
            SimEvent::ToAgent(_, name, _)
            | SimEvent::AgentTick(name)
            | SimEvent::Local(name, ..) => self.paused.get(name).copied().unwrap_or(0),
            SimEvent::ToUser(_)
            | SimEvent::Fast(_)
            | SimEvent::Room(_)
            | SimEvent::PeerUp(_)
            | SimEvent::AgentUp(_)
            | SimEvent::Client
            | SimEvent::People
            | SimEvent::Research
            | SimEvent::Traffic
            | SimEvent::Operate
            | SimEvent::Fault => 0,
        }
    }

    fn next(&mut self) -> Result<(), String> {
        let Some(((at, _), event)) = self.queue.pop_first() else {
            return Err("nothing is left to happen".into());
        };
        self.now = at;
        let paused_until = self.paused_until(&event);
        if paused_until > at {
            self.after(paused_until - at, event);
            return Ok(());
        }
        self.step += 1;
        if self.options.trace {
            trace(self.now, &event);
        }
        self.happen(event)?;
        if self.step.is_multiple_of(FULL_CHECK) {
            self.check_all()?;
        }
        if self.step.is_multiple_of(DISK_CHECK) {
            self.check_secrets()?;
        }
        Ok(())
    }

    fn happen(&mut self, event: SimEvent) -> Result<(), String> {
        match event {
            SimEvent::ToPeer(to, message) => {
                self.serve(to, |server, turn| server.take(turn, message))
            }
            SimEvent::ToAgent(from, to, message) => {
                self.host(&to, |host, _, random| host.take(from, message, random))
            }
            SimEvent::ToUser(answer) => {
                self.client.hear(answer);
                Ok(())
            }
            SimEvent::Local(name, life, local) => {
                let is_shims = matches!(local, HostEvent::End { .. } | HostEvent::Look(_));
                let lasts = is_shims || self.hosts[&name].life == life;
                match lasts {
                    true => self.host(&name, |host, now, random| host.local(local, now, random)),
                    false => Ok(()),
                }
            }
            SimEvent::Tick(peer, life) => self.tick(peer, life),
            SimEvent::Reconcile(peer, life) if self.is_life(peer, life) => {
                let wait = self.random.between(5, 600);
                self.after(wait, SimEvent::Reconcile(peer, life));
                self.serve(peer, SimServer::reconcile)
            }
            SimEvent::Tell(peer, life) if self.is_life(peer, life) => {
                self.seats[peer].is_telling = false;
                self.serve(peer, |server, turn| server.step(turn, RaftInput::NotifyCommit))
            }
            SimEvent::Fetched { to, life, from, mark } if self.is_life(to, life) => {
                self.fetched(to, from, &mark)
            }
            SimEvent::Sent { from, life, to, arrived } if self.is_life(from, life) => {
                let sent = RaftInput::SnapshotSent { to, arrived };
                self.serve(from, |server, turn| server.step(turn, sent))
            }
            SimEvent::Archive(peer, life, written) if self.is_life(peer, life) => {
                self.serve(peer, |server, turn| server.archive(turn, written))
            }
            SimEvent::Written(peer, life) if self.is_life(peer, life) => {
                self.seats[peer].is_writing = false;
                self.serve(peer, SimServer::write)
            }
            SimEvent::Reconcile(..)
            | SimEvent::Tell(..)
            | SimEvent::Fetched { .. }
            | SimEvent::Sent { .. }
            | SimEvent::Written(..)
            | SimEvent::Archive(..) => Ok(()),
            SimEvent::Fast(peer) => {
                self.seats[peer].slow_ms = None;
                self.serve(peer, |server, turn| {
                    server.peer.set_slow_disk(false);
                    server.write(turn)
                })
            }
            SimEvent::Room(peer) => {
                self.seats[peer].disk.set_capacity(None);
                Ok(())
            }
            SimEvent::PeerUp(peer) => self.server_up(peer),
            SimEvent::AgentTick(name) => {
                self.after(1_000, SimEvent::AgentTick(name.clone()));
                self.let_go_of_orphans(&name)?;
                self.host(&name, |host, now, random| host.tick(now, random))
            }
            SimEvent::AgentUp(name) if !self.hosts[&name].is_up() => {
                self.host(&name, |host, _, random| host.start(random))
            }
            SimEvent::AgentUp(_) => Ok(()),
            SimEvent::Client => {
                self.use_it();
                Ok(())
            }
            SimEvent::People => self.let_people_act(),
            SimEvent::Research => {
                self.let_researchers_act();
                Ok(())
            }
            SimEvent::Traffic => {
                self.let_traffic_flow();
                Ok(())
            }
            SimEvent::Operate => self.operate(),
            SimEvent::Fault => {
                if self.faults {
                    let wait = self.random.between(FAULT_MS_MIN, self.network.weather.fault_ms);
                    self.after(wait, SimEvent::Fault);
                    self.strike()?;
                }
                Ok(())
            }
        }
    }

    fn is_life(&self, peer: usize, life: u64) -> bool {
        self.seats[peer].life == life
    }

    fn tick(&mut self, peer: usize, life: u64) -> Result<(), String> {
        let seat = &mut self.seats[peer];
        if seat.life != life {
            return Ok(());
        }
        if seat.server.as_ref().is_some_and(|server| server.is_alone()) {
            seat.ticks = false;
            return Ok(());
        }
        self.after(self.tick_ms, SimEvent::Tick(peer, life));
        self.serve(peer, SimServer::tick)?;
        self.check_disk(peer)
    }

    /// Checks that a coordinator with a stalled disk does not stay leader for long. Applies only if
    /// the sole fault is one slow disk at a time.
    fn check_disk(&self, peer: usize) -> Result<(), String> {
        let (seat, only) = (&self.seats[peer], FaultKinds::all_but(FaultKind::Slow));
        let can_move = self.options.without == only && self.laws.voters() > 2;
        let now = seat.clock.ticks(self.now);
        let is_stuck = |server: &SimServer| server.is_held_up(now, HELD_UP_MAX_MS);
        match &seat.server {
            Some(server) if can_move && leads(seat) && is_stuck(server) => {
                Err(format!("{} leads, and has waited for its disk for long", seat.id))
            }
            _ => Ok(()),
        }
    }

    fn use_it(&mut self) {
        let wait = self.random.between(50, 2_000);
        self.after(wait, SimEvent::Client);
        let runs = || self.history.state().runs.values();
        let mut live = runs().filter(|run| !run.state.is_final());
        // A full cluster would let few releases through.
        let has_room = match self.people.as_ref().or(self.traffic.as_ref()) {
            Some(_) => live.all(|run| run.principal != CLIENT_USER),
            None => live.count() < LIVE_MAX,
        };
        let has_failed = |run: &&Arc<Run>| run.state.is_final() && run.state != RunState::Succeeded;
        let is_own = |run: &&Arc<Run>| run.project == ProjectName::default_project();
        let sight = ClientView {
            now: self.now,
            peers: self.in_use(),
            known: self.history.index(),
            failed: runs().filter(is_own).find(has_failed).map(|run| run.name.clone()),
            new_work: self.faults && has_room,
        };
        let read = self.random.chance(400).then(|| self.client.read(&sight, &mut self.random));
        let act = self.client.act(sight, &mut self.random);
        for (to, call) in read.into_iter().chain(act) {
            self.send(
                SimEndpoint::USERS,
                SimEndpoint::peer(to),
                SimEvent::ToPeer(to, ToPeer::User(call)),
            );
        }
    }

    /// Checks that every coordinator can decrypt the secrets, and that no disk holds a plaintext
    /// value.
    fn check_secrets(&self) -> Result<(), String> {
        for peer in self.in_use().filter(|_| self.people.is_some()) {
            self.check_opens(peer)?;
            secrets::check_disk(&self.seats[peer].disk)?;
        }
        Ok(())
    }

    fn check_all(&self) -> Result<(), String> {
        for seat in &self.seats {
            if let Some(server) = &seat.server {
                self.history.check_state(seat.id, server.index(), server.state())?;
            }
        }
        check_strangers(self.history.state())?;
        let (state, ended) = (self.history.state(), &self.history.ended);
        invariants::check_all(state, &self.hosts, &self.client.acknowledged, ended)
    }
}

/// Maximum number of concurrent active runs.
const LIVE_MAX: usize = 8;

pub(crate) fn leads(seat: &CoordinatorHost) -> bool {
    seat.server.as_ref().is_some_and(|server| server.leader.is_some())
}

#[expect(clippy::print_stderr, reason = "a trace is asked for by hand")]
pub(crate) fn trace(now: u64, what: &impl std::fmt::Debug) {
    let text: String = format!("{what:?}").chars().take(400).collect();
    eprintln!("{now:>9} {text}");
}
