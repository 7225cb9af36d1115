//! Applies the rule of [`turns`](crate::turns) to the cluster: finds the holders and the claims, and stops
//! the holders that yield.
//!
//! A claim for which resources are being freed is *granted*, and goes first in the queue until it is placed.
//! The replicas that have yielded may therefore queue again at once.

use std::collections::BTreeSet;
use std::ptr;

use runyard_planted::{Bug, planted};
use runyard_scheduler::{ClusterSnapshot, Demand};
use runyard_state::entity::{Deployment, Revision, RevisionState, Task};
use runyard_state::{Command, RevisionStep, RevisionUpdate, State};
use runyard_types::{DurationMs, TaskKey};

use super::autoscale::{
    expected_concurrency, has_waiting_requests, is_compared, is_serving_unplaced, placed_replicas,
};
use super::commands::{advance_command, update_command};
use super::fit::{all_fit, name_for};
use super::readiness::can_retire_warm_revision;
use super::recreate::takes_turn_of_predecessor;
use super::rolling::{ReplicaCapacity, RollingReplacement};
use crate::scheduling::placement::without_attempts;
use crate::scheduling::preempt::PREEMPTION_CHECK;
use crate::serving_memory::TurnQueue;
use crate::soft_state::LeaderSoftState;
use crate::turns::{Claim, Holder, Need, Turn};

/// The number of queued tasks that are considered. Replicas come first in the queue.
const CLAIMS_MAX: usize = 64;

/// A replica above `min`, or all replicas of a warm revision.
struct Spare<'a> {
    deployment: &'a Deployment,
    revision: &'a Revision,
    tasks: Vec<&'a Task>,
    /// The number of replicas that remain without it and those after it.
    position: u32,
    /// `None` while a rollout or a gateway depends on it.
    holder: Option<Holder>,
}

/// A queued task with its claim.
struct Claimant<'a> {
    demand: &'a Demand,
    task: &'a Task,
    claim: Claim,
    /// Set for a replica.
    revision: Option<(&'a Deployment, &'a Revision)>,
    /// It is a new revision's replica, and may have the place of the serving revision's.
    takes_over: bool,
}

impl Spare<'_> {
    fn is_warm(&self) -> bool {
        self.revision.state == RevisionState::Warm
    }

    fn yields_to(&self, claimant: &Claimant<'_>) -> bool {
        let Some(holder) = &self.holder else { return false };
        match claimant.revision.filter(|(it, _)| ptr::eq(*it, self.deployment)) {
            Some((_, own)) if own.state.is_rolling() => {
                (self.is_warm() || claimant.takes_over && own.number != self.revision.number)
                    && holder.yields_to_successor(&claimant.claim)
            }
            Some(_) if !self.is_warm() => false,
            _ => holder.yields_to(&claimant.claim),
        }
    }
}

/// Returns the commands that make the least recently used holders yield to the first claim that they
/// would let start. On `fleet`, stopping attempts count as freed.
pub(super) fn handover_commands(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    fleet: &ClusterSnapshot,
    queue: &[Demand],
) -> Vec<Command> {
    let earlier = soft_state.with_serving_memory(|memory| memory.turn_queue.clone());
    let spare = spare_replicas(soft_state, state, now, &earlier);
    let queue = &queue[..queue.len().min(CLAIMS_MAX)];
    let mut next = TurnQueue { protected: earlier.protected.clone(), ..TurnQueue::default() };

    // Between two holders there is none for a moment, which must not restart a wait.
    if !spare.is_empty() || !earlier.waiting_since.is_empty() {
        let without_spare = fleet_without(state, fleet, &spare.iter().collect::<Vec<_>>());
        for demand in queue.iter().filter(|it| all_fit(&without_spare, std::slice::from_ref(*it))) {
            let since = earlier.waiting_since.get(&demand.key).copied().unwrap_or(now);
            next.waiting_since.insert(demand.key.clone(), since);
        }
    }
    next.awaited = (queue.iter().map(|demand| &demand.key))
        .filter(|key| may_preempt_for_requests(soft_state, state, key))
        .cloned()
        .collect();

    let (mut commands, mut ahead) = (Vec::new(), Vec::new());
    for claimant in claimants(soft_state, state, now, queue, &earlier, &next) {
        let Claimant { demand, task, claim, .. } = claimant;
        let was_granted = earlier.granted.contains(&task.key);
        let demands = [ahead.as_slice(), std::slice::from_ref(demand)].concat();
        let chosen = fewest_that_suffice(&willing(&spare, &claimant), |gone| {
            all_fit(&fleet_without(state, fleet, gone), &demands)
        });
        let Some(chosen) = chosen else {
            // It did not take what was freed for it, so it must not stop another replica at once.
            if was_granted {
                next.waiting_since.insert(task.key.clone(), now);
            }
            continue;
        };

        next.awaited.remove(&task.key);
        if !chosen.is_empty() {
            // One handover per pass: `fleet` does not show it yet.
            if !commands.is_empty() {
                continue;
            }
            commands = yield_commands(soft_state, state, &spare, &chosen, &task.key);
        }
        if !chosen.is_empty() || was_granted || claim.is_overdue() {
            next.granted.insert(task.key.clone());
        }
        if claim.need == Need::Task && claim.is_overdue() {
            next.protected.insert(state.next_attempt_key(task));
        }
        ahead = demands;
    }

    next.protected.retain(|key| match state.attempt(key) {
        Some((_, attempt)) => attempt.outcome.is_none(),
        None => next.granted.contains(&key.task),
    });
    let is_newly_awaited = !next.awaited.is_subset(&earlier.awaited);
    soft_state.with_serving_memory(|memory| memory.turn_queue = next);
    if is_newly_awaited {
        soft_state.make_due(PREEMPTION_CHECK);
        soft_state.wake_controllers();
    }
    commands
}

fn may_preempt_for_requests(soft_state: &LeaderSoftState, state: &State, key: &TaskKey) -> bool {
    state.revision_of_replica(key).is_some_and(|(deployment, revision)| {
        (deployment.priority.is_some() || state.is_replica_that_stays_loaded(key))
            && has_waiting_requests(soft_state, state, deployment, revision)
    })
}

/// Returns the claims in `next`, in the order in which their patience ends. Those for which something
/// is already being freed come first.
fn claimants<'a>(
    soft_state: &LeaderSoftState,
    state: &'a State,
    now: DurationMs,
    queue: &'a [Demand],
    earlier: &TurnQueue,
    next: &TurnQueue,
) -> Vec<Claimant<'a>> {
    let (mut ranked, mut last_task_due_ms) = (Vec::new(), 0);
    for demand in queue {
        let Some(since) = next.waiting_since.get(&demand.key) else { continue };
        let Some(task) = state.tasks.get(&demand.key) else { continue };
        let revision = state.revision_of_replica(&task.key);
        let need = match revision {
            Some(revision) => replica_need(soft_state, state, revision),
            None => task_need(state, task),
        };

        let patience_ms = need.patience_ms(/* is_outranked */ false);
        let mut due_ms = patience_ms.map_or(u64::MAX, |it| since.0.saturating_add(it));
        if need == Need::Task {
            // Among themselves, tasks keep the order of the queue.
            due_ms = due_ms.max(last_task_due_ms);
            last_task_due_ms = due_ms;
        }

        let takes_over = revision.is_some_and(|(deployment, rolling)| {
            takes_turn_of_predecessor(deployment, rolling)
                && RollingReplacement::of(soft_state, state, now, deployment, rolling)
                    .is_none_or(|it| it.capacity() == ReplicaCapacity::None)
        });
        let waited_ms = now.0.saturating_sub(since.0);
        let has_run = !task.attempts.is_empty();
        let claim = Claim { need, class: task.priority_class(), waited_ms, has_run };
        let is_promised = earlier.granted.contains(&task.key) || !demand.promised_nodes.is_empty();
        ranked
            .push(((!is_promised, due_ms), Claimant { demand, task, claim, revision, takes_over }));
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, claimant)| claimant).collect()
}

/// A task whose stage is running does not wait only for holders. Otherwise a sweep's backlog would take
/// every busy model's GPU, however many it already has.
fn task_need(state: &State, task: &Task) -> Need {
    let siblings = (state.active_tasks.iter())
        .filter(|key| key.project == task.key.project && key.parent == task.key.parent);
    let mut attempts = siblings.filter_map(|key| state.tasks.get(key)?.attempts.last());
    if attempts.any(|it| it.outcome.is_none()) { Need::Standby } else { Need::Task }
}

fn replica_need(
    soft_state: &LeaderSoftState,
    state: &State,
    (deployment, revision): (&Deployment, &Revision),
) -> Need {
    let is_awaited = has_waiting_requests(soft_state, state, deployment, revision);
    let required = match (revision.state, revision.autoscale()) {
        (RevisionState::Warm, _) => 0,
        (RevisionState::Starting, _) if planted(Bug::ReleaseGetsNoTurn) => 0,
        (RevisionState::Serving, Some(rule)) => {
            rule.min.max(u32::from(is_awaited || is_compared(state, deployment)))
        }
        _ => revision.initial_replicas(),
    };

    if placed_replicas(state, deployment, revision).count() < required as usize {
        Need::Start { timeout_ms: revision.spec.ready_within.0 }
    } else if is_awaited {
        Need::Load
    } else {
        Need::Standby
    }
}

/// Returns the warm revisions, oldest first, and then the replicas above `min`, least recently used first.
fn spare_replicas<'a>(
    soft_state: &LeaderSoftState,
    state: &'a State,
    now: DurationMs,
    earlier: &TurnQueue,
) -> Vec<Spare<'a>> {
    let mut spare = Vec::new();
    for deployment in state.deployments.values().map(|it| &**it) {
        let is_pinned = needs_all_replicas(state, deployment, earlier);
        for revision in deployment.live_revisions() {
            let tasks: Vec<&Task> = placed_replicas(state, deployment, revision).collect();
            if revision.state == RevisionState::Warm {
                let replaced_ms = now.0.saturating_sub(revision.state_since.0);
                let holder = can_retire_warm_revision(soft_state, state, deployment, revision)
                    .then_some(Holder::Warm { replaced_ms });
                spare.push(Spare { deployment, revision, tasks, position: 0, holder });
                continue;
            }

            let Some(rule) = revision.autoscale() else { continue };
            let can_yield = !is_pinned && revision.progress.yielded_replicas == 0;
            for &task in &tasks {
                let position = revision.position_of(task.replica_index());
                if position < rule.min {
                    continue;
                }
                let holder = can_yield.then(|| Holder::Replica {
                    class: task.priority_class(),
                    age_ms: age_ms(state, now, task),
                    stays_loaded: rule.stays_loaded(),
                    turn: turn_of(soft_state, now, (deployment, revision), tasks.len(), position),
                });
                spare.push(Spare { deployment, revision, tasks: vec![task], position, holder });
            }
        }
    }

    spare.sort_by_key(|it| {
        let unused_ms = match it.holder {
            Some(Holder::Warm { replaced_ms }) => replaced_ms,
            Some(Holder::Replica { turn: Some(turn), .. }) => turn.idle_ms,
            _ => 0,
        };
        std::cmp::Reverse((it.is_warm(), unused_ms, it.position))
    });
    spare
}

/// Returns whether a rollout is under way, or about to be. One that still waits for a replica yields
/// like any other deployment, or two rollouts could wait for each other.
fn needs_all_replicas(state: &State, deployment: &Deployment, earlier: &TurnQueue) -> bool {
    let Some(rolling) = deployment.rolling_revision() else { return false };
    let is_own = |key: &TaskKey| {
        state.revision_of_replica(key).is_some_and(|(it, _)| ptr::eq(it, deployment))
    };
    let waits = placed_replicas(state, deployment, rolling).next().is_none()
        || is_compared(state, deployment) && is_serving_unplaced(state, deployment);
    rolling.state == RevisionState::Canary || !waits || earlier.granted.iter().any(is_own)
}

/// Returns the time since a placed replica was queued.
fn age_ms(state: &State, now: DurationMs, task: &Task) -> u64 {
    task.attempts.last().map_or(0, |attempt| {
        let queued_ms = task.queued_at.map_or(0, |at| attempt.placed_at.since(at).0);
        attempt.allocation_time(state.clock, now).0.saturating_add(queued_ms)
    })
}

/// Returns the turn of the replica at `position`, if all of its revision's `placed` replicas are ready.
fn turn_of(
    soft_state: &LeaderSoftState,
    now: DurationMs,
    (deployment, revision): (&Deployment, &Revision),
    placed: usize,
    position: u32,
) -> Option<Turn> {
    let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
    soft_state.with_serving_memory(|memory| {
        let start =
            memory.last_starts.get(&key).filter(|it| it.ready_replicas as usize >= placed)?;
        let needs = memory.replica_needs.get(&key)?.range(position + 1..);
        let used_ms = needs.map(|(_, at)| at.0).fold(start.ready_at.0, u64::max);
        Some(Turn {
            start_ms: start.duration_ms,
            ready_ms: now.0.saturating_sub(start.ready_at.0),
            idle_ms: now.0.saturating_sub(used_ms),
        })
    })
}

/// Returns the holders that yield to `claimant`. Gateways would fall back to a warm revision that
/// outlasted the serving one, so a deployment yields only if its warm revision does.
fn willing<'s, 'a>(spare: &'s [Spare<'a>], claimant: &Claimant<'_>) -> Vec<&'s Spare<'a>> {
    let (mut willing, mut unwilling): (Vec<_>, Vec<_>) =
        spare.iter().partition(|it| it.yields_to(claimant));
    unwilling.retain(|it| it.is_warm());
    willing.retain(|it| !unwilling.iter().any(|warm| ptr::eq(warm.deployment, it.deployment)));
    willing
}

fn fleet_without(state: &State, fleet: &ClusterSnapshot, gone: &[&Spare<'_>]) -> ClusterSnapshot {
    let keys: BTreeSet<&TaskKey> =
        gone.iter().flat_map(|it| &it.tasks).map(|task| &task.key).collect();
    without_attempts(state, fleet.clone(), |key, attempt| {
        attempt.stop.is_none() && keys.contains(key)
    })
}

/// Returns those of the `candidates` that are needed, sparing the last ones first, or `None` if all are
/// too few.
fn fewest_that_suffice<T: Copy>(
    candidates: &[T],
    suffice: impl Fn(&[T]) -> bool,
) -> Option<Vec<T>> {
    if suffice(&[]) {
        return Some(Vec::new());
    }
    if candidates.is_empty() || !suffice(candidates) {
        return None;
    }

    let mut chosen = candidates.to_vec();
    for index in (0..chosen.len()).rev() {
        let spared = chosen.remove(index);
        if !suffice(&chosen) {
            chosen.insert(index, spared);
        }
    }
    Some(chosen)
}

/// Returns the commands that stop the `chosen` holders for the task `to`, and their deployments' warm
/// revisions.
fn yield_commands(
    soft_state: &LeaderSoftState,
    state: &State,
    spare: &[Spare<'_>],
    chosen: &[&Spare<'_>],
    to: &TaskKey,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for it in spare {
        let Spare { deployment, revision, position, .. } = *it;
        let siblings = chosen.iter().filter(|other| ptr::eq(other.revision, revision));
        if it.is_warm() && chosen.iter().any(|other| ptr::eq(other.deployment, deployment)) {
            let reason = format!(
                "evicted to free capacity for {}; `runyard rollback {}` can restart it",
                name_for(deployment, to),
                deployment.name
            );
            commands.push(advance_command(
                deployment,
                revision.number,
                RevisionStep::Retire,
                reason,
            ));
        } else if siblings.map(|other| other.position).min() == Some(position) {
            // Only new requests bring the replicas back.
            let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
            soft_state.with_serving_memory(|memory| {
                memory.replica_needs.entry(key).or_default().retain(|count, _| *count <= position);
            });

            let concurrency = expected_concurrency(soft_state, state, deployment, revision);
            let yields_to = Some(name_for(deployment, to));
            let update = RevisionUpdate::Scale { replicas: position, concurrency, yields_to };
            commands.push(update_command(deployment, revision, update));
        }
    }
    commands
}
