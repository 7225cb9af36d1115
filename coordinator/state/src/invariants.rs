//! Checks the invariants that every reachable state must satisfy, recomputing indexes and counters
//! from scratch.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{AttemptKey, NodeName, Parent, TaskKey, WHOLE_GPU, WorkerKey};

use crate::apply::{check_concurrency_groups, check_task_count_invariant, check_users};
use crate::entity::{
    AllocatedResources, Deployment, Revision, RevisionState, StageProgress, TaskState,
    VersionStatus, WorkerPhase,
};
use crate::registry_invariants::check_registry;
use crate::state::State;
use crate::sweep_invariants::check_sweeps;

/// A description of a violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateViolation(pub String);

/// Checks the whole state and its indexes, and returns all violations.
pub fn check_invariants(state: &State) -> Vec<StateViolation> {
    let mut violations = Vec::new();
    check_allocations(state, &mut violations);
    check_prefetch_chains(state, &mut violations);
    check_tasks(state, &mut violations);
    check_replaceable_attempts(state, &mut violations);
    check_preemption_reservations(state, &mut violations);
    check_runs(state, &mut violations);
    check_deployments(state, &mut violations);
    check_aliases(state, &mut violations);
    check_archives(state, &mut violations);
    check_concurrency_groups(state, |message| violations.push(StateViolation(message)));
    check_sweeps(state, |message| violations.push(StateViolation(message)));
    check_registry(state, |message| violations.push(StateViolation(message)));
    check_users(state, |message| violations.push(StateViolation(message)));
    check_task_count_invariant(state, |message| violations.push(StateViolation(message)));
    violations
}

/// Checks that the devices, CPU and memory recorded as allocated on each node match its unreleased
/// workers, and that no device is allocated beyond its whole.
fn check_allocations(state: &State, violations: &mut Vec<StateViolation>) {
    let mut allocations: BTreeMap<NodeName, AllocatedResources> = BTreeMap::new();
    let mut workers: BTreeMap<NodeName, BTreeSet<WorkerKey>> = BTreeMap::new();
    for task in state.tasks.values() {
        for attempt in &task.attempts {
            for (rank, worker) in attempt.workers.iter().enumerate() {
                if worker.phase == WorkerPhase::Released {
                    continue;
                }

                let key = WorkerKey {
                    attempt: AttemptKey { task: task.key.clone(), number: attempt.number },
                    rank: rank as u32,
                };
                workers.entry(worker.node.clone()).or_default().insert(key.clone());
                if attempt.is_freed() {
                    continue;
                }

                let allocated = allocations.entry(worker.node.clone()).or_default();
                // A prefetched attempt holds nothing until it inherits an allocation.
                if attempt.predecessor.is_none() {
                    allocated.cpu.0 += task.resources.cpu.0;
                    allocated.memory.0 += task.resources.memory.0;
                }

                for uuid in &worker.devices {
                    let held_thousandths: u32 =
                        allocated.holders(uuid).map(|(_, share)| share).sum();
                    if held_thousandths + worker.gpu_share.unwrap_or(WHOLE_GPU) > WHOLE_GPU {
                        violations.push(StateViolation(match allocated.holders(uuid).next() {
                            Some((holder, _)) => {
                                format!("device {uuid} is held by both {holder} and {key}")
                            }
                            None => format!("{key} holds more than all of device {uuid}"),
                        }));
                    }
                    allocated.hold_device(uuid, &key, worker.gpu_share);
                }
                if worker.gpu_share.is_some() != task.resources.gpu.share.is_some() {
                    violations.push(StateViolation(format!(
                        "{key} holds the share {:?}, but requests {:?}",
                        worker.gpu_share, task.resources.gpu.share
                    )));
                }
            }
        }
    }

    for node in state.nodes.values() {
        let allocated = allocations.remove(&node.name).unwrap_or_default();
        if allocated != node.used {
            violations.push(StateViolation(format!(
                "node {} records {:?} as allocated, but its workers hold {allocated:?}",
                node.name, node.used
            )));
        }
        if workers.remove(&node.name).unwrap_or_default() != node.workers {
            violations.push(StateViolation(format!(
                "the worker list of node {} does not match the workers that hold its resources",
                node.name
            )));
        }

        // A wedged worker is one that cannot be killed.
        let is_wedged =
            |key: &&WorkerKey| state.worker(key).is_some_and(|(_, worker)| worker.wedged.is_some());
        if let Some(key) =
            node.wedged.keys().find(|key| !node.workers.contains(key) || !is_wedged(key))
        {
            violations
                .push(StateViolation(format!("node {} wrongly lists {key} as wedged", node.name)));
        }
    }

    violations.extend(
        allocations
            .into_keys()
            .map(|node| StateViolation(format!("a worker is on unknown node {node}"))),
    );
}

/// Checks that each prefetched attempt waits for an unreleased single-worker attempt with the same
/// resources on the same node, and that the node's `prefetch_successors` agrees.
fn check_prefetch_chains(state: &State, violations: &mut Vec<StateViolation>) {
    let mut successors: BTreeMap<&NodeName, BTreeMap<AttemptKey, AttemptKey>> = BTreeMap::new();
    for task in state.tasks.values() {
        for attempt in task.attempts.iter().filter(|attempt| !attempt.is_released()) {
            let (Some(predecessor_key), Some(worker)) =
                (&attempt.predecessor, attempt.workers.first())
            else {
                continue;
            };

            let key = AttemptKey { task: task.key.clone(), number: attempt.number };
            let can_inherit =
                state.attempt(predecessor_key).is_some_and(|(predecessor_task, predecessor)| {
                    predecessor.workers.len() == 1
                        && !predecessor.is_released()
                        && predecessor.workers[0].node == worker.node
                        && predecessor_task.resources == task.resources
                        && predecessor_task.key.parent == task.key.parent
                });
            if !can_inherit || attempt.workers.len() != 1 || !worker.devices.is_empty() {
                violations.push(StateViolation(format!(
                    "{key} waits for {predecessor_key}, whose allocation it cannot inherit"
                )));
            }
            if attempt.may_start || worker.phase == WorkerPhase::Running {
                violations.push(StateViolation(format!(
                    "{key} runs before {predecessor_key} is released"
                )));
            }

            successors.entry(&worker.node).or_default().insert(predecessor_key.clone(), key);
        }
    }

    for node in state.nodes.values() {
        if successors.remove(&node.name).unwrap_or_default() != node.prefetch_successors {
            violations.push(StateViolation(format!(
                "node {} has an incorrect index of prefetched attempts: {:?}",
                node.name, node.prefetch_successors
            )));
        }
    }
}

fn check_tasks(state: &State, violations: &mut Vec<StateViolation>) {
    let mut queued = BTreeSet::new();
    let mut active = BTreeSet::new();
    let mut unsettled = BTreeSet::new();
    let mut open_tasks = 0u32;

    for (key, task) in state.tasks.iter() {
        if *key != task.key {
            violations.push(StateViolation(format!("task {} is stored under key {key}", task.key)));
        }

        open_tasks += u32::from(!task.state.is_final());
        match task.state {
            TaskState::Queued => drop(queued.insert(key)),
            TaskState::Active => drop(active.insert(key)),
            _ => {}
        }

        let live_attempts =
            task.attempts.iter().filter(|attempt| attempt.outcome.is_none()).count();
        if live_attempts > 1 {
            violations
                .push(StateViolation(format!("task {key} has {live_attempts} live attempts")));
        }
        if live_attempts == 1 && task.state != TaskState::Active {
            violations.push(StateViolation(format!(
                "task {key} is {} with a live attempt",
                task.state.as_str()
            )));
        }

        for (position, attempt) in task.attempts.iter().enumerate() {
            let attempt_key = AttemptKey { task: key.clone(), number: attempt.number };
            if task.attempt(attempt.number) != Some(attempt) {
                violations.push(StateViolation(format!(
                    "attempt {attempt_key} is at the wrong position {position}"
                )));
            }
            if attempt.outcome.is_none() && position + 1 != task.attempts.len() {
                violations.push(StateViolation(format!(
                    "attempt {attempt_key} is still live but has a successor"
                )));
            }

            let is_running =
                attempt.workers.iter().any(|worker| worker.phase == WorkerPhase::Running);
            if is_running && !attempt.may_start {
                violations.push(StateViolation(format!(
                    "attempt {attempt_key} runs before its gang is prepared"
                )));
            }

            let is_settled = attempt.outcome.is_some()
                && attempt.is_released()
                && attempt.workers.iter().all(|worker| worker.log.complete);
            if !is_settled {
                unsettled.insert(attempt_key);
            }
        }

        check_success(task, violations);
        check_checkpoints(state, task, violations);
    }

    if !queued.iter().copied().eq(state.queued_tasks.iter()) {
        violations.push(StateViolation("the index of queued tasks is wrong".into()));
    }
    if !active.iter().copied().eq(state.active_tasks.iter()) {
        violations.push(StateViolation("the index of active tasks is wrong".into()));
    }
    if !unsettled.iter().eq(state.unsettled_attempts.iter()) {
        violations.push(StateViolation("the index of unsettled attempts is wrong".into()));
    }
    if open_tasks != state.open_tasks {
        violations.push(StateViolation(format!(
            "{open_tasks} tasks are open, but the counter is {}",
            state.open_tasks
        )));
    }
}

/// Checks that a task retains no more checkpoints than its stage allows, that only live attempts
/// have partial checkpoints, and that attempts resume only from earlier ones.
fn check_checkpoints(
    state: &State,
    task: &crate::entity::Task,
    violations: &mut Vec<StateViolation>,
) {
    let key = &task.key;
    let mut retained = 0;
    for attempt in &task.attempts {
        let Some(progress) = &attempt.checkpoints else { continue };
        let number = attempt.number;
        let ranks = attempt.workers.len();
        retained += progress.saved.iter().filter(|checkpoint| checkpoint.is_complete).count();

        let has_partial = progress.saved.iter().any(|checkpoint| !checkpoint.is_complete);
        let is_unknown_rank = |rank: &u32| *rank as usize >= ranks;
        if (has_partial && attempt.outcome.is_some())
            || progress.resumed_from.as_ref().is_some_and(|from| from.attempt >= number)
            || progress.saved.iter().any(|checkpoint| {
                checkpoint.parts.is_empty() || checkpoint.parts.keys().any(is_unknown_rank)
            })
        {
            violations.push(StateViolation(format!(
                "the checkpoints of {key}.{number} are wrong: {progress:?}"
            )));
        }
    }

    let limit = state.stage_checkpoint_config(key).map_or(0, |rule| rule.keep as usize);
    if retained > limit {
        violations.push(StateViolation(format!(
            "{retained} checkpoints of {key} are retained, over the limit of {limit}"
        )));
    }
}

/// Checks that each replaceable attempt is live, has no stop request and has a worker on a lost
/// node.
fn check_replaceable_attempts(state: &State, violations: &mut Vec<StateViolation>) {
    for key in state.replaceable_tasks.keys() {
        let task = state.tasks.get(key).filter(|task| task.state == TaskState::Active);
        let last = task.and_then(|task| task.attempts.last());
        let is_lost = last.is_some_and(|attempt| {
            let attempt_key = AttemptKey { task: key.clone(), number: attempt.number };
            attempt.outcome.is_none()
                && attempt.stop.is_none()
                && state.is_on_lost_node(&attempt_key)
        });
        if !is_lost {
            violations.push(StateViolation(format!(
                "{key} is marked replaceable but is not lost: {last:?}"
            )));
        }
    }
}

/// Checks that only queued tasks have preemption reservations.
fn check_preemption_reservations(state: &State, violations: &mut Vec<StateViolation>) {
    for key in state.preemption_reservations.keys().filter(|key| !state.queued_tasks.contains(*key))
    {
        violations
            .push(StateViolation(format!("{key} has a preemption reservation but is not queued")));
    }
}

/// Checks that a succeeded task with attempts either has a successful last attempt or was restored
/// from the cache.
fn check_success(task: &crate::entity::Task, violations: &mut Vec<StateViolation>) {
    let Some(last) = task.attempts.last() else { return };
    let has_succeeded = last.outcome.as_ref() == Some(&runyard_types::Outcome::Succeeded);
    if task.state == TaskState::Succeeded && !has_succeeded && !task.cached {
        violations.push(StateViolation(format!(
            "task {} succeeded without a successful attempt",
            task.key
        )));
    }
}

fn check_runs(state: &State, violations: &mut Vec<StateViolation>) {
    let mut counted: BTreeSet<&TaskKey> = BTreeSet::new();
    for ((project, name), run) in state.runs.iter() {
        for (stage, progress) in &run.stages {
            let mut actual = StageProgress {
                is_added_by_gate: progress.is_added_by_gate,
                recent_durations_ms: progress.recent_durations_ms.clone(),
                ..StageProgress::default()
            };
            for task in state.stage_tasks(project, name, stage) {
                *actual.counter_mut(task.state, task.trial().is_some()) += 1;
                let ended = task.attempts.iter().filter(|attempt| attempt.outcome.is_some());
                ended.for_each(|attempt| actual.spent += attempt.resource_usage(state.clock.wall));
                counted.insert(&task.key);
            }
            if actual != *progress {
                violations.push(StateViolation(format!(
                    "{name}/{stage} has counters {progress:?}, but its tasks add up to {actual:?}"
                )));
            }

            let needs = run
                .pipeline
                .stage(stage.as_str())
                .map(|stage| stage.needs.as_slice())
                .unwrap_or_default();
            let is_ready =
                needs.iter().all(|need| run.stages.get(need).is_none_or(StageProgress::is_final));
            let expected = is_ready && actual.waiting > 0;
            let key = (project.clone(), name.clone(), stage.clone());
            if expected != state.resolvable_stages.contains(&key) {
                violations.push(StateViolation(format!(
                    "{name}/{stage}: resolvable is {}, expected {expected}",
                    !expected
                )));
            }
        }

        let is_done = run.stages.values().all(StageProgress::is_final);
        if is_done != run.state.is_final() && !run.stages.is_empty() {
            violations.push(StateViolation(format!(
                "run {name} is {}, which is inconsistent with its stages",
                run.state.as_str()
            )));
        }
    }

    let mut live = BTreeMap::new();
    for ((project, _), _) in state.runs.iter().filter(|(_, run)| !run.state.is_final()) {
        *live.entry(project).or_insert(0) += 1;
    }
    if !live.iter().map(|(project, live)| (*project, live)).eq(state.live_runs.iter()) {
        violations.push(StateViolation("the count of live runs is wrong".into()));
    }

    // `submissions` holds the idempotency keys, and `until` is when one expires.
    let expiries: BTreeSet<_> = state
        .submissions
        .iter()
        .map(|((principal, uid), record)| (record.until, principal.clone(), *uid))
        .collect();
    if !expiries.iter().eq(state.submission_expiries.iter()) {
        violations.push(StateViolation("the index of idempotency keys is wrong".into()));
    }

    for key in state.tasks.keys() {
        if matches!(key.parent, Parent::Stage { .. }) && !counted.contains(key) {
            violations
                .push(StateViolation(format!("task {key} does not belong to any stage of a run")));
        }
    }
}

fn check_deployments(state: &State, violations: &mut Vec<StateViolation>) {
    for ((_, name), deployment) in state.deployments.iter() {
        if !deployment.revisions.is_sorted_by(|a, b| a.number < b.number) {
            violations.push(StateViolation(format!("the revisions of {name} are out of order")));
        }

        let serving: Vec<u32> = deployment
            .revisions
            .iter()
            .filter(|revision| revision.state == RevisionState::Serving)
            .map(|revision| revision.number)
            .collect();
        if serving != deployment.serving.into_iter().collect::<Vec<_>>() {
            violations.push(StateViolation(format!(
                "{name} records {:?} as serving, but its serving revisions are {serving:?}",
                deployment.serving
            )));
        }

        let rolling =
            deployment.revisions.iter().filter(|revision| revision.state.is_rolling()).count();
        if rolling > 1 {
            violations
                .push(StateViolation(format!("{name} is rolling out {rolling} revisions at once")));
        }

        if deployment.serving.is_some_and(|serving| {
            serving <= deployment.highest_rolled_back
                && deployment.revisions.iter().any(|revision| {
                    revision.number == serving && revision.state == RevisionState::RolledBack
                })
        }) {
            violations
                .push(StateViolation(format!("{name} serves a revision that was rolled back")));
        }

        check_rollback_invariants(state, deployment, violations);
    }
}

/// Checks that a rolled-back revision is marked as such until a better one replaces it.
/// Otherwise, neither the serving revision nor the gateways' fallback may have a rolled-back model.
fn check_rollback_invariants(
    state: &State,
    deployment: &Deployment,
    violations: &mut Vec<StateViolation>,
) {
    let name = &deployment.name;
    if let Some(rolled_back) = deployment.rolling_back_from {
        // A rollout may have stopped the serving revision to free its resources.
        let current = deployment.serving.or(deployment.stopped_for_capacity);
        if current != Some(rolled_back) || rolled_back > deployment.highest_rolled_back {
            violations.push(StateViolation(format!(
                "{name} is rolling back from revision {rolled_back}, but the current revision is {current:?} and \
                 the latch is {}",
                deployment.highest_rolled_back
            )));
        }
        return;
    }

    for number in [deployment.serving, deployment.fallback()].into_iter().flatten() {
        let revision = deployment.revision(number);
        if revision.is_none_or(|revision| is_marked_rolled_back(state, deployment, revision)) {
            violations.push(StateViolation(format!(
                "{name} serves or falls back to revision {number}, whose model was rolled back"
            )));
        }
    }
}

/// Returns whether the revision's model version is marked as rolled back. Returns `false` if
/// another deployment has also used that version, since the mark may come from there.
fn is_marked_rolled_back(state: &State, deployment: &Deployment, revision: &Revision) -> bool {
    let spec = &revision.spec;
    let is_used_elsewhere = state.deployments.values().any(|sibling| {
        sibling.project == deployment.project
            && sibling.name != deployment.name
            && sibling.revisions.iter().any(|candidate| {
                (&candidate.spec.model, candidate.spec.model_version)
                    == (&spec.model, spec.model_version)
            })
    });

    let model = state.model(&deployment.project, &spec.model);
    let version = model.and_then(|model| model.version(spec.model_version));
    !is_used_elsewhere && version.is_some_and(|version| version.status == VersionStatus::RolledBack)
}

/// Checks that each alias points to an existing version of its model.
fn check_aliases(state: &State, violations: &mut Vec<StateViolation>) {
    for ((_, name), model) in state.models.iter() {
        for (alias, target) in &model.aliases {
            if model.version(target.version).is_none() {
                violations.push(StateViolation(format!(
                    "{name}@{alias} points to version {}, which does not exist",
                    target.version
                )));
            }
        }
    }
}

/// Checks that no archived run is still in the state, and that the ranges of archived run numbers
/// are valid and fully merged.
fn check_archives(state: &State, violations: &mut Vec<StateViolation>) {
    for (project, name) in state.runs.keys() {
        if state.is_archived(project, name) {
            violations
                .push(StateViolation(format!("run {name} is in both the state and the archive")));
        }
    }

    for (project, archive) in state.archives.iter() {
        for (pipeline, archived) in &archive.pipelines {
            // Each range is `(first, last)`. Merged ranges have a gap between them.
            let are_merged = archived.runs.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0);
            let last_assigned =
                state.run_numbers.get(&(project.clone(), pipeline.clone())).copied();
            let last = archived.runs.last().map(|(_, last)| *last);
            if !are_merged
                || archived.runs.iter().any(|(first, last)| first > last)
                || last > last_assigned
            {
                violations.push(StateViolation(format!(
                    "the archive has invalid run ranges {:?} for {pipeline}, whose last assigned number is \
                     {last_assigned:?}",
                    archived.runs
                )));
            }
        }
    }
}
