//! Runs the real leader's reconcilers. Whatever is due is proposed regardless of other in-flight
//! proposals; a stale decision is rejected when it is applied. Gate verdicts are drawn at random
//! instead of computed.

use std::collections::BTreeSet;

use runyard_consensus::FatalError;
use runyard_leader as leader;
use runyard_leader::approval_waiver::request_or_waive;
use runyard_leader::release::{CodeSnapshots, NoSnapshots, gate_sources};
use runyard_leader::{RetentionPolicy, TaskReadiness};
use runyard_pipeline::{Inconclusive, Stage, StageKind};
use runyard_replication::ArchiveWriteResult;
use runyard_state::entity::{
    ExampleSketch, GateVerdict, JudgedEvaluation, OutputRoot, ReleaseIdentity, ReleaseMetric, Run,
    ServedResult, ServedVerdict, Task, TaskResult, TaskState, TestUse, VerdictBasis,
    promoted_alias,
};
use runyard_state::{
    ArchiveRuns, Command, DecideGate, FailTask, Resolution, ResolveTasks, ServedRole, State,
};
use runyard_types::{Cause, Digest, DurationMs, TaskKey, TimestampMs, encode};

use crate::clock::START_MS;
use crate::releases::poller;
use crate::releases::repository::{SERVER_FILES, SimRepository, TRAINING_FILES};
use crate::server::{ProposalContinuation, SimServer, StepContext};

/// Retention limits small enough to be reached within minutes.
const KEPT: RetentionPolicy = RetentionPolicy { tasks: 20, tasks_batch: 10, events_batch: 300 };

impl SimServer {
    /// Runs one round of the reconcilers.
    pub(crate) fn reconcile(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        self.announce(turn)?;
        if self.leader.is_none() {
            return Ok(());
        }
        if self.awaits_raise() {
            return self.raise(turn);
        }
        self.relieve(turn)?;
        self.monitor(turn)?;
        let view = self.view();
        let mut items = resolutions(&view.state, turn.repository);
        if view.state.version == runyard_state::STATE_VERSION {
            waive_approvals(&view.state, turn.repository, &mut items);
        }
        if !items.is_empty() {
            let resolve = Command::ResolveTasks(ResolveTasks { items });
            self.propose(turn, vec![resolve], ProposalContinuation::Nothing)?;
        }
        let gates = view
            .state
            .active_tasks
            .iter()
            .filter_map(|key| decide_gate(&view.state, key, turn))
            .collect();
        self.propose(turn, gates, ProposalContinuation::Nothing)?;
        self.poll(turn)?;
        self.advance_sweeps(turn)?;
        self.deploy(turn)?;
        self.place(turn)?;
        self.close_lost_logs(turn)?;
        self.begin_segment(turn);
        self.push_sets(turn);
        Ok(())
    }

    /// Handles silent nodes, late gangs, draining nodes, and reports that were not applied.
    fn monitor(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let (view, now) = (self.view(), DurationMs(self.elapsed(turn.now)));
        let Some(leader) = &self.leader else { return Ok(()) };
        let commands = leader::liveness_commands(&leader.live, &view.state, now);
        let untold = leader::unapplied_reports(&leader.live, &view.state);
        self.propose(turn, commands, ProposalContinuation::Nothing)?;
        for (node, worker) in untold {
            let report = self.leader.as_ref().and_then(|leader| leader.live.worker_report(&worker));
            self.take_in(turn, node, report.into_iter().collect())?;
        }
        if let Some(leader) = &self.leader {
            leader::prune_reports(&leader.live, &view.state);
        }
        Ok(())
    }

    /// Starts the runs of pushes and data triggers, unless an earlier proposal still has no reply.
    fn poll(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        if self.is_polling() {
            return Ok(());
        }
        let now = turn.wall.max(self.state().clock.wall.0).saturating_sub(START_MS);
        for command in poller::poll(self.state(), turn.repository, now, turn.random) {
            self.propose(turn, vec![command], ProposalContinuation::Poll)?;
        }
        Ok(())
    }

    /// Starts sweeps, suggests and stops their trials, and ends them.
    fn advance_sweeps(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let view = self.view();
        let Some(leader) = &self.leader else { return Ok(()) };
        let commands =
            leader::sweep::advance_sweeps(&leader.live, &view.state, TimestampMs(turn.wall));
        self.propose(turn, commands, ProposalContinuation::Nothing)
    }

    /// Reconciles deployments: new revisions, rollouts and rollbacks.
    fn deploy(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let (view, now) = (self.view(), DurationMs(self.elapsed(turn.now)));
        let Some(leader) = &self.leader else { return Ok(()) };
        let read = |_: &Run, _, path: &str| Err(format!("no simulated run has {path}"));
        // Without snapshots, a deployment has no sources, which state version 4 lacks.
        let snapshots: &dyn CodeSnapshots =
            if view.state.version_has_release_policy() { turn.repository } else { &NoSnapshots };
        let (commands, _) =
            leader::deployment_commands(&leader.live, &view.state, now, &read, snapshots);
        for command in commands {
            self.propose(turn, vec![command], ProposalContinuation::Nothing)?;
        }
        Ok(())
    }

    fn place(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let (view, now) = (self.view(), DurationMs(self.elapsed(turn.now)));
        let Some(leader) = &self.leader else { return Ok(()) };
        let (entries, _) = leader::place_queued_tasks(&leader.live, &view.state, now);
        for commands in entries {
            self.propose(turn, commands, ProposalContinuation::Nothing)?;
        }
        Ok(())
    }

    /// Starts archiving finished runs. Writing the segment takes time, during which a user may
    /// retry one of the runs.
    fn begin_segment(&mut self, turn: &mut StepContext<'_>) {
        let view = self.view();
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.is_archiving) else {
            return;
        };
        let Some(leaving) = leader::next_archive_batch(&view.state, &BTreeSet::new(), KEPT) else {
            return;
        };
        leader.is_archiving = true;
        let (manifest, end) =
            (Digest::of(&leaving.start_offset().to_le_bytes()), leaving.start_offset() + 1);
        let replicas = vec![leaving.start_offset(); view.state.tasks.size()];
        turn.out.segment =
            Some(leaving.command(ArchiveWriteResult { manifest, end, replica_offsets: replicas }));
    }

    /// Proposes the archival once its segment is written.
    pub(crate) fn archive(
        &mut self,
        turn: &mut StepContext<'_>,
        written: ArchiveRuns,
    ) -> Result<(), FatalError> {
        if let Some(leader) = &mut self.leader {
            leader.is_archiving = false;
        }
        self.propose(turn, vec![Command::ArchiveRuns(written)], ProposalContinuation::Nothing)
    }
}

fn resolutions(state: &State, repository: &SimRepository) -> Vec<(TaskKey, Resolution)> {
    let mut items = Vec::new();
    for (project, name, stage_name) in state.resolvable_stages.iter() {
        let Some(run) = state.run(project, name) else { continue };
        if state.start_hold(run).is_some() || run.awaited_approver(stage_name).is_some() {
            continue;
        }
        let tasks = state.stage_tasks(project, name, stage_name);
        for task in tasks.filter(|task| task.state == TaskState::Waiting) {
            let stage = task.stage.as_ref().and_then(|stage| run.pipeline.stage(stage.as_str()));
            let Some(stage) = stage else { continue };
            let resolution = resolution(state, repository, run, stage, task);
            let failed = |(cause, reason)| Resolution::Fail { cause, reason };
            items.push((task.key.clone(), resolution.unwrap_or_else(failed)));
        }
    }
    items
}

/// Replaces the requests for approvals that the leader waives.
fn waive_approvals(state: &State, repository: &SimRepository, items: &mut [(TaskKey, Resolution)]) {
    let resolve = |trial: &State, run: &Run| {
        let mut items = resolutions(trial, repository);
        items.retain(|(key, _)| key.project == run.project && key.run() == Some(&run.name));
        items
    };
    let read = |_: &Run, _, path: &str| Err(format!("no simulated run has {path}"));
    for (key, resolution) in items.iter_mut().filter(|(_, it)| *it == Resolution::RequestApproval) {
        *resolution = request_or_waive(state, key, &resolve, &read, repository);
    }
}

fn resolution(
    state: &State,
    repository: &SimRepository,
    run: &Run,
    stage: &Stage,
    task: &Task,
) -> Result<Resolution, (Cause, String)> {
    let inputs = match leader::task_readiness(state, run, stage, task)? {
        TaskReadiness::Resolved(resolution) => return Ok(resolution),
        TaskReadiness::Runs(inputs) => inputs,
    };
    if let Some(input) =
        inputs.first().filter(|_| stage.fan_out().is_shards() && task.shard.is_none())
    {
        let names = (0..run.name.number % 5).map(|number| number.to_string());
        let shards = names.map(|name| (name.clone(), Digest::of(name.as_bytes()))).collect();
        return Ok(Resolution::Expand { input: Box::new(input.clone()), shards });
    }
    if let Some((content_key, result)) = cached_result(repository, run, stage) {
        return Ok(Resolution::Restore { content_key, inputs, result, reason: String::new() });
    }
    let env = leader::task_variables(state, run, stage, task)?;
    Ok(Resolution::Queue { content_key: None, inputs, env, reason: String::new() })
}

/// Stands in for the stage cache, for the training and evaluation of the repository's code. The
/// same training files and data give the same weights, whereas a worker's differ every time.
fn cached_result(
    repository: &SimRepository,
    run: &Run,
    stage: &Stage,
) -> Option<(Digest, TaskResult)> {
    if run.no_cache || !["train", "eval"].contains(&stage.name.as_str()) {
        return None;
    }

    let files = repository.snapshot(run.code_root?)?;
    let data = run.pinned.values().next()?.root;
    let root = Digest::of(&encode(&(&stage.name, TRAINING_FILES.map(|path| files[path]), data)));
    let output = OutputRoot { root, kind: "model".to_owned(), bytes: 1, files: 1 };
    let outputs = stage.outputs.keys().map(|name| (name.to_string(), output.clone())).collect();
    Some((root, TaskResult { outputs, ..TaskResult::default() }))
}

/// Draws a verdict if the task is a gate that needs one.
fn decide_gate(state: &State, key: &TaskKey, turn: &mut StepContext<'_>) -> Option<Command> {
    let run = state.run(&key.project, key.run()?)?;
    let stage = run.stage_of(key)?;
    let StageKind::Gate(gate) = &stage.kind else { return None };
    if !state.needs_verdict(state.tasks.get(key)?) {
        return None;
    }

    let promote = leader::gate_promotion(state, run, gate).ok()?;
    if promote.is_some()
        && let Err(reason) = state.check_may_release(run)
    {
        return Some(Command::FailTask(FailTask {
            task: key.clone(),
            cause: Cause::Failure,
            reason,
        }));
    }

    // An earlier model tends to score lower than the champion.
    let is_revert = run.code_root.is_some_and(|root| turn.repository.is_reverted_to(root));
    let verdict = match turn.random.below(100) {
        0..40 if is_revert => GateVerdict::Fail,
        0..72 => GateVerdict::Pass,
        72..80 => GateVerdict::Inconclusive,
        80..84 => GateVerdict::CannotTest,
        _ => GateVerdict::Fail,
    };
    let evaluation = draw_evaluation(state, run, turn);
    let champion = state.champion_of(key);
    let has_champion_dropped = evaluation.is_some() && champion.is_some() && turn.random.chance(80);
    // Verdicts are drawn at random, so no two are about the same comparison.
    let comparison = Digest::of(&runyard_types::encode(&(key, run.retries, state.clock.wall)));
    let flaky = (verdict == GateVerdict::CannotTest).then(|| gate.results.clone());
    let basis = state.version_keeps_guarantees().then(|| VerdictBasis {
        candidate: comparison,
        comparison,
        stages_with_error_rows: flaky.into_iter().collect(),
        setups: (has_champion_dropped && state.version_remembers_setups())
            .then_some(comparison)
            .into_iter()
            .collect(),
    });
    let served = served_verdicts(state, run, stage, evaluation.as_ref());
    let is_asked = served.iter().flatten().any(|verdict| verdict.result == ServedResult::Asked);
    Some(Command::DecideGate(Box::new(DecideGate {
        task: key.clone(),
        verdict,
        record: Digest::of(b"record"),
        summary: String::new(),
        // Only the histories with the repository's code have approvers.
        inconclusive: if run.code_root.is_some() { Inconclusive::Ask } else { Inconclusive::Block },
        champion,
        changed_test: None,
        basis,
        evaluation,
        champion_evaluation: state.champion_evaluation_of(key),
        champion_drop: (has_champion_dropped || is_asked)
            .then(|| "a person must decide".to_owned()),
        served,
        test_use: (state.version >= 8)
            .then(|| TestUse { model: run.name.number, examples: ExampleSketch([(0, 0)].into()) }),
        promote,
        sources: gate_sources(turn.repository, state, run, stage),
    })))
}

/// Compares a gate's candidate with the other releases in production. Two of three pairs of weights pass.
fn served_verdicts(
    state: &State,
    run: &Run,
    gate: &Stage,
    evaluation: Option<&JudgedEvaluation>,
) -> Option<Vec<ServedVerdict>> {
    // Only the histories with the repository's code have approvers.
    let own = ReleaseIdentity {
        root: state.gate_candidate(run, gate)?,
        evaluation: Some(evaluation?.key),
    };
    let alias = promoted_alias(gate)?;
    let served = state.served_releases(run, gate)?.into_iter();
    let verdicts = served.filter(|it| it.role != ServedRole::AssumedStaging).map(|served| {
        let draw = Digest::of(&encode(&(own.root, served.identity.root))).as_bytes()[0];
        let has_passed = own.root == served.identity.root
            || !draw.is_multiple_of(3)
            || state.may_replace(&run.project, &alias, own, served.identity);
        let result = match (has_passed, served.role) {
            (true, _) => ServedResult::Passed,
            (false, ServedRole::Replaced) => ServedResult::Asked,
            (false, _) => ServedResult::NotPassed,
        };
        ServedVerdict { release: served.identity, result }
    });
    Some(verdicts.collect())
}

/// Draws the evaluation of a run with the repository's code. It depends on the server's files, as it
/// would on a prompt, and sometimes has another test, so the same weights have several evaluations.
fn draw_evaluation(
    state: &State,
    run: &Run,
    turn: &mut StepContext<'_>,
) -> Option<JudgedEvaluation> {
    let root = run.code_root.filter(|_| state.version_records_evaluations())?;
    let files = turn.repository.snapshot(root)?;
    let has_other_test = turn.random.chance(200);
    let key = Digest::of(&encode(&(SERVER_FILES.map(|path| files[path]), has_other_test)));

    let metric = ReleaseMetric {
        check: "accuracy".to_owned(),
        metric: "correct".to_owned(),
        value: if turn.random.chance(200) { 0.95 } else { 0.9 },
        is_share: true,
    };
    Some(JudgedEvaluation { key, metrics: vec![metric], anchor: None, check_anchors: Vec::new() })
}
