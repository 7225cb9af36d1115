//! Allocates a node's resources to a worker in the scheduler's working copy of the cluster.

use crate::class::DemandClass;
use crate::predicate::choose_devices;
use crate::view::{ClusterView, DeviceOccupant};

impl ClusterView<'_> {
    /// Allocates CPU, memory and devices on node `node_index` to a worker of the demand at queue
    /// index `demand`. Returns the indexes of the devices.
    pub(crate) fn allocate(
        &mut self,
        node_index: usize,
        class: &DemandClass,
        demand: usize,
    ) -> Vec<usize> {
        let device_indexes = choose_devices(self, node_index, class);
        let node = &mut self.nodes[node_index];
        node.cpu_free = node.cpu_free.saturating_sub(class.cpu);
        node.memory_free = node.memory_free.saturating_sub(class.memory);
        node.placed_demands.push(demand);
        if let Some(space) = &mut node.input_space {
            space.allocate(&class.large_inputs, class.needs_container);
        }

        for &device_index in &device_indexes {
            let device = &mut node.devices[device_index];
            device.used_thousandths += class.thousandths_of(device);
            if class.is_share() {
                device.holder = DeviceOccupant::Shared;
                node.placed_shares.push((device_index, demand));
            } else {
                device.holder = DeviceOccupant::Demand(demand);
            }
        }

        self.changed_nodes.push(node_index);
        device_indexes
    }
}
