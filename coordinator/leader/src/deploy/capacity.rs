//! Frees capacity for deployments and queued work.
//!
//! Warm revisions (replaced, but kept running for a rollback) are evicted for queued work. Where not
//! even one new replica fits beside one old one, the old revision is stopped for the new one. Both
//! decisions come from simulating a scheduler pass over the fleet without the revision.

use runyard_pipeline::ServingOptions;
use runyard_scheduler::{Availability, ClusterSnapshot, Demand, PassOptions, tasks_unblocked_by};
use runyard_state::entity::{Deployment, Eligibility, Liveness, Revision, RevisionState};
use runyard_state::{Command, RevisionOutcome, RevisionStep, RevisionUpdate, State};
use runyard_types::DurationMs;

use super::autoscale::{expected_concurrency, is_serving_unplaced, unplaced_replicas};
use super::commands::{advance_command, report_command, update_command};
use super::fit::{
    all_fit, evictable_warm_revisions, is_replica_of, name_for, replica_demands,
    replicas_that_can_stay, settled_fleet,
};
use super::rolling::{ReplicaCapacity, RollingReplacement};
use super::yielding::{warm_revision_that_blocks_a_yield, yield_command};
use crate::scheduling::demands::{demand, ready_demands};
use crate::scheduling::placement::{cluster_snapshot, without_allocations, without_attempts};
use crate::soft_state::LeaderSoftState;

/// How long a warm revision is protected from eviction after it was replaced. Most bad models show
/// immediately, and during this time gateways can fall back to it on their own. The protection does
/// not hold against the deployment's own next revision.
const WARM_PROTECTION: DurationMs = DurationMs(60_000);

/// How long unavailable nodes and devices still count as capacity that will return, so that a brief
/// outage does not stop the serving revision. Waiting any longer would make the new revision wait
/// in vain and fail.
const OUTAGE_GRACE: DurationMs = DurationMs(5 * 60_000);

pub(super) const NEEDS_BOTH_REVISIONS: &str = "not enough capacity for two revisions, which a blue-green or shadow rollout, \
    a replay and an approval need; add capacity, or remove `rollout` to replace the old revision with downtime";

/// Returns a command that frees capacity for queued work, if there is one. `now` is on the elapsed
/// clock.
pub(super) fn free_capacity_command(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> Option<Command> {
    let per_stage_max = 1;
    let queue = ready_demands(state, now, per_stage_max).demands;
    if queue.is_empty() {
        return None;
    }

    let fleet = settled_fleet(soft_state, state, now);
    evict_warm_revision(soft_state, state, now, &fleet, &queue)
        .or_else(|| yield_command(soft_state, state, now, &fleet, &queue))
        .or_else(|| make_capacity_for_rollout(soft_state, state, now, &fleet, &queue))
}

/// Retires the oldest warm revision whose removal would let a queued task be placed.
fn evict_warm_revision(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    fleet: &ClusterSnapshot,
    queue: &[Demand],
) -> Option<Command> {
    let mut warm: Vec<_> = evictable_warm_revisions(soft_state, state).collect();
    warm.sort_by_key(|(_, revision)| revision.state_since);

    let options = PassOptions { now_ms: state.clock.wall.0, ..PassOptions::default() };
    let is_protected =
        |revision: &Revision| now.0.saturating_sub(revision.state_since.0) < WARM_PROTECTION.0;
    let suffices_alone = warm.iter().find_map(|&(deployment, revision)| {
        let fleet_after = without_attempts(state, fleet.clone(), |task, _| {
            is_replica_of(task, deployment, revision.number)
        });
        let next_revision = deployment.rolling_revision().map(|rolling| rolling.number);
        let task =
            tasks_unblocked_by(fleet, &fleet_after, queue, &options).into_iter().find(|task| {
                !is_protected(revision)
                    || next_revision
                        .is_some_and(|next_revision| is_replica_of(task, deployment, next_revision))
            })?;
        Some(((deployment, revision), task))
    });
    warm.retain(|(_, revision)| !is_protected(revision));
    let ((deployment, revision), task) = suffices_alone.or_else(|| {
        warm_revision_that_blocks_a_yield(soft_state, state, now, fleet, queue, &warm)
    })?;

    let beneficiary = name_for(deployment, &task);
    let reason = format!(
        "evicted to free capacity for {beneficiary}; `runyard rollback {}` can restart it",
        deployment.name
    );
    Some(advance_command(deployment, revision.number, RevisionStep::Retire, reason))
}

/// Stops the serving revision for a new one that is waiting for capacity, if both would not fit
/// even on an otherwise empty fleet.
fn make_capacity_for_rollout(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    fleet: &ClusterSnapshot,
    queue: &[Demand],
) -> Option<Command> {
    state.deployments.values().find_map(|deployment| {
        let rolling = deployment
            .rolling_revision()
            .filter(|revision| revision.state == RevisionState::Starting)?;
        let serving = deployment.revision(deployment.serving?)?;
        let needs_serving = rolling.next_step().is_some() || deployment.awaits_replay(rolling);
        if rolling.progress.paused_by.is_some()
            || rolling.spec.is_published()
            || !(queue.iter().any(|demand| is_replica_of(&demand.key, deployment, rolling.number))
                || needs_serving && is_serving_unplaced(state, deployment))
        {
            return None;
        }

        let replacement = RollingReplacement::of(soft_state, state, now, deployment, rolling);
        if replacement.is_some_and(|replacement| {
            !is_serving_unplaced(state, deployment)
                && (replacement.has_placed_replica()
                    || replacement.capacity() != ReplicaCapacity::None)
        }) {
            return None;
        }

        let demands_of = |revision: &Revision| replica_demands(deployment, revision);
        let is_within_grace = now.0.saturating_sub(rolling.state_since.0) < OUTAGE_GRACE.0;
        let empty_fleet = if is_within_grace {
            expected_empty_fleet(state, now)
        } else {
            without_allocations(cluster_snapshot(state))
        };
        let waiting: Vec<Demand> =
            unplaced_replicas(state, deployment, rolling).map(|task| demand(state, task)).collect();
        if all_fit(&empty_fleet, &[demands_of(serving), demands_of(rolling)].concat()) {
            return scale_down_serving(soft_state, state, fleet, deployment, serving, &waiting);
        }

        if needs_both_revisions(&rolling.spec.options) {
            let failed = RevisionOutcome::Failed { reason: NEEDS_BOTH_REVISIONS.to_owned() };
            let (requests, errors) = (0, 0);
            return Some(report_command(deployment, rolling.number, failed, requests, errors));
        }

        let fleet_after = without_attempts(state, fleet.clone(), |task, _| {
            is_replica_of(task, deployment, serving.number)
        });
        // Stopping the serving revision is useless if other work also holds the capacity.
        all_fit(&fleet_after, &waiting).then(|| {
            advance_command(deployment, rolling.number, RevisionStep::MakeRoom, String::new())
        })
    })
}

/// Scales the serving revision down just enough for the first replicas of its successor. Otherwise
/// a slow revision that has grown to fill the fleet could never be replaced or rolled back.
fn scale_down_serving(
    soft_state: &LeaderSoftState,
    state: &State,
    fleet: &ClusterSnapshot,
    deployment: &Deployment,
    serving: &Revision,
    waiting: &[Demand],
) -> Option<Command> {
    let replicas_min = serving.initial_replicas();
    let replicas =
        replicas_that_can_stay(state, fleet, (deployment, serving), replicas_min, waiting)?;

    let concurrency = expected_concurrency(soft_state, state, deployment, serving);
    (!all_fit(fleet, waiting)).then(|| {
        update_command(
            deployment,
            serving,
            RevisionUpdate::Scale { replicas, concurrency, yields_to: None },
        )
    })
}

/// Returns the empty fleet, including capacity that is likely to return soon. That excludes
/// draining nodes and nodes that have been away for `OUTAGE_GRACE`.
fn expected_empty_fleet(state: &State, now: DurationMs) -> ClusterSnapshot {
    let mut fleet = without_allocations(cluster_snapshot(state));
    for node in state.nodes.values() {
        let is_away = node.liveness != Liveness::Ready
            && now.0.saturating_sub(node.liveness_since.0) >= OUTAGE_GRACE.0;
        let Some(entry) = fleet.nodes.get_mut(&node.name) else { continue };
        if is_away || node.eligibility == Eligibility::Draining {
            continue;
        }

        entry.availability = Availability::Open;
        entry.devices.iter_mut().for_each(|device| device.withheld_reason = None);
    }
    fleet
}

/// Returns whether a rollout promises that the new revision gets no traffic, or not all of it,
/// before it has been tried or approved. Stopping the old revision first would break that promise.
pub(super) fn needs_both_revisions(options: &ServingOptions) -> bool {
    options.replay.is_some()
        || options.steps.iter().any(|step| step.weight_permille == 0 || step.approval.is_some())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::{SetEligibility, SetLiveness};
    use runyard_test_state::StateFixture;
    use runyard_types::{ProjectName, TaskKey};

    use super::*;
    use crate::deploy::warnings::rollout_capacity_warning;

    /// Creates a node with `devices` devices, and a first revision that serves on the first device.
    fn serving(devices: u32) -> StateFixture {
        let mut env = StateFixture::new();
        env.model();
        env.node("n1", &[]);
        env.devices("n1", devices);
        serve(&mut env, "n1:0");
        env
    }

    fn serve(env: &mut StateFixture, device: &str) -> u32 {
        let number = env.deploy(1, None);
        env.place_on(&format!("digits@{number}/replica[0]"), device);
        env.advance(number, RevisionStep::Serving);
        number
    }

    /// Returns the revision, step and reason of what `free_capacity_command` returns now.
    fn made(env: &StateFixture) -> Option<(u32, RevisionStep, String)> {
        match free_capacity_command(&LeaderSoftState::new(), &env.state, env.state.clock.elapsed)? {
            Command::AdvanceRevision(step) => Some((step.revision, step.to, step.reason)),
            other => panic!("{other:?}"),
        }
    }

    fn train(env: &mut StateFixture, gpu: u32) {
        env.submit(&format!(
            "version: 3\nname: t\nstages: {{ a: {{ run: 'true', resources: {{ gpu: {gpu} }} }} }}\n"
        ));
        env.queue("t-1/a", Vec::new());
    }

    #[test]
    fn warm_revision_is_evicted_for_queued_task_after_protection_period() {
        let mut env = serving(2);
        serve(&mut env, "n1:1");
        assert_eq!(made(&env), None, "nothing waits");
        train(&mut env, 1);
        assert_eq!(made(&env), None, "gateways may need it yet");
        env.pass(WARM_PROTECTION.0);
        let (revision, step, reason) = made(&env).expect("it gives way");
        assert_eq!((revision, step), (1, RevisionStep::Retire));
        assert!(
            reason.starts_with("evicted to free capacity for t-1/a; `runyard rollback digits`"),
            "{reason}"
        );
        // The retiring revision's capacity already counts as free, so nothing else is evicted.
        env.advance(1, RevisionStep::Retire);
        assert_eq!(made(&env), None);
    }

    #[test]
    fn a22_warm_revision_eviction_reason_hides_other_projects_tasks() {
        let mut env = serving(2);
        serve(&mut env, "n1:1");
        let other: ProjectName = "vision".parse().expect("a name");
        env.submit_to(
            &other,
            "version: 3\nname: t\nstages: { a: { run: x, resources: { gpu: 1 } } }\n",
        );
        env.queue_task(TaskKey::parse(&other, "t-1/a").expect("a task"), Vec::new());
        env.pass(WARM_PROTECTION.0);
        let (_, _, reason) = made(&env).expect("it gives way");
        assert!(
            reason.starts_with("evicted to free capacity for a task in another project;"),
            "{reason}"
        );
    }

    #[test]
    fn warm_revision_is_kept_if_eviction_would_not_free_enough_capacity() {
        let mut env = serving(2);
        serve(&mut env, "n1:1");
        train(&mut env, 2);
        env.pass(WARM_PROTECTION.0);
        assert_eq!(made(&env), None, "the other device serves");
    }

    #[test]
    fn warm_revision_is_evicted_immediately_for_next_revision() {
        let mut env = serving(2);
        serve(&mut env, "n1:1");
        env.deploy(1, None);
        assert_eq!(
            made(&env).map(|(revision, step, _)| (revision, step)),
            Some((1, RevisionStep::Retire))
        );
    }

    #[test]
    fn old_revision_is_stopped_for_new_one_if_only_one_fits() {
        let mut env = serving(1);
        env.deploy(1, None);
        assert_eq!(
            made(&env).map(|(revision, step, _)| (revision, step)),
            Some((2, RevisionStep::MakeRoom))
        );
        // If both revisions fit but other work holds the capacity for now, the new revision waits.
        env.devices("n1", 2);
        train(&mut env, 1);
        env.place_on("t-1/a", "n1:1");
        assert_eq!(made(&env), None);
    }

    /// Creates a node whose device is serving, and a second node with capacity for the next
    /// revision.
    fn spare() -> StateFixture {
        let mut env = serving(1);
        env.node("n2", &[]);
        env.devices("n2", 1);
        env
    }

    fn set_fixture_eligibility(env: &mut StateFixture, eligibility: Eligibility) {
        env.ok(Command::SetEligibility(SetEligibility {
            node: "n2".parse().expect("a name"),
            eligibility,
            reason: "a new cable".into(),
            principal: "ann".into(),
        }));
    }

    fn lose(env: &mut StateFixture) {
        for liveness in [Liveness::Unreachable, Liveness::Lost] {
            let node = "n2".parse().expect("a name");
            env.ok(Command::SetLiveness(SetLiveness { node, liveness }));
        }
    }

    fn break_device(env: &mut StateFixture) {
        let name: runyard_types::NodeName = "n2".parse().expect("a name");
        let node = env.state.nodes.get_mut(&name).map(Arc::make_mut).expect("it has joined");
        node.devices[0].unhealthy = Some("Xid 79".into());
    }

    fn frees_capacity(env: &StateFixture) -> bool {
        made(env).is_some_and(|(revision, step, _)| (revision, step) == (2, RevisionStep::MakeRoom))
    }

    #[test]
    fn rollout_stops_serving_revision_only_after_unavailable_capacity_times_out() {
        for what in ["cordoned", "lost", "broken"] {
            let mut env = spare();
            match what {
                "cordoned" => set_fixture_eligibility(&mut env, Eligibility::Cordoned),
                "lost" => lose(&mut env),
                _ => break_device(&mut env),
            }
            env.deploy(1, None);
            assert_eq!(made(&env), None, "{what} a moment ago");
            env.pass(OUTAGE_GRACE.0);
            assert!(frees_capacity(&env), "{what} for long: {:?}", made(&env));
        }
    }

    #[test]
    fn rollout_does_not_wait_for_long_lost_or_draining_node() {
        let mut env = spare();
        lose(&mut env);
        env.pass(OUTAGE_GRACE.0);
        env.deploy(1, None);
        assert!(frees_capacity(&env), "lost long before: {:?}", made(&env));
        let mut env = spare();
        set_fixture_eligibility(&mut env, Eligibility::Draining);
        env.deploy(1, None);
        assert!(frees_capacity(&env), "being emptied: {:?}", made(&env));
    }

    #[test]
    fn submission_warns_if_old_and_new_revision_do_not_both_fit() {
        let text = "version: 3\nname: s\nstages: { serve: { deploy: { name: digits, model: digits@1, run: x }, resources: { gpu: 1 } } }\n";
        let pipeline = runyard_pipeline::parse("runyard.yaml", text).expect("it is right").pipeline;
        let stage = &pipeline.stages[0];
        let runyard_pipeline::StageKind::Deploy(deploy) = &stage.kind else { panic!("{stage:?}") };
        let warning_for = |env: &StateFixture| {
            rollout_capacity_warning(&env.state, &ProjectName::default_project(), stage, deploy)
        };
        let warning = warning_for(&serving(1)).expect("a warning");
        assert!(
            warning.contains(
                "not enough capacity for two revisions of digits: revision 1 will be stopped"
            ),
            "{warning}"
        );
        assert!(warning.contains("the last start took "), "{warning}");
        assert_eq!(warning_for(&serving(2)), None);
        assert_eq!(warning_for(&spare()), None);
        let mut env = spare();
        lose(&mut env);
        assert!(warning_for(&env).is_some(), "nobody waits for a node that may never come back");
        assert_eq!(warning_for(&StateFixture::new()), None, "nothing serves yet");
    }
}
