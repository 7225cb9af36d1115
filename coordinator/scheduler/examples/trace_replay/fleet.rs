//! Applies placements to the snapshot as the leader would, and checks each of them.

use runyard_scheduler::{
    ClusterSnapshot, Demand, Device, DeviceShare, RunningWorkers, WorkerPlacement,
};
use runyard_types::WHOLE_GPU;

/// Returns the unallocated thousandths of `device`.
pub(crate) fn free_thousandths(device: &Device) -> u32 {
    match device.holder {
        Some(_) => 0,
        None => WHOLE_GPU - device.shares.iter().map(|share| share.thousandths).sum::<u32>(),
    }
}

/// Allocates the worker's resources. Panics if the policy chose a place where it does not fit.
pub(crate) fn start(cluster: &mut ClusterSnapshot, demand: &Demand, worker: &WorkerPlacement) {
    let (resources, gpu) = (&demand.resources, &demand.resources.gpu);
    let node = cluster.nodes.get_mut(&worker.node).expect("a node of the fleet");
    node.cpu_used.0 += resources.cpu.0;
    node.memory_used.0 += resources.memory.0;
    assert!(node.cpu_used <= node.cpu && node.memory_used <= node.memory, "host overcommitted");

    assert_eq!(worker.devices.len(), gpu.count as usize, "wrong number of devices");
    for uuid in &worker.devices {
        let device =
            node.devices.iter_mut().find(|device| device.uuid == *uuid).expect("its device");
        let (holder, thousandths) = (demand.key.to_string(), gpu.thousandths_of(device.memory));
        assert!(thousandths <= free_thousandths(device), "device overcommitted");
        assert!(gpu.models.is_empty() || gpu.models.contains(&device.model), "wrong model");
        match gpu.share {
            Some(_) => device.shares.push(DeviceShare { holder, thousandths }),
            None => device.holder = Some(holder),
        }
    }

    if gpu.count > 0 {
        match cluster.running.iter_mut().find(|workers| workers.resources == *resources) {
            Some(workers) => workers.count += 1,
            None => cluster.running.push(RunningWorkers { resources: resources.clone(), count: 1 }),
        }
    }
}
