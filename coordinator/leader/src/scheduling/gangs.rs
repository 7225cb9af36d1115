//! Handles gangs that have lost a node.
//!
//! The surviving workers keep their allocations and may keep running. They are stopped only when a
//! replacement gang could be placed, counting the capacity that they would free.

use runyard_scheduler::{Availability, ClusterSnapshot, schedule};
use runyard_state::entity::{Attempt, Task, WorkerPhase};
use runyard_state::{Command, State, StopAttempt};
use runyard_types::{AttemptKey, Cause, DurationMs, WorkerKey};

use super::demands::{demand, owner_may_run_tasks, ready_demands};
use super::placement::{
    DEMANDS_PER_STAGE_MAX, cluster_snapshot, pass_options, release_devices, release_quota,
};
use super::sharing::add_sharing_snapshot;
use crate::soft_state::LeaderSoftState;

/// Returns the command that stops a gang's survivors. It handles one gang at most, because two
/// might be counting on the same capacity.
pub(crate) fn stop_survivors_command(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> Option<Command> {
    let mut lost_gangs = state.replaceable_tasks.iter().filter_map(|(key, reason)| {
        let task = state.tasks.get(key).filter(|task| owner_may_run_tasks(state, &task.key))?;
        // Anything left of an older attempt has already been asked to stop.
        let surviving_attempt =
            state.blocking_attempt(task).filter(|attempt| attempt.outcome.is_none())?;
        Some((task, surviving_attempt, reason))
    });
    let first = lost_gangs.next()?;

    let mut fleet = cluster_snapshot(state);
    let queue = ready_demands(state, now, DEMANDS_PER_STAGE_MAX).demands;
    add_sharing_snapshot(soft_state, state, now, &mut fleet);
    let options = pass_options(state, now);

    std::iter::once(first).chain(lost_gangs).find_map(|(task, surviving_attempt, reason)| {
        // Tasks ahead of the gang in the queue are placed first.
        let queue: Vec<_> = queue.iter().cloned().chain([demand(state, task)]).collect();
        let plan = schedule(&without_attempt(&fleet, task, surviving_attempt), &queue, &options);
        let is_placed = plan.placements.iter().any(|placement| placement.task == task.key);
        is_placed.then(|| {
            Command::StopAttempt(StopAttempt {
                attempt: AttemptKey { task: task.key.clone(), number: surviving_attempt.number },
                cause: Cause::Error,
                reason: format!("{reason}; the gang can be rescheduled without that node"),
                requeue: false,
            })
        })
    })
}

/// Returns the cluster as it would be if the attempt released its resources on reachable nodes.
fn without_attempt(fleet: &ClusterSnapshot, task: &Task, attempt: &Attempt) -> ClusterSnapshot {
    let mut fleet = fleet.clone();
    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    for (rank, worker) in (0..).zip(&attempt.workers) {
        let is_unkillable = worker.wedged.is_some();
        if worker.phase == WorkerPhase::Released || is_unkillable || attempt.is_freed() {
            continue;
        }
        let Some(node) = fleet.nodes.get_mut(&worker.node) else { continue };

        node.cpu_used = node.cpu_used.saturating_sub(task.resources.cpu);
        node.memory_used = node.memory_used.saturating_sub(task.resources.memory);
        release_devices(node, &WorkerKey { attempt: key.clone(), rank }, worker);
        if !matches!(node.availability, Availability::Lost | Availability::Gone) {
            release_quota(fleet.gpu_quotas.get_mut(&task.key.project), worker.gpu_thousandths());
        }
    }
    fleet
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::Liveness;
    use runyard_state::{LoseAttempt, SetLiveness};
    use runyard_test_state::{StateFixture, task};
    use runyard_types::Outcome;

    use super::*;

    const GANG: &str = "version: 3\nname: gang\nstages:\n  a: { run: 'true', nodes: 2, resources: { cpu: 8 } }\n  b: { run: 'true', resources: { cpu: 8 } }\n";

    fn lost(pipeline: &str) -> (StateFixture, AttemptKey) {
        let mut env = StateFixture::new();
        for name in ["n1", "n2", "n3"] {
            env.node(name, &[]);
        }
        env.submit(pipeline);
        env.queue("gang-1/a", Vec::new());
        env.queue("gang-1/b", Vec::new());
        let attempt = env.place("gang-1/a", &["n1", "n2"]);
        let other = env.place("gang-1/b", &["n3"]);
        let (node, liveness) = ("n1".parse().expect("a name"), Liveness::Lost);
        env.ok(Command::SetLiveness(SetLiveness { node, liveness }));
        env.ok(Command::LoseAttempt(LoseAttempt { attempt, reason: "node n1 is lost".into() }));
        (env, other)
    }

    #[test]
    fn f27_lost_gang_survivors_are_stopped_only_when_replacement_gang_fits() {
        let (mut env, other) = lost(GANG);
        let (soft_state, now) = (LeaderSoftState::new(), env.state.clock.elapsed);
        assert_eq!(
            stop_survivors_command(&soft_state, &env.state, now),
            None,
            "n3 is taken: the rest may run on"
        );
        env.finish(other, Outcome::Succeeded, 0, Default::default());
        let Some(Command::StopAttempt(stop)) = stop_survivors_command(&soft_state, &env.state, now)
        else {
            panic!("n2, which it has, and n3 would do");
        };
        assert_eq!(stop.attempt.to_string(), "gang-1/a.1");
        env.ok(Command::StopAttempt(stop));
        let ended = &env.state.tasks[&task("gang-1/a")];
        assert!(ended.attempts[0].outcome.is_some(), "nobody waits for n1 any more");
        assert_eq!(stop_survivors_command(&soft_state, &env.state, now), None);
    }

    #[test]
    fn survivors_are_not_stopped_for_a_node_whose_agent_is_too_old() {
        let (mut env, other) = lost(GANG);
        env.finish(other, Outcome::Succeeded, 0, Default::default());
        for (version, is_stopped) in [("0.5.0", false), ("0.6.0", true)] {
            env.set_agent_version("n3", version);
            let now = env.state.clock.elapsed;
            let stop = stop_survivors_command(&LeaderSoftState::new(), &env.state, now);
            assert_eq!(stop.is_some(), is_stopped);
        }
    }
}
