//! Benchmarks a scheduling pass over 1,000 nodes and 10,000 waiting tasks against its time limits.
//!
//! * Steady state (under 10 ms): all devices are allocated and nothing starts.
//! * Cold start (under 200 ms): the fleet is empty and fills up in a single pass.

use std::time::{Duration, Instant};

use divan::Bencher;
use runyard_scheduler::{
    AccountUsage, ClusterSnapshot, Demand, Device, Node, PassOptions, ReleaseTime, ResourceUse,
    RunningAllocation, schedule,
};
use runyard_types::{ByteSize, CpuMilli, GpuRequest, NodeName, ProjectName, Resources, TaskKey};

const NODES: usize = 1_000;
const TASKS: usize = 10_000;
const STEADY_MAX: Duration = Duration::from_millis(10);
const COLD_MAX: Duration = Duration::from_millis(200);
const USERS: usize = 200;
const PROJECTS: usize = 20;
const RUNS: usize = 21;
/// The options that the leader uses. Wait reasons are off, because `why` computes them on demand
/// for one task.
const OPTIONS: PassOptions = PassOptions {
    now_ms: 0,
    reserve_after_ms: 600_000,
    computes_wait_reasons: false,
    listed_waiting_max: 1_024,
};

fn main() {
    measure("steady, one shape", &cluster(true), &queue(1), STEADY_MAX);
    measure("steady, 24 shapes", &cluster(true), &queue(24), STEADY_MAX);
    measure("cold, one shape", &cluster(false), &queue(1), COLD_MAX);
    measure("cold, 24 shapes", &cluster(false), &queue(24), COLD_MAX);

    let (fleet, tasks) = spread_over_users(cluster(true), queue(24));
    measure("steady, 200 users", &fleet, &tasks, STEADY_MAX);
    let (fleet, tasks) = spread_over_users(cluster(false), queue(24));
    measure("cold, 200 users", &fleet, &tasks, COLD_MAX);

    // Worst case for grouping demands into classes: every task has a different shape.
    measure("cold, 10,000 shapes", &cluster(false), &queue(TASKS), COLD_MAX);
    measure("steady, 10,000 shapes", &cluster(true), &queue(TASKS), COLD_MAX);
    divan::main();
}

#[divan::bench(args = [1, 24])]
fn steady(bencher: Bencher<'_, '_>, shapes: usize) {
    let (cluster, queue) = (cluster(true), queue(shapes));
    bencher.bench(|| schedule(&cluster, &queue, &OPTIONS));
}

#[divan::bench(args = [1, 24], sample_count = 20)]
fn cold(bencher: Bencher<'_, '_>, shapes: usize) {
    let (cluster, queue) = (cluster(false), queue(shapes));
    bencher.bench(|| schedule(&cluster, &queue, &OPTIONS));
}

fn measure(name: &str, cluster: &ClusterSnapshot, queue: &[Demand], limit: Duration) {
    let mut times: Vec<Duration> = (0..RUNS)
        .map(|_| {
            let start = Instant::now();
            divan::black_box(schedule(cluster, queue, &OPTIONS));
            start.elapsed()
        })
        .collect();
    times.sort();

    let (fastest, median) = (times[0], times[RUNS / 2]);
    let ratio = median.as_secs_f64() / limit.as_secs_f64();
    println!(
        "{name:<22} least {fastest:>10.2?}   median {median:>10.2?}   limit {limit:?}   ratio {ratio:.2}"
    );
}

/// Builds a fleet in which half the nodes have 8 devices, a quarter have 4 of another model, and a
/// quarter have none.
fn cluster(is_full: bool) -> ClusterSnapshot {
    let nodes = (0..NODES).map(|node_index| {
        let (count, model, memory) = match node_index % 4 {
            0 | 1 => (8, "NVIDIA H100 80GB HBM3", 80),
            2 => (4, "NVIDIA A100-SXM4-40GB", 40),
            _ => (0, "", 0),
        };
        let devices = (0..count).map(|device_index| Device {
            uuid: format!("GPU-{node_index:04}-{device_index}"),
            model: model.into(),
            memory: ByteSize(memory << 30),
            holder: is_full.then(|| format!("old-{node_index}/train.1:0")),
            ..Device::default()
        });

        let cpu = CpuMilli(64_000);
        let node = Node {
            cpu,
            memory: ByteSize(512 << 30),
            cpu_used: if is_full { CpuMilli(63_500) } else { CpuMilli(0) },
            devices: devices.collect(),
            ..Node::default()
        };
        (NodeName::new(&format!("node-{node_index:04}")).expect("a valid name"), node)
    });
    ClusterSnapshot { nodes: nodes.collect(), ..ClusterSnapshot::default() }
}

/// Spreads the tasks over users and projects that differ in weight and usage, and gives all work a
/// timeout, so that backfill is considered.
fn spread_over_users(
    mut fleet: ClusterSnapshot,
    mut tasks: Vec<Demand>,
) -> (ClusterSnapshot, Vec<Demand>) {
    let account = |user: usize| {
        let project: ProjectName =
            format!("project-{}", user % PROJECTS).parse().expect("a valid name");
        (project, format!("user-{user}"))
    };

    for user in 0..USERS {
        let used =
            ResourceUse { recent_ms: user as u64 * 3_600_000, held: user as u64 % 50 * 1_000 };
        fleet.sharing.usage.insert(account(user), AccountUsage { gpu: used, cpu: used });
        fleet.sharing.weights.insert(account(user).0, user as u32 % 4 + 1);
    }

    for (name, node) in &fleet.nodes {
        let held_devices =
            node.devices.iter().enumerate().filter(|(_, device)| device.holder.is_some());
        let workers = held_devices.map(|(index, _)| RunningAllocation {
            devices: vec![(index, 1_000)],
            cpu: CpuMilli(7_000),
            release_time: ReleaseTime::Within(3_600_000),
            ..RunningAllocation::default()
        });
        fleet.sharing.workers.insert(name.clone(), workers.collect());
    }

    for (number, task) in tasks.iter_mut().enumerate() {
        (task.key.project, task.owner) = account(number % USERS);
        task.time_limit_ms = Some(600_000);
    }
    (fleet, tasks)
}

fn queue(shapes: usize) -> Vec<Demand> {
    let project = ProjectName::default_project();
    (0..TASKS)
        .map(|task_index| {
            let shape = task_index % shapes;
            let key = TaskKey::parse(&project, &format!("sweep-1/train[{task_index}]"));
            let resources = Resources {
                gpu: GpuRequest { count: (shape % 4) as u32 + 1, ..GpuRequest::default() },
                cpu: CpuMilli(1_000 + shape as u64),
                memory: ByteSize(1 << 30),
                ..Resources::default()
            };
            Demand {
                owner: "ann".into(),
                ready_since_ms: task_index as u64,
                nodes: if shape % 12 == 11 { 4 } else { 1 },
                ..Demand::new(key.expect("a valid key"), resources)
            }
        })
        .collect()
}
