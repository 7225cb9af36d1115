//! Scenarios for shares of a GPU and MIG instances: placement, wait reasons, quotas and feasibility.

use runyard_scheduler::{
    ClusterSnapshot, Demand, Device, DeviceShare, GpuQuota, Node, PassOptions, RunningWorkers,
    check_ever_schedulable, schedule,
};
use runyard_types::{ByteSize, CpuMilli, GpuRequest, GpuShare, ProjectName, Resources};

use crate::common::{node_name, task};

const GB: u64 = 1_000_000_000;

/// Returns an 80 GB GPU with these shares, each held by a worker named after its size.
fn gpu(shares: &[u32]) -> Device {
    let share = |&thousandths| DeviceShare { holder: format!("old-{thousandths}"), thousandths };
    let (model, memory) = ("H100".into(), ByteSize(80 * GB));
    Device { model, memory, shares: shares.iter().map(share).collect(), ..Device::default() }
}

fn small_gpu() -> Device {
    Device { model: "T4".into(), memory: ByteSize(16 * GB), ..Device::default() }
}

fn instance(profile: &str) -> Device {
    let (uuid, model) = ("MIG-".into(), format!("H100 MIG {profile}"));
    Device { uuid, model, memory: ByteSize(20 * GB), ..Device::default() }
}

/// Returns nodes `a`, `b`, … with 16 CPUs each. Their devices are named `a0`, `a1`, ….
fn cluster(nodes: &[&[Device]]) -> ClusterSnapshot {
    let nodes = ('a'..).zip(nodes).map(|(name, devices)| {
        let devices = devices.iter().enumerate().map(|(index, device)| Device {
            uuid: format!("{}{name}{index}", device.uuid),
            ..device.clone()
        });
        let node = Node { cpu: CpuMilli(16_000), devices: devices.collect(), ..Node::default() };
        (node_name(&name.to_string()), node)
    });
    ClusterSnapshot { nodes: nodes.collect(), ..ClusterSnapshot::default() }
}

fn whole(count: u32) -> Demand {
    let gpu = GpuRequest { count, ..GpuRequest::default() };
    Demand::new(task("new-1/t"), Resources { gpu, ..Resources::default() })
}

fn with(change: impl FnOnce(&mut Resources)) -> Demand {
    let mut demand = whole(1);
    change(&mut demand.resources);
    demand
}

fn part(thousandths: u16) -> Demand {
    with(|wanted| wanted.gpu.share = Some(GpuShare::Thousandths(thousandths)))
}

fn gigabytes(count: u64) -> Demand {
    with(|wanted| wanted.gpu.share = Some(GpuShare::Memory(ByteSize(count * GB))))
}

fn mig(profile: &str) -> Demand {
    with(|wanted| wanted.gpu.mig = Some(profile.into()))
}

/// Queues the demands in this order, and returns the devices or the wait reasons of each.
fn outcomes(cluster: &ClusterSnapshot, demands: &[Demand]) -> Vec<String> {
    let queue = (0..).zip(demands).map(|(since_ms, demand)| Demand {
        key: task(&format!("new-1/t{since_ms}")),
        ready_since_ms: since_ms,
        ..demand.clone()
    });
    let queue: Vec<Demand> = queue.collect();
    let plan = schedule(cluster, &queue, &PassOptions::default());
    let outcome = |demand: &Demand| {
        let placed = plan.placements.iter().filter(|one| one.task == demand.key);
        let devices = placed.flat_map(|one| &one.workers).flat_map(|one| one.devices.clone());
        let waiting = plan.waiting.iter().filter(|one| one.task == demand.key);
        let reasons = waiting.flat_map(|one| one.reasons.iter()).map(ToString::to_string);
        devices.chain(reasons).collect::<Vec<_>>().join(" + ")
    };
    queue.iter().map(outcome).collect()
}

fn outcome(cluster: &ClusterSnapshot, demand: Demand) -> String {
    outcomes(cluster, &[demand]).remove(0)
}

fn never(cluster: &ClusterSnapshot, demand: &Demand) -> String {
    check_ever_schedulable(cluster, &demand.resources, 1).expect_err("infeasible").to_string()
}

#[test]
fn shares_fill_one_gpu_before_they_open_the_next() {
    let fleet = cluster(&[&[gpu(&[]), gpu(&[])]]);
    let queue = [part(500), part(250), part(500), gigabytes(20), part(500)];
    assert_eq!(outcomes(&fleet, &queue), ["a0", "a0", "a1", "a0", "a1"]);
}

#[test]
fn share_takes_the_fullest_shared_gpu_even_if_its_inputs_are_elsewhere() {
    let fleet = cluster(&[&[gpu(&[])], &[gpu(&[]), gpu(&[200]), gpu(&[700]), gpu(&[701])]]);
    let preferred = [(node_name("a"), ByteSize(GB))].into();
    assert_eq!(outcome(&fleet, Demand { cached_inputs: preferred, ..part(300) }), "b2");
}

#[test]
fn memory_share_is_a_different_part_of_each_model() {
    let fleet = cluster(&[&[small_gpu(), gpu(&[])]]);
    assert_eq!(outcomes(&fleet, &[gigabytes(10), gigabytes(10), gigabytes(6)]), ["a0", "a1", "a0"]);
    assert_eq!(outcome(&fleet, gigabytes(17)), "a1");
}

#[test]
fn gang_of_shares_gets_one_part_on_each_node() {
    let fleet = cluster(&[&[gpu(&[500])], &[gpu(&[])], &[gpu(&[]), gpu(&[500])]]);
    assert_eq!(outcome(&fleet, Demand { nodes: 2, ..part(500) }), "a0 + c1");
}

#[test]
fn waiting_share_names_the_holders_and_the_free_part() {
    let fleet = cluster(&[&[gpu(&[400]), gpu(&[800])]]);
    assert_eq!(
        outcomes(&fleet, &[part(300), part(500)])[1],
        "1 node: GPUs busy (at most 0.3 free on one GPU, a share of 0.5 wanted) \
         (held by new-1/t0, old-400, old-800) [a]"
    );
    let waits = outcome(&fleet, gigabytes(50));
    assert!(waits.contains("at most 48 GB free on one GPU, a share of 50 GB wanted"), "{waits}");
    let waits = outcome(&cluster(&[&[gpu(&[600, 500])]]), part(1));
    assert!(waits.contains("(none free, a share of 0.001 wanted)"), "{waits}");
}

#[test]
fn whole_request_waits_for_a_gpu_with_the_smallest_share() {
    assert_eq!(
        outcome(&cluster(&[&[gpu(&[1]), gpu(&[])]]), whole(2)),
        "1 node: GPUs busy (at most 1 free, 2 wanted; the emptiest shared GPU has 0.999 free) \
         (held by old-1) [a]"
    );
}

#[test]
fn share_avoids_instances_and_withheld_devices() {
    let withheld = Device { withheld_reason: Some("xid 79".into()), ..gpu(&[100]) };
    let fleet = cluster(&[&[instance("2g.20gb")], &[withheld], &[small_gpu()]]);
    let waits = outcome(&fleet, gigabytes(18));
    assert_eq!(
        waits.split(" + ").collect::<Vec<_>>(),
        [
            "1 node: GPUs unavailable (xid 79): none free, 1 wanted [b]",
            "1 node: only MIG instances, which cannot be shared [a]",
            "1 node: GPUs with at most 16 GB of memory, a share of 18 GB wanted [c]",
        ]
    );
}

#[test]
fn fork_has_its_device_to_itself() {
    let fleet = cluster(&[&[gpu(&[100]), gpu(&[]), gpu(&[])]]);
    let fork = || Demand { is_fork: true, ..part(100) };
    let found = outcomes(&fleet, &[fork(), fork(), part(900), part(100)]);
    assert_eq!(found[..3], ["a1", "a2", "a0"]);
    assert!(found[3].contains("GPUs busy (none free"), "{found:?}");
    assert_eq!(fork().gpu_thousandths(), 1_000);
}

#[test]
fn mig_request_gets_only_an_instance_of_its_profile() {
    let fleet = cluster(&[&[gpu(&[]), instance("1g.20gb"), instance("2g.20gb")]]);
    let found = outcomes(&fleet, &[mig("2g.20gb"), mig("2g.20gb")]);
    assert_eq!(found[0], "MIG-a2");
    assert_eq!(found[1], "1 node: GPUs busy (none free, 1 wanted) (held by new-1/t0) [a]");
    assert_eq!(
        outcome(&fleet, mig("3g.40gb")),
        "1 node: no suitable MIG instance 3g.40gb (found 1g.20gb and 2g.20gb) [a]"
    );
}

#[test]
fn quota_counts_shares_in_proportion_and_no_device_choice_exceeds_it() {
    let mut fleet = cluster(&[&[small_gpu(), gpu(&[])]]);
    let quota = GpuQuota { held: 500, held_by_replicas: 0, limit: 1_000 };
    fleet.gpu_quotas.insert(ProjectName::default_project(), quota);
    assert_eq!(
        outcomes(&fleet, &[part(250), part(500)]),
        ["a0", "1 node: project uses 0.75 of its quota of 1 GPU, 0.5 wanted"]
    );
    // 10 GB is 0.625 of the T4, which the task would get. 20 GB fits only the H100.
    assert!(outcome(&fleet, gigabytes(10)).ends_with("0.625 wanted"));
    assert_eq!(outcome(&fleet, gigabytes(20)), "a1");
}

#[test]
fn running_workers_decide_which_remainder_is_worth_keeping() {
    let mut fleet = cluster(&[&[gpu(&[500])], &[gpu(&[200])]]);
    assert_eq!(outcome(&fleet, part(200)), "a0", "the best fit");
    fleet.running = vec![RunningWorkers { resources: part(500).resources, count: 10 }];
    assert_eq!(outcome(&fleet, part(200)), "b0", "both GPUs still hold another half");
}

#[test]
fn task_that_needs_many_cpus_does_not_strand_gpus() {
    let mut fleet = cluster(&[&[gpu(&[]), gpu(&[])], &[gpu(&[]), gpu(&[])]]);
    fleet.nodes.get_mut("b").expect("a node").cpu = CpuMilli(64_000);
    let cpus = |cpu| with(|wanted| wanted.cpu = CpuMilli(cpu));
    fleet.running = vec![RunningWorkers { resources: cpus(8_000).resources, count: 10 }];
    assert_eq!(outcome(&fleet, cpus(12_000)), "b0");
}

#[test]
fn infeasible_part_is_reported_with_cause_and_remedy() {
    let gpus = cluster(&[&[small_gpu()], &[gpu(&[900])]]);
    let instances = cluster(&[&[instance("1g.20gb"), instance("2g.20gb")]]);
    assert_eq!(check_ever_schedulable(&gpus, &gigabytes(80).resources, 1), Ok(()));
    assert_eq!(check_ever_schedulable(&instances, &mig("2g.20gb").resources, 1), Ok(()));
    assert_eq!(
        never(&gpus, &gigabytes(81)),
        "no suitable GPU holds a share of 81 GB, the largest has 80 GB (H100); a share cannot span \
         GPUs: request a smaller one, or several whole GPUs"
    );
    assert_eq!(
        never(&instances, &part(500)),
        "all suitable devices are MIG instances, which cannot be shared; request an instance, for \
         example with `gpu: { mig: 1g.20gb }`"
    );
    let unknown = cluster(&[&[Device::default()]]);
    for (found, expected) in [
        (
            never(&instances, &mig("3g.40gb")),
            "3g.40gb, only 1g.20gb and 2g.20gb; request a profile",
        ),
        (never(&gpus, &mig("3g.40gb")), "request a part of a GPU with `gpu: { share: SIZE }`"),
        (never(&unknown, &gigabytes(1)), "request a fraction, such as `gpu: 0.5`"),
        (never(&cluster(&[&[]]), &part(500)), "no node has 0.5 of one GPU and 1 CPU"),
    ] {
        assert!(found.contains(expected), "{found}");
    }
}
