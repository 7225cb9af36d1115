//! Groups equivalent nodes. A worker without node preferences that fits one node of a group fits
//! all of them, at the same cost.
//!
//! When every task in a long queue has a different shape, this keeps a pass from checking every
//! node for every task. There are few groups, because a fleet has few machine types and best-fit
//! placement leaves few nodes partly full.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use runyard_types::WHOLE_GPU;

use crate::Availability;
use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::fragmentation::FreeCapacity;
use crate::predicate::{fits, joins_shared_device};
use crate::score::{TypicalWorkload, cost_from};
use crate::view::{ClusterView, NodeState};

/// All the properties of a node that affect the placement of a class without node preferences. The
/// room for devices is the first sort key, so that a range query skips nodes with too little.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct NodeShape {
    /// The wholly free devices in thousandths or, if there are none, the largest free part of one.
    room: u64,
    cpu: (u64, u64),
    memory: (u64, u64),
    networks: Vec<usize>,
    containers: bool,
    refuses_forks: bool,
    has_old_agent: bool,
    terms: usize,
    /// Each device's kind and free thousandths.
    devices: Vec<(usize, u32)>,
}

impl NodeShape {
    /// Returns the shape of `node`, or `None` if it is not open or is reserved.
    fn of(node: &NodeState<'_>) -> Option<Self> {
        if *node.availability != Availability::Open || node.reserved > 0 {
            return None;
        }
        let mut devices: Vec<_> =
            node.devices.iter().map(|device| (device.kind, device.free())).collect();
        // The order breaks ties between devices, which matters only if their kinds differ.
        if devices.windows(2).all(|pair| pair[0].0 == pair[1].0) {
            devices.sort_unstable();
        }
        let parts = || devices.iter().map(|&(_, free)| u64::from(free));
        let whole: u64 = parts().filter(|&free| free == u64::from(WHOLE_GPU)).sum();
        Some(Self {
            room: whole.max(parts().max().unwrap_or(0)),
            cpu: (node.cpu, node.cpu_free),
            memory: (node.memory, node.memory_free),
            networks: node.networks.clone(),
            containers: node.containers,
            refuses_forks: node.refuses_forks,
            has_old_agent: node.has_old_agent,
            terms: node.terms,
            devices,
        })
    }
}

/// The nodes of one shape.
#[derive(Default)]
struct NodeGroup {
    numbers: BTreeSet<usize>,
    /// The fragments of each of the nodes. The typical workload does not change during a pass.
    fragments: OnceCell<i64>,
}

/// The open nodes, grouped by shape. The first use scans all nodes; later uses regroup only the
/// nodes that have changed.
#[derive(Default)]
pub(crate) struct NodeGroups {
    by_kind: BTreeMap<NodeShape, NodeGroup>,
    /// The current shape of each node, by node index.
    kinds: Vec<Option<NodeShape>>,
    /// Number of entries of `ClusterView::touched` already processed.
    read_to: usize,
}

impl NodeGroups {
    /// Returns whether groups can be used for `class`, which requires that it treats all nodes of
    /// one shape alike.
    pub(crate) fn serve(class: &DemandClass) -> bool {
        class.avoid_nodes.is_empty()
            && class.avoid_devices.is_empty()
            && class.apart.is_empty()
            && class.lack_mounts.is_empty()
            && class.outlasts.is_empty()
            && class.overruns.is_empty()
            && class.bytes.is_empty()
    }

    /// Returns the cheapest nodes for a class that `serve` accepts. The result equals that of a
    /// full scan.
    pub(crate) fn pick(
        &mut self,
        view: &ClusterView<'_>,
        class: &DemandClass,
        typical: &TypicalWorkload,
    ) -> Option<Vec<usize>> {
        self.refresh(view);
        let enough = NodeShape {
            room: class.devices as u64 * u64::from(class.part.smallest()),
            cpu: (0, 0),
            memory: (0, 0),
            networks: Vec::new(),
            containers: false,
            refuses_forks: false,
            has_old_agent: false,
            terms: 0,
            devices: Vec::new(),
        };
        let fitting = self.by_kind.range(enough..).filter_map(|(_, group)| {
            let first = *group.numbers.first()?;
            fits(view, first, class).then_some((first, group))
        });
        let mut fitting: Vec<_> = fitting.collect();
        // Joining a shared device always costs less than opening one, so skip pricing the rest.
        let joins = |(first, _): &(usize, _)| joins_shared_device(view, *first, class);
        if class.gang == 1 && class.is_share() && fitting.iter().any(joins) {
            fitting.retain(joins);
        }
        let fitting = fitting.into_iter().map(|(first, group)| {
            let free = FreeCapacity::of(&view.nodes[first]);
            let before = *group.fragments.get_or_init(|| typical.fragments(&free));
            (cost_from(view, first, class, typical, free, before), first, &group.numbers)
        });
        if class.gang == 1 {
            return fitting.map(|(price, first, _)| (price, first)).min().map(|(_, n)| vec![n]);
        }
        let mut ranked: Vec<(i64, usize)> = fitting
            .flat_map(|(price, _, numbers)| numbers.iter().map(move |&number| (price, number)))
            .collect();
        ranked.sort_unstable();
        first_gang(view, class, ranked.into_iter().map(|(_, number)| number))
    }

    fn refresh(&mut self, view: &ClusterView<'_>) {
        if self.kinds.is_empty() {
            self.kinds = vec![None; view.nodes.len()];
            for number in 0..view.nodes.len() {
                self.regroup_node(view, number);
            }
        } else {
            for &number in &view.touched[self.read_to..] {
                self.regroup_node(view, number);
            }
        }
        self.read_to = view.touched.len();
    }

    fn regroup_node(&mut self, view: &ClusterView<'_>, number: usize) {
        let kind = NodeShape::of(&view.nodes[number]);
        if kind == self.kinds[number] {
            return;
        }
        if let Some(old) = self.kinds[number].take()
            && let Some(NodeGroup { numbers, .. }) = self.by_kind.get_mut(&old)
        {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_kind.remove(&old);
            }
        }
        if let Some(kind) = &kind {
            self.by_kind.entry(kind.clone()).or_default().numbers.insert(number);
        }
        self.kinds[number] = kind;
    }
}
