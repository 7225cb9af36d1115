//! Tests that reservations keep large jobs from starving, and that backfill does not delay them.

use proptest::prelude::*;
use runyard_scheduler::{
    DeviceShare, PreemptionBehavior, ReleaseTime, RunningAllocation, SchedulingPlan, schedule,
};
use runyard_testkit::case_count;
use runyard_types::{CpuMilli, GpuShare, TaskKey};

use crate::fleet_model::{FleetModel, HOUR, MINUTE};

fn plan(fleet: &FleetModel) -> SchedulingPlan {
    schedule(&fleet.snapshot(), &fleet.demands(), &fleet.options())
}

/// Returns a node with 4 GPUs and 6 CPUs, of which a job holds one each for an hour, and a waiting
/// job that needs 4 of each.
fn blocked(time_limit_ms: Option<u64>) -> (FleetModel, TaskKey) {
    let mut fleet = FleetModel::new(1, 4, 6);
    fleet.submit("ann", 1, HOUR).time_limit_ms = time_limit_ms;
    fleet.settle();
    let large = fleet.submit("bob", 4, HOUR);
    large.resources.cpu = CpuMilli(4_000);
    let large = large.key.clone();
    fleet.settle();
    (fleet, large)
}

fn run_until_started(fleet: &mut FleetModel, key: &TaskKey) -> Option<u64> {
    fleet.settle();
    while !fleet.started_ms.contains_key(key) && fleet.finish_next() {
        fleet.settle();
    }
    fleet.started_ms.get(key).copied()
}

#[test]
fn reservation_leaves_what_the_job_does_not_need() {
    let (mut fleet, large) = blocked(None);
    let gpu = fleet.submit("eve", 1, MINUTE).key.clone();
    let cpus = [(); 3].map(|()| fleet.submit("eve", 0, 9 * HOUR).key.clone());
    fleet.settle();
    assert!(!fleet.started_ms.contains_key(&gpu));
    assert_eq!(cpus.map(|key| fleet.started_ms.contains_key(&key)), [true, true, false]);
    assert_eq!(run_until_started(&mut fleet, &large), Some(HOUR));
}

#[test]
fn only_work_that_certainly_ends_in_time_backfills() {
    for (running, later, starts) in [
        (Some(HOUR), Some(HOUR), true),
        (Some(HOUR), Some(HOUR + 1), false),
        (Some(HOUR), None, false),
        (None, Some(MINUTE), false),
    ] {
        let (mut fleet, _) = blocked(running);
        fleet.submit("eve", 1, MINUTE).time_limit_ms = later;
        assert_eq!(plan(&fleet).placements.len(), usize::from(starts), "{running:?}, {later:?}");
    }
}

#[test]
fn borrowers_are_preempted_once_nothing_else_is_in_the_way() {
    let (mut fleet, large) = blocked(None);
    fleet.submit("eve", 1, 9 * HOUR).on_preemption = PreemptionBehavior::Resumes;
    fleet.submit("eve", 1, 9 * HOUR).priority = -1;
    let exclusive = fleet.submit("eve", 1, 9 * HOUR);
    (exclusive.priority, exclusive.on_preemption) = (-1, PreemptionBehavior::Forbidden);
    fleet.settle();
    assert_eq!((fleet.running.len(), fleet.preempted.len()), (3, 0));
    // A new leader knows the borrowers, but not the reservation.
    fleet.cluster.sharing.queue_memory = Default::default();
    assert_eq!(run_until_started(&mut fleet, &large), Some(HOUR));
    assert_eq!(fleet.preempted.len(), 2);
}

#[test]
fn preemption_for_a_later_reservation_does_not_count_on_what_an_earlier_one_holds() {
    let (mut fleet, large) = blocked(None);
    fleet.submit("eve", 0, 9 * HOUR).resources.cpu = CpuMilli(3_000);
    fleet.submit("eve", 0, 9 * HOUR).on_preemption = PreemptionBehavior::Resumes;
    assert_eq!(run_until_started(&mut fleet, &large), Some(HOUR));
}

#[test]
fn nothing_is_preempted_for_cpus_that_an_earlier_reservation_would_take() {
    let mut fleet = FleetModel::new(1, 2, 8);
    fleet.submit("ann", 0, HOUR).resources.cpu = CpuMilli(3_000);
    let low = fleet.submit("eve", 0, 9 * HOUR);
    (low.resources.cpu, low.priority) = (CpuMilli(4_000), -1);
    fleet.settle();
    // An earlier preemption for this job was in vain, but it still goes first.
    let promised = fleet.cluster.nodes.keys().cloned().collect();
    let large = fleet.submit("bob", 0, HOUR);
    (large.resources.cpu, large.promised_nodes) = (CpuMilli(6_000), promised);
    fleet.settle();
    fleet.submit("kim", 1, HOUR);
    fleet.settle();
    assert_eq!(fleet.preempted, []);
}

#[test]
fn job_that_cannot_fit_or_is_blocked_by_a_replica_reserves_nothing() {
    let mut fleet = FleetModel::new(1, 4, 16);
    fleet.submit("ann", 1, HOUR);
    fleet.settle();
    let keys = [8, 4, 3].map(|gpus| fleet.submit("bob", gpus, HOUR).key.clone());
    let mut cluster = fleet.snapshot();
    let plan = schedule(&cluster, &fleet.demands(), &fleet.options());
    assert_eq!((&plan.reservations[0].task, plan.placements.len()), (&keys[1], 0));
    cluster
        .sharing
        .workers
        .values_mut()
        .flatten()
        .for_each(|one| one.release_time = ReleaseTime::Never);
    cluster.sharing.queue_memory = plan.queue_memory;
    let plan = schedule(&cluster, &fleet.demands(), &fleet.options());
    assert_eq!((&plan.placements[0].task, plan.reservations.len()), (&keys[2], 0));
}

#[test]
fn job_reserves_gpus_beside_an_evictable_replica() {
    let mut fleet = FleetModel::new(1, 4, 16);
    fleet.submit("ann", 1, HOUR);
    fleet.settle();
    let keys = [4, 1].map(|gpus| fleet.submit("bob", gpus, HOUR).key.clone());
    let mut cluster = fleet.snapshot();
    let workers = cluster.sharing.workers.values_mut().flatten();
    workers.for_each(|one| one.release_time = ReleaseTime::OnDemand);
    let plan = schedule(&cluster, &fleet.demands(), &fleet.options());
    assert_eq!((&plan.reservations[0].task, plan.placements.len()), (&keys[0], 0));
}

#[test]
fn job_for_a_whole_gpu_keeps_new_shares_off_it() {
    let mut fleet = FleetModel::new(1, 1, 16);
    fleet.submit("ann", 1, HOUR);
    let share = fleet.submit("ann", 1, MINUTE);
    (share.resources.gpu.share, share.time_limit_ms) =
        (Some(GpuShare::Thousandths(250)), Some(MINUTE));
    for (release, placed) in [(ReleaseTime::Unknown, 0), (ReleaseTime::Within(HOUR), 1)] {
        let mut cluster = fleet.snapshot();
        for (name, node) in &mut cluster.nodes {
            node.devices[0].shares.push(DeviceShare { holder: "old".into(), thousandths: 500 });
            let old = RunningAllocation {
                devices: vec![(0, 500)],
                release_time: release,
                ..Default::default()
            };
            cluster.sharing.workers.insert(name.clone(), vec![old]);
        }
        assert_eq!(schedule(&cluster, &fleet.demands(), &fleet.options()).placements.len(), placed);
    }
}

#[test]
fn job_that_its_users_own_tasks_pass_gets_a_second_reservation() {
    let mut fleet = FleetModel::new(2, 4, 16);
    for (node, pool) in fleet.cluster.nodes.values_mut().zip(["a", "b"]) {
        node.labels.insert("pool".into(), pool.into());
    }
    let submit = |fleet: &mut FleetModel, user, pool: &str, gpus, lasts_ms| {
        let demand = fleet.submit(user, gpus, lasts_ms);
        demand
            .resources
            .constrain(|all| _ = all.labels.insert("pool".into(), [pool.to_owned()].into()));
        demand.key.clone()
    };
    (0..2).for_each(|_| _ = submit(&mut fleet, "ann", "a", 4, 99 * HOUR));
    (1..=4).for_each(|minutes| _ = submit(&mut fleet, "bob", "b", 1, minutes * MINUTE));
    fleet.settle();
    let large = submit(&mut fleet, "bob", "b", 4, HOUR);
    (0..200).for_each(|_| _ = submit(&mut fleet, "bob", "b", 1, 4 * MINUTE));
    assert_eq!(run_until_started(&mut fleet, &large), Some(13 * MINUTE));
}

/// A job's user, GPUs, CPUs, minutes, whether it has a timeout, and whether it has checkpoints.
type LaterJob = (u8, u32, u64, u64, bool, bool);

fn later_jobs() -> impl Strategy<Value = Vec<LaterJob>> {
    prop::collection::vec((0..4u8, 0..4u32, 1..4u64, 1..90u64, any::<bool>(), any::<bool>()), 0..40)
}

/// Returns a full fleet whose jobs last `minutes`, and a waiting job that needs `nodes` whole nodes.
fn full_fleet(minutes: &[u64], has_timeouts: bool, nodes: u32) -> (FleetModel, TaskKey) {
    let mut fleet = FleetModel::new(minutes.len() / 4, 4, 8);
    for &minutes in minutes {
        fleet.submit("ann", 1, minutes * MINUTE).time_limit_ms =
            has_timeouts.then_some(minutes * MINUTE);
    }
    fleet.settle();
    let large = fleet.submit("bob", 4, HOUR);
    (large.nodes, large.resources.cpu) = (nodes, CpuMilli(6_000));
    let large = large.key.clone();
    fleet.settle();
    (fleet, large)
}

/// Submits a few of `jobs` whenever something ends, and returns when `large` starts.
fn run_with(mut fleet: FleetModel, large: &TaskKey, jobs: &[LaterJob]) -> Option<u64> {
    let mut jobs = jobs.iter().cycle();
    while !fleet.started_ms.contains_key(large) && fleet.now_ms < 3 * HOUR {
        for &(user, gpus, cpus, minutes, has_timeout, resumes) in jobs.by_ref().take(3) {
            // User 0 is a newcomer each time.
            let name = if user == 0 { format!("new-{}", fleet.now_ms) } else { format!("u{user}") };
            let job = fleet.submit(if user == 1 { "bob" } else { &name }, gpus, minutes * MINUTE);
            job.resources.cpu = CpuMilli(cpus * 1_000);
            job.time_limit_ms = has_timeout.then_some(minutes * MINUTE);
            job.on_preemption =
                if resumes { PreemptionBehavior::Resumes } else { PreemptionBehavior::Restarts };
        }
        fleet.settle();
        fleet.finish_next();
        fleet.settle();
    }
    fleet.started_ms.get(large).copied()
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(case_count(10, 100))
    })]

    /// The job needs the whole fleet, so there is no choice of nodes that later work could affect.
    #[test]
    fn backfill_does_not_delay_the_reserved_job(
        minutes in prop::collection::vec(1..90u64, 8),
        nodes in 1..3u32,
        has_timeouts: bool,
        jobs in later_jobs(),
    ) {
        let minutes = &minutes[..nodes as usize * 4];
        let (fleet, large) = full_fleet(minutes, has_timeouts, nodes);
        prop_assert_eq!(run_with(fleet, &large, &jobs), minutes.iter().max().map(|last| last * MINUTE));
    }

    #[test]
    fn large_job_does_not_starve_under_an_endless_stream_of_jobs(
        minutes in prop::collection::vec(1..30u64, 12),
        nodes in 1..3u32,
        has_timeouts: bool,
        jobs in later_jobs(),
    ) {
        let (fleet, large) = full_fleet(&minutes, has_timeouts, nodes);
        prop_assert!(run_with(fleet, &large, &jobs).is_some());
    }
}
