//! Decides when an attempt hangs, what is to blame, and what happens next.
//!
//! Agents report whether each worker makes progress. Once none does, the server collects the
//! [`HangEvidence`] and proposes the result of [`record_hang_command`].

mod diagnosis;
mod links;
mod ranks;
#[cfg(test)]
mod tests;

use runyard_pipeline::{Hang, RetryOn, Stage, WhenHung};
use runyard_proto::agent::{Phase, Progress};
use runyard_state::entity::{Attempt, Liveness};
use runyard_state::{Command, RecordHang, State};
use runyard_types::{AttemptKey, Cause, NodeName, WorkerKey};

pub use self::diagnosis::HangEvidence;
pub use self::links::links_to_probe;
use crate::soft_state::LeaderSoftState;

/// Returns the stage's policy for hangs, or `None` if it is not watched.
pub(crate) fn hang_policy(stage: &Stage) -> Option<Hang> {
    // `after` is the time without progress that counts as a hang, and `then` the reaction.
    let policy = stage.hang.or_else(|| (stage.nodes > 1).then(Hang::default));
    policy.filter(|policy| policy.then != WhenHung::Allow)
}

/// Returns the attempt's running workers if all are stalled and the hang is not recorded yet.
pub fn stalled_workers(
    soft_state: &LeaderSoftState,
    state: &State,
    key: &AttemptKey,
) -> Option<Vec<(WorkerKey, NodeName)>> {
    let (_, attempt) =
        watched_attempt(state, key).filter(|(_, attempt)| attempt.ongoing_hang().is_none())?;

    let mut stalled = Vec::new();
    for (rank, worker) in (0..).zip(&attempt.workers) {
        let key = WorkerKey { attempt: key.clone(), rank };
        let report = soft_state.worker_report(&key)?;
        if report.result.as_ref().is_some_and(|result| result.succeeded) {
            continue;
        }

        // The last report of an unreachable node says nothing about the present.
        let is_current = state.nodes.get(&worker.node)?.liveness == Liveness::Ready;
        if !is_current || report.phase() != Phase::Running || report.progress() != Progress::Stalled
        {
            return None;
        }
        stalled.push((key, worker.node.clone()));
    }
    (!stalled.is_empty()).then_some(stalled)
}

/// Returns the command that records the hang, unless it ended while the evidence was collected.
pub fn record_hang_command(
    soft_state: &LeaderSoftState,
    state: &State,
    key: &AttemptKey,
    evidence: &HangEvidence,
) -> Option<Command> {
    let stalled = stalled_workers(soft_state, state, key)?;
    let (stage, attempt) = watched_attempt(state, key)?;
    let policy = hang_policy(stage)?;

    let nodes = attempt.workers.iter().map(|worker| &worker.node);
    let exited: Vec<_> = nodes
        .filter(|node| stalled.iter().all(|(_, stalled_node)| stalled_node != *node))
        .collect();
    let diagnosis = diagnosis::diagnose(policy.after, evidence, &exited);

    // The hang counts against whichever kind of retry the stage allows.
    let only_failures = stage.retry.on.iter().eq(&[RetryOn::Failure]);
    let cause = if only_failures { Cause::Failure } else { Cause::Error };
    let stop = (policy.then == WhenHung::Retry).then_some(cause);
    Some(Command::RecordHang(Box::new(RecordHang { attempt: key.clone(), diagnosis, stop })))
}

/// Returns the commands that clear the warnings of attempts that make progress again.
pub fn clear_hang_commands(soft_state: &LeaderSoftState, state: &State) -> Vec<Command> {
    let has_resumed = |key: &&AttemptKey| {
        let hung =
            watched_attempt(state, key).filter(|(_, attempt)| attempt.ongoing_hang().is_some());
        let worker_count = hung.map_or(0, |(_, attempt)| attempt.workers.len() as u32);
        (0..worker_count)
            .filter_map(|rank| {
                soft_state.worker_report(&WorkerKey { attempt: (*key).clone(), rank })
            })
            .any(|report| {
                report.phase() == Phase::Running && report.progress() == Progress::Advancing
            })
    };
    state.unsettled_attempts.iter().filter(has_resumed).cloned().map(Command::ClearHang).collect()
}

/// Returns a running attempt with its stage, if the stage is watched.
fn watched_attempt<'a>(state: &'a State, key: &AttemptKey) -> Option<(&'a Stage, &'a Attempt)> {
    let (task, attempt) = state.attempt(key)?;
    let run = state.run(&key.task.project, key.task.run()?)?;
    let stage = run.definition_of(task)?;
    let is_running =
        attempt.started_at.is_some() && attempt.outcome.is_none() && attempt.stop.is_none();
    (is_running && hang_policy(stage).is_some()).then_some((stage, attempt))
}
