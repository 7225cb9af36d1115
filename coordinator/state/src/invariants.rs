//! Checks the invariants that every reachable state must satisfy, recomputing indexes and counters
//! from scratch.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{AttemptKey, NodeName, Parent, TaskKey, WHOLE_GPU, WorkerKey};

use crate::apply::{check_groups, check_task_count_invariant, check_users};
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
    let mut found = Vec::new();
    check_allocations(state, &mut found);
    check_prefetch_chains(state, &mut found);
    check_tasks(state, &mut found);
    check_replaceable_attempts(state, &mut found);
    check_preemption_reservations(state, &mut found);
    check_runs(state, &mut found);
    check_deployments(state, &mut found);
    check_aliases(state, &mut found);
    check_archives(state, &mut found);
    check_groups(state, |what| found.push(StateViolation(what)));
    check_sweeps(state, |what| found.push(StateViolation(what)));
    check_registry(state, |what| found.push(StateViolation(what)));
    check_users(state, |what| found.push(StateViolation(what)));
    check_task_count_invariant(state, |what| found.push(StateViolation(what)));
    found
}

/// Checks that the devices, CPU and memory recorded as allocated on each node match its unreleased
/// workers, and that no device is allocated beyond its whole.
fn check_allocations(state: &State, found: &mut Vec<StateViolation>) {
    let mut used: BTreeMap<NodeName, AllocatedResources> = BTreeMap::new();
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
                let held = used.entry(worker.node.clone()).or_default();
                if attempt.after.is_none() {
                    held.cpu.0 += task.resources.cpu.0;
                    held.memory.0 += task.resources.memory.0;
                }
                for uuid in &worker.devices {
                    let taken: u32 = held.holders(uuid).map(|(_, share)| share).sum();
                    if taken + worker.share.unwrap_or(WHOLE_GPU) > WHOLE_GPU {
                        found.push(StateViolation(match held.holders(uuid).next() {
                            Some((other, _)) => {
                                format!("device {uuid} is held by both {other} and {key}")
                            }
                            None => format!("{key} holds more than all of device {uuid}"),
                        }));
                    }
                    held.hold_device(uuid, &key, worker.share);
                }
                if worker.share.is_some() != task.resources.gpu.share.is_some() {
                    found.push(StateViolation(format!(
                        "{key} holds the share {:?}, but requests {:?}",
                        worker.share, task.resources.gpu.share
                    )));
                }
                workers.entry(worker.node.clone()).or_default().insert(key);
            }
        }
    }
    for node in state.nodes.values() {
        let held = used.remove(&node.name).unwrap_or_default();
        if held != node.used {
            found.push(StateViolation(format!(
                "node {} records {:?} as allocated, but its workers hold {held:?}",
                node.name, node.used
            )));
        }
        if workers.remove(&node.name).unwrap_or_default() != node.workers {
            found.push(StateViolation(format!(
                "the worker list of node {} does not match the workers that hold its resources",
                node.name
            )));
        }
        let is_wedged =
            |key: &&WorkerKey| state.worker(key).is_some_and(|(_, worker)| worker.wedged.is_some());
        if let Some(key) =
            node.wedged.keys().find(|key| !node.workers.contains(key) || !is_wedged(key))
        {
            found.push(StateViolation(format!("node {} wrongly lists {key} as wedged", node.name)));
        }
    }
    found.extend(
        used.into_keys().map(|node| StateViolation(format!("a worker is on unknown node {node}"))),
    );
}

/// Checks that each prefetched attempt waits for an unreleased single-worker attempt with the same
/// resources on the same node, and that the node's `next` map agrees.
fn check_prefetch_chains(state: &State, found: &mut Vec<StateViolation>) {
    let mut next: BTreeMap<&NodeName, BTreeMap<AttemptKey, AttemptKey>> = BTreeMap::new();
    for task in state.tasks.values() {
        for attempt in task.attempts.iter().filter(|attempt| !attempt.is_released()) {
            let (Some(before), Some(worker)) = (&attempt.after, attempt.workers.first()) else {
                continue;
            };
            let key = AttemptKey { task: task.key.clone(), number: attempt.number };
            let alike = state.attempt(before).is_some_and(|(other, ahead)| {
                ahead.workers.len() == 1
                    && !ahead.is_released()
                    && ahead.workers[0].node == worker.node
                    && other.resources == task.resources
                    && other.key.parent == task.key.parent
            });
            if !alike || attempt.workers.len() != 1 || !worker.devices.is_empty() {
                found.push(StateViolation(format!(
                    "{key} waits for {before}, whose allocation it cannot inherit"
                )));
            }
            if attempt.go || worker.phase == WorkerPhase::Running {
                found.push(StateViolation(format!("{key} runs before {before} is released")));
            }
            next.entry(&worker.node).or_default().insert(before.clone(), key);
        }
    }
    for node in state.nodes.values() {
        if next.remove(&node.name).unwrap_or_default() != node.next {
            found.push(StateViolation(format!(
                "node {} has an incorrect index of prefetched attempts: {:?}",
                node.name, node.next
            )));
        }
    }
}

fn check_tasks(state: &State, found: &mut Vec<StateViolation>) {
    let (mut queued, mut active, mut unsettled) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let mut open = 0u32;
    for (key, task) in state.tasks.iter() {
        if *key != task.key {
            found.push(StateViolation(format!("task {} is stored under key {key}", task.key)));
        }
        open += u32::from(!task.state.is_final());
        match task.state {
            TaskState::Queued => drop(queued.insert(key)),
            TaskState::Active => drop(active.insert(key)),
            _ => {}
        }
        let live = task.attempts.iter().filter(|attempt| attempt.outcome.is_none()).count();
        if live > 1 {
            found.push(StateViolation(format!("task {key} has {live} live attempts")));
        }
        if live == 1 && task.state != TaskState::Active {
            found.push(StateViolation(format!(
                "task {key} is {} with a live attempt",
                task.state.as_str()
            )));
        }
        for (at, attempt) in task.attempts.iter().enumerate() {
            let name = AttemptKey { task: key.clone(), number: attempt.number };
            if task.attempt(attempt.number) != Some(attempt) {
                found.push(StateViolation(format!("attempt {name} is at the wrong position {at}")));
            }
            if attempt.outcome.is_none() && at + 1 != task.attempts.len() {
                found.push(StateViolation(format!(
                    "attempt {name} is still live but has a successor"
                )));
            }
            let running = attempt.workers.iter().any(|worker| worker.phase == WorkerPhase::Running);
            if running && !attempt.go {
                found.push(StateViolation(format!(
                    "attempt {name} runs before its gang is prepared"
                )));
            }
            let settled = attempt.outcome.is_some()
                && attempt.is_released()
                && attempt.workers.iter().all(|worker| worker.log.complete);
            if !settled {
                unsettled.insert(name);
            }
        }
        check_success(task, found);
        check_checkpoints(state, task, found);
    }
    if !queued.iter().copied().eq(state.queued.iter()) {
        found.push(StateViolation("the index of queued tasks is wrong".into()));
    }
    if !active.iter().copied().eq(state.active.iter()) {
        found.push(StateViolation("the index of active tasks is wrong".into()));
    }
    if !unsettled.iter().eq(state.unsettled.iter()) {
        found.push(StateViolation("the index of unsettled attempts is wrong".into()));
    }
    if open != state.open_tasks {
        found.push(StateViolation(format!(
            "{open} tasks are open, but the counter is {}",
            state.open_tasks
        )));
    }
}

/// Checks that a task retains no more checkpoints than its stage allows, that only live attempts
/// have partial checkpoints, and that attempts resume only from earlier ones.
fn check_checkpoints(state: &State, task: &crate::entity::Task, found: &mut Vec<StateViolation>) {
    let key = &task.key;
    let mut kept = 0;
    for attempt in &task.attempts {
        let Some(progress) = &attempt.progress else { continue };
        let (number, ranks) = (attempt.number, attempt.workers.len());
        kept += progress.saved.iter().filter(|one| one.whole).count();
        let waits = progress.saved.iter().any(|one| !one.whole);
        let strange = |rank: &u32| *rank as usize >= ranks;
        if (waits && attempt.outcome.is_some())
            || progress.from.as_ref().is_some_and(|from| from.attempt >= number)
            || progress
                .saved
                .iter()
                .any(|one| one.parts.is_empty() || one.parts.keys().any(strange))
        {
            found.push(StateViolation(format!(
                "the checkpoints of {key}.{number} are wrong: {progress:?}"
            )));
        }
    }
    let keep = state.stage_checkpoint_config(key).map_or(0, |rule| rule.keep as usize);
    if kept > keep {
        found.push(StateViolation(format!(
            "{kept} checkpoints of {key} are retained, over the limit of {keep}"
        )));
    }
}

/// Checks that each replaceable attempt is live, has no stop request and has a worker on a lost
/// node.
fn check_replaceable_attempts(state: &State, found: &mut Vec<StateViolation>) {
    for key in state.replaceable.keys() {
        let task = state.tasks.get(key).filter(|task| task.state == TaskState::Active);
        let last = task.and_then(|task| task.attempts.last());
        let waits = last.is_some_and(|attempt| {
            let name = AttemptKey { task: key.clone(), number: attempt.number };
            attempt.outcome.is_none() && attempt.stop.is_none() && state.is_on_lost_node(&name)
        });
        if !waits {
            found.push(StateViolation(format!(
                "{key} is marked replaceable but is not lost: {last:?}"
            )));
        }
    }
}

/// Checks that only queued tasks have preemption reservations.
fn check_preemption_reservations(state: &State, found: &mut Vec<StateViolation>) {
    for key in state.rooms.keys().filter(|key| !state.queued.contains(*key)) {
        found.push(StateViolation(format!("{key} has a preemption reservation but is not queued")));
    }
}

/// Checks that a succeeded task with attempts either has a successful last attempt or was restored
/// from the cache.
fn check_success(task: &crate::entity::Task, found: &mut Vec<StateViolation>) {
    let Some(last) = task.attempts.last() else { return };
    let by_attempt = last.outcome.as_ref() == Some(&runyard_types::Outcome::Succeeded);
    if task.state == TaskState::Succeeded && !by_attempt && !task.cached {
        found.push(StateViolation(format!(
            "task {} succeeded without a successful attempt",
            task.key
        )));
    }
}

fn check_runs(state: &State, found: &mut Vec<StateViolation>) {
    let mut counted: BTreeSet<&TaskKey> = BTreeSet::new();
    for ((project, name), run) in state.runs.iter() {
        for (stage, progress) in &run.stages {
            let mut actual = StageProgress {
                auxiliary: progress.auxiliary,
                took_ms: progress.took_ms.clone(),
                ..StageProgress::default()
            };
            for task in state.stage_tasks(project, name, stage) {
                *actual.slot(task.state, task.trial().is_some()) += 1;
                let over = task.attempts.iter().filter(|attempt| attempt.outcome.is_some());
                over.for_each(|attempt| actual.spent += attempt.spent(state.clock.wall));
                counted.insert(&task.key);
            }
            if actual != *progress {
                found.push(StateViolation(format!(
                    "{name}/{stage} has counters {progress:?}, but its tasks add up to {actual:?}"
                )));
            }
            let needs = run
                .pipeline
                .stage(stage.as_str())
                .map(|stage| stage.needs.as_slice())
                .unwrap_or_default();
            let ready =
                needs.iter().all(|need| run.stages.get(need).is_none_or(StageProgress::is_final));
            let expected = ready && actual.waiting > 0;
            let key = (project.clone(), name.clone(), stage.clone());
            if expected != state.resolvable.contains(&key) {
                found.push(StateViolation(format!(
                    "{name}/{stage}: resolvable is {}, expected {expected}",
                    !expected
                )));
            }
        }
        let done = run.stages.values().all(StageProgress::is_final);
        if done != run.state.is_final() && !run.stages.is_empty() {
            found.push(StateViolation(format!(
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
        found.push(StateViolation("the count of live runs is wrong".into()));
    }
    let kept: BTreeSet<_> =
        state.remembered.iter().map(|((who, uid), r)| (r.until, who.clone(), *uid)).collect();
    if !kept.iter().eq(state.forgotten_at.iter()) {
        found.push(StateViolation("the index of idempotency keys is wrong".into()));
    }
    for key in state.tasks.keys() {
        if matches!(key.parent, Parent::Stage { .. }) && !counted.contains(key) {
            found.push(StateViolation(format!("task {key} does not belong to any stage of a run")));
        }
    }
}

fn check_deployments(state: &State, found: &mut Vec<StateViolation>) {
    for ((_, name), deployment) in state.deployments.iter() {
        if !deployment.revisions.is_sorted_by(|one, next| one.number < next.number) {
            found.push(StateViolation(format!("the revisions of {name} are out of order")));
        }
        let serving: Vec<u32> = deployment
            .revisions
            .iter()
            .filter(|revision| revision.state == RevisionState::Serving)
            .map(|revision| revision.number)
            .collect();
        if serving != deployment.serving.into_iter().collect::<Vec<_>>() {
            found.push(StateViolation(format!(
                "{name} records {:?} as serving, but its serving revisions are {serving:?}",
                deployment.serving
            )));
        }
        let rolling =
            deployment.revisions.iter().filter(|revision| revision.state.is_rolling()).count();
        if rolling > 1 {
            found
                .push(StateViolation(format!("{name} is rolling out {rolling} revisions at once")));
        }
        if deployment.serving.is_some_and(|serving| {
            serving <= deployment.latch
                && deployment
                    .revisions
                    .iter()
                    .any(|r| r.number == serving && r.state == RevisionState::RolledBack)
        }) {
            found.push(StateViolation(format!("{name} serves a revision that was rolled back")));
        }
        check_rollback_invariants(state, deployment, found);
    }
}

/// Checks that a rolled-back revision is marked as `leaving` until a better one replaces it.
/// Otherwise, neither the serving revision nor the gateways' fallback may have a rolled-back model.
fn check_rollback_invariants(
    state: &State,
    deployment: &Deployment,
    found: &mut Vec<StateViolation>,
) {
    let name = &deployment.name;
    if let Some(bad) = deployment.leaving {
        let standing = deployment.serving.or(deployment.made_room);
        if standing != Some(bad) || bad > deployment.latch {
            found.push(StateViolation(format!(
                "{name} is rolling back from revision {bad}, but the current revision is {standing:?} and \
                 the latch is {}",
                deployment.latch
            )));
        }
        return;
    }
    for number in [deployment.serving, deployment.fallback()].into_iter().flatten() {
        let revision = deployment.revision(number);
        if revision.is_none_or(|revision| is_marked(state, deployment, revision)) {
            found.push(StateViolation(format!(
                "{name} serves or falls back to revision {number}, whose model was rolled back"
            )));
        }
    }
}

/// Returns whether the revision's model version is marked as rolled back. Returns `false` if
/// another deployment has also used that version, since the mark may come from there.
fn is_marked(state: &State, deployment: &Deployment, revision: &Revision) -> bool {
    let spec = &revision.spec;
    let is_theirs = state.deployments.values().any(|other| {
        other.project == deployment.project
            && other.name != deployment.name
            && other
                .revisions
                .iter()
                .any(|r| (&r.spec.model, r.spec.model_version) == (&spec.model, spec.model_version))
    });
    let model = state.model(&deployment.project, &spec.model);
    let version = model.and_then(|model| model.version(spec.model_version));
    !is_theirs && version.is_some_and(|version| version.status == VersionStatus::RolledBack)
}

/// Checks that each alias points to an existing version of its model.
fn check_aliases(state: &State, found: &mut Vec<StateViolation>) {
    for ((_, name), model) in state.models.iter() {
        for (alias, to) in &model.aliases {
            if model.version(to.version).is_none() {
                found.push(StateViolation(format!(
                    "{name}@{alias} points to version {}, which does not exist",
                    to.version
                )));
            }
        }
    }
}

/// Checks that no archived run is still in the state, and that the ranges of archived run numbers
/// are valid and fully merged.
fn check_archives(state: &State, found: &mut Vec<StateViolation>) {
    for (project, name) in state.runs.keys() {
        if state.is_archived(project, name) {
            found.push(StateViolation(format!("run {name} is in both the state and the archive")));
        }
    }
    for (project, archive) in state.archives.iter() {
        for (pipeline, past) in &archive.pipelines {
            let apart = past.runs.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0);
            let given = state.numbers.get(&(project.clone(), pipeline.clone())).copied();
            let last = past.runs.last().map(|(_, last)| *last);
            if !apart || past.runs.iter().any(|(first, last)| first > last) || last > given {
                found.push(StateViolation(format!(
                    "the archive has invalid run ranges {:?} for {pipeline}, whose last assigned number is \
                     {given:?}",
                    past.runs
                )));
            }
        }
    }
}
