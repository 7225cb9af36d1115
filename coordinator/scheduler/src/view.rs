//! The scheduler's working copy of the cluster: compact, addressed by index and updated by each
//! placement.
//!
//! A *demand* is a task that waits for placement, and a *pass* is one round of scheduling.

use std::collections::BTreeMap;

use runyard_types::{DeviceVersions, NodeName, WHOLE_GPU};

use crate::constraints::HostAttributes;
use crate::{
    Availability, ClusterSnapshot, Device, DeviceShare, InputSpace, Node, RunningWorkers,
    WorkerAllocation,
};

pub(crate) struct ClusterView<'a> {
    pub(crate) nodes: Vec<NodeState<'a>>,
    /// Nodes that have an end time, as pairs of node index and remaining milliseconds.
    pub(crate) end_times: Vec<(usize, u64)>,
    /// Nodes with an upcoming maintenance window, as pairs of node index and milliseconds until it
    /// starts.
    pub(crate) maintenance_starts: Vec<(usize, u64)>,
    /// The model and versions of each distinct kind of device. `DeviceState::kind` indexes this
    /// list. Devices of one kind also have equal memory, and are all MIG instances or none.
    pub(crate) device_kinds: Vec<(&'a str, &'a DeviceVersions)>,
    /// One device of each kind, in the order of `device_kinds`.
    pub(crate) device_of_each_kind: Vec<&'a Device>,
    pub(crate) running: &'a [RunningWorkers],
    /// The distinct host attributes. `NodeState::host_kind` indexes this list.
    pub(crate) host_kinds: Vec<HostAttributes<'a>>,
    /// The distinct network labels. `NodeState::networks` holds indexes into this list.
    pub(crate) networks: Vec<&'a str>,
    /// Append-only log of the indexes of changed nodes. Each candidate list resumes reading where
    /// it stopped.
    pub(crate) changed_nodes: Vec<usize>,
}

pub(crate) struct NodeState<'a> {
    pub(crate) name: &'a NodeName,
    pub(crate) availability: &'a Availability,
    /// In thousandths of a CPU. Memory is in bytes.
    pub(crate) cpu: u64,
    pub(crate) memory: u64,
    pub(crate) cpu_free: u64,
    pub(crate) memory_free: u64,
    pub(crate) devices: Vec<DeviceState<'a>>,
    pub(crate) networks: Vec<usize>,
    /// The number of nodes behind this node's NAT, including itself. 0 if the node has a network
    /// label or is not behind NAT.
    pub(crate) nat_group_size: usize,
    /// Why the node cannot join multi-node gangs, by network.
    pub(crate) gang_exclusions: &'a BTreeMap<String, String>,
    pub(crate) mounts: &'a [String],
    pub(crate) input_space: Option<InputSpace>,
    pub(crate) has_containers: bool,
    pub(crate) host_kind: usize,
    pub(crate) allocations: &'a [WorkerAllocation],
    /// Whether the node is being or has been freed for a waiting demand by preemption.
    pub(crate) is_promised: bool,
    /// The 1-based number of the first reservation that covers the node, or 0 if there is none.
    pub(crate) first_reservation_number: usize,
    /// Queue indexes of the demands that this pass placed on the node, which hold its CPU and
    /// memory.
    pub(crate) placed_demands: Vec<usize>,
    /// The shares that this pass allocated on the node, as pairs of device index and queue index.
    pub(crate) placed_shares: Vec<(usize, usize)>,
}

pub(crate) struct DeviceState<'a> {
    pub(crate) uuid: &'a str,
    pub(crate) kind: usize,
    pub(crate) memory: u64,
    pub(crate) is_mig_instance: bool,
    pub(crate) holder: DeviceOccupant<'a>,
    /// The allocated part in thousandths.
    pub(crate) used_thousandths: u32,
    /// The shares that were allocated before this pass.
    pub(crate) shares: &'a [DeviceShare],
}

impl<'a> DeviceState<'a> {
    pub(crate) fn new(device: &'a Device, kind: usize) -> Self {
        let shared = device
            .shares
            .iter()
            .fold(0_u32, |sum, share| sum.saturating_add(share.thousandths.max(1)));
        let (holder, used) = match (&device.holder, &device.withheld_reason) {
            (Some(holder), _) => (DeviceOccupant::Worker(holder), WHOLE_GPU),
            (None, Some(reason)) => (DeviceOccupant::Withheld(reason), shared),
            (None, None) if shared > 0 => (DeviceOccupant::Shared, shared),
            (None, None) => (DeviceOccupant::Nobody, 0),
        };
        Self {
            uuid: &device.uuid,
            kind,
            memory: device.memory.get(),
            is_mig_instance: device.is_mig_instance(),
            holder,
            used_thousandths: used,
            shares: &device.shares,
        }
    }

    /// Returns the thousandths that can be allocated now.
    pub(crate) fn free_thousandths(&self) -> u32 {
        self.free_after(0)
    }

    /// Returns the thousandths that could be allocated once `released` thousandths are released.
    pub(crate) fn free_after(&self, released: u32) -> u32 {
        match self.holder {
            DeviceOccupant::Withheld(_) => 0,
            _ => WHOLE_GPU.saturating_sub(self.used_thousandths.saturating_sub(released)),
        }
    }

    /// Releases the part that one worker holds.
    pub(crate) fn release(&mut self, thousandths: u32) {
        self.used_thousandths = self.used_thousandths.saturating_sub(thousandths);
        if self.used_thousandths == 0 && !matches!(self.holder, DeviceOccupant::Withheld(_)) {
            self.holder = DeviceOccupant::Nobody;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeviceOccupant<'a> {
    Nobody,
    /// Held by a worker that was placed before this pass.
    Worker(&'a str),
    /// Allocated in this pass to the demand at this queue index.
    Demand(usize),
    /// Allocated in shares, before or in this pass. Some of the device may be free.
    Shared,
    /// Unavailable for this reason, such as a fault or a foreign process.
    Withheld(&'a str),
}

impl<'a> ClusterView<'a> {
    pub(crate) fn new(cluster: &'a ClusterSnapshot) -> Self {
        let mut kinds = Interner::default();
        let mut kind_examples = Vec::new();
        let mut host_kinds = Interner::default();
        let mut networks = Interner::default();

        let mut nodes_by_nat: BTreeMap<&str, usize> = BTreeMap::new();
        for nat in cluster.nodes.values().filter_map(Node::unlabelled_nat_address) {
            *nodes_by_nat.entry(nat).or_default() += 1;
        }

        let nodes = cluster
            .nodes
            .iter()
            .map(|(name, node)| {
                let devices = node.devices.iter().map(|device| {
                    let size = (device.memory, device.is_mig_instance());
                    let kind = kinds.intern((device.model.as_str(), &device.versions, size));
                    if kind == kind_examples.len() {
                        kind_examples.push(device);
                    }
                    DeviceState::new(device, kind)
                });
                let devices = devices.collect();

                let mut network_indexes: Vec<usize> =
                    node.networks.iter().map(|label| networks.intern(label.as_str())).collect();
                if network_indexes.is_empty() {
                    network_indexes.push(networks.intern(node.implicit_network()));
                }

                NodeState {
                    name,
                    availability: &node.availability,
                    cpu: node.cpu.get(),
                    memory: node.memory.get(),
                    cpu_free: node.cpu.saturating_sub(node.cpu_used).get(),
                    memory_free: node.memory.saturating_sub(node.memory_used).get(),
                    devices,
                    networks: network_indexes,
                    nat_group_size: node
                        .unlabelled_nat_address()
                        .map_or(0, |nat| nodes_by_nat[nat]),
                    gang_exclusions: &node.gang_exclusions,
                    mounts: &node.mounts,
                    input_space: node.input_space.clone(),
                    has_containers: node.has_containers,
                    host_kind: host_kinds.intern(HostAttributes::from_node(node)),
                    allocations: &node.allocations,
                    is_promised: false,
                    first_reservation_number: 0,
                    placed_demands: Vec::new(),
                    placed_shares: Vec::new(),
                }
            })
            .collect();

        let nodes_with_time = |time_of: fn(&Node) -> Option<u64>| {
            let nodes = cluster.nodes.values().enumerate();
            nodes.filter_map(|(node_index, node)| Some((node_index, time_of(node)?))).collect()
        };
        Self {
            nodes,
            end_times: nodes_with_time(|node| node.ends_in_ms),
            maintenance_starts: nodes_with_time(|node| node.maintenance_in_ms),
            device_kinds: kinds
                .values
                .into_iter()
                .map(|(model, versions, _)| (model, versions))
                .collect(),
            device_of_each_kind: kind_examples,
            running: &cluster.running,
            host_kinds: host_kinds.values,
            networks: networks.values,
            changed_nodes: Vec::new(),
        }
    }

    /// Returns the index of the node called `name`.
    pub(crate) fn node_index(&self, name: &NodeName) -> Option<usize> {
        // The nodes come from a `BTreeMap`, so they are sorted by name.
        self.nodes.binary_search_by(|node| node.name.cmp(name)).ok()
    }
}

/// Assigns the same index to equal values.
struct Interner<T> {
    indexes: BTreeMap<T, usize>,
    values: Vec<T>,
    /// The index last returned. Consecutive values are usually equal, so this saves a lookup.
    last_index: usize,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self { indexes: BTreeMap::new(), values: Vec::new(), last_index: 0 }
    }
}

impl<T: Ord + Copy> Interner<T> {
    fn intern(&mut self, value: T) -> usize {
        if self.values.get(self.last_index) != Some(&value) {
            self.last_index = *self.indexes.entry(value).or_insert_with(|| {
                self.values.push(value);
                self.values.len() - 1
            });
        }
        self.last_index
    }
}
