//! What waits for a place.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{ByteSize, NodeName, Resources, TaskKey};

/// A ready task in the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Demand {
    pub key: TaskKey,
    /// Higher goes first.
    pub priority: i32,
    /// When it became ready; among equals of priority the older goes first.
    pub since_ms: u64,
    /// Wanted on each of the nodes.
    pub resources: Resources,
    /// Size of the gang, counted in nodes; zero is read as one.
    pub nodes: u32,
    /// The network that the nodes must be on. A gang without a wish goes on any one network.
    pub network: Option<String>,
    /// Host paths that it reads: it goes only where all of them are given.
    pub mounts: Vec<String>,
    /// It runs in a container: it goes only where podman or docker is.
    pub container: bool,
    /// Nodes (`None`) and devices (`Some(uuid)`) on which it has just failed. It goes there again only where no other
    /// open node would do, even with nothing on it: first to the nodes, last to the devices.
    pub avoid: BTreeSet<(NodeName, Option<String>)>,
    /// Bytes of its inputs that lie in a node's cache already.
    pub preferred: BTreeMap<NodeName, ByteSize>,
    /// How long it may take at most; `None` if nobody knows. It goes to no node that leaves before.
    pub lasts_ms: Option<u64>,
    /// How long it is likely to take, as far as it minds being interrupted. It goes to no node that closes before.
    pub expected_ms: u64,
    /// Nodes that others leave for it, or have left: they are kept free for nobody else who has waited long.
    pub promised: BTreeSet<NodeName>,
    /// Some have not left yet. Until then, those nodes take nothing from behind it.
    pub is_made_room: bool,
}

impl Demand {
    /// One worker that wants these resources, and nothing else.
    pub fn new(key: TaskKey, resources: Resources) -> Self {
        Self {
            key,
            priority: 0,
            since_ms: 0,
            resources,
            nodes: 1,
            network: None,
            mounts: Vec::new(),
            container: false,
            avoid: BTreeSet::new(),
            preferred: BTreeMap::new(),
            lasts_ms: None,
            expected_ms: 0,
            promised: BTreeSet::new(),
            is_made_room: false,
        }
    }

    /// The size of the gang, at least one.
    pub fn gang(&self) -> usize {
        self.nodes.max(1) as usize
    }
}

/// What bounds a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PassOptions {
    /// The instant of the pass, on the clock of [`Demand::since_ms`].
    pub now_ms: u64,
    /// A demand that has waited this long, and that its nodes' hardware suits, has nodes kept free
    /// for it; one demand at a time, the first in order.
    pub reserve_after_ms: u64,
    /// Whether the plan says why the rest waits: that costs a look at each node for each shape.
    pub reasons: bool,
}

impl Default for PassOptions {
    /// Reservations after ten minutes; reasons are told.
    fn default() -> Self {
        Self { now_ms: 0, reserve_after_ms: 600_000, reasons: true }
    }
}
