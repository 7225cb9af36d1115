//! Decides which worker logs are incomplete or can be closed, and builds the command that finalizes a segment.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use runyard_proto::agent::SealRequest;
use runyard_state::entity::{Attempt, SealProgress, Worker, WorkerPhase};
use runyard_state::{SealChannel, State};
use runyard_types::{NodeName, WorkerKey};
use tonic::Status;

/// The workers of `node` that ended, whose logs are not whole and that the agent has no more.
pub fn missing(state: &State, node: &NodeName, has: &BTreeSet<WorkerKey>) -> BTreeSet<WorkerKey> {
    open_logs(state)
        .filter(|(key, _, worker)| worker.node == *node && !has.contains(key))
        .map(|(key, ..)| key)
        .collect()
}

/// Those of `lost` whose logs can be closed now. Who has got the rest meanwhile is lost no more; of a gang, the attempt may go on
/// without a worker, and its result says where the log ends.
pub fn closable(state: &State, lost: &mut BTreeSet<WorkerKey>) -> Vec<WorkerKey> {
    lost.retain(|key| state.worker(key).is_some_and(|(_, worker)| is_open(worker)));
    let has_ended =
        |key: &&WorkerKey| state.worker(key).is_some_and(|(attempt, _)| attempt.outcome.is_some());
    lost.iter().filter(has_ended).cloned().collect()
}

/// Workers of which nothing is left but a log that is not whole.
pub fn open_logs(state: &State) -> impl Iterator<Item = (WorkerKey, &Attempt, &Worker)> {
    let unsettled = state.unsettled.iter().filter_map(|key| Some((key, state.attempt(key)?.1)));
    unsettled
        .flat_map(|(key, attempt)| {
            let ranks = attempt.workers.iter().zip(0_u32..);
            ranks.map(move |(worker, rank)| {
                (WorkerKey { attempt: key.clone(), rank }, attempt, worker)
            })
        })
        .filter(|(_, _, worker)| is_open(worker))
}

/// What still has a process or a place in the desired set is the agent's to close, then or when it has left the set.
fn is_open(worker: &Worker) -> bool {
    worker.phase == WorkerPhase::Released && !worker.log.complete
}

/// How far the bytes are that a node wants sealed; or the answer, if there is nothing to be done.
///
/// # Errors
/// They are not that node's to seal, or nobody's.
pub fn sealed<'a>(
    state: &'a State,
    node: &NodeName,
    worker: &WorkerKey,
    channel: SealChannel,
    request: &SealRequest,
) -> Result<ControlFlow<u64, &'a SealProgress>, Status> {
    let run = worker.attempt.task.run();
    if run.is_some_and(|run| state.is_archived(&worker.attempt.task.project, run)) {
        // All of it is sealed; an agent that lost its memory asks again.
        return Ok(ControlFlow::Break(request.to));
    }
    let (_, known) = state
        .worker(worker)
        .ok_or_else(|| Status::not_found(format!("there is no worker {worker}")))?;
    if known.node != *node {
        return Err(Status::permission_denied(format!("worker {worker} is not on node {node}")));
    }
    let sealed = match channel {
        SealChannel::Log => &known.log,
        SealChannel::Metrics => &known.metrics,
    };
    // A repeated seal is answered with how far things are.
    let is_repeated = request.to <= sealed.to && (sealed.complete || !request.last);
    Ok(if is_repeated { ControlFlow::Break(sealed.to) } else { ControlFlow::Continue(sealed) })
}
