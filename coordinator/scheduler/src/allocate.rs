//! Allocates a node's resources to a worker in the scheduler's working copy of the cluster.

use crate::class::DemandClass;
use crate::predicate::choose_devices;
use crate::view::{ClusterView, DeviceOccupant};

impl ClusterView<'_> {
    /// Allocates CPU, memory and devices on node `number` to a worker of the demand at queue index
    /// `demand`. Returns the indexes of the devices.
    pub(crate) fn allocate(
        &mut self,
        number: usize,
        class: &DemandClass,
        demand: usize,
    ) -> Vec<usize> {
        let places = choose_devices(self, number, class);
        let node = &mut self.nodes[number];
        node.cpu_free = node.cpu_free.saturating_sub(class.cpu);
        node.memory_free = node.memory_free.saturating_sub(class.memory);
        node.given_to.push(demand);
        for &place in &places {
            let device = &mut node.devices[place];
            device.used += class.part_of(device);
            if class.is_share() {
                device.holder = DeviceOccupant::Shared;
                node.given_shares.push((place, demand));
            } else {
                device.holder = DeviceOccupant::Demand(demand);
            }
        }
        self.touched.push(number);
        places
    }
}
