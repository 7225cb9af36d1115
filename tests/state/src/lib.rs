//! A replicated state for the unit tests of the coordinator's crates, built with the same commands that the product uses.

pub mod deployments;
mod pipelines;

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_state::entity::{
    Model, ModelVersion, NodeDevice, OutputRoot, PullRequestOrigin, ResolvedInput, RevisionSpec,
    Role, Run, RunTrigger, TaskResult, TokenKind, TriggerEvent,
};
use runyard_state::{
    AdvanceRevision, ApplyResult, Command, CommandReply, CreateToken, Deploy, EntryTimestamp,
    FinishAttempt, Grant, IdempotencyKey, JoinNode, NodeHello, Placement, ReportWorkers,
    Resolution, ResolveTasks, RevisionStep, SetUser, State, SubmitRun, WorkerPlacement, WorkerStep,
};
use runyard_types::{
    AttemptKey, ByteSize, CpuMilli, Digest, DurationMs, NodeName, Outcome, ProjectName, Resources,
    TaskKey, TimestampMs, Uid, WorkerKey,
};

pub use self::pipelines::{pipeline, stored_pipeline};

/// 2026-01-01.
const START_MS: u64 = 1_767_225_600_000;

#[derive(Debug, Clone)]
pub struct StateFixture {
    pub state: State,
    /// How far each command advances the wall clock, which stands still by default.
    pub wall_step_ms: u64,
    /// What is added to the wall clock.
    pub wall_offset_ms: u64,
    index: u64,
}

impl Default for StateFixture {
    fn default() -> Self {
        Self::at_version(runyard_state::STATE_VERSION)
    }
}

impl StateFixture {
    /// Returns a fixture whose state has the newest version, as that of a leader which serves.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a fixture that applies commands under the rules of state version `version`.
    pub fn at_version(version: u32) -> Self {
        let mut state = State::default();
        state.version = version;
        Self { state, wall_step_ms: 0, wall_offset_ms: 0, index: 0 }
    }

    pub fn ok(&mut self, command: Command) -> CommandReply {
        self.apply(command).outcome.expect("it is applied")
    }

    pub fn apply(&mut self, command: Command) -> ApplyResult {
        self.apply_after(1, command)
    }

    /// Advances the state's clock by `ms`.
    pub fn pass(&mut self, ms: u64) {
        self.apply_after(ms, Command::Place(Vec::new()));
    }

    fn apply_after(&mut self, ms: u64, command: Command) -> ApplyResult {
        self.index += 1;
        let wall = TimestampMs(START_MS + self.wall_offset_ms + self.index * self.wall_step_ms);
        self.state.apply(self.index, EntryTimestamp { wall, delta: DurationMs(ms) }, command)
    }

    /// Adds a ready node that offers the host paths in `mounts`.
    pub fn node(&mut self, name: &str, mounts: &[&str]) {
        for command in node(name, mounts) {
            self.ok(command);
        }
    }

    pub fn set_agent_version(&mut self, node: &str, version: &str) {
        let name: NodeName = node.parse().expect("a name");
        Arc::make_mut(self.state.nodes.get_mut(&name).expect("a node")).version = version.into();
    }

    /// Gives the node `count` devices, named `n1:0` and so on.
    pub fn devices(&mut self, name: &str, count: u32) {
        self.ok(hello(name.parse().expect("a name"), &[], count));
    }

    pub fn submit(&mut self, text: &str) {
        self.submit_to(&ProjectName::default_project(), text);
    }

    pub fn submit_to(&mut self, project: &ProjectName, text: &str) {
        self.submit_with(text, |run| run.project.clone_from(project));
    }

    pub fn submit_with(&mut self, text: &str, change: impl FnOnce(&mut SubmitRun)) -> CommandReply {
        let key = ulid::Ulid::from_parts(START_MS, u128::from(self.index));
        let mut submission = submission(text, Uid(key));
        if let Command::SubmitRun(run) = &mut submission {
            change(run);
        }
        self.ok(submission)
    }

    /// Turns a submitted run into one for commit `c0ffee` of a fork's pull request.
    pub fn mark_as_fork(&mut self, run: &str) {
        let key = (ProjectName::default_project(), run.parse().expect("a run name"));
        let mut run = Run::clone(self.state.runs.get(&key).expect("it was submitted"));
        let pull = PullRequestOrigin { number: 1, fork: true, ..PullRequestOrigin::default() };
        run.policy.no_promote = Some("the run is for a pull request".into());
        run.policy.trigger = Some(Box::new(RunTrigger {
            repository: "origin".parse().expect("a name"),
            file: "runyard.yaml".into(),
            git_ref: "refs/pull/1/head".into(),
            commit: "c0ffee".into(),
            event: TriggerEvent::PullRequest(pull),
            status_name: "runyard/test".into(),
            withheld_secrets: Default::default(),
            warnings: Vec::new(),
        }));
        self.state.runs.insert_mut(key, Arc::new(run));
    }

    /// Sets the role, in all projects, of the user who submits the runs. The first call also
    /// creates the cluster's admin, `ada`.
    pub fn submitter(&mut self, role: Role, disabled: bool) {
        if self.state.users.is_empty() {
            self.ok(Command::CreateToken(CreateToken {
                id: "first".into(),
                kind: TokenKind::User,
                name: "ada".into(),
                hash: Digest::of(b"first"),
                ttl: None,
                principal: "test".into(),
            }));
        }
        self.ok(Command::SetUser(SetUser {
            name: "ann".into(),
            grant: Some(Grant { project: None, role: Some(role) }),
            disabled: Some(disabled),
            principal: "ada".into(),
        }));
    }

    pub fn queue(&mut self, key: &str, inputs: Vec<ResolvedInput>) {
        self.queue_task(task(key), inputs);
    }

    pub fn queue_task(&mut self, key: TaskKey, inputs: Vec<ResolvedInput>) {
        let resolution = Resolution::Queue {
            content_key: None,
            inputs,
            env: BTreeMap::new(),
            reason: String::new(),
        };
        let items = vec![(key, resolution)];
        let reply = self.ok(Command::ResolveTasks(ResolveTasks { items }));
        assert!(matches!(&reply, CommandReply::Items(items) if items[0].is_ok()), "{reply:?}");
    }

    /// Queues more GPU tasks than one scheduling pass considers: `crowd-1/a[0]` to `[4095]`,
    /// followed by `crowd-1/b[0]` to `[9]`.
    pub fn crowd(&mut self) {
        let axis = |count: u32| format!("{:?}", (0..count).collect::<Vec<_>>());
        let stage = |x, y| {
            format!(
                "{{ run: x, resources: {{ gpu: 1 }}, matrix: {{ axes: {{ x: {}, y: {} }} }} }}",
                axis(x),
                axis(y)
            )
        };
        let (many, few) = (stage(64, 64), stage(10, 1));
        self.submit(&format!("version: 3\nname: crowd\nstages:\n  a: {many}\n  b: {few}\n"));
        for (stage, count) in [("a", 4_096), ("b", 10)] {
            let resolution = Resolution::Queue {
                content_key: None,
                inputs: Vec::new(),
                env: BTreeMap::new(),
                reason: String::new(),
            };
            let key = |index| task(&format!("crowd-1/{stage}[{index}]"));
            let items = (0..count).map(|index| (key(index), resolution.clone())).collect();
            self.ok(Command::ResolveTasks(ResolveTasks { items }));
        }
    }

    pub fn place(&mut self, key: &str, nodes: &[&str]) -> AttemptKey {
        let on = |name: &&str| WorkerPlacement {
            node: name.parse().expect("a name"),
            devices: Vec::new(),
        };
        self.place_workers(key, nodes.iter().map(on).collect())
    }

    /// Places one worker on each of the devices.
    pub fn place_on(&mut self, key: &str, devices: &str) -> AttemptKey {
        let on = |uuid: &str| WorkerPlacement {
            node: uuid.split(':').next().and_then(|name| name.parse().ok()).expect("a name"),
            devices: vec![uuid.to_owned()],
        };
        self.place_workers(key, devices.split(' ').map(on).collect())
    }

    fn place_workers(&mut self, key: &str, workers: Vec<WorkerPlacement>) -> AttemptKey {
        let placement = Placement { task: task(key), workers, predecessor: None };
        match self.ok(Command::Place(vec![placement])) {
            CommandReply::Placed(mut items) => items.remove(0).expect("it has room"),
            other => panic!("{other:?}"),
        }
    }

    /// Records that a live attempt loaded a version of `model` through MLflow.
    pub fn read_version(&mut self, attempt: &AttemptKey, model: &str, number: u64) {
        let read = runyard_state::entity::RegistryRead {
            query: format!(r#"{{"Files":{{"name":"{model}","number":{number}}}}}"#),
            found: vec![format!("{model}@{number}")],
            answer_hash: String::new(),
            version: Some((model.parse().expect("a name"), number)),
        };
        let action = runyard_state::RegistryAction::Read(read);
        let command = runyard_state::RecordRegistryUse { attempt: attempt.clone(), action };
        self.ok(Command::RecordRegistryUse(Box::new(command)));
    }

    /// Queues, places and successfully finishes a task that produces `output`.
    pub fn work(&mut self, key: &str, node: &str, output: &str) {
        self.queue(key, Vec::new());
        let attempt = self.place(key, &[node]);
        let root = OutputRoot {
            root: Digest::of(key.as_bytes()),
            kind: "data".into(),
            bytes: 1,
            files: 1,
        };
        let outputs = BTreeMap::from([(output.to_owned(), root)]);
        let result = TaskResult { outputs, ..TaskResult::default() };
        self.finish(attempt, Outcome::Succeeded, 0, result);
    }

    /// Finishes an attempt with the worker `rank` deciding its outcome, and releases all its
    /// workers.
    pub fn finish(&mut self, attempt: AttemptKey, outcome: Outcome, rank: u32, result: TaskResult) {
        let (_, known) = self.state.attempt(&attempt).expect("it was placed");
        let nodes: Vec<NodeName> = known.workers.iter().map(|worker| worker.node.clone()).collect();
        self.ok(Command::FinishAttempt(Box::new(FinishAttempt {
            attempt: attempt.clone(),
            outcome,
            exit: None,
            decisive_rank: Some(rank),
            result,
            log_ends: vec![0; nodes.len()],
            device_usage: Vec::new(),
        })));
        for (node, rank) in nodes.into_iter().zip(0..) {
            let items = vec![(WorkerKey { attempt: attempt.clone(), rank }, WorkerStep::Released)];
            self.ok(Command::ReportWorkers(ReportWorkers { node, items }));
        }
    }
}

/// Returns the commands that create a ready node offering the host paths in `mounts`.
pub fn node(name: &str, mounts: &[&str]) -> [Command; 3] {
    let (token, secret) = (format!("join-{name}"), Digest::of(name.as_bytes()));
    let name: NodeName = name.parse().expect("a name");
    let create = CreateToken {
        id: token.clone(),
        kind: TokenKind::AgentJoin,
        name: String::new(),
        hash: secret,
        ttl: None,
        principal: "ops".into(),
    };
    let join = JoinNode { name: name.clone(), fingerprint: secret, token, secret_hash: secret };
    [Command::CreateToken(create), Command::JoinNode(join), hello(name, mounts, 0)]
}

fn hello(name: NodeName, mounts: &[&str], devices: u32) -> Command {
    let device = |index| NodeDevice {
        index,
        uuid: format!("{name}:{index}"),
        model: "H100".into(),
        memory: ByteSize(80 << 30),
        simulated: true,
        unhealthy: None,
        occupied_by: None,
        warning: None,
        versions: Default::default(),
    };
    let devices = (0..devices).map(device).collect();
    Command::NodeHello(Box::new(NodeHello {
        name,
        boot_id: "boot".into(),
        session_counter: 1,
        version: "test".into(),
        cpu: CpuMilli(8_000),
        memory: ByteSize(8 << 30),
        devices,
        labels: BTreeMap::new(),
        networks: Vec::new(),
        isolation: "process".into(),
        address: "127.0.0.1".into(),
        gateway: String::new(),
        gateway_url: String::new(),
        platform: "linux".into(),
        mounts: mounts.iter().map(ToString::to_string).collect(),
        container_runtime: String::new(),
        ends_at: None,
        reachability: Default::default(),
        taints: Default::default(),
        supports_prefetch: true,
        health_problem: None,
        workers: Vec::new(),
    }))
}

/// Returns a command that submits the pipeline `text` with idempotency key `key`.
pub fn submission(text: &str, key: Uid) -> Command {
    Command::SubmitRun(Box::new(SubmitRun {
        project: ProjectName::default_project(),
        idempotency: IdempotencyKey {
            principal: "ann".into(),
            key,
            request: Digest::of(b"request"),
        },
        pipeline: pipeline(text),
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
    }))
}

pub fn task(key: &str) -> TaskKey {
    TaskKey::parse(&ProjectName::default_project(), key).expect("a task")
}

/// Helpers for a model `digits` with one version, and a deployment of it built through commands.
impl StateFixture {
    pub fn model(&mut self) {
        let name: runyard_types::ModelName = "digits".parse().expect("a name");
        let version = ModelVersion {
            task: Some(task("digits-1/train")),
            ..ModelVersion::new(1, Digest::of(b"model"), TimestampMs(START_MS))
        };
        let project = ProjectName::default_project();
        let model = Model {
            project: project.clone(),
            name: name.clone(),
            versions: [version].into_iter().collect(),
            removed: Default::default(),
            aliases: BTreeMap::new(),
        };
        self.state.models.insert_mut((project, name), Arc::new(model));
    }

    /// Deploys the next revision of `digits`, with one replica of `devices` devices. Returns its
    /// number.
    pub fn deploy(&mut self, devices: u32, by: Option<&str>) -> u32 {
        let mut resources = Resources::default();
        resources.gpu.count = devices;
        let spec = RevisionSpec {
            model: "digits".parse().expect("a name"),
            model_version: 1,
            model_root: Digest::of(b"model"),
            alias: None,
            code_root: None,
            python: None,
            image: None,
            uses_entrypoint: false,
            port: None,
            // Make the spec unique, since one identical to the serving revision is not deployed
            // again.
            command: format!("serve {}", self.index),
            pipeline_version: 0,
            shell: String::new(),
            env: BTreeMap::new(),
            secrets: BTreeMap::new(),
            resources,
            replicas: 1,
            ready_path: "/".into(),
            ready_within: DurationMs(60_000),
            warm_up: String::new(),
            canary_permille: 1_000,
            protocol: Default::default(),
            options: Default::default(),
            inputs: Vec::new(),
            model_places: Vec::new(),
            canary_hold: DurationMs::ZERO,
            drain_timeout: DurationMs::ZERO,
            keep_warm: DurationMs(600_000),
        };
        self.deploy_spec(spec, by)
    }

    /// Creates a revision of `digits` as state version 4 does, where it needs no release.
    pub fn deploy_spec(&mut self, spec: RevisionSpec, by: Option<&str>) -> u32 {
        let version = self.state.version;
        self.state.version = version.min(4);
        let reply = self.ok(Command::Deploy(Box::new(Deploy {
            project: ProjectName::default_project(),
            deployment: "digits".parse().expect("a name"),
            spec,
            task: by.map(task),
            changed_servers: Vec::new(),
            questions: Vec::new(),
            sources: None,
        })));
        self.state.version = version;

        let CommandReply::Revision(number) = reply else { panic!("{reply:?}") };
        number
    }

    pub fn advance(&mut self, revision: u32, to: RevisionStep) {
        self.ok(Command::AdvanceRevision(AdvanceRevision {
            project: ProjectName::default_project(),
            deployment: "digits".parse().expect("a name"),
            revision,
            to,
            reason: String::new(),
        }));
    }
}
