//! The baseline: chooses the node with the least left over, and on it the fullest devices that fit.

use runyard_scheduler::{ClusterSnapshot, Demand, Device, Node, WorkerPlacement};

use crate::fleet::free_thousandths;

/// The trace's largest node has 128 CPUs and 8 GPUs, so this ratio gives both the same weight.
const CPUS_PER_GPU: u64 = 16;

pub(crate) fn place(cluster: &ClusterSnapshot, demand: &Demand) -> Option<WorkerPlacement> {
    let (resources, gpu) = (&demand.resources, &demand.resources.gpu);
    let has_capacity = |device: &&Device| {
        gpu.thousandths_of(device.memory) <= free_thousandths(device)
            && (gpu.models.is_empty() || gpu.models.contains(&device.model))
    };
    let fits = |node: &Node| {
        node.cpu_used.0 + resources.cpu.0 <= node.cpu.0
            && node.memory_used.0 + resources.memory.0 <= node.memory.0
            && node.devices.iter().filter(has_capacity).count() >= gpu.count as usize
    };
    let free_capacity = |node: &Node| {
        let gpus: u64 = node.devices.iter().map(|device| u64::from(free_thousandths(device))).sum();
        node.cpu.0 - node.cpu_used.0 + gpus * CPUS_PER_GPU
    };

    let fitting = cluster.nodes.iter().filter(|(_, node)| fits(node));
    let (name, node) = fitting.min_by_key(|(_, node)| free_capacity(node))?;

    let mut devices: Vec<&Device> = node.devices.iter().filter(has_capacity).collect();
    devices.sort_by_key(|device| free_thousandths(device));
    let devices = devices.iter().take(gpu.count as usize).map(|device| device.uuid.clone());
    Some(WorkerPlacement { node: name.clone(), devices: devices.collect() })
}
