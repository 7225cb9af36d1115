//! The cluster as a pass works on it: compact, indexed by number, changed by each placement.

use std::collections::BTreeMap;

use runyard_types::{DeviceVersions, NodeName};

use crate::constraints::HostAttributes;
use crate::{Availability, ClusterSnapshot, Node, WorkerAllocation};

pub(crate) struct ClusterView<'a> {
    pub(crate) nodes: Vec<NodeState<'a>>,
    /// Those that leave, with how long each will still be there.
    pub(crate) leaving: Vec<(usize, u64)>,
    /// Those that are to be closed for a while, with how long until then.
    pub(crate) closing: Vec<(usize, u64)>,
    /// Distinct models of devices, with what they and their drivers can do; a device's kind is its place here.
    pub(crate) kinds: Vec<(&'a str, &'a DeviceVersions)>,
    /// Distinct ones; a node's terms are a place here.
    pub(crate) terms: Vec<HostAttributes<'a>>,
    /// Distinct network labels; a node's networks are places here.
    pub(crate) networks: Vec<&'a str>,
    /// Numbers of the nodes that changed, in order; candidate lists read it from where they stopped.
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
    /// How many are behind its NAT, itself included, if that is all that others know of its way; else 0.
    pub(crate) behind_one_nat: usize,
    pub(crate) apart: &'a BTreeMap<String, String>,
    pub(crate) mounts: &'a [String],
    pub(crate) containers: bool,
    pub(crate) terms: usize,
    pub(crate) tenants: &'a [WorkerAllocation],
    /// Others leave it, or have left it, for a demand that waits.
    pub(crate) promised: bool,
    /// The first reservation that it is kept by, counted from 1; 0 if none does.
    pub(crate) reserved: usize,
    /// Devices that typical demands could not use, in thousandths; see `score`.
    pub(crate) fragments: i64,
    /// Places in the queue of what this pass put here for its CPU and memory.
    pub(crate) given_to: Vec<usize>,
}

pub(crate) struct DeviceState<'a> {
    pub(crate) uuid: &'a str,
    pub(crate) kind: usize,
    pub(crate) memory: u64,
    pub(crate) holder: DeviceOccupant<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeviceOccupant<'a> {
    Nobody,
    /// A worker from before this pass.
    Worker(&'a str),
    /// The demand at this place of the queue got it in this pass.
    Demand(usize),
    Withheld(&'a str),
}

impl<'a> ClusterView<'a> {
    pub(crate) fn new(cluster: &'a ClusterSnapshot) -> Self {
        let mut kinds = Interner::default();
        let mut terms = Interner::default();
        let mut networks = Interner::default();
        let mut behind: BTreeMap<&str, usize> = BTreeMap::new();
        for nat in cluster.nodes.values().filter_map(Node::unnamed_nat) {
            *behind.entry(nat).or_default() += 1;
        }
        let nodes = cluster
            .nodes
            .iter()
            .map(|(name, node)| {
                let devices = node.devices.iter().map(|device| DeviceState {
                    uuid: &device.uuid,
                    kind: kinds.place((device.model.as_str(), &device.versions)),
                    memory: device.memory.get(),
                    holder: match (&device.withheld, &device.holder) {
                        (_, Some(holder)) => DeviceOccupant::Worker(holder),
                        (Some(reason), None) => DeviceOccupant::Withheld(reason),
                        (None, None) => DeviceOccupant::Nobody,
                    },
                });
                let devices = devices.collect();
                let mut on: Vec<usize> =
                    node.networks.iter().map(|n| networks.place(n.as_str())).collect();
                if on.is_empty() {
                    on.push(networks.place(node.unnamed_network()));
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
                    behind_one_nat: node.unnamed_nat().map_or(0, |nat| behind[nat]),
                    apart: &node.apart,
                    mounts: &node.mounts,
                    containers: node.containers,
                    terms: terms.place(HostAttributes::of(node)),
                    tenants: &node.tenants,
                    promised: false,
                    reserved: 0,
                    fragments: 0,
                    given_to: Vec::new(),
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
            kinds: kinds.known,
            terms: terms.known,
            networks: networks.known,
            touched: Vec::new(),
        }
    }

    /// The number of the node called `name`.
    pub(crate) fn number(&self, name: &NodeName) -> Option<usize> {
        // The nodes come from a BTreeMap, so they are in the order of their names.
        self.nodes.binary_search_by(|node| node.name.cmp(name)).ok()
    }
}

/// Gives what is equal one number.
struct Interner<T> {
    places: BTreeMap<T, usize>,
    known: Vec<T>,
    /// Of the last one: what stands behind each other is mostly equal.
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
