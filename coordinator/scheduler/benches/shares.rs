//! Benchmarks a scheduling pass over 1,000 nodes and 10,000 waiting tasks, most of which request
//! shares of a GPU.
//!
//! * Full (under 10 ms): CPUs are free and GPUs have remainders, but no waiting task fits.
//! * Steady (under 10 ms): as above, after the workers on eight nodes have finished.
//! * Cold (under 200 ms): the fleet is empty and fills up in a single pass.

use std::hint::black_box;
use std::time::{Duration, Instant};

use runyard_scheduler::{
    ClusterSnapshot, Demand, Device, DeviceShare, Node, PassOptions, RunningWorkers, schedule,
};
use runyard_types::{
    ByteSize, CpuMilli, GpuRequest, GpuShare, NodeName, ProjectName, Resources, TaskKey,
};

const NODES: usize = 1_000;
const TASKS: usize = 10_000;
const STEADY_MAX: Duration = Duration::from_millis(10);
const COLD_MAX: Duration = Duration::from_millis(200);
const RUNS: usize = 15;

fn main() {
    measure("full, 24 shapes", &cluster(0), &queue(24), STEADY_MAX);
    measure("steady, one shape", &cluster(8), &queue(1), STEADY_MAX);
    measure("steady, 24 shapes", &cluster(8), &queue(24), STEADY_MAX);
    measure("cold, one shape", &cluster(NODES), &queue(1), COLD_MAX);
    measure("cold, 24 shapes", &cluster(NODES), &queue(24), COLD_MAX);

    // Worst case for grouping demands into classes: every task has a different shape.
    measure("steady, 10,000 shapes", &cluster(8), &queue(TASKS), COLD_MAX);
    measure("cold, 10,000 shapes", &cluster(NODES), &queue(TASKS), COLD_MAX);
}

fn measure(name: &str, cluster: &ClusterSnapshot, queue: &[Demand], limit: Duration) {
    let options = PassOptions {
        computes_wait_reasons: false,
        listed_waiting_max: 1_024,
        ..PassOptions::default()
    };
    let mut placed = 0;
    let times = (0..RUNS).map(|_| {
        let start = Instant::now();
        placed = black_box(schedule(cluster, queue, &options)).placements.len();
        start.elapsed()
    });
    let mut times: Vec<Duration> = times.collect();
    times.sort();

    let (min, median) = (times[0], times[RUNS / 2]);
    println!(
        "{name:<22} median {median:>9.2?}   min {min:>9.2?}   limit {limit:?}   {placed} placed"
    );
}

/// Builds a fleet of two GPU models in which all but `empty_nodes` nodes have every GPU nearly full.
fn cluster(empty_nodes: usize) -> ClusterSnapshot {
    let nodes = (0..NODES).map(|node_index| {
        let (count, model, memory) = match node_index % 2 {
            0 => (8, "NVIDIA H100 80GB HBM3", 80),
            _ => (4, "NVIDIA A100-SXM4-40GB", 40),
        };
        let devices = (0..count).map(|device_index| {
            let held = if node_index < empty_nodes {
                Vec::new()
            } else {
                vec![500, 410 + (node_index * 7 + device_index * 13) as u32 % 90]
            };
            let share = |thousandths| DeviceShare {
                holder: format!("old-{node_index}/a.1:0"),
                thousandths,
            };
            Device {
                uuid: format!("GPU-{node_index:04}-{device_index}"),
                model: model.into(),
                memory: ByteSize(memory << 30),
                shares: held.into_iter().map(share).collect(),
                ..Device::default()
            }
        });

        let (cpu, memory) = (CpuMilli(64_000), ByteSize(512 << 30));
        let node = Node { cpu, memory, devices: devices.collect(), ..Node::default() };
        (NodeName::new(&format!("node-{node_index:04}")).expect("a valid name"), node)
    });

    let running = (0..100).map(|shape| RunningWorkers { resources: resources(shape), count: 120 });
    let running = if empty_nodes < NODES { running.collect() } else { Vec::new() };
    ClusterSnapshot { nodes: nodes.collect(), running, ..ClusterSnapshot::default() }
}

fn resources(shape: usize) -> Resources {
    let (count, share) = match shape % 6 {
        0 => (1, Some(GpuShare::Thousandths(500))),
        1 => (1, Some(GpuShare::Thousandths(250))),
        2 => (1, Some(GpuShare::Thousandths(700))),
        3 => (1, Some(GpuShare::Memory(ByteSize(10 << 30)))),
        4 => (1, None),
        _ => (2, None),
    };
    Resources {
        gpu: GpuRequest { count, share, ..GpuRequest::default() },
        cpu: CpuMilli(1_000 + shape as u64),
        memory: ByteSize(1 << 30),
        ..Resources::default()
    }
}

fn queue(shapes: usize) -> Vec<Demand> {
    let project = ProjectName::default_project();
    let demand = |task_index: usize| {
        let key =
            TaskKey::parse(&project, &format!("sweep-1/train[{task_index}]")).expect("a valid key");
        Demand {
            ready_since_ms: task_index as u64,
            ..Demand::new(key, resources(task_index % shapes))
        }
    };
    (0..TASKS).map(demand).collect()
}
