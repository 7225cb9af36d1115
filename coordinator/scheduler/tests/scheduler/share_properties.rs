//! Property tests of shares and MIG instances, over fleets and queues drawn from a fixed seed.

use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestCaseResult};
use runyard_scheduler::{
    ClusterSnapshot, Demand, Device, DeviceShare, GpuQuota, Node, PassOptions, RunningWorkers,
    WorkerPlacement, check_ever_schedulable, schedule,
};
use runyard_testkit::case_count;
use runyard_types::{ByteSize, CpuMilli, GpuRequest, GpuShare, ProjectName, Resources};

use crate::common::{node_name, task};

fn device() -> impl Strategy<Value = Device> {
    let kinds = vec![("A100", 80), ("L4", 24), ("A100 MIG 1g.10gb", 10), ("A100 MIG 2g.20gb", 20)];
    let kind = prop_oneof![Just(kinds[0]), prop::sample::select(kinds)];
    let shares = prop::collection::vec(1..500_u32, 0..3);
    (kind, shares, 0..8_u8).prop_map(|((model, memory), shares, state)| {
        let is_instance = model.contains("MIG");
        let shares = shares.into_iter().filter(|_| !is_instance && state > 2);
        let share = |thousandths| DeviceShare { holder: "old-1/a.1:0".into(), thousandths };
        Device {
            uuid: if is_instance { "MIG" } else { "GPU" }.into(),
            model: model.into(),
            memory: ByteSize(memory),
            holder: (state == 0).then(|| "old-1/b.1:0".into()),
            shares: shares.map(share).collect(),
            withheld_reason: (state == 7).then(|| "xid 79".into()),
            ..Device::default()
        }
    })
}

fn resources() -> impl Strategy<Value = Resources> {
    let one = |share, mig| GpuRequest { count: 1, share, mig, ..GpuRequest::default() };
    let gpu = prop_oneof![
        2 => (0..3_u32).prop_map(|count| GpuRequest { count, ..GpuRequest::default() }),
        3 => (1..10_u16).prop_map(move |n| one(Some(GpuShare::Thousandths(n * 100)), None)),
        2 => (1..90_u64).prop_map(move |n| one(Some(GpuShare::Memory(ByteSize(n))), None)),
        1 => Just(one(None, Some("2g.20gb".into()))),
    ];
    (gpu, 0..3_u64).prop_map(|(gpu, cpu)| Resources {
        gpu,
        cpu: CpuMilli(cpu * 1_000),
        ..Resources::default()
    })
}

fn cluster() -> impl Strategy<Value = ClusterSnapshot> {
    let node = (prop::collection::vec(device(), 0..4), 1..9_u64);
    let running = (resources(), 1..20_usize);
    let running = running.prop_map(|(resources, count)| RunningWorkers { resources, count });
    let both = (prop::collection::vec(node, 1..6), prop::collection::vec(running, 0..4));
    both.prop_map(|(nodes, running)| {
        let nodes = nodes.into_iter().enumerate().map(|(n, (mut devices, cpus))| {
            for (d, device) in devices.iter_mut().enumerate() {
                device.uuid += &format!("-{n}-{d}");
            }
            let cpu = CpuMilli(cpus * 1_000);
            (node_name(&format!("n-{n}")), Node { cpu, devices, ..Node::default() })
        });
        ClusterSnapshot { nodes: nodes.collect(), running, ..ClusterSnapshot::default() }
    })
}

fn queue() -> impl Strategy<Value = Vec<Demand>> {
    prop::collection::vec((resources(), 0..8_u8), 1..16).prop_map(|demands| {
        let demands = demands.into_iter().enumerate().map(|(n, (resources, kind))| Demand {
            is_fork: kind == 0,
            nodes: if kind == 1 { 2 } else { 1 },
            ..Demand::new(task(&format!("d-1/x[{n}]")), resources)
        });
        demands.collect()
    })
}

/// Returns the thousandths that the demand would take of `device` now, or `None` if it cannot. A
/// naive reference implementation, independent of the scheduler.
fn would_take(demand: &Demand, device: &Device) -> Option<u32> {
    let gpu = &demand.resources.gpu;
    let is_instance = device.uuid.starts_with("MIG-");
    let size = match gpu.share {
        Some(_) if is_instance => return None,
        Some(GpuShare::Thousandths(thousandths)) => u32::from(thousandths),
        Some(GpuShare::Memory(bytes)) => (bytes.0 * 1_000).div_ceil(device.memory.0) as u32,
        None if is_instance && gpu.count > 1 => return None,
        None => 1_000,
    };
    let size = if demand.is_fork { size.max(1_000) } else { size };
    let used: u32 = device.shares.iter().map(|share| share.thousandths).sum();
    let has_room =
        device.holder.is_none() && device.withheld_reason.is_none() && used + size <= 1_000;
    let has_profile = gpu.mig.as_ref().is_none_or(|profile| device.model.ends_with(profile));
    (has_room && has_profile).then_some(size)
}

/// Returns the devices with room for the demand on each node on which a worker could start.
fn rooms<'c>(cluster: &'c ClusterSnapshot, demand: &Demand) -> Vec<Vec<&'c Device>> {
    let nodes = cluster.nodes.values();
    let nodes = nodes.filter(|node| node.cpu_used.0 + demand.resources.cpu.0 <= node.cpu.0);
    let devices = nodes.map(|node| {
        let fitting = node.devices.iter().filter(|one| would_take(demand, one).is_some());
        fitting.collect::<Vec<_>>()
    });
    devices.filter(|devices| devices.len() >= demand.resources.gpu.count as usize).collect()
}

/// Checks and applies the placement of one worker. Returns the thousandths that it takes.
fn start(
    cluster: &mut ClusterSnapshot,
    demand: &Demand,
    worker: &WorkerPlacement,
) -> Result<u64, TestCaseError> {
    let node = cluster.nodes.get_mut(&worker.node).expect("a node of the fleet");
    node.cpu_used.0 += demand.resources.cpu.0;
    prop_assert!(node.cpu_used <= node.cpu);
    prop_assert_eq!(worker.devices.len(), demand.resources.gpu.count as usize);
    let mut taken = 0;
    for uuid in &worker.devices {
        let place = node.devices.iter().position(|one| one.uuid == *uuid).expect("its device");
        let size = would_take(demand, &node.devices[place]);
        prop_assert!(size.is_some(), "{} cannot take {}", demand.key, uuid);
        let (holder, thousandths) = (demand.key.to_string(), size.unwrap_or(0));
        node.devices[place].shares.push(DeviceShare { holder, thousandths });
        taken += u64::from(thousandths);
    }
    Ok(taken)
}

/// Places the demand alone. It must start exactly if it fits, and on a shared GPU if it can.
fn arrive(cluster: &mut ClusterSnapshot, demand: &Demand) -> TestCaseResult {
    let plan = schedule(cluster, std::slice::from_ref(demand), &PassOptions::default());
    let rooms = rooms(cluster, demand);
    prop_assert_eq!(plan.placements.len() == 1, rooms.len() >= demand.gang_size());
    let workers: Vec<_> = plan.placements.iter().flat_map(|one| &one.workers).collect();
    if demand.resources.gpu.share.is_some() {
        let shared = || rooms.iter().map(|all| all.iter().filter(|one| !one.shares.is_empty()));
        let is_chosen = |one: &&&Device| workers.iter().any(|w| w.devices.contains(&one.uuid));
        let possible = shared().filter_map(|mut devices| devices.next()).count();
        let joined = shared().flatten().filter(is_chosen).count();
        prop_assert_eq!(joined, possible.min(workers.len()), "a free GPU was opened needlessly");
    }
    for worker in workers {
        start(cluster, demand, worker)?;
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(7),
        failure_persistence: None,
        ..ProptestConfig::with_cases(case_count(60, 400))
    })]

    #[test]
    fn pass_exceeds_no_device_and_no_quota(
        mut cluster in cluster(),
        queue in queue(),
        most in prop_oneof![Just(1_000), Just(2_000), Just(1_000_000_u64)],
    ) {
        let quota = GpuQuota { held: 300, held_by_replicas: 0, limit: most };
        cluster.gpu_quotas.insert(ProjectName::default_project(), quota);
        let plan = schedule(&cluster, &queue, &PassOptions::default());
        let mut held = quota.held;
        for placement in &plan.placements {
            let demand = queue.iter().find(|one| one.key == placement.task).expect("queued");
            for worker in &placement.workers {
                held += start(&mut cluster, demand, worker)?;
            }
        }
        prop_assert!(held <= most);
        for waiting in &plan.waiting {
            let counted: usize = waiting.reasons.iter().map(|reason| reason.nodes).sum();
            prop_assert_eq!(counted, cluster.nodes.len(), "each node counts once");
        }
    }

    #[test]
    fn arriving_task_starts_if_it_fits_and_prefers_shared_gpus(
        mut cluster in cluster(),
        queue in queue(),
    ) {
        for demand in &queue {
            arrive(&mut cluster, demand)?;
        }
    }

    #[test]
    fn feasibility_check_matches_the_empty_fleet(cluster in cluster(), wanted in resources()) {
        let mut empty = cluster.clone();
        for node in empty.nodes.values_mut() {
            for device in &mut node.devices {
                (device.holder, device.withheld_reason, device.shares) = (None, None, Vec::new());
            }
        }
        let is_feasible = check_ever_schedulable(&cluster, &wanted, 1).is_ok();
        let demand = Demand::new(task("d-1/x"), wanted);
        prop_assert_eq!(is_feasible, !rooms(&empty, &demand).is_empty());
    }
}
