//! Nodes with an end time, such as Slurm jobs: how much time a task needs there, and when it must leave.
//!
//! A task either finishes before the end, or saves a checkpoint and resumes on another node.

use runyard_pipeline::{Checkpoint, Stage, StageRole};
use runyard_scheduler::{Demand, time_limit_ms};
use runyard_state::entity::{Attempt, Node};
use runyard_state::{Command, EvictAttempt, State};
use runyard_types::{DurationMs, Resources, TaskKey, TimestampMs, WorkerKey};

use super::preempt::wall_time;

/// The time that a node with an end time must have left for a replica that tolerates pools.
const REPLICA_TIME_MS: u64 = 600_000;

/// The time that a node with an end time must have left for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredTime {
    /// `None` if no such node will do.
    pub ms: Option<u64>,
    /// Set if that is the time to save a checkpoint. Holds how long the task has repeatedly run without
    /// saving one, or else 0.
    pub unsaved_ms: Option<u64>,
}

impl RequiredTime {
    /// Returns the time for a stage that has not run yet.
    pub fn of_stage(stage: &Stage) -> Self {
        Self::new(stage, 0)
    }

    fn new(stage: &Stage, unsaved_ms: u64) -> Self {
        // The lookups and built-in stages of a deploy stage may run wherever its replicas may.
        let replica_ms = stage.deploy().and_then(|_| replica_time_ms(&stage.resources));
        let finish_ms = replica_ms.or(stage.timeout.map(time_limit_ms));
        // The extra tenth keeps the task from jobs of the length that was too short.
        let run_ms = unsaved_ms.saturating_add(unsaved_ms / 10);
        match resumable(stage).map(|it| time_limit_ms(it.grace).saturating_add(run_ms)) {
            Some(save_ms) if finish_ms.is_none_or(|finish_ms| save_ms < finish_ms) => {
                Self { ms: Some(save_ms), unsaved_ms: Some(unsaved_ms) }
            }
            _ => Self { ms: finish_ms, unsaved_ms: None },
        }
    }

    /// Returns the time for a stage's task, or `None` for a replica.
    pub(crate) fn of_task(state: &State, key: &TaskKey) -> Option<Self> {
        let (run, task) = (state.run(&key.project, key.run()?)?, state.tasks.get(key)?);
        let stage = run.definition_of(task)?;
        if stage.role() != StageRole::BuiltIn {
            // A retry renews the run's start.
            let is_recent =
                |it: &&Attempt| run.started_at.is_some_and(|since| it.placed_at >= since);
            let attempts: Vec<&Attempt> = task.attempts.iter().filter(is_recent).collect();
            return Some(Self::new(stage, unsaved_ms(&attempts)));
        }

        // A built-in stage has no timeout, and may run wherever a stage that needs it could.
        let consumers = run.pipeline.stages.iter().filter(|it| it.needs.contains(&stage.name));
        Some(Self { ms: consumers.filter_map(|it| Self::of_stage(it).ms).min(), unsaved_ms: None })
    }
}

/// Sets the time that a stage's task needs on a node with an end time.
pub(super) fn add_required_time(state: &State, demand: &mut Demand) {
    if let Some(time) = RequiredTime::of_task(state, &demand.key) {
        (demand.max_duration_ms, demand.unsaved_ms) = (time.ms, time.unsaved_ms);
    }
}

/// Returns the time that a replica needs on a node with an end time, or `None` if no such node will do.
pub(super) fn replica_time_ms(resources: &Resources) -> Option<u64> {
    resources.tolerates_pools().then_some(REPLICA_TIME_MS)
}

/// Returns the checkpoint settings of a stage that can resume elsewhere. A shell saves nothing.
fn resumable(stage: &Stage) -> Option<&Checkpoint> {
    if stage.role() == StageRole::Shell { None } else { stage.checkpoint.as_ref() }
}

/// Returns the longest time for which two attempts since the last checkpoint have had a node and, although
/// asked to, saved none. One such attempt may be a mishap.
fn unsaved_ms(attempts: &[&Attempt]) -> u64 {
    let has_saved =
        |it: &Attempt| it.checkpoints.as_ref().is_some_and(|it| it.newest_complete.is_some());
    let unsaved = attempts.iter().rev().take_while(|attempt| !has_saved(attempt));
    let mut lost_ms: Vec<u64> = unsaved.filter_map(|attempt| requeued_ms(attempt)).collect();
    lost_ms.sort_unstable();
    lost_ms.into_iter().nth_back(1).unwrap_or(0)
}

/// Returns how long an attempt had its node, if it was stopped to run elsewhere. Its preparation counts,
/// because the next node may need that time too.
fn requeued_ms(attempt: &Attempt) -> Option<u64> {
    if !attempt.stop.as_ref()?.is_requeued {
        return None;
    }
    Some(attempt.ended_at?.since(attempt.placed_at).0)
}

/// Returns commands that evict the attempts which need their node's remaining time to save a checkpoint.
pub(crate) fn due_evictions(state: &State, now: DurationMs) -> Vec<Command> {
    let wall = wall_time(state, now);
    let ending_nodes = state.nodes.values().filter(|node| node.ends_at.is_some());
    ending_nodes
        .flat_map(|node| node.workers.iter().filter_map(|key| eviction(state, node, key, wall)))
        .collect()
}

fn eviction(state: &State, node: &Node, key: &WorkerKey, now: TimestampMs) -> Option<Command> {
    let ends_at = node.ends_at?;
    let (task, attempt) = state.attempt(&key.attempt)?;
    let stage = state.run(&task.key.project, task.key.run()?)?.definition_of(task)?;

    let is_due = ends_at.since(now) <= resumable(stage)?.grace;
    let is_working =
        attempt.outcome.is_none() && attempt.stop.is_none() && attempt.exited_at.is_none();
    let finishes_in_time =
        stage.timeout.is_some_and(|it| time_limit_ms(it) <= ends_at.since(attempt.placed_at).0);
    (is_due && is_working && !finishes_in_time).then(|| {
        let reason = format!("node {} is about to reach its end time", node.name);
        Command::EvictAttempt(EvictAttempt { attempt: key.attempt.clone(), reason })
    })
}

#[cfg(test)]
mod tests;
