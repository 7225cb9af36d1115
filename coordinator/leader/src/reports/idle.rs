//! Handles workers that leave devices idle for longer than their stage allows. Agents detect them,
//! and the stage's `idle` rule decides the response.

use runyard_pipeline::{Idle, WhenIdle};
use runyard_proto::agent::{Phase, WorkerReport};
use runyard_state::entity::{Attempt, WorkerPhase};
use runyard_state::{Command, ReportWorkers, State, StopAttempt, WorkerStep};
use runyard_types::{Cause, TaskKey, WorkerKey};

use super::size_limits;

/// Returns the command to apply if a report changes the worker's idle status.
pub(crate) fn idle_status_command(
    state: &State,
    key: &WorkerKey,
    attempt: &Attempt,
    report: &WorkerReport,
) -> Option<Command> {
    let worker = attempt.workers.get(key.rank as usize)?;
    let is_running = worker.phase == WorkerPhase::Running && report.phase == Phase::Running as i32;
    // `report.idle` describes the idle GPUs, and is empty if there are none.
    let is_reported_idle = !report.idle.is_empty();
    let has_changed = worker.idle.is_some() != is_reported_idle;
    let is_active = attempt.outcome.is_none() && attempt.stop.is_none();
    if !(is_running && has_changed && is_active) {
        return None;
    }

    let reason = size_limits::truncate_reason(&report.idle);
    let rule = idle_rule(state, &key.attempt.task).unwrap_or_default();
    if rule.then == WhenIdle::Stop && !reason.is_empty() {
        return Some(Command::StopAttempt(StopAttempt {
            attempt: key.attempt.clone(),
            cause: Cause::Failure,
            reason: format!(
                "stopped for leaving devices idle (the stage's `idle` is `stop`): {reason}"
            ),
            requeue: false,
        }));
    }

    let items = vec![(key.clone(), WorkerStep::Idle { reason })];
    Some(Command::ReportWorkers(ReportWorkers { node: worker.node.clone(), items }))
}

fn idle_rule(state: &State, key: &TaskKey) -> Option<Idle> {
    let run = state.run(&key.project, key.run()?)?;
    run.definition_of(state.tasks.get(key)?)?.idle
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;
    use runyard_types::AttemptKey;

    use super::*;

    /// Creates a running attempt of a stage with the given `idle` rule.
    fn running(idle: &str) -> (StateFixture, AttemptKey) {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.devices("n1", 1);
        env.submit(&format!(
            "version: 3\nname: t\nstages: {{ a: {{ run: x, resources: {{ gpu: 1 }}, idle: {idle} }} }}\n"
        ));
        env.queue("t-1/a", Vec::new());
        let attempt = env.place_on("t-1/a", "n1:0");
        for step in [WorkerStep::Prepared { port: 0 }, WorkerStep::Running { port: 0 }] {
            let items = vec![(WorkerKey { attempt: attempt.clone(), rank: 0 }, step)];
            let node = "n1".parse().expect("a name");
            env.ok(Command::ReportWorkers(ReportWorkers { node, items }));
        }
        (env, attempt)
    }

    fn after(env: &StateFixture, attempt: &AttemptKey, idle: &str) -> Option<Command> {
        let report = WorkerReport {
            phase: Phase::Running as i32,
            idle: idle.into(),
            ..WorkerReport::default()
        };
        let (_, known) = env.state.attempt(attempt).expect("it was placed");
        idle_status_command(
            &env.state,
            &WorkerKey { attempt: attempt.clone(), rank: 0 },
            known,
            &report,
        )
    }

    #[test]
    fn idle_device_warning_is_recorded_once_and_cleared_when_busy() {
        let (mut env, attempt) = running("warn");
        assert_eq!(after(&env, &attempt, ""), None);
        env.ok(after(&env, &attempt, "GPU 0 was hardly busy").expect("news"));
        let idle = |env: &StateFixture| {
            env.state.attempt(&attempt).expect("it runs").1.workers[0].idle.clone()
        };
        assert_eq!(idle(&env).as_deref(), Some("GPU 0 was hardly busy"));
        assert_eq!(after(&env, &attempt, "GPU 0 was hardly busy for longer"), None);
        env.ok(after(&env, &attempt, "").expect("it is over"));
        assert_eq!(idle(&env), None);
    }

    #[test]
    fn idle_stop_policy_stops_attempt_as_failure() {
        let (mut env, attempt) = running("stop");
        let stop = after(&env, &attempt, "GPU 0 was hardly busy").expect("news");
        env.ok(stop);
        let stop = env.state.attempt(&attempt).expect("it runs").1.stop.clone().expect("asked to");
        assert_eq!((stop.cause, stop.is_requeued), (Cause::Failure, false));
        assert!(stop.reason.ends_with("GPU 0 was hardly busy"), "{}", stop.reason);
        assert_eq!(after(&env, &attempt, "GPU 0 was hardly busy"), None, "it was asked already");
    }
}
