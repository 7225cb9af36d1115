//! Adds what fair share and reservations need to the scheduler's view of the cluster.
//!
//! An *account* is a user within a project. What it *holds* is in thousandths of a GPU or CPU.

use std::collections::BTreeMap;

use runyard_scheduler::{
    AccountUsage, ClusterSnapshot, ReleaseTime, ResourceUse, RunningAllocation, SharingSnapshot,
};
use runyard_state::State;
use runyard_state::entity::{Attempt, Deployment, Liveness, Node, RevisionState, Task};
use runyard_types::{AttemptKey, DurationMs, NodeName, Parent, TaskKey, WHOLE_GPU, WorkerKey};

use super::demands::stage_of;
use crate::soft_state::LeaderSoftState;

/// Sets `fleet.sharing` as a pass at `now`, on the state's elapsed clock, would see it.
pub fn add_sharing_snapshot(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    fleet: &mut ClusterSnapshot,
) {
    let mut usage_time = state.clock.unadjusted_wall;
    usage_time.0 = usage_time.0.saturating_add(now.0.saturating_sub(state.clock.elapsed.0));
    let usage = state.recent_usage(usage_time).into_iter().map(|(account, used)| {
        let gpu = ResourceUse { recent_ms: used.gpu_ms, held: used.gpu_thousandths_held };
        let cpu = ResourceUse { recent_ms: used.cpu_ms, held: used.cpu_milli_held };
        (account, AccountUsage { gpu, cpu })
    });
    let weights =
        state.quotas.keys().map(|project| (project.clone(), state.project_weight(project)));

    fleet.sharing = SharingSnapshot {
        weights: weights.collect(),
        usage: usage.collect(),
        workers: allocations(state, now, |_| true),
        queue_memory: soft_state.queue_memory(),
    };
}

/// Returns whether the attempt is about to release its resources.
pub(super) fn is_stopping(attempt: &Attempt) -> bool {
    attempt.stop.is_some() || attempt.outcome.is_some()
}

/// Removes the attempts that are stopping from `sharing`.
pub(super) fn remove_stopping(state: &State, now: DurationMs, sharing: &mut SharingSnapshot) {
    sharing.workers = allocations(state, now, |attempt| !is_stopping(attempt));
    for task in state.active_tasks.iter().filter_map(|key| state.tasks.get(key)) {
        // The usage has only the attempts that have an allocation and no outcome. One with a
        // `predecessor` still waits for that attempt's allocation.
        let is_counted =
            |attempt: &&Attempt| attempt.outcome.is_none() && attempt.predecessor.is_none();
        let Some(attempt) = task.attempts.last().filter(is_counted) else { continue };
        if !is_stopping(attempt) || attempt.is_freed() {
            continue;
        }

        let Some(usage) = sharing.usage.get_mut(&state.usage_account(&task.key)) else { continue };
        for worker in &attempt.workers {
            if state.nodes.get(&worker.node).is_some_and(|node| node.liveness != Liveness::Lost) {
                usage.gpu.held = usage.gpu.held.saturating_sub(worker.gpu_thousandths());
                usage.cpu.held = usage.cpu.held.saturating_sub(task.resources.cpu.0);
            }
        }
    }
}

/// Maps each attempt that runs on reserved resources to the waiting task that they are reserved for.
pub(super) fn lenders_by_borrower(state: &State) -> BTreeMap<&AttemptKey, &TaskKey> {
    let reservations = state.preemption_reservations.iter();
    reservations
        .flat_map(|(task, reservation)| {
            reservation.borrowers.iter().map(move |borrower| (borrower, task))
        })
        .collect()
}

/// Returns what the workers hold on each node, for the attempts that `is_included` selects. Wedged
/// (unkillable) workers are always included.
fn allocations(
    state: &State,
    now: DurationMs,
    is_included: impl Fn(&Attempt) -> bool,
) -> BTreeMap<NodeName, Vec<RunningAllocation>> {
    let lenders = lenders_by_borrower(state);
    let allocation = |node: &Node, key: &WorkerKey| {
        let (task, attempt) =
            state.attempt(&key.attempt).filter(|(_, attempt)| attempt.has_allocation())?;
        let worker = attempt.workers.get(key.rank as usize)?;
        let is_wedged = node.wedged.contains_key(key);
        let devices = node.devices.iter().enumerate();
        let worker_devices = devices.filter(|(_, device)| worker.devices.contains(&device.uuid));

        (is_wedged || is_included(attempt)).then(|| RunningAllocation {
            devices: worker_devices
                .map(|(index, _)| (index, worker.gpu_share.unwrap_or(WHOLE_GPU)))
                .collect(),
            cpu: task.resources.cpu,
            memory: task.resources.memory,
            release_time: if is_wedged {
                ReleaseTime::Never
            } else {
                release_time(state, now, task, attempt)
            },
            borrowed_from: lenders.get(&key.attempt).map(|&task| task.clone()),
        })
    };

    let busy_nodes = state.nodes.values().filter(|node| !node.workers.is_empty());
    busy_nodes
        .map(|node| {
            (
                node.name.clone(),
                node.workers.iter().filter_map(|key| allocation(node, key)).collect(),
            )
        })
        .collect()
}

/// Returns whether a revision may be stopped to free capacity: it is warm (kept running only for a
/// rollback), or its successor is starting.
fn is_evictable_revision(deployment: &Deployment, number: u32) -> bool {
    let is_warm =
        deployment.revision(number).is_some_and(|revision| revision.state == RevisionState::Warm);
    let is_replaced =
        deployment.rolling_revision().is_some_and(|next| next.state == RevisionState::Starting);
    is_warm || (is_replaced && deployment.serving == Some(number))
}

/// Returns when the attempt ends by its stage's timeout. The grace period is left out, because a
/// later time would admit backfill that outlasts the attempt.
fn release_time(state: &State, now: DurationMs, task: &Task, attempt: &Attempt) -> ReleaseTime {
    if is_stopping(attempt) {
        return ReleaseTime::Within(0);
    }
    if let Parent::Revision { deployment, revision } = &task.key.parent {
        let deployment = state.deployment(&task.key.project, deployment);
        let is_evictable =
            deployment.is_some_and(|deployment| is_evictable_revision(deployment, *revision));
        return if is_evictable { ReleaseTime::OnDemand } else { ReleaseTime::Never };
    }

    let Some(timeout) = stage_of(state, &task.key).and_then(|stage| stage.timeout) else {
        return ReleaseTime::Unknown;
    };
    let preparation_ms =
        attempt.started_at.map_or(0, |started_at| started_at.since(attempt.placed_at).0);
    let held_ms = attempt.allocation_time(state.clock, now).0;
    ReleaseTime::Within(timeout.0.saturating_add(preparation_ms).saturating_sub(held_ms))
}
