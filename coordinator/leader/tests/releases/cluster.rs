//! Runs the leader's decisions, and plays the agents, gate checks and gateways.

use std::collections::BTreeSet;

use runyard_leader::approval_waiver::request_or_waive;
use runyard_leader::release::gate_sources;
use runyard_leader::{LeaderSoftState, TaskReadiness, gate_promotion, task_readiness};
use runyard_pipeline::{Stage, StageKind};
use runyard_state::entity::{
    Eligibility, GateVerdict, JudgedEvaluation, OutputRoot, ReleaseIdentity, ResolvedInput,
    ResolvedSource, RevisionState, Run, ServedResult, ServedVerdict, Task, TaskResult, TaskState,
    promoted_alias,
};
use runyard_state::{
    AdvanceRevision, Command, DecideGate, ReportRevision, ReportWorkers, Resolution, ResolveTasks,
    RevisionOutcome, RevisionStep, RevisionUpdate, ServedRole, SetEligibility, State,
    UpdateRevision, WorkerStep, check_invariants,
};
use runyard_test_state::StateFixture;
use runyard_types::{AttemptKey, Cause, Digest, Outcome, WorkerKey, decode, encode};

use crate::repository::Repository;

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) env: StateFixture,
    pub(crate) repository: Repository,
    /// The tasks that do not end, and the revisions that stay in their rollout step (`m@2`) or do not
    /// become ready (`m@2 start`).
    pub(crate) stalled: BTreeSet<String>,
    /// The tasks and revisions that fail.
    pub(crate) failing: BTreeSet<String>,
    /// Whether the same `layers.py` gives the same weights, as it does from the cache.
    pub(crate) is_training_repeatable: bool,
    /// Whether the leader waives every deploy stage's approval, as if all changes came after its forecast.
    pub(crate) waives_blindly: bool,
    pub(crate) replicas_need_gpus: bool,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let mut env = StateFixture::new();
        env.wall_step_ms = 10;
        Self {
            env,
            repository: Repository::new(),
            stalled: BTreeSet::new(),
            failing: BTreeSet::new(),
            is_training_repeatable: true,
            waives_blindly: false,
            replicas_need_gpus: false,
        }
    }

    /// Works until nothing is left that needs no person.
    pub(crate) fn settle(&mut self) {
        // A new leader has only what a snapshot keeps.
        self.env.state = decode("a state", &encode(&self.env.state)).expect("a snapshot");

        for _ in 0..500 {
            let violations = check_invariants(&self.env.state);
            assert!(violations.is_empty(), "{violations:?}");

            if let Some(command) = self.next_command() {
                self.env.ok(command);
            } else if self.start_task().or_else(|| self.finish_task()).is_none() {
                return;
            }
        }
        panic!("the leader keeps proposing {:?}", self.next_command());
    }

    fn next_command(&self) -> Option<Command> {
        let mut tasks = self.env.state.tasks.values();
        (tasks.find_map(|task| self.resolve(task).or_else(|| self.judge(task))))
            .or_else(|| self.deploy())
            .or_else(|| self.roll_out())
    }

    fn run_of(&self, task: &Task) -> Option<&Run> {
        self.env.state.run(&task.key.project, task.key.run()?).map(|run| &**run)
    }

    fn layers_of(&self, run: &Run) -> Option<&String> {
        self.repository.snapshot(run.code_root?)?.get("layers.py")
    }

    /// Resolves a requirement of the training stage to the commit in `upstream`, a file that is no source.
    fn git_requirement(&self, run: &Run, stage: &Stage) -> Option<ResolvedInput> {
        let commit = self.repository.snapshot(run.code_root?)?.get("upstream")?.clone();

        (stage.name.as_str() == "train").then(|| ResolvedInput {
            name: "library".into(),
            declared_source: "library@main".into(),
            source: ResolvedSource::Git { requirement: "library@main".into(), commit },
            workspace_path: None,
            matrix_dir: None,
            arch: None,
            warning: None,
        })
    }

    fn resolve(&self, task: &Task) -> Option<Command> {
        let (state, run) = (&self.env.state, self.run_of(task)?);
        let resolve_run = |trial: &State, run: &Run| {
            let item = |it: &Task| Some((it.key.clone(), self.resolution(trial, run, it)?));
            trial.tasks_of(run).filter_map(|task| item(task)).collect()
        };
        let is_deploy = matches!(run.stage_of(&task.key)?.kind, StageKind::Deploy(_));
        let resolution = match self.resolution(state, run, task)? {
            Resolution::RequestApproval if self.waives_blindly && is_deploy => {
                Resolution::WaiveApproval
            }
            Resolution::RequestApproval => {
                let read = |_: &Run, _, _: &str| Ok(String::new());
                request_or_waive(state, &task.key, &resolve_run, &read, &self.repository)
            }
            resolution => resolution,
        };
        Some(Command::ResolveTasks(ResolveTasks { items: vec![(task.key.clone(), resolution)] }))
    }

    /// A stage with the command `cached` is restored from the cache.
    fn resolution(&self, state: &State, run: &Run, task: &Task) -> Option<Resolution> {
        let stage = run.stage_of(&task.key)?;
        let is_due = state.resolvable_stages.contains(&(
            run.project.clone(),
            run.name.clone(),
            stage.name.clone(),
        ));
        if task.state != TaskState::Waiting
            || !is_due
            || run.awaited_approver(&stage.name).is_some()
        {
            return None;
        }

        Some(match task_readiness(state, run, stage, task).expect("its inputs exist") {
            TaskReadiness::Resolved(resolution) => resolution,
            TaskReadiness::Runs(inputs) if stage.command() == Some("cached") => {
                Resolution::Restore {
                    content_key: Digest::of(b"key"),
                    inputs,
                    result: TaskResult::default(),
                    reason: String::new(),
                }
            }
            TaskReadiness::Runs(inputs) => Resolution::Queue {
                content_key: None,
                inputs: inputs.into_iter().chain(self.git_requirement(run, stage)).collect(),
                env: Default::default(),
                reason: String::new(),
            },
        })
    }

    /// A gate is inconclusive if `layers.py` reads "unclear".
    fn judge(&self, task: &Task) -> Option<Command> {
        let (state, run) = (&self.env.state, self.run_of(task)?);
        let stage = run.stage_of(&task.key)?;
        let StageKind::Gate(gate) = &stage.kind else { return None };
        if task.state != TaskState::Active || !state.needs_verdict(task) {
            return None;
        }

        let verdict = if self.failing.contains(&task.key.to_string()) {
            GateVerdict::Fail
        } else if self.layers_of(run)? == "unclear" {
            GateVerdict::Inconclusive
        } else {
            GateVerdict::Pass
        };
        let files = self.repository.snapshot(run.code_root?)?;
        let key = Digest::of(&encode(&["prompt.txt", "eval.py"].map(|path| files.get(path))));
        let evaluation =
            JudgedEvaluation { key, metrics: Vec::new(), anchor: None, check_anchors: Vec::new() };
        let served = self.served_verdicts(run, stage, key);
        let is_asked = served.iter().flatten().any(|it| it.result == ServedResult::Asked);
        let question = is_asked.then(|| "production serves a better model".to_owned());
        Some(Command::DecideGate(Box::new(DecideGate {
            test_use: None,
            task: task.key.clone(),
            verdict,
            record: Digest::of(b"record"),
            summary: verdict.as_str().to_owned(),
            inconclusive: gate.inconclusive,
            promote: gate_promotion(state, run, gate).expect("a model"),
            champion: state.champion_of(&task.key),
            changed_test: None,
            evaluation: state.version_records_evaluations().then_some(evaluation),
            champion_evaluation: state.champion_evaluation_of(&task.key),
            basis: None,
            champion_drop: files.get("champion drop").cloned().or(question),
            served,
            sources: gate_sources(&self.repository, state, run, stage)
                .filter(|_| state.version_has_release_policy()),
        })))
    }

    /// A candidate passes against every served release, except the versions in `failing` (`against m@2`).
    fn served_verdicts(&self, run: &Run, gate: &Stage, key: Digest) -> Option<Vec<ServedVerdict>> {
        let state = &self.env.state;
        let own = ReleaseIdentity { root: state.gate_candidate(run, gate)?, evaluation: Some(key) };
        let alias = promoted_alias(gate)?;
        let served = state.served_releases(run, gate)?.into_iter();
        let verdicts = served.filter(|it| it.role != ServedRole::AssumedStaging).map(|served| {
            let is_worse = self.failing.contains(&format!("against {}", served.model))
                && !state.may_replace(&run.project, &alias, own, served.identity);
            let result = match (is_worse, served.role) {
                (false, _) => ServedResult::Passed,
                (true, ServedRole::Replaced) => ServedResult::Asked,
                (true, _) => ServedResult::NotPassed,
            };
            ServedVerdict { release: served.identity, result }
        });
        Some(verdicts.collect())
    }

    fn deploy(&self) -> Option<Command> {
        let state = &self.env.state;
        let (commands, _) = runyard_leader::deployment_commands(
            &LeaderSoftState::new(),
            state,
            state.clock.elapsed,
            &|_, _, _| Ok(String::new()),
            // Without snapshots, the command has no sources, which state version 4 lacks.
            if state.version_has_release_policy() {
                &self.repository
            } else {
                &runyard_leader::release::NoSnapshots
            },
        );
        // Publishing needs no gateway, so the leader decides all of it.
        let publishes = state.deployments.values().any(|it| it.is_published());
        commands.into_iter().find(|command| {
            publishes || matches!(command, Command::Deploy(_) | Command::FailTask(_))
        })
    }

    fn roll_out(&self) -> Option<Command> {
        self.env.state.deployments.values().filter(|it| !it.is_published()).find_map(|entity| {
            let rolling =
                entity.rolling_revision().filter(|_| self.env.state.queued_tasks.is_empty())?;
            let (project, deployment, revision) =
                (entity.project.clone(), entity.name.clone(), rolling.number);
            let name = format!("{deployment}@{revision}");

            if self.failing.contains(&name) {
                let what = RevisionOutcome::Failed { reason: "not ready".into() };
                let report = ReportRevision {
                    project,
                    deployment,
                    revision,
                    outcome: what,
                    requests: 0,
                    errors: 0,
                };
                return Some(Command::ReportRevision(report));
            }
            if rolling.state == RevisionState::Starting {
                let has_steps = entity.serving.is_some() && !rolling.spec.steps().is_empty();
                let to = if has_steps { RevisionStep::Canary } else { RevisionStep::Serving };
                let advance =
                    AdvanceRevision { project, deployment, revision, to, reason: String::new() };
                let is_ready = !self.stalled.contains(&format!("{name} start"));
                return is_ready.then_some(Command::AdvanceRevision(advance));
            }

            let progress = &rolling.progress;
            let waits = self.stalled.contains(&name)
                || progress.awaits_approval
                || progress.paused_by.is_some();
            let update = RevisionUpdate::FinishStep { step: progress.step };
            (!waits).then_some(Command::UpdateRevision(UpdateRevision {
                project,
                deployment,
                revision,
                update,
            }))
        })
    }

    /// Starts a queued task on a node of its own.
    fn start_task(&mut self) -> Option<()> {
        let state = &self.env.state;
        let mut tasks = state.tasks.values().filter(|it| state.publish_obstacle(&it.key).is_none());
        let task = tasks.find(|task| task.state == TaskState::Queued)?.key.to_string();
        let node = format!("n{}", self.env.state.nodes.size());
        self.env.node(&node, &[]);

        let attempt = if self.replicas_need_gpus && task.contains("/replica") {
            self.env.devices(&node, 1);
            let attempt = self.env.place_on(&task, &format!("{node}:0"));
            // The node must not count as capacity for the next rollout.
            self.env.ok(Command::SetEligibility(SetEligibility {
                node: node.parse().expect("a name"),
                eligibility: Eligibility::Cordoned,
                reason: "it stands in for the fleet's GPU".into(),
                principal: "ann".into(),
            }));
            attempt
        } else {
            self.env.place(&task, &[&node])
        };

        let worker = WorkerKey { attempt, rank: 0 };
        let steps = [WorkerStep::Prepared { port: 1 }, WorkerStep::Running { port: 1 }];
        let items = steps.map(|step| (worker.clone(), step)).into();
        self.env.ok(Command::ReportWorkers(ReportWorkers {
            node: node.parse().expect("a name"),
            items,
        }));
        Some(())
    }

    fn finish_task(&mut self) -> Option<()> {
        let task = self.env.state.tasks.values().find(|task| {
            task.key.run().is_some()
                && task.attempts.last().is_some_and(|attempt| attempt.outcome.is_none())
                && !self.stalled.contains(&task.key.to_string())
        })?;
        let run = self.run_of(task)?;

        let noise = (!self.is_training_repeatable).then_some(&run.name);
        let root = Digest::of(format!("{} {noise:?}", self.layers_of(run)?).as_bytes());
        let model = OutputRoot { root, kind: "model".into(), bytes: 1, files: 1 };
        let result = TaskResult { outputs: [("model".into(), model)].into(), ..Default::default() };
        let outcome = if self.failing.contains(&task.key.to_string()) {
            Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() }
        } else {
            Outcome::Succeeded
        };

        let attempt =
            AttemptKey::parse(&run.project, &format!("{}.{}", task.key, task.attempts.len()));
        self.env.finish(attempt.expect("an attempt"), outcome, 0, result);
        Some(())
    }
}
