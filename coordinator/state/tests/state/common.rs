//! The shared test fixture: an in-memory cluster state with helpers for commands. Invariants are
//! checked after every command.

use std::collections::BTreeMap;

use runyard_pipeline_model::Source;
use runyard_state::entity::{
    Deployment, JoinBinding, Liveness, NodeDevice, OutputRoot, ResolvedInput, ResolvedSource, Run,
    Task, TaskResult, TaskState, TokenKind, WorkerPhase,
};
use runyard_state::{
    ApplyResult, BindToken, CancelRun, Command, CommandError, CommandReply, CreateToken,
    EntryTimestamp, FinishAttempt, IdempotencyKey, JoinNode, LoseAttempt, NodeHello, Placement,
    ReportWorkers, Resolution, ResolveTasks, RetryRun, STATE_VERSION, SealChannel, SealSegment,
    SetLiveness, SetVersion, State, SubmitRun, WorkerPlacement, WorkerStep,
};
use runyard_types::{
    AttemptKey, ByteSize, Cause, CpuMilli, Digest, DurationMs, NodeName, Outcome, ProjectName,
    RunName, StageName, TaskKey, TimestampMs, Uid, WorkerKey, decode, encode,
};

use super::invariants;

/// The wall time at which tests start: 2026-01-01.
pub(crate) const START_MS: u64 = 1_767_225_600_000;

/// A state and the log that produced it.
pub(crate) struct TestEnv {
    pub(crate) state: State,
    pub(crate) index: u64,
    pub(crate) wall: u64,
    log: Vec<(u64, EntryTimestamp, Command)>,
    keys: u128,
}

impl TestEnv {
    pub(crate) fn new() -> Self {
        Self { state: State::default(), index: 0, wall: START_MS, log: Vec::new(), keys: 0 }
    }

    /// Creates a cluster with `nodes` nodes named `n1`, `n2` and so on, each with `devices`
    /// devices.
    pub(crate) fn with_nodes(nodes: u32, devices: u32) -> Self {
        let mut env = Self::new();
        for number in 1..=nodes {
            env.join(&format!("n{number}"), devices);
        }
        env
    }

    /// Applies a command ten milliseconds after the previous one and checks all invariants.
    pub(crate) fn apply(&mut self, command: Command) -> ApplyResult {
        self.apply_after(10, command)
    }

    pub(crate) fn apply_after(&mut self, ms: u64, command: Command) -> ApplyResult {
        self.index += 1;
        self.wall += ms;
        let at = EntryTimestamp { wall: TimestampMs(self.wall), delta: DurationMs(ms) };
        let before = self.state.clone();
        let applied = self.state.apply(self.index, at, command.clone());
        invariants::check(&before, &command, &self.state, &applied, self.index);
        self.log.push((self.index, at, command));
        applied
    }

    pub(crate) fn ok(&mut self, command: Command) -> CommandReply {
        let shown = format!("{command:?}");
        self.apply(command).outcome.unwrap_or_else(|refusal| panic!("{shown}: {refusal}"))
    }

    /// Applies a command that must be rejected, and returns the error message.
    pub(crate) fn refused(&mut self, command: Command) -> String {
        match self.refusal(command) {
            CommandError::Stale { attempt, current } => format!("stale {attempt}, {current}"),
            other => other.to_string(),
        }
    }

    pub(crate) fn refusal(&mut self, command: Command) -> CommandError {
        let shown = format!("{command:?}");
        match self.apply(command).outcome {
            Err(refusal) => refusal,
            Ok(reply) => panic!("{shown} was answered {reply:?}"),
        }
    }

    /// Advances the clock with an empty command, as the leader does when a deadline is due.
    pub(crate) fn pass(&mut self, ms: u64) {
        self.apply_after(ms, Command::Place(Vec::new()));
    }

    /// Raises the state version to the newest one, as `runyard cluster finalize` does.
    pub(crate) fn finalize(&mut self) {
        self.raise_version(STATE_VERSION);
    }

    pub(crate) fn raise_version(&mut self, version: u32) {
        self.ok(Command::SetVersion(SetVersion { version, principal: "ada".into() }));
    }

    /// Simulates a coordinator restart by round-tripping the state through a snapshot.
    pub(crate) fn restart(&mut self) {
        let bytes = encode(&self.state);
        let restored: State = decode("a state", &bytes).expect("a snapshot can be read");
        assert_eq!(restored, self.state, "a snapshot keeps everything");
        assert_eq!(encode(&restored), bytes, "equal states have equal snapshots");
        self.state = restored;
    }

    /// Asserts that replaying the log gives the same state and the same encoding.
    pub(crate) fn check_replay(&self) {
        let mut other = State::default();
        other.limits = self.state.limits.clone();
        for (index, at, command) in &self.log {
            other.apply(*index, *at, command.clone());
        }
        assert_eq!(other, self.state, "the same log gave another state");
        assert_eq!(encode(&other), encode(&self.state));
    }

    /// Asserts that no task is pending, no resource is held and no log is unsealed. Call this at
    /// the end of a test that finishes all its work.
    pub(crate) fn assert_settled(&self) {
        assert!(self.state.queued_tasks.is_empty(), "{:?}", self.state.queued_tasks);
        assert!(self.state.active_tasks.is_empty(), "{:?}", self.state.active_tasks);
        assert!(self.state.resolvable_stages.is_empty(), "{:?}", self.state.resolvable_stages);
        assert!(self.state.unsettled_attempts.is_empty(), "{:?}", self.state.unsettled_attempts);
        for node in self.state.nodes.values() {
            assert!(node.workers.is_empty() && node.used.devices.is_empty(), "{node:?}");
            assert_eq!((node.used.cpu.0, node.used.memory.0), (0, 0), "{}", node.name);
        }
        self.check_replay();
    }

    // Nodes.

    pub(crate) fn join(&mut self, name: &str, devices: u32) {
        self.join_with(name, devices, None);
    }

    /// Joins a node without devices, using a token that carries `binding`.
    pub(crate) fn join_bound(&mut self, name: &str, binding: JoinBinding) {
        self.join_with(name, 0, Some(binding));
    }

    fn join_with(&mut self, name: &str, devices: u32, binding: Option<JoinBinding>) {
        // A node that rejoins needs a new token.
        let mut token = format!("join-{name}");
        while self.state.tokens.contains_key(&token) {
            token.push('x');
        }
        self.ok(Command::CreateToken(CreateToken {
            id: token.clone(),
            kind: TokenKind::AgentJoin,
            name: String::new(),
            hash: Digest::of(token.as_bytes()),
            ttl: Some(DurationMs(60_000)),
            principal: "ops".into(),
        }));
        if let Some(binding) = binding {
            self.ok(Command::BindToken(BindToken { id: token.clone(), binding }));
        }
        self.ok(Command::JoinNode(JoinNode {
            name: node(name),
            fingerprint: Digest::of(name.as_bytes()),
            secret_hash: Digest::of(token.as_bytes()),
            token,
        }));
        self.hello(name, 1, devices);
    }

    pub(crate) fn hello(&mut self, name: &str, session: u64, devices: u32) {
        self.ok(Command::NodeHello(Box::new(hello(name, session, devices))));
    }

    pub(crate) fn liveness(&mut self, name: &str, liveness: Liveness) {
        let node = node(name);
        self.ok(Command::SetLiveness(SetLiveness { node, liveness }));
    }

    pub(crate) fn lose_node(&mut self, name: &str) {
        self.liveness(name, Liveness::Unreachable);
        self.pass(120_000);
        self.liveness(name, Liveness::Lost);
    }

    // Runs.

    pub(crate) fn key(&mut self) -> IdempotencyKey {
        self.keys += 1;
        let key = Uid(ulid(self.wall, self.keys));
        IdempotencyKey { principal: "ann".into(), key, request: Digest::of(b"request") }
    }

    pub(crate) fn submission(&mut self, text: &str) -> SubmitRun {
        SubmitRun {
            project: project(),
            idempotency: self.key(),
            pipeline: runyard_test_state::pipeline(text),
            params: BTreeMap::new(),
            code_root: None,
            files: BTreeMap::new(),
            git: Default::default(),
            param_readers: BTreeMap::new(),
            no_cache: false,
            priority: 0,
            resubmits: None,
            policy: Default::default(),
            pinned: BTreeMap::new(),
            data_trigger: None,
        }
    }

    pub(crate) fn submit(&mut self, text: &str) -> RunName {
        let submission = self.submission(text);
        match self.ok(Command::SubmitRun(Box::new(submission))) {
            CommandReply::Run { name, existed: false, .. } => name,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn cancel(&mut self, run: &str) -> CommandReply {
        self.ok(Command::CancelRun(cancel(run)))
    }

    pub(crate) fn retry(&mut self, run: &str, stage: Option<&str>) -> CommandReply {
        self.ok(Command::RetryRun(retry(run, stage)))
    }

    /// Resolves all resolvable tasks: queues worker tasks, and starts gate and deploy tasks.
    pub(crate) fn resolve(&mut self) {
        let stages: Vec<_> = self.state.resolvable_stages.iter().cloned().collect();
        for (project, run, stage) in stages {
            if self.state.run(&project, &run).and_then(|run| run.awaited_approver(&stage)).is_some()
            {
                continue;
            }

            let waiting = self.state.stage_tasks(&project, &run, &stage);
            let keys: Vec<TaskKey> = waiting
                .filter(|task| task.state == TaskState::Waiting)
                .map(|task| task.key.clone())
                .collect();
            for key in keys {
                let resolution = if self.is_leaders(&key) { begin() } else { self.queued(&key) };
                self.resolve_one(&key, resolution);
            }
        }
    }

    /// Builds the resolution that queues a task. An evaluation task gets the models that it
    /// evaluates as inputs.
    pub(crate) fn queued(&self, key: &TaskKey) -> Resolution {
        Resolution::Queue {
            content_key: None,
            inputs: self.judged(key),
            env: BTreeMap::new(),
            reason: String::new(),
        }
    }

    /// Returns the model inputs of an evaluation task.
    fn judged(&self, key: &TaskKey) -> Vec<ResolvedInput> {
        let run = key.run().and_then(|run| self.state.run(&key.project, run));
        let stage =
            run.and_then(|run| run.pipeline.stage(self.state.tasks[key].stage.as_ref()?.as_str()));
        let evaluates = stage.into_iter().flat_map(|stage| {
            stage.evaluates.iter().filter_map(|name| Some((name, &stage.inputs.get(name)?.source)))
        });
        let input = |(name, source): (&runyard_types::Name, &Source)| {
            let Source::Output { stage, output } = source else { return None };
            let mut from = self.state.stage_tasks(&key.project, key.run()?, stage);
            let root = from.next()?.result.outputs.get(output.as_str())?.root;
            Some(ResolvedInput {
                name: name.to_string(),
                declared_source: source.to_string(),
                source: ResolvedSource::Tree(root),
                workspace_path: None,
                matrix_dir: None,
                warning: None,
                arch: None,
            })
        };
        evaluates.filter_map(input).collect()
    }

    fn is_leaders(&self, key: &TaskKey) -> bool {
        use runyard_pipeline_model::StageKind;
        matches!(self.state.stage_kind_of(key), Some(StageKind::Gate(_) | StageKind::Deploy(_)))
    }

    pub(crate) fn resolve_one(&mut self, key: &TaskKey, resolution: Resolution) {
        self.try_resolve(key, resolution).unwrap_or_else(|refusal| panic!("{key}: {refusal}"));
    }

    pub(crate) fn try_resolve(
        &mut self,
        key: &TaskKey,
        resolution: Resolution,
    ) -> Result<(), CommandError> {
        let items = vec![(key.clone(), resolution)];
        match self.ok(Command::ResolveTasks(ResolveTasks { items })) {
            CommandReply::Items(mut items) => items.remove(0),
            other => panic!("{other:?}"),
        }
    }

    // Attempts.

    /// Places an attempt on `nodes`, using the first free devices of each.
    pub(crate) fn place(&mut self, key: &str, nodes: &[&str]) -> AttemptKey {
        self.try_place(key, nodes).unwrap_or_else(|refusal| panic!("{key}: {refusal}"))
    }

    pub(crate) fn try_place(
        &mut self,
        key: &str,
        nodes: &[&str],
    ) -> Result<AttemptKey, CommandError> {
        let count = self.task(key).resources.gpu.count as usize;
        let free = |name: &&str| {
            let entity = &self.state.nodes[&node(name)];
            let uuids = entity.devices.iter().map(|device| device.uuid.clone());
            uuids.filter(|uuid| !entity.used.devices.contains_key(uuid)).take(count).collect()
        };
        let workers = nodes
            .iter()
            .map(|name| WorkerPlacement { node: node(name), devices: free(name) })
            .collect();
        self.try_placement(Placement { task: task(key), workers, predecessor: None })
    }

    /// Places a prefetched attempt, without devices, behind `before` on the same node.
    pub(crate) fn place_behind(&mut self, key: &str, before: &str) -> AttemptKey {
        self.try_place_behind(key, before).unwrap_or_else(|refusal| panic!("{key}: {refusal}"))
    }

    pub(crate) fn try_place_behind(
        &mut self,
        key: &str,
        before: &str,
    ) -> Result<AttemptKey, CommandError> {
        let before = attempt(before);
        let (_, ahead) = self.state.attempt(&before).expect("an attempt");
        let node = ahead.workers[0].node.clone();
        let workers = vec![WorkerPlacement { node, devices: Vec::new() }];
        self.try_placement(Placement { task: task(key), workers, predecessor: Some(before) })
    }

    pub(crate) fn try_placement(
        &mut self,
        placement: Placement,
    ) -> Result<AttemptKey, CommandError> {
        match self.ok(Command::Place(vec![placement])) {
            CommandReply::Placed(mut items) => items.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Reports a worker's step from the worker's own node.
    pub(crate) fn step(&mut self, worker_key: &str, step: WorkerStep) -> Result<(), CommandError> {
        let (_, known) = self.state.worker(&worker(worker_key)).expect("a worker");
        let node = known.node.clone();
        self.step_from(node.as_str(), worker_key, step)
    }

    pub(crate) fn step_from(
        &mut self,
        from: &str,
        worker_key: &str,
        step: WorkerStep,
    ) -> Result<(), CommandError> {
        let items = vec![(worker(worker_key), step)];
        match self.ok(Command::ReportWorkers(ReportWorkers { node: node(from), items })) {
            CommandReply::Items(mut items) => items.remove(0),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn run_worker(&mut self, key: &str) {
        self.step(key, WorkerStep::Prepared { port: 0 }).expect("prepared");
        self.step(key, WorkerStep::Running { port: 0 }).expect("running");
    }

    pub(crate) fn finish(&mut self, key: &str, outcome: Outcome) {
        self.finish_with(key, outcome, TaskResult::default());
    }

    pub(crate) fn finish_with(&mut self, key: &str, outcome: Outcome, result: TaskResult) {
        let command = self.finishing(key, outcome, result);
        self.ok(command);
    }

    /// Builds the command that finishes an attempt whose workers wrote no logs.
    pub(crate) fn finishing(&self, key: &str, outcome: Outcome, result: TaskResult) -> Command {
        let attempt = attempt(key);
        let workers = self.state.attempt(&attempt).map_or(1, |(_, a)| a.workers.len());
        let log_ends = vec![0; workers];
        let finish = FinishAttempt {
            attempt,
            outcome,
            exit: None,
            decisive_rank: None,
            result,
            log_ends,
            device_usage: Vec::new(),
        };
        Command::FinishAttempt(Box::new(finish))
    }

    pub(crate) fn lose(&mut self, key: &str) {
        let attempt = attempt(key);
        self.ok(Command::LoseAttempt(LoseAttempt { attempt, reason: "its node is lost".into() }));
    }

    /// Releases all of the attempt's workers that are not released yet.
    pub(crate) fn release(&mut self, key: &str) {
        let (_, known) = self.state.attempt(&attempt(key)).expect("an attempt");
        let phases: Vec<_> = known.workers.iter().map(|worker| worker.phase).collect();
        for (rank, phase) in phases.into_iter().enumerate() {
            if phase != WorkerPhase::Released {
                self.step(&format!("{key}:{rank}"), WorkerStep::Released).expect("released");
            }
        }
    }

    /// Completes the attempt's logs at their current offsets.
    pub(crate) fn close_logs(&mut self, key: &str) {
        let (_, known) = self.state.attempt(&attempt(key)).expect("an attempt");
        let ends: Vec<_> =
            known.workers.iter().map(|w| (w.node.clone(), w.log.sealed_to)).collect();
        for (rank, (node, to)) in ends.into_iter().enumerate() {
            let worker = WorkerKey { attempt: attempt(key), rank: rank as u32 };
            self.ok(Command::Seal(SealSegment {
                node,
                worker,
                channel: SealChannel::Log,
                from: to,
                to,
                manifest: None,
                complete: true,
            }));
        }
    }

    /// Runs an attempt of a task on `nodes` from placement to release, and returns its key.
    pub(crate) fn work(&mut self, key: &str, nodes: &[&str], outcome: Outcome) -> String {
        let attempt = self.place(key, nodes).to_string();
        for rank in 0..nodes.len() {
            self.step(&format!("{attempt}:{rank}"), WorkerStep::Prepared { port: 0 }).expect("ok");
        }
        for rank in 0..nodes.len() {
            self.step(&format!("{attempt}:{rank}"), WorkerStep::Running { port: 0 }).expect("ok");
        }
        self.finish_with(&attempt, outcome, leaving(key));
        self.release(&attempt);
        attempt
    }

    /// Starts a placed attempt, then finishes it successfully and releases it.
    pub(crate) fn work_goes_on_from(&mut self, key: &str) {
        self.run_worker(&format!("{key}:0"));
        self.work_goes_on(key);
    }

    /// Finishes a running attempt successfully and releases it.
    pub(crate) fn work_goes_on(&mut self, key: &str) {
        self.finish(key, Outcome::Succeeded);
        self.release(key);
        assert!(self.state.attempt(&attempt(key)).expect("an attempt").1.is_released());
    }

    // Queries.

    pub(crate) fn task(&self, key: &str) -> &Task {
        self.state.tasks.get(&task(key)).unwrap_or_else(|| panic!("there is no task {key}"))
    }

    pub(crate) fn state_of(&self, key: &str) -> &'static str {
        self.task(key).state.as_str()
    }

    pub(crate) fn run(&self, name: &str) -> &Run {
        self.state.run(&project(), &name.parse().expect("a run")).expect("there is such a run")
    }

    pub(crate) fn run_state(&self, name: &str) -> &'static str {
        self.run(name).state.as_str()
    }

    pub(crate) fn deployment(&self) -> &Deployment {
        self.state
            .deployment(&project(), &"digits".parse().expect("a name"))
            .expect("there is a deployment")
    }

    pub(crate) fn champion(&self) -> Option<u64> {
        let model = self.state.model(&project(), &"digits".parse().expect("a name"))?;
        Some(model.aliases.get("champion")?.version)
    }
}

pub(crate) fn project() -> ProjectName {
    ProjectName::default_project()
}

pub(crate) fn node(name: &str) -> NodeName {
    NodeName::new(name).expect("a valid name")
}

pub(crate) fn task(key: &str) -> TaskKey {
    TaskKey::parse(&project(), key).unwrap_or_else(|error| panic!("{key}: {error}"))
}

pub(crate) fn attempt(key: &str) -> AttemptKey {
    AttemptKey::parse(&project(), key).unwrap_or_else(|error| panic!("{key}: {error}"))
}

pub(crate) fn worker(key: &str) -> WorkerKey {
    WorkerKey::parse(&project(), key).unwrap_or_else(|error| panic!("{key}: {error}"))
}

pub(crate) fn stage(name: &str) -> StageName {
    StageName::new(name).expect("a valid name")
}

pub(crate) fn ulid(ms: u64, random: u128) -> ulid::Ulid {
    ulid::Ulid::from_parts(ms, random)
}

pub(crate) fn cancel(run: &str) -> CancelRun {
    let run = run.parse().expect("a run");
    CancelRun { project: project(), run, reason: "enough".into(), principal: "ann".into() }
}

pub(crate) fn retry(run: &str, only: Option<&str>) -> RetryRun {
    let run = run.parse().expect("a run");
    RetryRun { project: project(), run, stage: only.map(stage), principal: "ann".into() }
}

pub(crate) fn queue() -> Resolution {
    Resolution::Queue {
        content_key: None,
        inputs: Vec::new(),
        env: BTreeMap::new(),
        reason: String::new(),
    }
}

pub(crate) fn begin() -> Resolution {
    Resolution::Begin { inputs: Vec::new() }
}

pub(crate) fn failure() -> Outcome {
    Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() }
}

pub(crate) fn error() -> Outcome {
    Outcome::Ended { cause: Cause::Error, reason: "the shim was lost".into() }
}

/// Builds a task result with one output, `model`, whose digest is derived from `key`.
pub(crate) fn leaving(key: &str) -> TaskResult {
    let root = model_root(key);
    let output = OutputRoot { root, kind: "model".into(), bytes: 1, files: 1 };
    TaskResult { outputs: BTreeMap::from([("model".into(), output)]), ..TaskResult::default() }
}

pub(crate) fn model_root(key: &str) -> Digest {
    Digest::of(key.as_bytes())
}

pub(crate) fn hello(name: &str, session: u64, devices: u32) -> NodeHello {
    let device = |index| NodeDevice {
        index,
        uuid: format!("GPU-{name}-{index}"),
        model: "H100".into(),
        memory: ByteSize(80 << 30),
        simulated: true,
        unhealthy: None,
        occupied_by: None,
        warning: None,
        versions: Default::default(),
    };
    NodeHello {
        name: node(name),
        boot_id: "boot".into(),
        session_counter: session,
        version: "0.1.0".into(),
        cpu: CpuMilli(8_000),
        memory: ByteSize(64 << 30),
        devices: (0..devices).map(device).collect(),
        labels: BTreeMap::new(),
        networks: Vec::new(),
        isolation: "process".into(),
        address: "127.0.0.1".into(),
        gateway: String::new(),
        gateway_url: String::new(),
        platform: "linux".into(),
        mounts: Vec::new(),
        container_runtime: String::new(),
        ends_at: None,
        reachability: Default::default(),
        taints: Default::default(),
        supports_prefetch: true,
        health_problem: None,
        workers: Vec::new(),
    }
}
