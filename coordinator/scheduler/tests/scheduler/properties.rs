//! Property tests of the invariants of a scheduling pass, over random fleets and queues.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use runyard_scheduler::{
    Availability, ClusterSnapshot, Demand, Device, Node, PassOptions, PreemptibleAttempt,
    PreemptionCost, SchedulingPlan, WaitReason, WorkerPlacement, explain, preempt, schedule,
};
use runyard_testkit::case_count;
use runyard_types::{
    Arch, AttemptKey, ByteSize, CpuMilli, DeviceMemory, DeviceVersions, GpuRequest, NodeName,
    ProjectName, Resources, TaskKey,
};

fn node() -> impl Strategy<Value = Node> {
    let device = (0..3u8, 0..6u8).prop_map(|(model, state)| Device {
        uuid: String::new(),
        model: ["NVIDIA H100", "NVIDIA A100", "NVIDIA L4"][model as usize].into(),
        memory: ByteSize([80, 40, 24][model as usize]),
        holder: (state == 0).then(|| "old-1/x.1:0".into()),
        shares: Vec::new(),
        withheld_reason: (state == 1).then(|| "xid 79".into()),
        versions: DeviceVersions {
            cuda: (state < 4).then(|| "12.2".parse().expect("a version")),
            ..DeviceVersions::default()
        },
    });
    let availability = prop_oneof![
        6 => Just(Availability::Open),
        1 => Just(Availability::Cordoned("fan".into())),
        1 => Just(Availability::Lost),
    ];
    let networks =
        prop::collection::vec(prop_oneof![Just("a".to_owned()), Just("b".to_owned())], 0..3);
    (prop::collection::vec(device, 0..5), 1..9u64, 0..9u64, availability, networks).prop_map(
        |(devices, cpu, used, availability, networks)| Node {
            cpu: CpuMilli(cpu * 1_000),
            memory: ByteSize(64),
            cpu_used: CpuMilli(used.saturating_sub(3) * 1_000),
            memory_used: ByteSize(used),
            devices,
            availability,
            networks,
            nat_address: (cpu == 3).then(|| "203.0.113.7".to_owned()),
            gang_exclusions: (used == 5)
                .then(|| (String::new(), "n-9 can't reach it".to_owned()))
                .into_iter()
                .collect(),
            mounts: if cpu % 2 == 0 { vec!["/data".into()] } else { Vec::new() },
            has_containers: cpu % 3 == 0,
            input_space: None,
            arch: Some(if cpu % 4 == 1 { Arch::Aarch64 } else { Arch::X86_64 }),
            taints: if cpu == 7 { vec!["team=a".parse().expect("a taint")] } else { Vec::new() },
            labels: (cpu % 2 == 1).then(|| ("disk".into(), "nvme".into())).into_iter().collect(),
            ends_in_ms: (used == 2).then_some(cpu * 1_000),
            maintenance_in_ms: (used == 4).then_some(cpu * 1_000),
            allocations: Vec::new(),
        },
    )
}

fn cluster() -> impl Strategy<Value = ClusterSnapshot> {
    prop::collection::vec(node(), 0..7).prop_map(|nodes| {
        let named = nodes.into_iter().enumerate().map(|(n, mut node)| {
            for (d, device) in node.devices.iter_mut().enumerate() {
                device.uuid = format!("GPU-{n}-{d}");
            }
            (NodeName::new(&format!("n-{n}")).expect("a name"), node)
        });
        ClusterSnapshot { nodes: named.collect(), ..ClusterSnapshot::default() }
    })
}

fn queue() -> impl Strategy<Value = Vec<Demand>> {
    let demand = (
        (0..4u32, 0..4u8, 0..3u8),
        (0..5u64, 0..3u64),
        (0..4u32, 0..4u8),
        (0..2i32, 0..1_000_000u64),
        prop::option::weighted(0.2, (0..7usize, prop::option::of(0..4usize))),
        prop::option::weighted(0.2, 0..7usize),
    );
    let demand = demand.prop_map(|(gpu, cpu, gang, order, avoid, bytes)| {
        let name = |n: usize| NodeName::new(&format!("n-{n}")).expect("a name");
        let mut resources = Resources {
            gpu: GpuRequest {
                count: gpu.0,
                models: [vec![], vec!["h100".into()], vec!["A100".into(), "l4".into()], vec![]]
                    [gpu.1 as usize]
                    .clone(),
                memory: DeviceMemory { min: (gpu.2 == 1).then_some(ByteSize(40)), max: None },
                ..GpuRequest::default()
            },
            cpu: CpuMilli(cpu.0 * 500),
            memory: ByteSize(cpu.1 * 10),
            constraints: None,
        };
        resources.constrain(|constraints| {
            constraints.arch = (cpu.0 == 4).then_some(Arch::X86_64);
            constraints.tolerations.extend((cpu.1 > 0).then(|| "team".parse().expect("a taint")));
            if cpu.0 == 3 {
                let will_do = ["nvme", "ssd"].map(str::to_owned).into();
                constraints.labels.insert("disk".to_owned(), will_do);
            }
            if gpu.1 == 3 {
                constraints.cuda = "12.0".parse().expect("a range");
            }
        });
        let key = TaskKey::parse(&ProjectName::default_project(), "d-1/x").expect("a key");
        Demand {
            priority: order.0,
            owner: format!("user-{}", order.1 % 3),
            ready_since_ms: order.1,
            nodes: gang.0,
            network: (gang.1 == 0).then(|| "a".to_owned()),
            mounts: if gang.1 == 1 { vec!["/data/rows".into()] } else { Vec::new() },
            needs_container: gang.1 == 2,
            is_fork: gang.1 == 2,
            avoid: avoid
                .map(|(n, d)| (name(n), d.map(|d| format!("GPU-{n}-{d}"))))
                .into_iter()
                .collect(),
            cached_inputs: bytes.map(|n| (name(n), ByteSize(7))).into_iter().collect(),
            max_duration_ms: (gang.1 > 1).then_some(cpu.0 * 1_000),
            expected_duration_ms: cpu.0 * 1_000,
            promised_nodes: (gang.0 == 2 && gpu.2 == 2).then(|| name(0)).into_iter().collect(),
            is_awaiting_preemption: gang.0 == 2 && gpu.2 == 2,
            ..Demand::new(key, resources)
        }
    });
    prop::collection::vec(demand, 0..14).prop_map(|mut queue| {
        let project = ProjectName::default_project();
        for (n, demand) in queue.iter_mut().enumerate() {
            demand.key = TaskKey::parse(&project, &format!("d-1/x[{n}]")).expect("a key");
        }
        queue
    })
}

const LIMITS: PassOptions = PassOptions {
    now_ms: 1_000_000,
    reserve_after_ms: 600_000,
    computes_wait_reasons: true,
    listed_waiting_max: usize::MAX,
};

/// Applies the plan's placements, checking each one, and returns the resulting fleet.
fn carry_out(
    cluster: &ClusterSnapshot,
    queue: &[Demand],
    plan: &SchedulingPlan,
) -> Result<ClusterSnapshot, TestCaseError> {
    let mut after = cluster.clone();
    for placement in &plan.placements {
        let demand = queue.iter().find(|d| d.key == placement.task).expect("of the queue");
        prop_assert_eq!(
            placement.workers.len(),
            demand.nodes.max(1) as usize,
            "not the whole gang"
        );
        let nodes: BTreeSet<_> = placement.workers.iter().map(|w| &w.node).collect();
        prop_assert_eq!(nodes.len(), placement.workers.len(), "a node twice in a gang");
        for worker in &placement.workers {
            let node = after.nodes.get_mut(&worker.node).expect("a node of the fleet");
            prop_assert_eq!(&node.availability, &Availability::Open);
            node.cpu_used.0 += demand.resources.cpu.0;
            node.memory_used.0 += demand.resources.memory.0;
            prop_assert!(demand.resources.cpu.0 == 0 || node.cpu_used <= node.cpu);
            prop_assert!(demand.resources.memory.0 == 0 || node.memory_used <= node.memory);
            prop_assert_eq!(worker.devices.len(), demand.resources.gpu.count as usize);
            for uuid in &worker.devices {
                let device = node.devices.iter_mut().find(|d| d.uuid == *uuid).expect("its device");
                prop_assert!(device.is_free(), "{} was given twice", uuid);
                let avoided = demand.avoid.contains(&(worker.node.clone(), Some(uuid.clone())));
                prop_assert!(!avoided || in_vain(cluster, demand), "{} just failed there", uuid);
                device.holder = Some(placement.task.to_string());
            }
        }
    }
    Ok(after)
}

/// Returns the fleet with all allocations released.
fn emptied(cluster: &ClusterSnapshot) -> ClusterSnapshot {
    let mut all = cluster.clone();
    for node in all.nodes.values_mut() {
        (node.cpu_used, node.memory_used) = (CpuMilli(0), ByteSize(0));
        for device in node.devices.iter_mut().filter(|device| device.holder.is_some()) {
            (device.holder, device.withheld_reason) = (None, None);
        }
    }
    all
}

/// Returns whether the demand avoids some nodes or devices and could not run anywhere else.
fn in_vain(cluster: &ClusterSnapshot, demand: &Demand) -> bool {
    !demand.avoid.is_empty() && !could_start(&emptied(cluster), demand, &[])
}

/// Returns whether the gang could start on this fleet. A naive reference implementation,
/// independent of the scheduler.
fn could_start(cluster: &ClusterSnapshot, demand: &Demand, kept: &[NodeName]) -> bool {
    let wanted = &demand.resources;
    let mut on: BTreeMap<String, usize> = BTreeMap::new();
    for (name, node) in &cluster.nodes {
        let free = node.devices.iter().filter(|device| {
            let model = device.model.to_lowercase();
            device.is_free()
                && wanted
                    .constraints
                    .iter()
                    .all(|all| all.cuda.accepts(device.versions.cuda.as_ref()))
                && wanted.gpu.memory.min.is_none_or(|min| device.memory >= min)
                && (wanted.gpu.models.is_empty()
                    || wanted.gpu.models.iter().any(|m| model.contains(&m.to_lowercase())))
                && !demand.avoid.contains(&(name.clone(), Some(device.uuid.clone())))
        });
        let good = node.availability == Availability::Open
            && !kept.contains(name)
            && !demand.avoid.contains(&(name.clone(), None))
            && (demand.mounts.is_empty() || !node.mounts.is_empty())
            && (!demand.needs_container || node.has_containers)
            && (demand.nodes < 2
                || !node.gang_exclusions.contains_key(demand.network.as_deref().unwrap_or("")))
            && node
                .ends_in_ms
                .is_none_or(|left| demand.max_duration_ms.is_some_and(|lasts| lasts <= left))
            && node.maintenance_in_ms.is_none_or(|closes| demand.expected_duration_ms <= closes)
            && node.taints.iter().all(|taint| wanted.tolerates(taint))
            && wanted.constraints.iter().all(|all| all.arch.is_none() || all.arch == node.arch)
            && wanted.constraints.iter().flat_map(|all| &all.labels).all(|(key, values)| {
                node.labels.get(key).is_some_and(|value| values.contains(value))
            })
            && free.count() >= wanted.gpu.count as usize
            && node.cpu.0.saturating_sub(node.cpu_used.0) >= wanted.cpu.0
            && node.memory.0.saturating_sub(node.memory_used.0) >= wanted.memory.0;
        let networks: BTreeSet<String> = match node.networks.is_empty() {
            true => [node.implicit_network().to_owned()].into(),
            false => node.networks.iter().cloned().collect(),
        };
        for network in networks.into_iter().filter(|_| good) {
            if demand.network.as_ref().is_none_or(|wanted| *wanted == network) {
                *on.entry(network).or_default() += 1;
            }
        }
    }
    on.values().any(|&count| count >= demand.nodes.max(1) as usize)
}

/// Returns one preemptible attempt for each held device, in increasing order of preemption cost.
fn running(cluster: &ClusterSnapshot) -> Vec<PreemptibleAttempt> {
    let devices = cluster.nodes.iter().flat_map(|(name, node)| {
        let held = node.devices.iter().filter(|device| device.holder.is_some());
        held.map(move |device| (name, device))
    });
    let one = |(number, (name, device)): (u64, (&NodeName, &Device))| {
        let key =
            AttemptKey::parse(&ProjectName::default_project(), &format!("old-1/x[{number}].1"));
        let worker = WorkerPlacement { node: name.clone(), devices: vec![device.uuid.clone()] };
        PreemptibleAttempt {
            priority_class: (number % 2) as i32,
            lost_work: PreemptionCost { device_ms: number, cpu_ms: 0 },
            ..PreemptibleAttempt::new(key.expect("a key"), vec![worker])
        }
    };
    (0..).zip(devices).map(one).collect()
}

/// Returns the fleet after the attempts in `gone` have released their devices.
fn left(cluster: &ClusterSnapshot, gone: &[&PreemptibleAttempt]) -> ClusterSnapshot {
    let mut after = cluster.clone();
    for worker in gone.iter().flat_map(|one| &one.workers) {
        let node = after.nodes.get_mut(&worker.node).expect("a node of the fleet");
        let own = node.devices.iter_mut().filter(|device| worker.devices.contains(&device.uuid));
        own.for_each(|device| device.holder = None);
    }
    after
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(case_count(80, 600))
    })]

    #[test]
    fn scheduling_pass_upholds_invariants(cluster in cluster(), queue in queue()) {
        let plan = schedule(&cluster, &queue, &LIMITS);
        prop_assert_eq!(&plan, &schedule(&cluster, &queue, &LIMITS), "not deterministic");
        prop_assert_eq!(plan.placements.len() + plan.waiting.len(), queue.len());
        let after = carry_out(&cluster, &queue, &plan)?;

        for (n, waiting) in plan.waiting.iter().enumerate() {
            let demand = queue.iter().find(|d| d.key == waiting.task).expect("of the queue");
            // A generated demand avoids at most one node or device, so it avoids nothing if there
            // is no alternative.
            let avoid =
                if in_vain(&cluster, demand) { BTreeSet::new() } else { demand.avoid.clone() };
            let demand = Demand { avoid, ..demand.clone() };
            let priority = |task: &TaskKey| queue.iter().find(|d| d.key == *task).map(|d| d.priority);
            let others = plan.reservations.iter().filter(|one| one.task != demand.key);
            let ahead = others.filter(|one| priority(&one.task) >= Some(demand.priority));
            let kept: Vec<NodeName> = ahead.flat_map(|one| one.nodes.clone()).collect();
            prop_assert!(!could_start(&after, &demand, &kept), "{} waits but fits", waiting.task);
            prop_assert_eq!(waiting.position, n + 1);
            let counted: usize = waiting.reasons.iter().map(|reason| reason.nodes).sum();
            prop_assert_eq!(counted, cluster.nodes.len(), "each node counts once");
        }
    }

    #[test]
    fn preemption_victims_have_lower_priority_and_block_the_task(cluster in cluster(), queue in queue()) {
        let running = running(&cluster);
        let class = |demand: &Demand| demand.priority;
        let found = preempt(&cluster, &queue, &running, class, &LIMITS);
        let Some(room) = found.first() else { return Ok(()) };
        let goes = |one: &&PreemptibleAttempt| room.victims.contains(&one.attempt);
        let victims: Vec<&PreemptibleAttempt> = running.iter().filter(goes).collect();
        let demand = queue.iter().find(|demand| demand.key == room.task).expect("of the queue");
        prop_assert!(!victims.is_empty());
        prop_assert!(victims.iter().all(|victim| victim.priority_class < demand.priority));
        // Apply the placements before the victims stop, and promise the freed nodes to the
        // preempting demand.
        let plan = schedule(&cluster, &queue, &LIMITS);
        let after = carry_out(&cluster, &queue, &plan)?;
        let mut queue = queue.clone();
        queue.retain(|demand| plan.waiting.iter().any(|waiting| waiting.task == demand.key));
        for demand in queue.iter_mut().filter(|demand| demand.key == room.task) {
            demand.promised_nodes = room.nodes.iter().cloned().collect();
        }
        let goes_to = |gone: &[&PreemptibleAttempt]| {
            let placements = schedule(&left(&after, gone), &queue, &LIMITS).placements;
            placements.into_iter().find(|placement| placement.task == room.task)
        };
        prop_assert!(goes_to(&victims).is_some(), "they left in vain");
        for spared in 0..victims.len() {
            let mut others = victims.clone();
            others.remove(spared);
            // If nodes are on several networks, fewer victims might be enough on other nodes.
            let is_there = goes_to(&others).is_some_and(|placement| {
                placement.workers.iter().all(|worker| room.nodes.contains(&worker.node))
            });
            prop_assert!(!is_there, "more left than was needed");
        }
    }

    #[test]
    fn disabling_wait_reasons_does_not_change_plan(cluster in cluster(), queue in queue()) {
        let mut plan = schedule(&cluster, &queue, &LIMITS);
        for waiting in &mut plan.waiting {
            waiting.reasons = std::sync::Arc::new([]);
        }
        prop_assert_eq!(schedule(&cluster, &queue, &PassOptions { computes_wait_reasons: false, ..LIMITS }), plan);
    }

    #[test]
    fn listing_fewer_waiting_demands_does_not_change_plan(cluster in cluster(), queue in queue()) {
        let mut plan = schedule(&cluster, &queue, &LIMITS);
        plan.waiting.truncate(2);
        prop_assert_eq!(schedule(&cluster, &queue, &PassOptions { listed_waiting_max: 2, ..LIMITS }), plan);
    }

    #[test]
    fn the_order_of_the_queue_as_given_does_not_matter(cluster in cluster(), queue in queue()) {
        let mut reversed = queue.clone();
        reversed.reverse();
        prop_assert_eq!(
            schedule(&cluster, &queue, &LIMITS),
            schedule(&cluster, &reversed, &LIMITS)
        );
    }

    #[test]
    fn explain_matches_scheduling_pass(cluster in cluster(), queue in queue()) {
        let plan = schedule(&cluster, &queue, &LIMITS);
        for demand in &queue {
            let found = explain(&cluster, &queue, &LIMITS, &demand.key).expect("in the queue");
            let placed = plan.placements.iter().find(|p| p.task == demand.key);
            prop_assert_eq!(found.placement.as_ref(), placed);
            let waiting = plan.waiting.iter().find(|w| w.task == demand.key);
            prop_assert_eq!(found.position, waiting.map(|w| w.position));
            if let Some(waiting) = waiting {
                prop_assert_eq!(&found.reasons[..], &waiting.reasons[..]);
                let all_would_do =
                    found.reasons.iter().all(|r| matches!(r.reason, WaitReason::GangIncomplete { .. }));
                let gang = demand.nodes.max(1) as usize;
                prop_assert!(!all_would_do || gang > 1, "one worker that fits, yet it waits");
            }
        }
    }

    #[test]
    fn submit_time_feasibility_check_matches_scheduling_on_empty_cluster(cluster in cluster(), queue in queue()) {
        for demand in &queue {
            let empty = ClusterSnapshot { nodes: cluster.nodes.iter().map(|(name, node)| {
                let devices = node.devices.iter().map(|device| Device {
                    holder: None, withheld_reason: None, ..device.clone()
                }).collect();
                let (cpu_used, memory_used) = (CpuMilli(0), ByteSize(0));
                (name.clone(), Node { cpu_used, memory_used, devices,
                    availability: Availability::Open, gang_exclusions: BTreeMap::new(), ends_in_ms: None, maintenance_in_ms: None, ..node.clone() })
            }).collect(), ..ClusterSnapshot::default() };
            let alone = Demand { network: None, avoid: BTreeSet::new(), mounts: Vec::new(), needs_container: false, is_fork: false, ..demand.clone() };
            let fits = runyard_scheduler::check_ever_schedulable(&cluster, &alone.resources, alone.nodes);
            let placed = schedule(&empty, std::slice::from_ref(&alone), &LIMITS).placements;
            prop_assert_eq!(fits.is_ok(), !placed.is_empty());
        }
    }
}
