//! Preemption: stops tasks to free capacity for waiting tasks. The victims are of a lower priority
//! class, *borrowers* (which run on resources reserved for a waiting task, their *lender*), or sweep
//! trials beyond their owner's fair share. They continue elsewhere or later.

use std::collections::BTreeSet;
use std::time::Duration;

use runyard_scheduler::{
    ClusterSnapshot, Demand, PreemptibleAttempt, PreemptionCost, WorkerPlacement, preempt,
};
use runyard_state::entity::{Attempt, Liveness, Task, Worker};
use runyard_state::{Command, Preempt, State, is_trial};
use runyard_types::{AttemptKey, DurationMs, Parent, TaskKey, TimestampMs, WHOLE_GPU};

use super::demands::{preemption_behavior, stage_of};
use super::placement::{pass_options, without_attempts};
use super::sharing::{is_stopping, lenders_by_borrower, remove_stopping};
use crate::serving_memory::TurnQueue;
use crate::turns::TASK_TURN_MS;

/// Interval between preemption checks.
pub(super) const PREEMPTION_INTERVAL: Duration = Duration::from_secs(1);
/// The name under which the soft state paces those checks.
pub(crate) const PREEMPTION_CHECK: &str = "preemption check";
/// A task must wait this long before it may preempt others. Most short tasks have finished by then.
const WAIT_BEFORE_PREEMPTION_MS: u64 = 3_000;
/// How long a task's next attempt is protected after the task was preempted. The period doubles
/// with each further preemption, so that the task eventually finishes whatever outranks it.
const PROTECTION_MS: u64 = 5 * 60_000;
/// The first protection from waiting requests of a task that has saved before, and so only needs time to load.
const SAVING_PROTECTION_MS: u64 = 30_000;

/// Returns commands that preempt attempts so that waiting tasks fit, or `None` if no preemption is
/// possible in the current state. `fleet` is the leader's view of the nodes. The replicas that requests
/// await in `turns` neither wait first, nor spare a protected task that saves its work.
pub(super) fn preemption_commands(
    state: &State,
    now: DurationMs,
    fleet: &ClusterSnapshot,
    queue: &[Demand],
    turns: &TurnQueue,
) -> Option<Vec<Command>> {
    let awaited = &turns.awaited;
    // A class of `i32::MIN` outranks nothing.
    let class = |key: &TaskKey| match state.tasks.get(key) {
        Some(task) if state.queued_tasks.contains(key) => task.priority_class(),
        _ => i32::MIN,
    };
    let highest_class = queue.iter().map(|demand| class(&demand.key)).max()?;

    let lenders = lenders_by_borrower(state);
    let gpu_demands = queue.iter().filter(|demand| demand.resources.gpu.count > 0);
    let claimants: BTreeSet<_> =
        gpu_demands.map(|demand| (&demand.key.project, &demand.owner)).collect();
    let is_contested_trial = |task: &Task| {
        is_trial(state, task) && {
            let (project, owner) = state.usage_account(&task.key);
            claimants.iter().any(|&claimant| claimant != (&project, &owner))
        }
    };

    let borrowers: BTreeSet<&TaskKey> = lenders.keys().map(|attempt| &attempt.task).collect();
    let active = state.active_tasks.iter().filter_map(|key| state.tasks.get(key));
    let mut candidates = active
        .filter(|task| {
            task.priority_class() < highest_class
                || borrowers.contains(&task.key)
                || is_contested_trial(task)
                || !awaited.is_empty() && task.has_saved_checkpoint()
        })
        .peekable();
    candidates.peek()?;

    let has_its_turn = |key: &AttemptKey| {
        let held = state.attempt(key).map(|(_, it)| it.allocation_time(state.clock, now));
        turns.protected.contains(key) && held.is_some_and(|held| held.0 < TASK_TURN_MS)
    };
    let running: Vec<PreemptibleAttempt> = candidates
        .filter_map(|task| preemptible_attempt(state, now, task))
        .filter(|candidate| !has_its_turn(&candidate.attempt))
        .map(|candidate| {
            let borrowed_from = lenders.get(&candidate.attempt).map(|&task| task.clone());
            PreemptibleAttempt { borrowed_from, ..candidate }
        })
        .collect();
    let unprotected = |attempts: Vec<PreemptibleAttempt>| {
        Vec::from_iter(
            attempts
                .into_iter()
                .filter(|it| !it.was_recently_preempted || it.borrowed_from.is_some()),
        )
    };
    let for_awaited = running.iter().filter(|_| !awaited.is_empty()).map(|candidate| {
        let task = state.tasks.get(&candidate.attempt.task);
        let was_recently_preempted = task.is_some_and(|task| {
            task.attempts.last().is_some_and(|it| {
                it.allocation_time(state.clock, now) < protection_from_requests(task)
            })
        });
        PreemptibleAttempt { was_recently_preempted, ..candidate.clone() }
    });
    let (mut for_awaited, running) = (unprotected(for_awaited.collect()), unprotected(running));
    if running.is_empty() && for_awaited.is_empty() {
        return Some(Vec::new());
    }

    // Count the capacity of attempts that are already stopping as free.
    let mut fleet = without_attempts(state, fleet.clone(), |_, attempt| is_stopping(attempt));
    remove_stopping(state, now, &mut fleet.sharing);
    let wall = wall_time(state, now);
    let preempting_class = |demand: &Demand| {
        let waited_ms = wall.0.saturating_sub(demand.ready_since_ms);
        if waited_ms < WAIT_BEFORE_PREEMPTION_MS { i32::MIN } else { class(&demand.key) }
    };

    let options = pass_options(state, now);
    let awaited_class =
        |demand: &Demand| if awaited.contains(&demand.key) { class(&demand.key) } else { i32::MIN };
    let mut preemptions = Vec::new();
    if !for_awaited.is_empty() {
        preemptions = preempt(&fleet, queue, &for_awaited, awaited_class, &options);
    }
    // Against tasks that have saved, a server that stays loaded counts one class higher.
    for_awaited.retain(|it| {
        state.tasks.get(&it.attempt.task).is_some_and(|task| task.has_saved_checkpoint())
    });
    if preemptions.is_empty() && !for_awaited.is_empty() {
        let raised_class = |demand: &Demand| match awaited_class(demand) {
            own if own > i32::MIN && state.is_replica_that_stays_loaded(&demand.key) => {
                own.saturating_add(1)
            }
            _ => i32::MIN,
        };
        preemptions = preempt(&fleet, queue, &for_awaited, raised_class, &options);
    }
    if preemptions.is_empty() {
        preemptions = preempt(&fleet, queue, &running, preempting_class, &options);
    }

    let commands = preemptions.into_iter().map(|preemption| {
        Command::Preempt(Preempt {
            task: preemption.task,
            nodes: preemption.nodes.into_iter().collect(),
            victims: preemption.victims.into_iter().collect(),
        })
    });
    Some(commands.collect())
}

/// Returns the task's current attempt if it may be preempted.
fn preemptible_attempt(state: &State, now: DurationMs, task: &Task) -> Option<PreemptibleAttempt> {
    let attempt = task.attempts.last()?;
    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    let would_free_capacity = |worker: &Worker| {
        let node = state.nodes.get(&worker.node);
        // If a prefetched attempt waits behind this one, it would take the freed capacity.
        node.is_some_and(|node| {
            node.liveness == Liveness::Ready && !node.prefetch_successors.contains_key(&key)
        })
    };
    // An attempt with a `predecessor` still waits for that one's resources, and a `wedged` worker
    // cannot be killed.
    let is_preemptible = matches!(task.key.parent, Parent::Stage { .. })
        && attempt.outcome.is_none()
        && attempt.stop.is_none()
        && attempt.exited_at.is_none()
        && attempt.predecessor.is_none()
        && attempt
            .workers
            .iter()
            .all(|worker| worker.wedged.is_none() && would_free_capacity(worker))
        && state.exclusive_lease_of(&task.key).is_none();

    is_preemptible.then(|| PreemptibleAttempt {
        attempt: key.clone(),
        priority_class: task.priority_class(),
        owner: state.usage_account(&task.key).1,
        shares: attempt
            .workers
            .iter()
            .map(|worker| worker.gpu_share.unwrap_or(WHOLE_GPU))
            .collect(),
        trial_behavior: if is_trial(state, task) {
            stage_of(state, &task.key).map(preemption_behavior)
        } else {
            None
        },
        borrowed_from: None,
        was_recently_preempted: attempt.allocation_time(state.clock, now) < protection_period(task),
        workers: attempt.workers.iter().map(|worker| freed_placement(state, worker)).collect(),
        cpu: task.resources.cpu,
        memory: task.resources.memory,
        lost_work: loss(task, attempt, wall_time(state, now)),
    })
}

/// Returns how long the task's current attempt is protected from preemption.
fn protection_period(task: &Task) -> DurationMs {
    doubling_period(&task.attempts, PROTECTION_MS)
}

/// Like [`protection_period`], against a replica for which requests wait. Only the preemptions since the task
/// last saved count, because the others have cost it nothing.
fn protection_from_requests(task: &Task) -> DurationMs {
    match task.attempts.iter().rposition(Attempt::has_saved_checkpoint) {
        Some(last) => doubling_period(&task.attempts[last + 1..], SAVING_PROTECTION_MS),
        None => protection_period(task),
    }
}

/// Returns `first_ms` if one of `attempts` was preempted, and twice as long for each further one.
fn doubling_period(attempts: &[Attempt], first_ms: u64) -> DurationMs {
    let was_preempted =
        |attempt: &&Attempt| attempt.stop.as_ref().is_some_and(|stop| stop.preempted);
    match attempts.iter().filter(was_preempted).count() as u32 {
        0 => DurationMs::ZERO,
        times => DurationMs(first_ms << (times - 1).min(10)),
    }
}

/// Returns what preempting the worker would free, which excludes the devices that are withheld from
/// scheduling, such as unhealthy ones.
fn freed_placement(state: &State, worker: &Worker) -> WorkerPlacement {
    let node = state.nodes.get(&worker.node);
    let devices = node.iter().flat_map(|node| &node.devices);
    let usable = devices.filter(|device| {
        worker.devices.contains(&device.uuid) && device.withheld_reason().is_none()
    });
    WorkerPlacement {
        node: worker.node.clone(),
        devices: usable.map(|device| device.uuid.clone()).collect(),
    }
}

/// Returns the work that preemption would lose: everything since the attempt's last checkpoint, or
/// since it started.
fn loss(task: &Task, attempt: &Attempt, wall: TimestampMs) -> PreemptionCost {
    let last_checkpoint =
        attempt.checkpoints.as_ref().and_then(|progress| progress.newest_complete.as_ref());
    let since = last_checkpoint.map(|checkpoint| checkpoint.saved_at).or(attempt.started_at);
    let lost_ms = since.map_or(0, |since| wall.since(since).0);
    let thousandths: u64 = attempt.workers.iter().map(Worker::gpu_thousandths).sum();
    let cpu_milli = task.resources.cpu.0.saturating_mul(attempt.workers.len() as u64);
    PreemptionCost {
        device_ms: lost_ms.saturating_mul(thousandths) / u64::from(WHOLE_GPU),
        cpu_ms: lost_ms.saturating_mul(cpu_milli) / 1_000,
    }
}

/// Converts `now` from the state's elapsed clock to the state's wall clock.
pub(super) fn wall_time(state: &State, now: DurationMs) -> TimestampMs {
    let since = now.0.saturating_sub(state.clock.elapsed.0);
    TimestampMs(state.clock.wall.0.saturating_add(since))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::entity::{CheckpointProgress, CheckpointRef};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::{Cause, Outcome};

    use super::*;
    use crate::scheduling::demands::ready_demands;
    use crate::scheduling::placement::cluster_snapshot;

    const WORK: &str = "version: 3\nname: w\nstages:\n  plain: { run: x, resources: { cpu: 8 } }\n  alone: { run: x, exclusive: true, resources: { cpu: 8 } }\n  urgent: { run: x, priority: high, resources: { cpu: 4 } }\n";

    /// Creates a state in which task `runs` occupies the only node and the urgent task is queued.
    fn contended(runs: &str) -> (StateFixture, AttemptKey) {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(WORK);
        env.queue(runs, Vec::new());
        let attempt = env.place(runs, &["n1"]);
        env.queue("w-1/urgent", Vec::new());
        (env, attempt)
    }

    /// Returns the preemption commands after the last queued task has waited `waited_ms`.
    fn asked(env: &StateFixture, waited_ms: u64) -> Vec<Command> {
        let now = DurationMs(env.state.clock.elapsed.0 + waited_ms);
        let queue = ready_demands(&env.state, now, 100).demands;
        preemption_commands(
            &env.state,
            now,
            &cluster_snapshot(&env.state),
            &queue,
            &TurnQueue::default(),
        )
        .unwrap_or_default()
    }

    #[test]
    fn preempted_task_is_protected_from_immediate_repeat_preemption() {
        let (mut env, first) = contended("w-1/plain");
        assert_eq!(asked(&env, WAIT_BEFORE_PREEMPTION_MS - 1), [], "it may end by itself");
        let wanted = |victim: &AttemptKey| {
            Command::Preempt(Preempt {
                task: task("w-1/urgent"),
                nodes: ["n1".parse().expect("a name")].into(),
                victims: [victim.clone()].into(),
            })
        };
        assert_eq!(asked(&env, WAIT_BEFORE_PREEMPTION_MS), [wanted(&first)]);
        env.ok(wanted(&first));
        assert_eq!(asked(&env, WAIT_BEFORE_PREEMPTION_MS), [], "it leaves already");
        let error_outcome = Outcome::Ended { cause: Cause::Error, reason: "left".into() };
        env.finish(first, error_outcome, 0, Default::default());
        let second = env.place("w-1/plain", &["n1"]);
        assert_eq!(asked(&env, PROTECTION_MS - 1), []);
        assert_eq!(asked(&env, PROTECTION_MS), [wanted(&second)]);
    }

    #[test]
    fn awaited_task_overrides_the_protection_only_of_a_task_that_saves() {
        let (mut env, first) = contended("w-1/plain");
        let preempts = |env: &StateFixture| {
            let (now, mut turns) = (env.state.clock.elapsed, TurnQueue::default());
            turns.awaited.insert(task("w-1/urgent"));
            let queue = ready_demands(&env.state, now, 100).demands;
            preemption_commands(&env.state, now, &cluster_snapshot(&env.state), &queue, &turns)
                .unwrap_or_default()
        };
        let restart = |env: &mut StateFixture, attempt| {
            env.ok(preempts(env).pop().expect("a preemption"));
            let outcome = Outcome::Ended { cause: Cause::Error, reason: "left".into() };
            env.finish(attempt, outcome, 0, Default::default());
            env.place("w-1/plain", &["n1"])
        };
        let second = restart(&mut env, first);
        assert_eq!(preempts(&env), []);

        let saved =
            CheckpointRef { attempt: 1, step: Default::default(), saved_at: TimestampMs(1) };
        let progress = CheckpointProgress { newest_complete: Some(saved), ..Default::default() };
        let plain = env.state.tasks.get_mut(&task("w-1/plain")).map(Arc::make_mut).expect("a task");
        plain.attempts[0].checkpoints = Some(progress.into());
        assert_eq!(asked(&env, WAIT_BEFORE_PREEMPTION_MS), [], "other tasks still wait");
        restart(&mut env, second);
        assert_eq!(preempts(&env), [], "the second attempt has saved nothing");
        env.pass(SAVING_PROTECTION_MS);
        assert_eq!(preempts(&env).len(), 1);
    }

    #[test]
    fn exclusive_stage_is_not_preempted() {
        let (env, _) = contended("w-1/alone");
        assert_eq!(asked(&env, 60_000), []);
    }

    #[test]
    fn preemption_is_not_rechecked_without_lower_priority_attempts() {
        let (mut env, attempt) = contended("w-1/plain");
        env.finish(attempt, Outcome::Succeeded, 0, Default::default());
        let queue = ready_demands(&env.state, env.state.clock.elapsed, 100).demands;
        let now = env.state.clock.elapsed;
        assert_eq!(
            preemption_commands(
                &env.state,
                now,
                &cluster_snapshot(&env.state),
                &queue,
                &TurnQueue::default()
            ),
            None
        );
    }
}
