//! Lets the replicas above an autoscaled deployment's `min` yield to queued work.
//!
//! | The replica | Yields to |
//! |---|---|
//! | Has been idle for as long as it took to start | Another deployment's replica for which requests wait |
//! | Has been idle for [`IDLE_MS_MAX`] | Any work of its priority class or a higher one |
//! | Has had its turn | A deployment of such a class that has waiting requests and no replica |
//!
//! The times follow a replica's start, because yielding makes it start again.

use std::collections::{BTreeMap, BTreeSet};

use runyard_scheduler::{ClusterSnapshot, Demand};
use runyard_state::entity::{Deployment, Revision, RevisionState, Task, TaskState};
use runyard_state::{Command, RevisionUpdate, State};
use runyard_types::{DurationMs, Parent, TaskKey};

use super::autoscale::expected_concurrency;
use super::commands::update_command;
use super::fit::{all_fit, is_replica_of, name_for};
use crate::scheduling::placement::without_attempts;
use crate::scheduling::preempt::PREEMPTION_CHECK;
use crate::serving_memory::{Handover, RevisionKey};
use crate::soft_state::LeaderSoftState;

/// Gateways report their load every second, so a shorter pause cannot be seen.
const IDLE_MS_MIN: u64 = 2_000;
pub(super) const IDLE_MS_MAX: u64 = 30_000;
/// A busy replica's turn lasts twice as long as its start, and at least this long.
const TURN_MS_MIN: u64 = 10_000;
/// The number of queued tasks that are considered. Replicas come first in the queue.
const CLAIMS_MAX: usize = 64;

/// A replica that its deployment can do without.
struct SpareReplica<'a> {
    deployment: &'a Deployment,
    revision: &'a Revision,
    task: &'a Task,
    /// The number of replicas that remain without it and those after it.
    position: u32,
    idle_ms: u64,
    start_ms: u64,
    turn_ms: u64,
}

/// How much a queued task is needed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    Queued,
    RequestsWait,
    /// Its revision has no other replica either. The requests fail after this time.
    RequestsStarve {
        timeout: DurationMs,
    },
}

impl SpareReplica<'_> {
    fn key(&self) -> RevisionKey {
        (self.deployment.project.clone(), self.deployment.name.clone(), self.revision.number)
    }

    fn yields_to(&self, task: &Task, urgency: Urgency) -> bool {
        let is_outranked = task.priority_class() >= self.task.priority_class();
        let is_idle = match urgency {
            Urgency::Queued => is_outranked && self.idle_ms >= IDLE_MS_MAX,
            _ => self.idle_ms >= self.start_ms.clamp(IDLE_MS_MIN, IDLE_MS_MAX),
        };
        // The requests must also outlast other models' turns, and their own replica's start.
        let has_had_turn = matches!(urgency, Urgency::RequestsStarve { timeout }
            if self.turn_ms >= self.start_ms.saturating_mul(2).max(TURN_MS_MIN).min(timeout.0 / 4));
        !is_replica_of(&task.key, self.deployment, self.revision.number)
            && (is_idle || is_outranked && has_had_turn)
    }
}

/// Returns the command that makes the least recently used replicas yield to the first task in `queue` that
/// they would let start. Also records the replicas that must preempt instead.
pub(super) fn yield_command(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    fleet: &ClusterSnapshot,
    queue: &[Demand],
) -> Option<Command> {
    let mut spare = spare_replicas(soft_state, state, now);
    // A warm revision goes first.
    spare.retain(|it| it.deployment.live_revisions().count() == 1);
    let (mut awaited, mut command) = (BTreeSet::new(), None);
    for demand in queue.iter().take(CLAIMS_MAX) {
        let Some(task) = state.tasks.get(&demand.key) else { continue };
        let revision = revision_of(state, task);
        let urgency = revision.map_or(Urgency::Queued, |it| urgency(soft_state, state, it));
        let willing = Vec::from_iter(spare.iter().filter(|it| it.yields_to(task, urgency)));

        let chosen = fewest_that_suffice(&willing, |replicas| {
            fits_without(state, fleet, demand, |key| replicas.iter().any(|it| it.task.key == *key))
        });
        match chosen {
            Some(chosen) if command.is_none() => {
                command = hand_over(soft_state, state, now, task, &chosen)
            }
            Some(_) => {}
            None if urgency != Urgency::Queued
                && revision.is_some_and(|(it, _)| it.priority.is_some()) =>
            {
                awaited.insert(task.key.clone());
            }
            None => {}
        }
    }
    let has_new_claim = soft_state.with_serving_memory(|memory| {
        let earlier = std::mem::replace(&mut memory.awaited_replicas, awaited);
        !memory.awaited_replicas.is_subset(&earlier)
    });
    if has_new_claim {
        soft_state.make_due(PREEMPTION_CHECK);
        soft_state.wake_controllers();
    }
    command
}

/// Returns one of the `warm` revisions that must go, and the task that can start once they have gone and
/// idle replicas have yielded. This happens on a shared GPU.
pub(super) fn warm_revision_that_blocks_a_yield<'a>(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    fleet: &ClusterSnapshot,
    queue: &[Demand],
    warm: &[(&'a Deployment, &'a Revision)],
) -> Option<((&'a Deployment, &'a Revision), TaskKey)> {
    warm.first()?;
    let spare = spare_replicas(soft_state, state, now);
    queue.iter().take(CLAIMS_MAX).find_map(|demand| {
        let task = state.tasks.get(&demand.key)?;
        let urgency =
            revision_of(state, task).map_or(Urgency::Queued, |it| urgency(soft_state, state, it));
        let willing = Vec::from_iter(spare.iter().filter(|it| it.yields_to(task, urgency)));
        willing.first()?;

        let evicted = fewest_that_suffice(warm, |evicted| {
            let is_alone = |replica: &SpareReplica<'_>| {
                let own = evicted.iter().filter(|it| std::ptr::eq(it.0, replica.deployment));
                replica.deployment.live_revisions().count() == own.count() + 1
            };
            fits_without(state, fleet, demand, |key| {
                evicted.iter().any(|(deployment, it)| is_replica_of(key, deployment, it.number))
                    || willing.iter().any(|it| it.task.key == *key && is_alone(it))
            })
        })?;
        Some((*evicted.first()?, task.key.clone()))
    })
}

fn revision_of<'a>(state: &'a State, task: &Task) -> Option<(&'a Deployment, &'a Revision)> {
    let Parent::Revision { deployment, revision } = &task.key.parent else { return None };
    let deployment = state.deployment(&task.key.project, deployment)?;
    Some((deployment, deployment.revision(*revision)?))
}

fn urgency(
    soft_state: &LeaderSoftState,
    state: &State,
    (deployment, revision): (&Deployment, &Revision),
) -> Urgency {
    let waiting = match revision.state {
        RevisionState::Serving => expected_concurrency(soft_state, state, deployment, revision),
        _ => 0,
    };
    let placed = placed_replicas(state, deployment, revision).count() as u32;
    let target = revision.autoscale().map_or(u32::MAX, |rule| rule.target_concurrency);
    if waiting <= placed.saturating_mul(target) {
        Urgency::Queued
    } else if placed == 0 {
        Urgency::RequestsStarve { timeout: revision.spec.ready_within }
    } else {
        Urgency::RequestsWait
    }
}

fn placed_replicas<'a>(
    state: &'a State,
    deployment: &Deployment,
    revision: &'a Revision,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    let replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
    replicas
        .map(|task| &**task)
        .filter(|task| task.state == TaskState::Active && revision.wants_replica(task))
}

/// Returns the replicas above `min`, the least recently used first. A revision keeps them all while one of
/// them starts, and during a rollout.
fn spare_replicas<'a>(
    soft_state: &LeaderSoftState,
    state: &'a State,
    now: DurationMs,
) -> Vec<SpareReplica<'a>> {
    let mut spare = Vec::new();
    for deployment in state.deployments.values().filter(|it| it.rolling_revision().is_none()) {
        let Some(revision) = deployment.serving_revision() else { continue };
        let Some(rule) = revision.autoscale() else { continue };
        let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
        let known = soft_state.with_serving_memory(|memory| {
            Some((memory.turns.get(&key)?.clone(), memory.replica_needs.get(&key)?.clone()))
        });
        let placed = Vec::from_iter(placed_replicas(state, deployment, revision));
        let Some((turn, needs)) =
            known.filter(|(turn, _)| turn.ready_replicas as usize >= placed.len())
        else {
            continue;
        };

        for task in placed {
            let position = revision.position_of(task.replica_index());
            let last_need = needs.range(position + 1..).map(|(_, at)| at.0).max();
            spare.extend((position >= rule.min).then(|| SpareReplica {
                deployment,
                revision,
                task,
                position,
                idle_ms: now.0.saturating_sub(last_need.unwrap_or(0).max(turn.since.0)),
                start_ms: turn.start_ms,
                turn_ms: now.0.saturating_sub(turn.since.0),
            }));
        }
    }
    spare.sort_by_key(|it| std::cmp::Reverse((it.idle_ms, it.position)));
    spare
}

fn fits_without(
    state: &State,
    fleet: &ClusterSnapshot,
    demand: &Demand,
    is_gone: impl Fn(&TaskKey) -> bool,
) -> bool {
    let fleet = without_attempts(state, fleet.clone(), |key, attempt| {
        attempt.stop.is_none() && is_gone(key)
    });
    all_fit(&fleet, std::slice::from_ref(demand))
}

/// Returns those of the `candidates` that are needed, sparing the last ones first. Returns `None` if none is
/// needed, or more than all.
fn fewest_that_suffice<T: Copy>(
    candidates: &[T],
    suffice: impl Fn(&[T]) -> bool,
) -> Option<Vec<T>> {
    if candidates.is_empty() || !suffice(candidates) || suffice(&[]) {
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

/// Limits the revisions of the `chosen` replicas until `to` is placed. Returns the command that scales the
/// first; the autoscaler then scales the others.
fn hand_over(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    to: &Task,
    chosen: &[&SpareReplica<'_>],
) -> Option<Command> {
    let mut limits: BTreeMap<RevisionKey, u32> = BTreeMap::new();
    for replica in chosen {
        let limit = limits.entry(replica.key()).or_insert(replica.position);
        *limit = replica.position.min(*limit);
    }
    soft_state.with_serving_memory(|memory| {
        for (key, &replicas_max) in &limits {
            let handover = Handover { replicas_max, to: to.key.clone(), held_at: now };
            memory.turns.entry(key.clone()).or_default().handover = Some(handover);
            // Only new requests bring the replicas back.
            memory
                .replica_needs
                .entry(key.clone())
                .or_default()
                .retain(|count, _| *count <= replicas_max);
        }
    });

    let first @ SpareReplica { deployment, revision, .. } = chosen.first()?;
    let replicas = *limits.get(&first.key())?;
    let concurrency = expected_concurrency(soft_state, state, deployment, revision);
    let yields_to = Some(name_for(deployment, &to.key));
    let update = RevisionUpdate::Scale { replicas, concurrency, yields_to };
    Some(update_command(deployment, revision, update))
}
