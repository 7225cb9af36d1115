//! Decides which worker logs are incomplete or can be closed, and validates an agent's request to
//! seal (finalize) a log segment.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use runyard_proto::agent::SealRequest;
use runyard_state::entity::{Attempt, SealProgress, Worker, WorkerPhase};
use runyard_state::{SealChannel, State};
use runyard_types::{NodeName, WorkerKey};
use tonic::Status;

/// Returns the released workers of `node` whose logs are incomplete and that are not in `on_agent`, the
/// set that the agent still has.
pub fn workers_with_lost_logs(
    state: &State,
    node: &NodeName,
    on_agent: &BTreeSet<WorkerKey>,
) -> BTreeSet<WorkerKey> {
    workers_with_incomplete_logs(state)
        .filter(|(key, _, worker)| worker.node == *node && !on_agent.contains(key))
        .map(|(key, ..)| key)
        .collect()
}

/// Returns the workers in `lost` whose logs can be closed now, and removes those whose logs have
/// since been completed. The attempt must have ended: a gang's attempt may outlive one worker, and
/// its result says where the log ends.
pub fn closable_lost_logs(state: &State, lost: &mut BTreeSet<WorkerKey>) -> Vec<WorkerKey> {
    lost.retain(|key| state.worker(key).is_some_and(|(_, worker)| has_open_log(worker)));
    let has_ended =
        |key: &&WorkerKey| state.worker(key).is_some_and(|(attempt, _)| attempt.outcome.is_some());
    lost.iter().filter(has_ended).cloned().collect()
}

/// Returns the workers that are released but whose logs are incomplete.
pub fn workers_with_incomplete_logs(
    state: &State,
) -> impl Iterator<Item = (WorkerKey, &Attempt, &Worker)> {
    // An attempt settles once it has ended, is released and has complete logs.
    let unsettled =
        state.unsettled_attempts.iter().filter_map(|key| Some((key, state.attempt(key)?.1)));
    unsettled
        .flat_map(|(key, attempt)| {
            let ranks = attempt.workers.iter().zip(0_u32..);
            ranks.map(move |(worker, rank)| {
                (WorkerKey { attempt: key.clone(), rank }, attempt, worker)
            })
        })
        .filter(|(_, _, worker)| has_open_log(worker))
}

/// Returns whether a worker has released its resources but has an incomplete log. Until the worker
/// is released, closing the log is left to its agent.
fn has_open_log(worker: &Worker) -> bool {
    worker.phase == WorkerPhase::Released && !worker.log.complete
}

/// Validates a node's request to seal a log segment. Returns `Continue` with the stream's current
/// progress, or `Break` with the offset to respond with if the segment is already sealed.
///
/// # Errors
/// Fails if the worker does not exist or is on another node.
pub fn check_seal_request<'a>(
    state: &'a State,
    node: &NodeName,
    key: &WorkerKey,
    channel: SealChannel,
    request: &SealRequest,
) -> Result<ControlFlow<u64, &'a SealProgress>, Status> {
    let run = key.attempt.task.run();
    if run.is_some_and(|run| state.is_archived(&key.attempt.task.project, run)) {
        // An archived run's logs are fully sealed. An agent that lost its state may repeat the
        // request.
        return Ok(ControlFlow::Break(request.to));
    }

    let (_, worker) =
        state.worker(key).ok_or_else(|| Status::not_found(format!("worker {key} not found")))?;
    if worker.node != *node {
        return Err(Status::permission_denied(format!("worker {key} is not on node {node}")));
    }

    let progress = match channel {
        SealChannel::Log => &worker.log,
        SealChannel::Metrics => &worker.metrics,
    };
    // Sealing is idempotent: a repeated request returns the current offset.
    // `to` is the segment's end offset, and `last` marks the stream's final segment.
    let is_repeated = request.to <= progress.sealed_to && (progress.complete || !request.last);
    Ok(if is_repeated {
        ControlFlow::Break(progress.sealed_to)
    } else {
        ControlFlow::Continue(progress)
    })
}
