//! The leader's limit on the preparation of gangs and replicas.
//!
//! An agent fails a preparation that makes no progress, so a worker that its agent *watches* may take
//! any time. The limit is for the others: workers on lost nodes, and those that their agent has not begun.

use runyard_state::entity::{Attempt, Liveness, WorkerPhase};
use runyard_state::{Command, State, StopAttempt};
use runyard_types::{AttemptKey, Cause, DurationMs, WorkerKey};

use crate::soft_state::LeaderSoftState;

/// Time allowed for a preparation that no agent watches.
pub(crate) const PREPARE_MS_MAX: u64 = 30 * 60_000;
/// Time for a new leader to get the reports of all connected agents.
const REPORTS_DUE_MS: u64 = 5 * 60_000;

/// Stops gangs that have waited too long for an unwatched worker, because the prepared workers hold
/// their devices idle.
pub(crate) fn stop_timed_out_gangs(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> Vec<Command> {
    let commands = state.unsettled_attempts.iter().filter_map(|key| {
        let (_, attempt) = state.attempt(key)?;
        // An attempt with a `predecessor` is waiting for that attempt's allocation instead.
        let is_preparing = attempt.outcome.is_none()
            && !attempt.may_start
            && attempt.predecessor.is_none()
            && attempt.stop.is_none();
        if !is_preparing || attempt.allocation_time(state.clock, now).0 <= PREPARE_MS_MAX {
            return None;
        }

        let reason = format!(
            "timed out after {} min waiting for the gang to be prepared: {}",
            PREPARE_MS_MAX / 60_000,
            unwatched_reason(soft_state, state, key, attempt)?
        );
        let attempt = key.clone();
        Some(Command::StopAttempt(StopAttempt {
            attempt,
            cause: Cause::Error,
            reason,
            requeue: false,
        }))
    });
    commands.collect()
}

/// Returns why one of the attempt's unprepared workers is not watched, or `None` if all are.
pub(crate) fn unwatched_reason(
    soft_state: &LeaderSoftState,
    state: &State,
    key: &AttemptKey,
    attempt: &Attempt,
) -> Option<String> {
    let workers = attempt.workers.iter().zip(0..);
    workers.filter(|(worker, _)| worker.phase == WorkerPhase::Placed).find_map(|(worker, rank)| {
        let node = &worker.node;
        if state.nodes.get(node).is_none_or(|node| node.liveness == Liveness::Lost) {
            return Some(format!("node {node} is lost"));
        }
        // A node without a session either reconnects or is lost soon.
        soft_state.session(node)?;

        let is_unreported = soft_state.leadership_age_ms() > REPORTS_DUE_MS
            && soft_state.worker_report(&WorkerKey { attempt: key.clone(), rank }).is_none();
        is_unreported.then(|| format!("the agent on {node} has not begun; check its log"))
    })
}

#[cfg(test)]
mod tests {
    use runyard_state::{ReportWorkers, SetLiveness, WorkerStep};
    use runyard_test_state::StateFixture;

    use super::*;

    /// Returns a gang's unprepared worker on `n2`. A single task is being prepared there too.
    fn half_prepared_gang() -> (StateFixture, WorkerKey) {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.node("n2", &[]);
        env.submit(
            "version: 3\nname: gang\nstages:\n  a: { run: 'true', nodes: 2 }\n  b: { run: 'true' }\n",
        );
        env.queue("gang-1/a", Vec::new());
        env.queue("gang-1/b", Vec::new());
        let attempt = env.place("gang-1/a", &["n1", "n2"]);
        env.place("gang-1/b", &["n2"]);
        prepare(&mut env, "n1", WorkerKey { attempt: attempt.clone(), rank: 0 });
        (env, WorkerKey { attempt, rank: 1 })
    }

    fn prepare(env: &mut StateFixture, node: &str, key: WorkerKey) {
        let items = vec![(key, WorkerStep::Prepared { port: 0 })];
        env.ok(Command::ReportWorkers(ReportWorkers { node: node.parse().unwrap(), items }));
    }

    fn leader(age_ms: u64) -> LeaderSoftState {
        let soft_state = LeaderSoftState::with_clock(move || age_ms);
        let sender = tokio::sync::mpsc::channel(1).0;
        soft_state.open_session(&"n2".parse().unwrap(), sender, &Default::default());
        soft_state
    }

    fn stop_reason(soft_state: &LeaderSoftState, env: &StateFixture) -> String {
        match stop_timed_out_gangs(soft_state, &env.state, env.state.clock.elapsed).as_slice() {
            [] => String::new(),
            [Command::StopAttempt(stop)] if stop.cause == Cause::Error => stop.reason.clone(),
            commands => panic!("{commands:?}"),
        }
    }

    #[test]
    fn f43_a_gang_that_is_not_prepared_in_time_is_stopped() {
        let (mut env, worker) = half_prepared_gang();
        let leader = leader(PREPARE_MS_MAX);
        assert_eq!(stop_reason(&leader, &env), "");

        env.pass(PREPARE_MS_MAX + 1);
        assert!(stop_reason(&leader, &env).contains("n2 has not begun"));

        prepare(&mut env, "n2", worker);
        assert_eq!(stop_reason(&leader, &env), "");
    }

    #[test]
    fn watched_gang_prepares_for_hours_and_across_leaders_until_its_node_is_lost() {
        let (mut env, worker) = half_prepared_gang();
        env.pass(10 * PREPARE_MS_MAX);
        let first = leader(10 * PREPARE_MS_MAX);
        first.set_worker_report(worker, Default::default());
        for soft_state in [&first, &LeaderSoftState::new(), &leader(1_000)] {
            assert_eq!(stop_reason(soft_state, &env), "");
        }

        for liveness in [Liveness::Unreachable, Liveness::Lost] {
            env.ok(Command::SetLiveness(SetLiveness { node: "n2".parse().unwrap(), liveness }));
        }
        assert!(stop_reason(&first, &env).ends_with("node n2 is lost"));
    }
}
