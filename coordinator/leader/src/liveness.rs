//! Decides which nodes are unreachable or lost, and what happens to their attempts.
//!
//! An attempt is *unsettled* until its workers are released and their logs are complete. A *wedged*
//! worker is one that cannot be killed.

use runyard_proto::agent::Phase;
use runyard_state::entity::{Liveness, Node, WorkerPhase};
use runyard_state::{Command, LoseAttempt, SetLiveness, State};
use runyard_types::{DurationMs, NodeName, Parent, WorkerKey};

use crate::drain;
use crate::node_timeouts::NodeTimeouts;
use crate::preparation_timeout::stop_timed_out_gangs;
use crate::reports::{checkpoints, exit, idle, ingest};
use crate::scheduling::{end_times, gangs, maintenance};
use crate::soft_state::{LeaderSoftState, RevisionKey};
use crate::upgrade;

/// Time after which a node is unreachable if its connection was reset and no new session followed.
/// Leaves 400 ms to notice and commit the change, so that the node is unreachable within two
/// seconds.
pub const UNREACHABLE_AFTER_RESET_MS: u64 = 1_600;
/// An unreachable node that was last seen within this time is ready again.
const READY_AGAIN_MS: u64 = 2_000;
/// Attempts at least this old get a longer timeout before they are declared lost.
const OLD_ATTEMPT_MS: u64 = 3_600_000;
const OLD_ATTEMPT_LOST_AFTER_MS: u64 = 1_800_000;
/// Number of a deployment's newest revisions whose gateway statistics are retained after they end.
const REVISIONS_SHOWN: u32 = 8;

/// Returns the commands that follow from missed heartbeats and expired timeouts, at `now` on the
/// state's elapsed clock.
pub fn liveness_commands(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in state.nodes.values() {
        commands.extend(liveness_change(soft_state, now, node));
        if node.liveness == Liveness::Lost {
            // If this leader has never seen the node, count only its own tenure: the node may have
            // sent heartbeats to the previous leader.
            let silence = soft_state.silence(&node.name);
            let silent_ms =
                silence.map_or_else(|| soft_state.leadership_age_ms(), |silence| silence.silent_ms);
            commands.extend(lose_expired_attempts(
                state,
                soft_state.timeouts(),
                now,
                node,
                silent_ms,
            ));
        }
    }

    commands.extend(maintenance::due_commands(state, now));
    commands.extend(drain::due_evictions(soft_state, state, now));
    commands.extend(end_times::due_evictions(state, now));
    commands.extend(stop_timed_out_gangs(soft_state, state, now));
    commands.extend(upgrade::due_commands(soft_state, state, now));
    commands.extend(gangs::stop_survivors_command(soft_state, state, now));
    commands
}

/// Drops worker and revision reports that are no longer needed.
pub fn prune_reports(soft_state: &LeaderSoftState, state: &State) {
    // Keep the reports of an unknown attempt, which may be newer than this view.
    soft_state.retain_worker_reports(|key| {
        state.unsettled_attempts.contains(&key.attempt) || state.attempt(&key.attempt).is_none()
    });
    soft_state.retain_revision_reports(|key| needs_gateway_reports(state, key));
}

/// Returns whether gateway reports for a revision are still needed: it is active, or is one of the
/// newest revisions, whose statistics are shown.
fn needs_gateway_reports(state: &State, (project, name, number): &RevisionKey) -> bool {
    let Some(deployment) = state.deployment(project, name) else { return false };
    // The revision may be newer than this view.
    let Some(revision) = deployment.revision(*number) else {
        return deployment.revisions.last().is_none_or(|last| last.number < *number);
    };

    let newest = deployment.revisions.last().map_or(0, |last| last.number);
    revision.state.wants_replicas() || number.saturating_add(REVISIONS_SHOWN) > newest
}

/// Returns the workers, with their nodes, whose reports have not reached the state, for example
/// because a proposal was rejected for lack of space. Agents report each change only once, so the
/// leader must ingest these reports again.
pub fn unapplied_reports<'a>(
    soft_state: &LeaderSoftState,
    state: &'a State,
) -> Vec<(&'a NodeName, WorkerKey)> {
    let mut unapplied = Vec::new();
    for key in state.unsettled_attempts.iter() {
        let Some((_, attempt)) = state.attempt(key) else { continue };
        for (rank, worker) in attempt.workers.iter().enumerate() {
            let worker_key = WorkerKey { attempt: key.clone(), rank: rank as u32 };
            let Some(report) = soft_state.worker_report(&worker_key) else { continue };

            let has_ended = report.phase >= Phase::Finished as i32 && attempt.outcome.is_none();
            let is_released =
                report.phase == Phase::Released as i32 && worker.phase != WorkerPhase::Released;
            let has_advanced =
                worker.wedged.is_none() && ingest::implied_step(&report, worker.phase).is_some();
            // `struck` describes a fault of one of the worker's devices.
            let has_device_fault =
                !report.struck.is_empty() && attempt.outcome.is_none() && attempt.stop.is_none();
            let has_new_checkpoint =
                checkpoints::has_new_checkpoint_info(state, &worker_key, attempt, &report);
            let has_idle_change =
                idle::idle_status_command(state, &worker_key, attempt, &report).is_some();
            let has_new_exit =
                report.has_exited && exit::exit_command(soft_state, state, key, attempt).is_some();

            if has_ended
                || has_new_exit
                || is_released
                || has_advanced
                || has_device_fault
                || has_new_checkpoint
                || has_idle_change
            {
                unapplied.push((&worker.node, worker_key));
            }
        }
    }
    unapplied
}

fn liveness_change(soft_state: &LeaderSoftState, now: DurationMs, node: &Node) -> Option<Command> {
    let timeouts = soft_state.timeouts();
    let since_liveness_change_ms = now.0.saturating_sub(node.liveness_since.0);
    let change_to =
        |liveness| Some(Command::SetLiveness(SetLiveness { node: node.name.clone(), liveness }));

    match node.liveness {
        // The node has never connected.
        Liveness::Joined => None,
        Liveness::Ready => {
            // A node that a new leader has not seen yet gets a full timeout from the start of that
            // leadership.
            let is_silent = match soft_state.silence(&node.name) {
                Some(silence) => {
                    silence.silent_ms >= timeouts.unreachable_ms()
                        || silence
                            .disconnected_ms
                            .is_some_and(|ms| ms >= UNREACHABLE_AFTER_RESET_MS)
                }
                None => soft_state.leadership_age_ms() >= timeouts.unreachable_ms(),
            };
            if is_silent { change_to(Liveness::Unreachable) } else { None }
        }
        Liveness::Unreachable => {
            let is_back = soft_state.session(&node.name).is_some()
                && soft_state
                    .silence(&node.name)
                    .is_some_and(|silence| silence.silent_ms < READY_AGAIN_MS);
            if is_back {
                change_to(Liveness::Ready)
            } else if since_liveness_change_ms >= timeouts.lost_ms() {
                change_to(Liveness::Lost)
            } else {
                None
            }
        }
        // Only a new session revives a lost node.
        Liveness::Lost => None,
    }
}

/// Declares attempts on a lost node lost once their timeout expires, so that they can be replaced.
/// `silent_ms` is how long this leader is certain not to have acknowledged a heartbeat from the
/// node.
fn lose_expired_attempts(
    state: &State,
    timeouts: NodeTimeouts,
    now: DurationMs,
    node: &Node,
    silent_ms: u64,
) -> Vec<Command> {
    let unreachable_ms = unreachable_for(node, timeouts, now);
    let has_expired = |key: &&WorkerKey| match state.exclusive_lease_of(&key.attempt.task) {
        // This includes finished attempts, whose processes may still be alive. The state alone does
        // not show when the node was last seen: a heartbeat may be acknowledged while the entry
        // that marks the node unreachable is being written.
        Some(lease) => {
            let is_recorded =
                state.attempt(&key.attempt).is_none_or(|(_, attempt)| attempt.is_lease_expired);
            !is_recorded && unreachable_ms.min(silent_ms) >= lease.0
        }
        None => {
            !state.replaceable_tasks.contains_key(&key.attempt.task)
                && lost_after(state, timeouts, node, key)
                    .is_some_and(|limit| unreachable_ms >= limit)
        }
    };

    node.workers
        .iter()
        .filter(has_expired)
        .map(|key| {
            let reason = if node.is_gone(state.clock.wall) {
                format!("node {} is gone: its job has ended", node.name)
            } else {
                format!(
                    "node {} was lost: no heartbeat for {} s",
                    node.name,
                    unreachable_ms / 1_000
                )
            };
            Command::LoseAttempt(LoseAttempt { attempt: key.attempt.clone(), reason })
        })
        .collect()
}

/// Returns two wall-clock times: since when the node has been unreachable, and when the worker's
/// attempt may be replaced unless the node returns. Returns `None` if the node is reachable or the
/// attempt is no longer active.
pub fn replaceable_at(
    state: &State,
    timeouts: NodeTimeouts,
    node: &Node,
    key: &WorkerKey,
) -> Option<(u64, u64)> {
    let unreachable_ms = match node.liveness {
        Liveness::Unreachable | Liveness::Lost => {
            unreachable_for(node, timeouts, state.clock.elapsed)
        }
        Liveness::Joined | Liveness::Ready => return None,
    };

    let since = state.clock.wall.0.saturating_sub(unreachable_ms);
    // An attempt is never lost before its node is.
    let limit = lost_after(state, timeouts, node, key)?.max(timeouts.lost_ms());
    Some((since, since.saturating_add(limit)))
}

/// Returns the milliseconds since an unreachable or lost node became unreachable.
fn unreachable_for(node: &Node, timeouts: NodeTimeouts, now: DurationMs) -> u64 {
    let since_liveness_change_ms = now.0.saturating_sub(node.liveness_since.0);
    if node.liveness != Liveness::Lost {
        return since_liveness_change_ms;
    }

    // A leader with a shorter timeout may have marked the node lost, so never count more than the state has recorded.
    let recorded_ms = node.silent_since.map_or(u64::MAX, |since| now.0.saturating_sub(since.0));
    since_liveness_change_ms.saturating_add(timeouts.lost_ms()).min(recorded_ms)
}

/// Returns the timeout after which the worker's attempt is declared lost, or `None` if the attempt
/// is no longer active.
fn lost_after(state: &State, timeouts: NodeTimeouts, node: &Node, key: &WorkerKey) -> Option<u64> {
    let (task, attempt) = state.attempt(&key.attempt)?;
    if attempt.outcome.is_some() || attempt.number != task.newest_attempt_number() {
        return None;
    }

    let stage_limit = match &key.attempt.task.parent {
        Parent::Stage { run, .. } => state
            .run(&key.attempt.task.project, run)
            .and_then(|run| run.definition_of(task))
            .and_then(|stage| stage.lease.or(stage.lost_after)),
        // A replica loses no work when it is replaced, however long it has run.
        Parent::Revision { .. } => {
            state.exclusive_lease_of(&task.key).or(Some(DurationMs(timeouts.lost_ms())))
        }
    };

    let age = attempt.allocation_time(state.clock, state.clock.elapsed).0;
    let is_worth_waiting = age >= OLD_ATTEMPT_MS && !node.is_gone(state.clock.wall);
    let default = if is_worth_waiting { OLD_ATTEMPT_LOST_AFTER_MS } else { timeouts.lost_ms() };
    Some(stage_limit.map_or(default, |limit| limit.0))
}

#[cfg(test)]
mod tests {
    use runyard_state::{STATE_VERSION, SetVersion};
    use runyard_test_state::StateFixture;

    use super::*;

    const UNREACHABLE_MS: u64 = NodeTimeouts::DEFAULT.unreachable_ms();
    const LOST_MS: u64 = NodeTimeouts::DEFAULT.lost_ms();

    fn timeouts(unreachable_ms: u64, lost_ms: u64) -> NodeTimeouts {
        NodeTimeouts::new(Some(DurationMs(unreachable_ms)), Some(DurationMs(lost_ms)))
            .expect("valid timeouts")
    }

    /// Returns a cluster whose only node, `n1`, runs one attempt of a stage with the given YAML.
    fn running(stage: &str) -> StateFixture {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(&format!("version: 3\nname: t\nstages: {{ a: {stage} }}\n"));
        env.queue("t-1/a", Vec::new());
        env.place("t-1/a", &["n1"]);
        env
    }

    /// Applies the decisions of a leader that has had no heartbeat for `silent_ms`. Returns the liveness of `n1`, and
    /// whether its attempt was given up.
    fn decide(env: &mut StateFixture, timeouts: NodeTimeouts, silent_ms: u64) -> (Liveness, bool) {
        let soft_state = LeaderSoftState::with_clock(move || silent_ms).with_timeouts(timeouts);
        let commands = liveness_commands(&soft_state, &env.state, env.state.clock.elapsed);
        let gave_up = commands.iter().any(|command| matches!(command, Command::LoseAttempt(_)));
        for command in commands {
            env.ok(command);
        }
        (env.state.nodes[&"n1".parse::<NodeName>().expect("a name")].liveness, gave_up)
    }

    /// Advances a silent node to the moment at which it is marked lost.
    fn run_until_lost(env: &mut StateFixture, timeouts: NodeTimeouts) {
        let silent_ms = timeouts.unreachable_ms();
        assert_eq!(decide(env, timeouts, silent_ms - 1), (Liveness::Ready, false));
        assert_eq!(decide(env, timeouts, silent_ms), (Liveness::Unreachable, false));
        env.pass(timeouts.lost_ms() - 1);
        assert_eq!(decide(env, timeouts, u64::MAX), (Liveness::Unreachable, false));
        env.pass(1);
        assert_eq!(decide(env, timeouts, u64::MAX), (Liveness::Lost, false));
    }

    #[test]
    fn configured_timeouts_decide_when_a_node_and_its_attempts_are_lost() {
        for timeouts in [timeouts(5_000, 7_000), NodeTimeouts::DEFAULT, timeouts(60_000, 7_200_000)]
        {
            let mut env = running("{ run: 'true' }");
            run_until_lost(&mut env, timeouts);
            assert_eq!(decide(&mut env, timeouts, u64::MAX), (Liveness::Lost, true));
        }
    }

    #[test]
    fn f22_short_timeouts_do_not_shorten_a_lease() {
        let short = timeouts(5_000, 5_000);
        let mut env = running("{ run: 'true', exclusive: true, lease: 1m }");
        run_until_lost(&mut env, short);
        env.pass(54_999);
        assert_eq!(decide(&mut env, short, u64::MAX), (Liveness::Lost, false));
        env.pass(1);
        assert_eq!(decide(&mut env, short, u64::MAX), (Liveness::Lost, true));
    }

    #[test]
    fn a_new_leader_with_a_longer_timeout_does_not_give_up_attempts_early() {
        for stage in
            ["{ run: 'true', lost-after: 1m }", "{ run: 'true', exclusive: true, lease: 1m }"]
        {
            let mut env = running(stage);
            run_until_lost(&mut env, timeouts(5_000, 5_000));
            env.pass(54_000);
            assert!(!decide(&mut env, NodeTimeouts::DEFAULT, u64::MAX).1, "{stage}");
            env.pass(1_000);
            assert!(decide(&mut env, NodeTimeouts::DEFAULT, u64::MAX).1, "{stage}");
        }
    }

    #[test]
    fn f22_lease_must_expire_by_both_state_clock_and_leader_clock() {
        let mut env = StateFixture::new();
        let raise = SetVersion { version: STATE_VERSION, principal: "ada".into() };
        env.ok(Command::SetVersion(raise));
        env.node("n1", &[]);
        env.submit(
            "version: 3\nname: db\nstages:\n  a: { run: 'true', exclusive: true, lease: 5m }\n",
        );
        env.queue("db-1/a", Vec::new());
        let attempt = env.place("db-1/a", &["n1"]);
        let node: NodeName = "n1".parse().expect("a name");
        for (liveness, ms) in [(Liveness::Unreachable, LOST_MS), (Liveness::Lost, 0)] {
            env.ok(Command::SetLiveness(SetLiveness { node: node.clone(), liveness }));
            env.pass(ms);
        }
        let lost = |env: &StateFixture, silent_ms| {
            lose_expired_attempts(
                &env.state,
                NodeTimeouts::DEFAULT,
                env.state.clock.elapsed,
                &env.state.nodes[&node],
                silent_ms,
            )
        };
        assert_eq!(lost(&env, u64::MAX), [], "two minutes are not the lease");
        env.pass(300_000 - LOST_MS);
        assert_eq!(lost(&env, 299_999), [], "a heartbeat was confirmed since");
        let commands = lost(&env, 300_000);
        let [Command::LoseAttempt(lose_expired_attempts)] = commands.as_slice() else {
            panic!("{commands:?}")
        };
        assert_eq!(lose_expired_attempts.attempt, attempt);
        env.ok(commands[0].clone());
        assert_eq!(lost(&env, 300_000), [], "said once");
    }

    #[test]
    fn f27_attempt_is_lost_after_two_minutes_or_thirty_if_over_an_hour_old() {
        for (old_ms, limit_ms) in
            [(OLD_ATTEMPT_MS - 2 * LOST_MS, LOST_MS), (OLD_ATTEMPT_MS, OLD_ATTEMPT_LOST_AFTER_MS)]
        {
            let mut env = StateFixture::new();
            env.node("n1", &[]);
            env.submit("version: 3\nname: t\nstages: { a: { run: 'true' } }\n");
            env.queue("t-1/a", Vec::new());
            let attempt = env.place("t-1/a", &["n1"]);
            env.pass(old_ms);
            let node: NodeName = "n1".parse().expect("a name");
            for (liveness, ms) in [(Liveness::Unreachable, LOST_MS), (Liveness::Lost, 0)] {
                env.ok(Command::SetLiveness(SetLiveness { node: node.clone(), liveness }));
                env.pass(ms);
            }
            let lost = |env: &StateFixture| {
                lose_expired_attempts(
                    &env.state,
                    NodeTimeouts::DEFAULT,
                    env.state.clock.elapsed,
                    &env.state.nodes[&node],
                    u64::MAX,
                )
            };
            // Two minutes have already passed by the time the node is lost.
            if let Some(more_ms) = (limit_ms - LOST_MS).checked_sub(1) {
                env.pass(more_ms);
                assert_eq!(lost(&env), [], "{old_ms} ms old");
                env.pass(1);
            }
            let commands = lost(&env);
            let [Command::LoseAttempt(lose_expired_attempts)] = commands.as_slice() else {
                panic!("{commands:?}")
            };
            assert_eq!(lose_expired_attempts.attempt, attempt);
        }
    }

    #[test]
    fn f12_hello_counts_as_liveness_before_session_opens() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        let node = &env.state.nodes[&"n1".parse::<NodeName>().expect("a name")];
        let soft_state = LeaderSoftState::with_clock(|| 10 * UNREACHABLE_MS);
        let judged = || liveness_change(&soft_state, env.state.clock.elapsed, node);
        assert!(judged().is_some(), "it was never heard");
        soft_state.record_hello(&node.name);
        assert_eq!(judged(), None);
    }
}
