//! Externally observable invariants of the simulated world: processes, devices and
//! acknowledgements.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::{Attempt, Liveness, Task, TaskState, WorkerPhase};
use runyard_state::{ApplyResult, EventKind, State, check_invariants};
use runyard_types::{AttemptKey, Cause, NodeName, Outcome, ProjectName, RunName, Uid, WorkerKey};

use crate::agent::SimAgent;
use crate::checkpoints::FinalCheckpoints;
use crate::gpu_shares::check_devices;
use crate::node::{ProcessExit, SimProcess};

type Hosts = BTreeMap<NodeName, SimAgent>;

/// Returns whether the state places the worker on `node` and has not released it.
pub(crate) fn is_known(state: &State, node: &NodeName, key: &WorkerKey) -> bool {
    let worker = state.worker(key).map(|(_, worker)| worker);
    worker.is_some_and(|worker| worker.node == *node && worker.phase != WorkerPhase::Released)
}

/// Returns the chain of attempts whose allocation `attempt` is waiting for, ending with the current
/// holder.
fn before(state: &State, attempt: &Attempt) -> Vec<AttemptKey> {
    let earlier = |key: &AttemptKey| state.attempt(key)?.1.predecessor.clone();
    std::iter::successors(attempt.predecessor.clone(), earlier).collect()
}

/// Returns the live workers on a host, excluding those unknown to a re-bootstrapped cluster, which
/// keep their resources until an operator stops them.
fn alive<'a>(
    state: &'a State,
    hosts: &'a Hosts,
    node: &'a NodeName,
) -> impl Iterator<Item = &'a WorkerKey> {
    let processes = hosts[node].processes.iter().filter(|(_, process)| process.alive);
    let counts =
        |(key, process): &(&WorkerKey, &SimProcess)| !process.is_old || is_known(state, node, key);
    processes.filter(counts).map(|(key, _)| key)
}

/// Checks the invariants for a process that has just started on `node`.
pub(crate) fn check_started(
    state: &State,
    hosts: &Hosts,
    started: &BTreeMap<WorkerKey, u64>,
    node: &NodeName,
    key: &WorkerKey,
) -> Result<(), String> {
    let (attempt, worker) = state
        .worker(key)
        .ok_or_else(|| format!("worker {key} was started and nobody placed it"))?;
    let again = hosts[node].processes.get(key).is_some_and(|process| process.cut);
    // A second start is unavoidable if the first was never reported and the host lost its record of
    // it.
    let forgotten = again && worker.phase < WorkerPhase::Running;
    if started.contains_key(key) && !forgotten {
        return Err(format!("worker {key} was started twice"));
    }
    if worker.node != *node {
        return Err(format!("worker {key} of node {} was started on {node}", worker.node));
    }
    if !attempt.may_start && attempt.predecessor.is_none() {
        return Err(format!("worker {key} was started before its gang was prepared"));
    }
    check_room(state, hosts, node, key)?;
    check_devices(state, alive(state, hosts, node))
}

/// Checks that no other worker of an exclusive stage's task runs anywhere, even one unknown to a
/// re-bootstrapped cluster. Paused hosts (`stands`) are exempt: they cannot stop the worker, but it
/// makes no progress there either.
pub(crate) fn check_alone(
    state: &State,
    hosts: &Hosts,
    stands: impl Fn(&NodeName) -> bool,
    node: &NodeName,
    key: &WorkerKey,
) -> Result<(), String> {
    if state.exclusive_lease_of(&key.attempt.task).is_none() {
        return Ok(());
    }
    for (name, host) in hosts.iter().filter(|(name, _)| !stands(name)) {
        let mut alive = host.processes.iter().filter(|(_, process)| process.alive);
        let other = alive.find(|(other, process)| {
            // The workloads have only one deployment with `publish`.
            let both_publish = !process.is_old
                && state.publish_limits_of(&key.attempt.task).is_some()
                && state.publish_limits_of(&other.attempt.task).is_some();
            (both_publish || other.attempt.task == key.attempt.task)
                && (*other != key || name != node)
        });
        if let Some((other, _)) = other {
            return Err(format!(
                "{key} of an exclusive stage was started, and {other} lives on {name}"
            ));
        }
    }
    Ok(())
}

/// Checks that the running workers fit the host's capacity, and that none of the attempts this
/// worker was queued behind is still running.
fn check_room(
    state: &State,
    hosts: &Hosts,
    node: &NodeName,
    key: &WorkerKey,
) -> Result<(), String> {
    let alive: Vec<&WorkerKey> = alive(state, hosts, node).collect();
    let ahead = state.worker(key).map(|(attempt, _)| before(state, attempt)).unwrap_or_default();
    if let Some(first) = alive.iter().find(|other| ahead.contains(&other.attempt)) {
        return Err(format!("worker {key} was started in the room of {first}, which runs"));
    }
    let needs = |key: &&WorkerKey| {
        let (task, _) = state.attempt(&key.attempt)?;
        Some((task.resources.cpu.0, task.resources.memory.0))
    };
    let (cpu, memory) = alive
        .iter()
        .filter_map(needs)
        .fold((0, 0), |sum, needs| (sum.0 + needs.0, sum.1 + needs.1));
    let known = &state.nodes[node];
    if cpu > known.cpu.0 || memory > known.memory.0 {
        return Err(format!("{cpu} milli-CPU and {memory} bytes are in use on {node}: {alive:?}"));
    }
    Ok(())
}

/// Checks that a process that was just asked to stop has a tombstone, possibly as an orphan in
/// `given_up`.
pub(crate) fn check_stopped(
    state: &State,
    given_up: &BTreeSet<(NodeName, String)>,
    node: &NodeName,
    key: &WorkerKey,
) -> Result<(), String> {
    match state.worker(key) {
        Some((attempt, _)) if attempt.stop.is_some() => Ok(()),
        _ if given_up.contains(&(node.clone(), key.to_string())) => Ok(()),
        _ => Err(format!("worker {key} was stopped, and no tombstone names it")),
    }
}

/// Checks the invariants of the tasks that a command's events mention.
pub(crate) fn check_touched(
    state: &State,
    hosts: &Hosts,
    applied: &ApplyResult,
) -> Result<(), String> {
    for event in &applied.events {
        let task = match &event.kind {
            EventKind::AttemptPlaced { task, .. }
            | EventKind::AttemptStarted { task, .. }
            | EventKind::AttemptFinished { task, .. }
            | EventKind::TaskQueued { task, .. }
            | EventKind::TaskFinished { task, .. } => task,
            _ => continue,
        };
        let known = state.tasks.get(task).ok_or_else(|| format!("{task} is gone"))?;
        check_wishes(known)?;
        check_evictions_are_free(known)?;
        let live = known.attempts.iter().filter(|attempt| attempt.outcome.is_none()).count();
        if live > 1
            || (live == 1) != (known.state == TaskState::Active && !known.attempts.is_empty())
        {
            return Err(format!("{task} is {:?} with {live} live attempts", known.state));
        }
        if let EventKind::AttemptPlaced { nodes, .. } = &event.kind {
            check_let_go(state, known)?;
            let is_freed = |key: &WorkerKey| state.worker(key).is_some_and(|(it, _)| it.is_freed());
            let workers = nodes.iter().flat_map(|node| &state.nodes[node].workers);
            check_devices(state, workers.filter(|key| !is_freed(key)))?;
        }
        for attempt in &known.attempts {
            for (rank, worker) in attempt.workers.iter().enumerate() {
                let key = WorkerKey {
                    attempt: runyard_types::AttemptKey {
                        task: task.clone(),
                        number: attempt.number,
                    },
                    rank: rank as u32,
                };
                let held = worker.phase != WorkerPhase::Released && !attempt.is_freed();
                let node = &state.nodes[&worker.node];
                for uuid in &worker.devices {
                    if held != node.used.holders(uuid).any(|(holder, _)| *holder == key) {
                        return Err(format!(
                            "{key} is {:?}, device {uuid} disagrees",
                            worker.phase
                        ));
                    }
                }
                check_worker(hosts, &key, worker, attempt.outcome.as_ref())?;
            }
        }
    }
    Ok(())
}

/// Checks that no evicted attempt of a stage has used a retry.
fn check_evictions_are_free(task: &Task) -> Result<(), String> {
    let is_counted = |attempt: &&Attempt| {
        matches!(attempt.outcome, Some(Outcome::Ended { cause: Cause::Error, .. }))
            && !attempt.stop.as_ref().is_some_and(|stop| stop.is_requeued)
    };
    let errors = task.attempts.iter().filter(is_counted).count();
    if task.key.run().is_some() && task.errors as usize > errors {
        return Err(format!("{} has used {} retries for {errors} errors", task.key, task.errors));
    }
    Ok(())
}

/// Checks that a cancelled attempt ends as cancelled, unless it succeeded.
fn check_wishes(task: &Task) -> Result<(), String> {
    for attempt in &task.attempts {
        let cancelled = attempt.stop.as_ref().is_some_and(|stop| stop.cause == Cause::Cancelled);
        if let Some(Outcome::Ended { cause, reason }) = &attempt.outcome
            && cancelled
            && *cause != Cause::Cancelled
        {
            let key = &task.key;
            return Err(format!(
                "{key}.{} was cancelled, and counts as {cause:?}: {reason}",
                attempt.number
            ));
        }
    }
    Ok(())
}

/// Checks that, across one log entry, time does not go backwards and only finished runs are
/// archived.
pub(crate) fn check_succession(before: &State, after: &State) -> Result<(), String> {
    let (was, is) = (before.clock, after.clock);
    if is.wall < was.wall || is.elapsed < was.elapsed || after.version < before.version {
        return Err(format!("the state's time went from {was:?} to {is:?}"));
    }
    if before.archives == after.archives {
        return Ok(());
    }
    for (key, run) in before.runs.iter().filter(|(key, _)| !after.runs.contains_key(key)) {
        let mut attempts = before.tasks_of(run).flat_map(|task| &task.attempts);
        if !run.state.is_final() || attempts.any(|attempt| !attempt.is_released()) {
            return Err(format!(
                "run {} went to the archive while it was {}",
                key.1,
                run.state.as_str()
            ));
        }
    }
    Ok(())
}

/// Checks that before an attempt is placed, each earlier one is released, or fenced on a lost node.
/// For a replica, an unreachable node is enough.
fn check_let_go(state: &State, task: &Task) -> Result<(), String> {
    let Some((_, earlier)) = task.attempts.split_last() else { return Ok(()) };
    let workers = earlier.iter().flat_map(|a| a.workers.iter().map(move |worker| (a, worker)));
    for (attempt, worker) in workers {
        let liveness = state.nodes[&worker.node].liveness;
        let is_replica = task.key.run().is_none();
        let lost = liveness == Liveness::Lost || is_replica && liveness == Liveness::Unreachable;
        if lost && worker.phase != WorkerPhase::Released && attempt.stop.is_none() {
            return Err(format!(
                "{} is placed anew, and nothing tells {} to stop attempt {} when it comes back",
                task.key, worker.node, attempt.number
            ));
        }
        if worker.phase != WorkerPhase::Released && !lost && worker.wedged.is_none() {
            return Err(format!(
                "{} is placed anew, and still {:?} on {}",
                task.key, worker.phase, worker.node
            ));
        }
    }
    Ok(())
}

fn check_worker(
    hosts: &Hosts,
    key: &WorkerKey,
    worker: &runyard_state::entity::Worker,
    outcome: Option<&Outcome>,
) -> Result<(), String> {
    let process = hosts[&worker.node].processes.get(key);
    if worker.phase == WorkerPhase::Released && process.is_some_and(|process| process.alive) {
        return Err(format!("{key} is released, and its process lives"));
    }
    if outcome == Some(&Outcome::Succeeded)
        && process.is_none_or(|process| process.alive || process.end != ProcessExit::Success)
    {
        return Err(format!("{key} succeeded, and its process did not: {process:?}"));
    }
    let bytes = process.map_or(0, |process| process.bytes);
    let cut = process.is_some_and(|process| process.wiped || process.cut || process.is_old);
    // Until its node reports the worker released, a log that was closed before the worker started
    // may still be reopened by a restarted agent.
    let may_go_on = outcome.is_none() || worker.phase != WorkerPhase::Released;
    let whole = worker.log.sealed_to == bytes || !worker.log.complete || may_go_on;
    if !cut && (worker.log.sealed_to > bytes || !whole) {
        return Err(format!("{key} wrote {bytes} bytes, its log is sealed as {:?}", worker.log));
    }
    Ok(())
}

/// Checks the invariants over the whole state.
pub(crate) fn check_all(
    state: &State,
    hosts: &Hosts,
    acknowledged: &BTreeMap<Uid, RunName>,
    ended: &FinalCheckpoints,
) -> Result<(), String> {
    if let Some(violation) = check_invariants(state).into_iter().next() {
        return Err(violation.0);
    }
    ended.check(state)?;
    let uids: BTreeMap<Uid, &RunName> =
        state.runs.values().map(|run| (run.uid, &run.name)).collect();
    if uids.len() != state.runs.size() {
        return Err("one key made two runs".into());
    }
    let project = ProjectName::default_project();
    for (uid, name) in acknowledged {
        if uids.get(uid) != Some(&name) && !state.is_archived(&project, name) {
            return Err(format!("run {name} was acknowledged, and it is not there"));
        }
    }
    for (key, task) in state.tasks.iter() {
        for attempt in &task.attempts {
            for (rank, worker) in attempt.workers.iter().enumerate() {
                let attempt_key =
                    runyard_types::AttemptKey { task: key.clone(), number: attempt.number };
                let key = WorkerKey { attempt: attempt_key, rank: rank as u32 };
                check_worker(hosts, &key, worker, attempt.outcome.as_ref())?;
            }
        }
    }
    Ok(())
}

/// Returns why the cluster is not yet quiescent, or `None` if it is.
pub(crate) fn unrest(state: &State, hosts: &Hosts) -> Option<String> {
    if let Some(run) = state.runs.values().find(|run| !run.state.is_final()) {
        return Some(format!("run {} is {}: {:?}", run.name, run.state.as_str(), run.stages));
    }
    if let Some(key) = state.unsettled_attempts.first() {
        return Some(format!("attempt {key} is not settled: {:?}", state.attempt(key)));
    }
    if let Some(node) = state.nodes.values().find(|node| !node.workers.is_empty()) {
        return Some(format!("node {} holds {:?}", node.name, node.workers));
    }
    for host in hosts.values() {
        if let Some(key) = host.disk.folders.keys().next() {
            return Some(format!("the folder of {key} is still on {}", host.name));
        }
        if let Some((key, _)) = host.processes.iter().find(|(_, process)| process.alive) {
            return Some(format!("{key} still runs on {}", host.name));
        }
    }
    None
}
