//! Tests the order between users and projects, and the preemption of trials beyond their share.

use proptest::prelude::*;
use runyard_scheduler::{GpuQuota, PreemptionBehavior, account_shares, schedule};
use runyard_testkit::case_count;
use runyard_types::{ProjectName, TaskKey};

use crate::backlogs::CASES;
use crate::fleet_model::{FleetModel, HOUR, MINUTE, account};

/// Fills the fleet with jobs of `user` that end a minute apart, and leaves a long backlog waiting.
fn backlog(fleet: &mut FleetModel, user: &str, gpus: u32) {
    (1..=40).for_each(|minutes| _ = fleet.submit(user, gpus, minutes * MINUTE));
    fleet.settle();
}

fn held(fleet: &FleetModel, user: &str) -> u32 {
    let own = fleet.running.iter().map(|run| &run.job.demand).filter(|one| one.owner == user);
    own.map(|demand| demand.resources.gpu.count * demand.nodes).sum()
}

fn submit_trial(
    fleet: &mut FleetModel,
    user: &str,
    gpus: u32,
    interruption: PreemptionBehavior,
) -> TaskKey {
    let trial = fleet.submit(user, gpus, 10 * HOUR);
    (trial.is_trial, trial.on_preemption) = (true, interruption);
    trial.key.clone()
}

#[test]
fn users_with_full_backlogs_get_their_part_of_the_gpu_time_within_five_points() {
    // The benchmark `fair_share` runs all cases, for longer and with more seeds.
    for case in [&CASES[0], &CASES[3]] {
        let (parts, _) = case.run(1, 24);
        let is_near = parts.iter().zip(case.due).all(|(part, due)| (part - due).abs() <= 5.0);
        assert!(is_near, "{}: {parts:?}", case.name);
    }
}

#[test]
fn newcomer_takes_the_next_free_gpu_or_cpu() {
    for (gpus, cpus) in [(1, 16), (0, 4)] {
        let mut fleet = FleetModel::new(1, 4, cpus);
        backlog(&mut fleet, "ann", gpus);
        fleet.now_ms += 1;
        let key = fleet.submit("bob", gpus, HOUR).key.clone();
        fleet.settle();
        let plan = schedule(&fleet.snapshot(), &fleet.demands(), &fleet.options());
        assert_eq!(plan.waiting[0].task, key);
        fleet.finish_next();
        fleet.settle();
        assert_eq!(fleet.started_ms.get(&key), Some(&MINUTE), "{gpus} GPUs");
    }
}

#[test]
fn cpu_task_does_not_wait_behind_gpu_backlog_that_takes_all_cpus() {
    let mut fleet = FleetModel::new(1, 4, 2);
    backlog(&mut fleet, "ann", 1);
    let key = fleet.submit("bob", 0, HOUR).key.clone();
    fleet.settle();
    for _ in 0..2 {
        fleet.finish_next();
        fleet.settle();
    }
    assert!(fleet.started_ms.contains_key(&key), "only the reserved job goes before it");
}

#[test]
fn user_who_was_busy_yesterday_is_served_at_once_but_gets_less() {
    for gpus in [1, 8] {
        let mut fleet = FleetModel::new(1, 8, 16);
        fleet.usage.entry(account("bob")).or_default().gpu.recent_ms = 8 * 24 * HOUR;
        backlog(&mut fleet, "ann", 1);
        let key = fleet.submit("bob", gpus, HOUR).key.clone();
        (0..10).for_each(|_| _ = fleet.submit("bob", gpus, HOUR));
        while fleet.now_ms < 8 * MINUTE {
            fleet.settle();
            fleet.finish_next();
        }
        fleet.settle();
        assert_eq!(fleet.started_ms.get(&key), Some(&(u64::from(gpus) * MINUTE)));
        assert_eq!(held(&fleet, "bob"), gpus.max(2), "half of an equal share, or one job");
    }
}

#[test]
fn submission_priority_orders_only_the_users_own_work() {
    let mut fleet = FleetModel::new(1, 2, 16);
    fleet.submit("ann", 1, HOUR).owner_priority = 999;
    let urgent = fleet.submit("ann", 1, HOUR);
    urgent.owner_priority = 1_000;
    let urgent = urgent.key.clone();
    let other = fleet.submit("bob", 1, HOUR).key.clone();
    fleet.settle();
    assert!(fleet.started_ms.keys().eq([&urgent, &other]), "{:?}", fleet.started_ms);
}

#[test]
fn tasks_that_never_fit_do_not_count_against_their_user() {
    let mut fleet = FleetModel::new(1, 2, 16);
    (0..20).for_each(|_| _ = fleet.submit("bob", 4, HOUR));
    fleet.submit("bob", 1, HOUR);
    backlog(&mut fleet, "ann", 1);
    assert_eq!((held(&fleet, "ann"), held(&fleet, "bob")), (1, 1));
}

#[test]
fn waiting_tasks_of_equal_users_alternate() {
    let mut fleet = FleetModel::new(0, 0, 0);
    let keys =
        ["ann", "ann", "ann", "bob", "bob"].map(|user| fleet.submit(user, 1, HOUR).key.clone());
    let plan = schedule(&fleet.snapshot(), &fleet.demands(), &fleet.options());
    let order: Vec<&TaskKey> = plan.waiting.iter().map(|one| &one.task).collect();
    assert_eq!(order, [0, 3, 1, 4, 2].map(|at| &keys[at]));
}

#[test]
fn shares_follow_weights_and_leave_what_a_quota_or_a_short_queue_cannot_use() {
    let mut fleet = FleetModel::new(2, 8, 16);
    fleet.cluster.sharing.weights.insert(account("a/ann").0, 2);
    let quota = GpuQuota { limit: 1_000, ..GpuQuota::default() };
    fleet.cluster.gpu_quotas.insert(account("c/kim").0, quota);
    for (user, jobs) in [("a/ann", 20), ("a/bob", 3), ("b/eve", 20), ("c/kim", 20)] {
        (0..jobs).for_each(|_| _ = fleet.submit(user, 1, HOUR));
    }
    let found = account_shares(&fleet.snapshot(), &fleet.demands());
    let entitled: Vec<u64> = found.iter().map(|share| share.gpu.entitled).collect();
    assert_eq!(entitled, [7_000, 3_000, 5_000, 1_000]);
}

#[test]
fn large_job_keeps_its_projects_quota_while_the_order_changes() {
    let mut fleet = FleetModel::new(2, 8, 16);
    let quota = GpuQuota { limit: 4_000, ..GpuQuota::default() };
    fleet.cluster.gpu_quotas.insert(ProjectName::default_project(), quota);
    backlog(&mut fleet, "ann", 1);
    let large = fleet.submit("bob", 4, HOUR).key.clone();
    for newcomer in 0..4 {
        fleet.settle();
        fleet.submit(&format!("a{newcomer}"), 1, HOUR).ready_since_ms = 0;
        fleet.finish_next();
    }
    fleet.settle();
    assert_eq!(fleet.started_ms.get(&large), Some(&(4 * MINUTE)));
}

#[test]
fn trials_are_preempted_down_to_their_owners_share_and_those_without_checkpoints_last() {
    let mut fleet = FleetModel::new(2, 4, 16);
    let kinds = [PreemptionBehavior::Restarts, PreemptionBehavior::Resumes];
    let trials: Vec<TaskKey> =
        (0..12).map(|at| submit_trial(&mut fleet, "ann", 1, kinds[at % 2])).collect();
    fleet.settle();
    assert_eq!(held(&fleet, "ann"), 8, "nobody else wants them");
    fleet.submit("bob", 1, HOUR);
    fleet.settle();
    assert_eq!((held(&fleet, "ann"), held(&fleet, "bob")), (7, 1));
    backlog(&mut fleet, "bob", 1);
    assert_eq!((held(&fleet, "ann"), held(&fleet, "bob")), (4, 4));
    fleet.preempted.sort();
    assert_eq!(fleet.preempted, [1, 3, 5, 7].map(|at| trials[at].clone()));
    fleet.submit("eve", 1, HOUR);
    fleet.settle();
    assert_eq!((held(&fleet, "ann"), held(&fleet, "eve")), (3, 1));
}

#[test]
fn trials_give_their_projects_quota_back_down_to_their_owners_share() {
    for nodes in [1, 2] {
        let mut fleet = FleetModel::new(nodes, 4, 16);
        let quota = GpuQuota { limit: 4_000, ..GpuQuota::default() };
        fleet.cluster.gpu_quotas.insert(ProjectName::default_project(), quota);
        (0..12).for_each(|_| _ = submit_trial(&mut fleet, "ann", 1, PreemptionBehavior::Resumes));
        fleet.settle();
        fleet.submit("ann", 1, HOUR);
        fleet.settle();
        assert_eq!((held(&fleet, "ann"), fleet.preempted.len()), (4, 0));
        backlog(&mut fleet, "bob", 1);
        assert_eq!((held(&fleet, "ann"), held(&fleet, "bob"), fleet.preempted.len()), (2, 2, 2));
    }
}

#[test]
fn no_trial_is_preempted_for_quota_if_the_task_would_then_find_no_node() {
    let mut fleet = FleetModel::new(2, 4, 4);
    let quota = GpuQuota { limit: 4_000, ..GpuQuota::default() };
    fleet.cluster.gpu_quotas.insert(ProjectName::default_project(), quota);
    (0..2).for_each(|_| fleet.submit("other/eve", 0, HOUR).resources.cpu.0 = 2_500);
    fleet.settle();
    (0..2).for_each(|_| _ = submit_trial(&mut fleet, "ann", 2, PreemptionBehavior::Resumes));
    fleet.settle();
    fleet.submit("bob", 2, HOUR).resources.cpu.0 = 2_000;
    fleet.settle();
    assert_eq!((held(&fleet, "ann"), fleet.preempted.len()), (4, 0));
}

#[test]
fn neither_other_work_nor_a_users_own_trials_are_preempted_for_fair_share() {
    let mut fleet = FleetModel::new(1, 4, 16);
    (0..2).for_each(|_| fleet.submit("ann", 1, HOUR).on_preemption = PreemptionBehavior::Resumes);
    (0..2).for_each(|_| _ = submit_trial(&mut fleet, "bob", 1, PreemptionBehavior::Resumes));
    fleet.settle();
    fleet.submit("bob", 1, HOUR);
    fleet.submit("eve", 4, HOUR);
    fleet.settle();
    assert_eq!(fleet.preempted, []);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(case_count(12, 100))
    })]

    /// `settle` panics if preemptions do not come to an end.
    #[test]
    fn sweeps_do_not_preempt_each_other_back_and_forth(
        sweeps in prop::collection::vec((1..4u32, 1..10usize, 0..100u64), 2..5),
        nodes in 1..4usize,
    ) {
        let mut fleet = FleetModel::new(nodes, 4, 16);
        for (number, (gpus, trials, used_hours)) in sweeps.into_iter().enumerate() {
            let user = format!("user-{number}");
            fleet.usage.entry(account(&user)).or_default().gpu.recent_ms = used_hours * HOUR;
            (0..trials).for_each(|_| _ = submit_trial(&mut fleet, &user, gpus, PreemptionBehavior::Resumes));
            fleet.preempted.clear();
            fleet.settle();
            let once: std::collections::BTreeSet<_> = fleet.preempted.iter().collect();
            prop_assert_eq!(once.len(), fleet.preempted.len(), "{:?}", fleet.preempted);
        }
    }
}

/// A job's user, GPUs, nodes, CPUs, minutes and class, and whether it is a trial, has checkpoints and
/// has a timeout.
type MixedJob = (usize, u32, u32, u64, u64, i32, [bool; 3]);

fn mixed_jobs() -> impl Strategy<Value = Vec<MixedJob>> {
    let job = (0..4usize, 0..4u32, 1..3u32, 1..7u64, 1..60u64, -1..2i32, any::<[bool; 3]>());
    prop::collection::vec(job, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(case_count(4, 30))
    })]

    /// `settle` panics if preemptions do not come to an end, and `snapshot` if a node is overfull.
    #[test]
    fn every_job_of_any_mix_finishes_within_its_quota(jobs in mixed_jobs(), quota in 6..10u64) {
        let mut fleet = FleetModel::new(3, 4, 8);
        let (project, most) = (account("a/ann").0, quota * 1_000);
        fleet.cluster.gpu_quotas.insert(project.clone(), GpuQuota { limit: most, ..GpuQuota::default() });
        let mut jobs = jobs.into_iter();
        loop {
            for (user, gpus, nodes, cpus, minutes, class, flags) in jobs.by_ref().take(6) {
                let [is_trial, resumes, has_timeout] = flags;
                let user = ["a/ann", "a/bob", "a/eve", "b/kim"][user];
                let job = fleet.submit(user, gpus, minutes * MINUTE);
                (job.nodes, job.resources.cpu.0, job.is_trial) = (nodes, cpus * 1_000, is_trial);
                job.priority = if is_trial { class.min(0) } else { class };
                job.time_limit_ms = has_timeout.then_some(minutes * MINUTE);
                if resumes {
                    job.on_preemption = PreemptionBehavior::Resumes;
                }
                fleet.settle();
            }
            fleet.settle();
            prop_assert!(fleet.snapshot().gpu_quotas[&project].held <= most);
            if !fleet.finish_next() {
                break;
            }
        }
        prop_assert!(fleet.queue.is_empty(), "the fleet is idle, but {:?} wait", fleet.queue);
    }
}
