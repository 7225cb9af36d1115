//! The scheduler's working copy of the cluster: compact, addressed by index and updated by each
//! placement.

use std::collections::BTreeMap;

use runyard_types::{DeviceVersions, NodeName, WHOLE_GPU};

use crate::constraints::HostAttributes;
use crate::{
    Availability, ClusterSnapshot, Device, DeviceShare, Node, RunningWorkers, WorkerAllocation,
};

pub(crate) struct ClusterView<'a> {
    pub(crate) nodes: Vec<NodeState<'a>>,
    /// Nodes that have an end time, as pairs of node index and remaining milliseconds.
    pub(crate) leaving: Vec<(usize, u64)>,
    /// Nodes with an upcoming maintenance window, as pairs of node index and milliseconds until it
    /// starts.
    pub(crate) closing: Vec<(usize, u64)>,
    /// The model and versions of each distinct kind of device. `DeviceState::kind` indexes this
    /// list. Devices of one kind also have equal memory, and are all MIG instances or none.
    pub(crate) kinds: Vec<(&'a str, &'a DeviceVersions)>,
    /// One device of each kind, in the order of `kinds`.
    pub(crate) examples: Vec<&'a Device>,
    pub(crate) running: &'a [RunningWorkers],
    /// The distinct host attributes. `NodeState::terms` indexes this list.
    pub(crate) terms: Vec<HostAttributes<'a>>,
    /// The distinct network labels. `NodeState::networks` holds indexes into this list.
    pub(crate) networks: Vec<&'a str>,
    /// Append-only log of the indexes of changed nodes. Each candidate list resumes reading where
    /// it stopped.
    pub(crate) touched: Vec<usize>,
}

pub(crate) struct NodeState<'a> {
    pub(crate) name: &'a NodeName,
    pub(crate) availability: &'a Availability,
    pub(crate) cpu: u64,
    pub(crate) memory: u64,
    pub(crate) cpu_free: u64,
    pub(crate) memory_free: u64,
    pub(crate) devices: Vec<DeviceState<'a>>,
    pub(crate) networks: Vec<usize>,
    /// The number of nodes behind this node's NAT, including itself. 0 if the node has a network
    /// label or is not behind NAT.
    pub(crate) behind_one_nat: usize,
    pub(crate) apart: &'a BTreeMap<String, String>,
    pub(crate) mounts: &'a [String],
    pub(crate) containers: bool,
    pub(crate) refuses_forks: bool,
    pub(crate) has_old_agent: bool,
    pub(crate) terms: usize,
    pub(crate) tenants: &'a [WorkerAllocation],
    /// Whether the node is being or has been freed for a waiting demand by preemption.
    pub(crate) promised: bool,
    /// The 1-based number of the first reservation that covers the node, or 0 if there is none.
    pub(crate) reserved: usize,
    /// Queue indexes of the demands that this pass placed on the node, which hold its CPU and
    /// memory.
    pub(crate) given_to: Vec<usize>,
    /// The shares that this pass allocated on the node, as pairs of device index and queue index.
    pub(crate) given_shares: Vec<(usize, usize)>,
}

pub(crate) struct DeviceState<'a> {
    pub(crate) uuid: &'a str,
    pub(crate) kind: usize,
    pub(crate) memory: u64,
    pub(crate) is_mig_instance: bool,
    pub(crate) holder: DeviceOccupant<'a>,
    /// The allocated part in thousandths.
    pub(crate) used: u32,
    /// The shares that were allocated before this pass.
    pub(crate) shares: &'a [DeviceShare],
}

impl<'a> DeviceState<'a> {
    pub(crate) fn new(device: &'a Device, kind: usize) -> Self {
        let shared =
            device.shares.iter().fold(0_u32, |sum, one| sum.saturating_add(one.thousandths.max(1)));
        let (holder, used) = match (&device.holder, &device.withheld) {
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
            used,
            shares: &device.shares,
        }
    }

    /// Returns the thousandths that can be allocated now.
    pub(crate) fn free(&self) -> u32 {
        self.free_after(0)
    }

    /// Returns the thousandths that could be allocated once `released` thousandths are released.
    pub(crate) fn free_after(&self, released: u32) -> u32 {
        match self.holder {
            DeviceOccupant::Withheld(_) => 0,
            _ => WHOLE_GPU.saturating_sub(self.used.saturating_sub(released)),
        }
    }

    /// Releases the part that one worker holds.
    pub(crate) fn release(&mut self, thousandths: u32) {
        self.used = self.used.saturating_sub(thousandths);
        if self.used == 0 && !matches!(self.holder, DeviceOccupant::Withheld(_)) {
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
    Withheld(&'a str),
}

impl<'a> ClusterView<'a> {
    pub(crate) fn new(cluster: &'a ClusterSnapshot) -> Self {
        let mut kinds = Interner::default();
        let mut examples = Vec::new();
        let mut terms = Interner::default();
        let mut networks = Interner::default();
        let mut behind: BTreeMap<&str, usize> = BTreeMap::new();
        for nat in cluster.nodes.values().filter_map(Node::unlabelled_nat_address) {
            *behind.entry(nat).or_default() += 1;
        }
        let nodes = cluster
            .nodes
            .iter()
            .map(|(name, node)| {
                let devices = node.devices.iter().map(|device| {
                    let size = (device.memory, device.is_mig_instance());
                    let kind = kinds.place((device.model.as_str(), &device.versions, size));
                    if kind == examples.len() {
                        examples.push(device);
                    }
                    DeviceState::new(device, kind)
                });
                let devices = devices.collect();
                let mut on: Vec<usize> =
                    node.networks.iter().map(|n| networks.place(n.as_str())).collect();
                if on.is_empty() {
                    on.push(networks.place(node.implicit_network()));
                }
                NodeState {
                    name,
                    availability: &node.availability,
                    cpu: node.cpu.get(),
                    memory: node.memory.get(),
                    cpu_free: node.cpu.saturating_sub(node.cpu_used).get(),
                    memory_free: node.memory.saturating_sub(node.memory_used).get(),
                    devices,
                    networks: on,
                    behind_one_nat: node.unlabelled_nat_address().map_or(0, |nat| behind[nat]),
                    apart: &node.apart,
                    mounts: &node.mounts,
                    containers: node.containers,
                    refuses_forks: node.refuses_forks,
                    has_old_agent: node.has_old_agent,
                    terms: terms.place(HostAttributes::of(node)),
                    tenants: &node.tenants,
                    promised: false,
                    reserved: 0,
                    given_to: Vec::new(),
                    given_shares: Vec::new(),
                }
            })
            .collect();
        let times = |of: fn(&Node) -> Option<u64>| {
            let nodes = cluster.nodes.values().enumerate();
            nodes.filter_map(|(number, node)| Some((number, of(node)?))).collect()
        };
        Self {
            nodes,
            leaving: times(|node| node.left_ms),
            closing: times(|node| node.closes_ms),
            kinds: kinds.known.into_iter().map(|(model, versions, _)| (model, versions)).collect(),
            examples,
            running: &cluster.running,
            terms: terms.known,
            networks: networks.known,
            touched: Vec::new(),
        }
    }

    /// Returns the index of the node called `name`.
    pub(crate) fn number(&self, name: &NodeName) -> Option<usize> {
        // The nodes come from a `BTreeMap`, so they are sorted by name.
        self.nodes.binary_search_by(|node| node.name.cmp(name)).ok()
    }
}

/// Assigns the same index to equal values.
struct Interner<T> {
    places: BTreeMap<T, usize>,
    known: Vec<T>,
    /// The index last returned. Consecutive values are usually equal, so this saves a lookup.
    last: usize,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self { places: BTreeMap::new(), known: Vec::new(), last: 0 }
    }
}

impl<T: Ord + Copy> Interner<T> {
    fn place(&mut self, one: T) -> usize {
        if self.known.get(self.last) != Some(&one) {
            self.last = *self.places.entry(one).or_insert_with(|| {
                self.known.push(one);
                self.known.len() - 1
            });
        }
        self.last
    }
}
