//! Runs the real leader's reconcilers. Whatever is due is proposed regardless of other in-flight
//! proposals; a stale decision is rejected when it is applied. Gate verdicts are drawn at random
//! instead of computed.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_consensus::FatalError;
use runyard_leader as leader;
use runyard_leader::{RetentionPolicy, TaskReadiness};
use runyard_pipeline::{Inconclusive, Stage, StageKind};
use runyard_replication::ArchiveWriteResult;
use runyard_state::entity::{GateVerdict, Run, Task, TaskState};
use runyard_state::{
    ApproveGate, ArchiveRuns, Command, DecideGate, Deploy, Resolution, ResolveTasks, State,
};
use runyard_types::{Cause, Digest, DurationMs, TaskKey, TimestampMs};

use crate::random::SimRng;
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
        self.relieve(turn)?;
        self.monitor(turn)?;
        let view = self.view();
        let items = resolutions(&view.state);
        if !items.is_empty() {
            let resolve = Command::ResolveTasks(ResolveTasks { items });
            self.propose(turn, vec![resolve], ProposalContinuation::Nothing)?;
        }
        let gates = gates(&view.state, turn.random);
        self.propose(turn, gates, ProposalContinuation::Nothing)?;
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
        let commands = leader::monitor(&leader.live, &view.state, now);
        let untold = leader::unapplied_reports(&leader.live, &view.state);
        self.propose(turn, commands, ProposalContinuation::Nothing)?;
        for (node, worker) in untold {
            let report = self.leader.as_ref().and_then(|leader| leader.live.worker(&worker));
            self.take_in(turn, node, report.into_iter().collect())?;
        }
        if let Some(leader) = &self.leader {
            leader::forget(&leader.live, &view.state);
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
        let (commands, _) =
            leader::deploy(&leader.live, &view.state, now, &read, &leader::deploy::NoSnapshots);
        for command in commands {
            if let Command::Deploy(deploy) = &command {
                turn.out.deploys.push((Arc::clone(&view), Deploy::clone(deploy)));
            }
            self.propose(turn, vec![command], ProposalContinuation::Nothing)?;
        }
        Ok(())
    }

    fn place(&mut self, turn: &mut StepContext<'_>) -> Result<(), FatalError> {
        let (view, now) = (self.view(), DurationMs(self.elapsed(turn.now)));
        let Some(leader) = &self.leader else { return Ok(()) };
        let (entries, _) = leader::place(&leader.live, &view.state, now);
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
        let Some(leaving) = leader::leaving(&view.state, &BTreeSet::new(), KEPT) else { return };
        leader.is_archiving = true;
        let (manifest, end) = (Digest::of(&leaving.begins().to_le_bytes()), leaving.begins() + 1);
        let replicas = vec![leaving.begins(); view.state.tasks.size()];
        turn.out.segment = Some(leaving.command(ArchiveWriteResult { manifest, end, replicas }));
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

fn resolutions(state: &State) -> Vec<(TaskKey, Resolution)> {
    let mut items = Vec::new();
    for (project, name, stage_name) in state.resolvable.iter() {
        let Some(run) = state.run(project, name) else { continue };
        let tasks = state.stage_tasks(project, name, stage_name);
        for task in tasks.filter(|task| task.state == TaskState::Waiting) {
            let stage = task.stage.as_ref().and_then(|stage| run.pipeline.stage(stage.as_str()));
            let Some(stage) = stage else { continue };
            let resolution = resolution(state, run, stage, task);
            let failed = |(cause, reason)| Resolution::Fail { cause, reason };
            items.push((task.key.clone(), resolution.unwrap_or_else(failed)));
        }
    }
    items
}

/// Resolves a task as if the cache were empty.
fn resolution(
    state: &State,
    run: &Run,
    stage: &Stage,
    task: &Task,
) -> Result<Resolution, (Cause, String)> {
    let inputs = match leader::task_readiness(state, run, stage, task)? {
        TaskReadiness::Is(resolution) => return Ok(resolution),
        TaskReadiness::Runs(inputs) => inputs,
    };
    let env = leader::variables(state, run, stage, task)?;
    Ok(Resolution::Queue { content_key: None, inputs, env, reason: String::new() })
}

fn gates(state: &State, random: &mut SimRng) -> Vec<Command> {
    let mut commands = Vec::new();
    for key in state.active.iter() {
        let Some(StageKind::Gate(gate)) = state.kind_of(key) else { continue };
        let Some(run) = key.run().and_then(|run| state.run(&key.project, run)) else { continue };
        let Ok(promote) = leader::promotion(state, run, gate) else { continue };
        if state.tasks.get(key).is_some_and(|task| !state.is_undecided(task)) {
            // The gate waits because its model was rolled back. An operator turns it down.
            commands.push(Command::ApproveGate(ApproveGate {
                task: key.clone(),
                approve: false,
                principal: crate::aliases::PERSON.to_owned(),
                reason: "it was rolled back".to_owned(),
                promote: None,
            }));
            continue;
        }
        let verdict = if random.chance(700) { GateVerdict::Pass } else { GateVerdict::Fail };
        commands.push(Command::DecideGate(Box::new(DecideGate {
            task: key.clone(),
            verdict,
            record: Digest::of(b"record"),
            summary: String::new(),
            inconclusive: Inconclusive::Block,
            champion: state.champion_of(key),
            promote,
        })));
    }
    commands
}
