//! A simulated agent: the real agent core, with effects that take simulated time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use runyard_agent_core::{
    AgentCore, CoreEffect, CoreInput, DecodedDesiredSet, DesiredSet, RecoveredStep,
    RecoveredWorker, ReportedPhase,
};
use runyard_proto::agent::{DesiredWorker, Report, SealRequest, WorkerSpec};
use runyard_types::{Cause, NodeName, Outcome, WorkerKey};

use crate::clock::SimClock;
use crate::gateway::SimGateway;
use crate::node::{HostDisk, ProcessExit, SimProcess, SimWorkerDir};
use crate::random::SimRng;
use crate::releases::pipelines::TRAIN;
use crate::reports::outputs;
use crate::trial::{SimTraining, TRIAL_MS_MAX};
use crate::wire::{ToAgent, ToServer};

/// Grace period between SIGTERM and SIGKILL.
const GRACE_MS: u64 = 10_000;
/// A worker asked to stop must be gone this many seconds after its grace period.
const STOP_SLACK_SECS: u64 = 3;
/// Workers that run these commands usually finish almost immediately.
const SHORT: [&str; 2] = ["true", TRAIN];
/// The port on which replicas listen.
const PORT: u16 = 8_000;
/// Seconds of coordinator silence after which the agent fails over.
const SILENT_MAX: u32 = 8;

/// A delayed event that is local to the host.
#[derive(Debug, Clone)]
pub(crate) enum HostEvent {
    Input(CoreInput),
    Spawn(WorkerKey),
    /// A worker's process exits. Survives an agent crash.
    End {
        key: WorkerKey,
        stopped: bool,
    },
    /// A heartbeat is due.
    Beat,
    /// The shim of an exclusive stage receives a new lease deadline.
    Hold(WorkerKey, u64),
    /// The shim checks its lease deadline. Survives an agent crash.
    Look(WorkerKey),
}

/// The effects of one agent step, for the simulation to carry out.
#[derive(Debug, Default)]
pub(crate) struct AgentOutput {
    pub(crate) later: Vec<(u64, HostEvent)>,
    pub(crate) send: Vec<ToServer>,
    /// Workers that were started (`started`) and asked to stop (`stopped`), for the invariant
    /// checks.
    pub(crate) started: Vec<WorkerKey>,
    pub(crate) stopped: Vec<WorkerKey>,
    /// Number of exclusive stages that stopped because their lease expired.
    pub(crate) expired: u64,
    /// Workers still running although their tombstone is older than their grace period.
    pub(crate) overdue: Vec<WorkerKey>,
}

/// A host and its agent.
#[derive(Debug)]
pub(crate) struct SimAgent {
    pub(crate) name: NodeName,
    pub(crate) devices: u32,
    clock: SimClock,
    /// The current coordinator, one of `servers`.
    pub(crate) server: usize,
    pub(crate) servers: Range<usize>,
    /// Seconds since the last message from the current coordinator.
    silent: u32,
    /// Whether the agent was redirected since its last tick.
    is_redirected: bool,
    pub(crate) disk: HostDisk,
    /// Every process that ever ran on this host.
    pub(crate) processes: BTreeMap<WorkerKey, SimProcess>,
    /// The agent's incarnation number. Events scheduled by an earlier incarnation are dropped.
    pub(crate) life: u64,
    pub(crate) gateway: Option<SimGateway>,
    /// The host's wall clock at its last tick.
    pub(crate) wall_ms: u64,
    memory: Option<AgentVolatileState>,
}

#[derive(Debug)]
struct AgentVolatileState {
    core: AgentCore,
    /// The offset up to which each log is known to be sealed.
    sealed: BTreeMap<WorkerKey, u64>,
    closing: BTreeSet<WorkerKey>,
    /// Lease deadlines of exclusive workers.
    until: BTreeMap<WorkerKey, u64>,
    /// Workers that the cluster does not list.
    orphans: Vec<WorkerKey>,
    /// Worker specs received from the cluster.
    told: BTreeMap<WorkerKey, Arc<DesiredWorker>>,
    /// Running workers that were asked to stop, with the seconds they have left.
    doomed: BTreeMap<WorkerKey, u64>,
    /// Reasons why workers could not resume from a checkpoint.
    lost: BTreeMap<WorkerKey, String>,
}

impl SimAgent {
    /// Creates a stopped agent. `servers` is the range of existing coordinators.
    pub(crate) fn new(
        name: NodeName,
        devices: u32,
        clock: SimClock,
        servers: Range<usize>,
    ) -> Self {
        Self {
            name,
            devices,
            clock,
            server: 0,
            servers,
            silent: 0,
            is_redirected: false,
            disk: HostDisk::default(),
            processes: BTreeMap::new(),
            life: 0,
            gateway: None,
            wall_ms: clock.wall(0),
            memory: None,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.memory.is_some()
    }

    /// Starts the agent: recovers existing workers and opens a session.
    pub(crate) fn start(&mut self, random: &mut SimRng) -> AgentOutput {
        let mut wishes = AgentOutput::default();
        self.life += 1;
        self.memory = Some(AgentVolatileState {
            core: AgentCore::new(self.disk.seen),
            sealed: BTreeMap::new(),
            closing: BTreeSet::new(),
            until: BTreeMap::new(),
            orphans: Vec::new(),
            told: BTreeMap::new(),
            doomed: BTreeMap::new(),
            lost: BTreeMap::new(),
        });
        // A worker that was prepared but never started is prepared again if it is still desired.
        let ran = |key: &WorkerKey| self.processes.get(key).is_some_and(|process| !process.wiped);
        self.disk.folders.retain(|key, _| ran(key));
        let found = self.disk.folders.iter().map(|(key, folder)| {
            let step = match (self.processes[key].alive, folder.published) {
                (true, _) => RecoveredStep::Running,
                (false, true) => RecoveredStep::Finished(Outcome::Succeeded),
                (false, false) => RecoveredStep::Ended,
            };
            RecoveredWorker { key: key.clone(), step }
        });
        let found = found.collect();
        self.input(CoreInput::Recovered(found), random, &mut wishes);
        self.connect(random, &mut wishes);
        wishes
    }

    /// Crashes the agent; its workers keep running.
    pub(crate) fn crash(&mut self) {
        self.memory = None;
        self.gateway.iter_mut().for_each(|gateway| gateway.routes.clear());
        self.life += 1;
    }

    /// Cuts the host's power, killing the agent and all workers.
    pub(crate) fn power_cut(&mut self, now: u64) {
        self.crash();
        for process in self.processes.values_mut().filter(|process| process.alive) {
            (process.alive, process.end, process.ended_at) = (false, ProcessExit::PowerCut, now);
        }
    }

    /// Deletes the workers' directories, including the unsealed parts of their logs.
    pub(crate) fn wipe(&mut self) {
        for key in std::mem::take(&mut self.disk.folders).into_keys() {
            if let Some(process) = self.processes.get_mut(&key) {
                process.wiped = true;
            }
        }
    }

    fn connect(&mut self, random: &mut SimRng, wishes: &mut AgentOutput) {
        self.disk.session += 1;
        self.input(CoreInput::Connected, random, wishes);
        wishes.send.push(ToServer::Hello(Box::new(self.hello())));
    }

    /// Returns the agent core, if the agent is running.
    pub(crate) fn core(&self) -> Option<&AgentCore> {
        self.memory.as_ref().map(|memory| &memory.core)
    }

    /// Returns why a worker could not resume from a checkpoint; normally empty.
    pub(crate) fn lost_checkpoint(&self, key: &WorkerKey) -> String {
        let lost = self.memory.as_ref().and_then(|memory| memory.lost.get(key));
        lost.cloned().unwrap_or_default()
    }

    /// Returns the spec that the cluster sent for a worker.
    fn spec(&self, key: &WorkerKey) -> Option<&WorkerSpec> {
        self.memory.as_ref()?.told.get(key)?.spec.as_ref()
    }

    /// Records stop deadlines for the running workers that have a tombstone in `set`.
    fn note_doomed(&mut self, set: &DesiredSet) {
        let Some(memory) = &mut self.memory else { return };
        let runs = |key: &WorkerKey| self.processes.get(key).is_some_and(|process| process.alive);
        for stop in set.tombstones.iter().filter(|stop| runs(&stop.key)) {
            let seconds = stop.grace_ms.div_ceil(1_000) + STOP_SLACK_SECS;
            let left = memory.doomed.entry(stop.key.clone()).or_insert(seconds);
            *left = seconds.min(*left);
        }
    }

    pub(crate) fn take(
        &mut self,
        from: usize,
        message: ToAgent,
        random: &mut SimRng,
    ) -> AgentOutput {
        let mut wishes = AgentOutput::default();
        let Some(memory) = &mut self.memory else { return wishes };
        if from == self.server && !matches!(message, ToAgent::Elsewhere(_)) {
            self.silent = 0;
        }
        match message {
            ToAgent::Elsewhere(_) | ToAgent::Reconnect if from != self.server => {}
            ToAgent::Elsewhere(Some(peer)) if !self.is_redirected => {
                self.is_redirected = true;
                self.server = peer.0 as usize - 1;
                self.connect(random, &mut wishes);
            }
            // There is no leader, or coordinators redirect to each other: try the next one soon.
            ToAgent::Elsewhere(_) => self.silent = self.silent.max(SILENT_MAX - 1),
            ToAgent::Reconnect => self.connect(random, &mut wishes),
            // A session is a stream, so none of its messages arrive after the next session opens.
            ToAgent::Desired(session, _) if session != self.disk.session => {}
            ToAgent::Desired(_, mut set) => {
                let routes = std::mem::take(&mut set.routes);
                let DecodedDesiredSet { set, specs, .. } =
                    runyard_agent_core::parse_desired_set(set);
                if set.version >= memory.core.applied_version() {
                    memory.told.extend(specs);
                    self.note_doomed(&set);
                    if let Some(gateway) = &mut self.gateway {
                        gateway.routes = routes;
                    }
                }
                self.input(CoreInput::Desired(set), random, &mut wishes);
            }
            ToAgent::Confirmed { session, sent } => {
                if session == self.disk.session {
                    self.input(CoreInput::HeartbeatAcked { sent_ms: sent }, random, &mut wishes);
                }
            }
            ToAgent::Sealed { life, .. } if life != self.life => {}
            ToAgent::Sealed { worker, to, complete, .. } => {
                // A re-bootstrapped cluster may report a lower offset than its predecessor.
                memory.sealed.insert(worker.clone(), to);
                if complete && memory.core.status(&worker).is_some() {
                    memory.closing.remove(&worker);
                    self.input(CoreInput::LogSealed { key: worker }, random, &mut wishes);
                }
            }
        }
        wishes
    }

    pub(crate) fn local(&mut self, local: HostEvent, now: u64, random: &mut SimRng) -> AgentOutput {
        let mut wishes = AgentOutput::default();
        match local {
            HostEvent::Input(input) => {
                if let CoreInput::Published { key, outcome: Outcome::Succeeded } = &input
                    && let Some(folder) = self.disk.folders.get_mut(key)
                {
                    folder.published = true;
                }
                self.input(input, random, &mut wishes);
            }
            HostEvent::Spawn(key) => self.spawn(key, now, random, &mut wishes),
            HostEvent::Beat => wishes.send.extend(self.beat(now)),
            HostEvent::Hold(key, until) => self.hold(key, until, now, &mut wishes),
            HostEvent::Look(key) => self.look(&key, now, random, &mut wishes),
            HostEvent::End { key, stopped } => {
                let Some(process) = self.processes.get_mut(&key).filter(|p| p.alive) else {
                    return wishes;
                };
                process.alive = false;
                process.ended_at = now;
                if stopped {
                    process.end = ProcessExit::Stopped;
                }
                self.input(CoreInput::Ended { key }, random, &mut wishes);
            }
        }
        wishes
    }

    fn beat(&self, now: u64) -> Option<ToServer> {
        let beat = ToServer::Beat { session: self.disk.session, sent: self.clock.ticks(now) };
        self.memory.is_some().then_some(beat)
    }

    /// Extends a shim's lease deadline, unless it has already passed.
    fn hold(&mut self, key: WorkerKey, until: u64, now: u64, wishes: &mut AgentOutput) {
        let ticks = self.clock.ticks(now);
        let process = self.processes.get_mut(&key).filter(|process| process.alive);
        if let Some(process) = process.filter(|one| one.until.is_some_and(|at| at > ticks)) {
            process.until = Some(until);
            wishes.later.push((self.clock.until(now, until), HostEvent::Look(key)));
        }
    }

    /// Stops the shim's stage if its lease has expired, immediately if the grace period has passed
    /// too.
    fn look(&mut self, key: &WorkerKey, now: u64, random: &mut SimRng, wishes: &mut AgentOutput) {
        let ticks = self.clock.ticks(now);
        let Some(process) = self.processes.get_mut(key).filter(|process| process.alive) else {
            return;
        };
        let Some(over) = process.until.filter(|at| *at <= ticks).map(|at| ticks - at) else {
            return;
        };
        wishes.expired += u64::from(process.end != ProcessExit::Lease);
        process.end = ProcessExit::Lease;
        let grace = random.below(GRACE_MS + 2_000).saturating_sub(over);
        wishes.later.push((grace, HostEvent::End { key: key.clone(), stopped: false }));
    }

    fn spawn(&mut self, key: WorkerKey, now: u64, random: &mut SimRng, wishes: &mut AgentOutput) {
        let until = self.memory.as_ref().and_then(|memory| memory.until.get(&key)).copied();
        if until.is_some_and(|at| at <= self.clock.ticks(now)) {
            let outcome = failure(Cause::Error, "the lease expired before the stage started");
            return self.input(CoreInput::NotStarted { key, outcome }, random, wishes);
        }
        if let Some(at) = until {
            wishes.later.push((self.clock.until(now, at), HostEvent::Look(key.clone())));
        }
        let end = if random.chance(850) { ProcessExit::Success } else { ProcessExit::Failure };
        let bytes = random.below(4) * 1_000;
        let cut = self.processes.get(&key).is_some_and(|before| before.wiped);
        let spec = self.spec(&key);
        let is_short = spec.is_some_and(|spec| SHORT.contains(&spec.command.as_str()));
        let serves = spec.and_then(|spec| spec.serve.as_ref()).is_some_and(|it| !it.publishes);
        let rule = spec.and_then(|spec| spec.checkpoints.as_ref());
        let training = spec.and_then(SimTraining::of);
        // A trial fails because of its values, and never by chance.
        let (end, longest) = match &training {
            Some(training) if training.inputs.crashes() => (ProcessExit::Failure, TRIAL_MS_MAX),
            Some(_) => (ProcessExit::Success, TRIAL_MS_MAX),
            None => (end, u64::MAX),
        };
        let process = SimProcess {
            alive: true,
            end,
            began_at: now,
            ended_at: 0,
            outputs: spec.map(|spec| outputs(&key, spec)).unwrap_or_default(),
            training,
            saved: Vec::new(),
            keeps: rule.map_or(0, |rule| rule.keep),
            bytes,
            wiped: false,
            cut,
            is_old: false,
            until,
        };
        wishes.started.push(key.clone());
        self.processes.insert(key.clone(), process);
        let after = match random.below(100) {
            0..95 if is_short => random.between(10, 400),
            0..90 => random.between(100, 20_000),
            _ => random.between(100, 300_000),
        };
        // Most replicas run until they are stopped.
        if !serves || end == ProcessExit::Failure {
            wishes
                .later
                .push((after % longest, HostEvent::End { key: key.clone(), stopped: false }));
        }
        self.input(CoreInput::Started { key }, random, wishes);
    }

    fn input(&mut self, input: CoreInput, random: &mut SimRng, wishes: &mut AgentOutput) {
        let Some(memory) = &mut self.memory else { return };
        for effect in memory.core.step(input) {
            self.carry_out(effect, random, wishes);
        }
    }

    fn carry_out(&mut self, effect: CoreEffect, random: &mut SimRng, wishes: &mut AgentOutput) {
        let spec = match &effect {
            CoreEffect::Prepare(key) | CoreEffect::Publish { key, .. } => self.spec(key),
            _ => None,
        };
        let is_short = spec.is_some_and(|spec| SHORT.contains(&spec.command.as_str()));
        let rule = spec.and_then(|spec| spec.checkpoints.as_ref());
        let goes_on = rule.is_some_and(|rule| !rule.step.is_empty());
        let port = if spec.is_some_and(|spec| spec.serve.is_some()) { PORT } else { 0 };
        let has_secrets = spec.is_some_and(|spec| !spec.secrets.is_empty());
        let has_gpus = spec.is_some_and(|spec| !spec.devices.is_empty() && spec.serve.is_none());
        let is_rotten = goes_on && random.chance(100);
        let Some(memory) = &mut self.memory else { return };
        let fails = random.chance(20);
        let mut soon = |from, to, input| {
            wishes.later.push((random.between(from, to), HostEvent::Input(input)));
        };
        match effect {
            CoreEffect::Persist(position) => self.disk.seen = position,
            CoreEffect::Prepare(key) => {
                // A worker of the same name from an earlier cluster generation has left no files
                // here.
                if let Some(before) = self.processes.get_mut(&key).filter(|one| !one.alive) {
                    before.wiped |= before.is_old;
                }
                self.disk.folders.insert(key.clone(), SimWorkerDir::default());
                if is_rotten {
                    let reason = "its checkpoint can't be had".to_owned();
                    memory.lost.insert(key.clone(), reason.clone());
                    let outcome = failure(Cause::Error, &reason);
                    return soon(10, 2_000, CoreInput::NotStarted { key, outcome });
                }
                wishes.send.extend(has_secrets.then(|| ToServer::Secrets(key.clone())));
                soon(10, if is_short { 200 } else { 2_000 }, CoreInput::Prepared { key, port });
            }
            CoreEffect::CancelPrepare(key) => {
                let outcome = Outcome::Ended { cause: Cause::Error, reason: "given up".into() };
                soon(10, 2_000, CoreInput::NotStarted { key, outcome });
            }
            CoreEffect::SendHeartbeat => wishes.later.push((1, HostEvent::Beat)),
            CoreEffect::ExtendLease { key, until_ms } => {
                memory.until.insert(key.clone(), until_ms);
                wishes.later.push((random.between(1, 50), HostEvent::Hold(key, until_ms)));
            }
            CoreEffect::Start(key) if fails => {
                let outcome = Outcome::Ended { cause: Cause::Error, reason: "no memory".into() };
                let input = CoreInput::NotStarted { key, outcome };
                wishes.later.push((5, HostEvent::Input(input)));
            }
            CoreEffect::Start(key) => {
                wishes.later.push((random.between(1, 50), HostEvent::Spawn(key)));
            }
            // A simulated upload has no optional steps.
            CoreEffect::Follow(_) | CoreEffect::ExpeditePublish(_) => {}
            CoreEffect::Orphans(keys) => memory.orphans = keys,
            CoreEffect::Stop { key, grace_ms } => {
                wishes.stopped.push(key.clone());
                let after = random.between(1, grace_ms.max(1));
                wishes.later.push((after, HostEvent::End { key, stopped: true }));
            }
            CoreEffect::Publish { key, stopped } => {
                let outcome = match self.processes.get(&key).map(|process| process.end) {
                    Some(ProcessExit::Success) => Outcome::Succeeded,
                    Some(ProcessExit::Failure) => failure(Cause::Failure, "exit status 1"),
                    Some(ProcessExit::Stopped) if stopped => {
                        failure(Cause::Cancelled, "stopped on request")
                    }
                    // The shim records the stop, but a restarted agent no longer knows who asked for it.
                    Some(ProcessExit::Stopped) => {
                        failure(Cause::Error, "stopped locally on its host")
                    }
                    Some(ProcessExit::Lease) => failure(Cause::Error, "lease expired"),
                    Some(ProcessExit::PowerCut) | None => {
                        failure(Cause::Error, "the host went down")
                    }
                };
                let ended_at = self.processes.get(&key).map_or(0, |process| process.ended_at);
                let upload_ms_max = if has_gpus && ended_at % 10 < 2 { 15_000 } else { 500 };
                soon(5, upload_ms_max, CoreInput::Published { key, outcome });
            }
            CoreEffect::CloseLog(key) | CoreEffect::ResendLog(key) => {
                memory.closing.insert(key);
            }
            CoreEffect::Remove(key) => {
                self.disk.folders.remove(&key);
                memory.sealed.remove(&key);
                memory.told.remove(&key);
                memory.lost.remove(&key);
            }
            CoreEffect::Report { key, status } => {
                let workers = vec![self.report(&key, &status)];
                let report = Report { workers, ..Report::default() };
                wishes.send.push(ToServer::Report(self.disk.session, report));
            }
        }
    }

    /// Runs the agent's once-per-second work: sends a full report and seals pending log data. Fails
    /// over to the next coordinator if the current one is silent.
    pub(crate) fn tick(&mut self, now: u64, random: &mut SimRng) -> AgentOutput {
        self.wall_ms = self.clock.wall(now);
        let mut wishes = AgentOutput::default();
        self.silent += 1;
        self.is_redirected = false;
        self.count_down(&mut wishes);
        for (key, process) in &mut self.processes {
            process.save(key, now, random);
            process.train(now);
        }
        self.gateway.iter_mut().for_each(|gateway| gateway.tick(random));
        if self.silent >= SILENT_MAX && self.memory.is_some() {
            self.silent = 0;
            self.server = next_of(&self.servers, self.server);
            self.connect(random, &mut wishes);
            return wishes;
        }
        let Some(memory) = &self.memory else { return wishes };
        let orphans = memory.orphans.iter().map(ToString::to_string).collect();
        let revisions = self.gateway.as_ref().map(SimGateway::reports).unwrap_or_default();
        let report = Report { workers: self.reports(), revisions, orphans, ..Report::default() };
        wishes.send.push(ToServer::Report(self.disk.session, report));
        for (key, status) in memory.core.workers() {
            let from = memory.sealed.get(key).copied().unwrap_or(0);
            let released = status.phase == ReportedPhase::Released;
            let (to, last) = match self.processes.get(key).filter(|process| !process.wiped) {
                Some(process) if !process.alive => (process.bytes, released),
                Some(process) => (random.between(from, process.bytes.max(from)), false),
                None => (from, memory.closing.contains(key)),
            };
            if to > from || last {
                let request = SealRequest {
                    project: key.attempt.task.project.to_string(),
                    worker: key.to_string(),
                    from,
                    to: to.max(from),
                    last,
                    ..SealRequest::default()
                };
                let (life, worker) = (self.life, key.clone());
                wishes.send.push(ToServer::Seal { life, worker, request });
            }
        }
        wishes.send.extend(self.beat(now));
        wishes
    }

    /// Advances the stop deadlines by one second and reports overdue workers.
    fn count_down(&mut self, wishes: &mut AgentOutput) {
        let Some(memory) = &mut self.memory else { return };
        memory.doomed.retain(|key, seconds| {
            let runs = self.processes.get(key).is_some_and(|process| process.alive);
            *seconds = seconds.saturating_sub(1);
            if runs && *seconds == 0 {
                wishes.overdue.push(key.clone());
            }
            runs && *seconds > 0
        });
    }
}

/// Returns the coordinator to try after `at` fails to respond.
pub(crate) fn next_of(all: &Range<usize>, at: usize) -> usize {
    if all.contains(&(at + 1)) { at + 1 } else { all.start }
}

fn failure(cause: Cause, reason: &str) -> Outcome {
    Outcome::Ended { cause, reason: reason.to_owned() }
}
