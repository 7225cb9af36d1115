//! Groups equivalent nodes. A worker without node preferences that fits one node of a group fits
//! all of them, at the same cost.
//!
//! When every task in a long queue has a different shape, this keeps a pass from checking every
//! node for every task. There are few groups, because a fleet has few machine types and best-fit
//! placement leaves few nodes partly full.
//!
//! A *class* stands for the queued tasks with the same request. A host's or device's *kind* is an
//! index into the distinct sets of host or device attributes.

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
/// GPU capacity is the first sort key, so that a range query skips nodes with too little.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct NodeShape {
    /// The wholly free devices in thousandths or, if there are none, the largest free part of one.
    gpu_capacity: u64,
    /// The total and the free amount.
    cpu: (u64, u64),
    /// The total and the free amount.
    memory: (u64, u64),
    networks: Vec<usize>,
    has_containers: bool,
    host_kind: usize,
    /// Each device's kind and free thousandths.
    devices: Vec<(usize, u32)>,
}

impl NodeShape {
    /// Returns the shape of `node`, or `None` if it is not open or is reserved.
    fn from_node(node: &NodeState<'_>) -> Option<Self> {
        // Reservations are numbered from 1, and 0 means none.
        if *node.availability != Availability::Open || node.first_reservation_number > 0 {
            return None;
        }

        let mut devices: Vec<_> =
            node.devices.iter().map(|device| (device.kind, device.free_thousandths())).collect();
        // The order breaks ties between devices, which matters only if their kinds differ.
        if devices.windows(2).all(|pair| pair[0].0 == pair[1].0) {
            devices.sort_unstable();
        }

        let parts = || devices.iter().map(|&(_, free)| u64::from(free));
        let wholly_free: u64 = parts().filter(|&free| free == u64::from(WHOLE_GPU)).sum();
        Some(Self {
            gpu_capacity: wholly_free.max(parts().max().unwrap_or(0)),
            cpu: (node.cpu, node.cpu_free),
            memory: (node.memory, node.memory_free),
            networks: node.networks.clone(),
            has_containers: node.has_containers,
            host_kind: node.host_kind,
            devices,
        })
    }
}

/// The nodes of one shape.
#[derive(Default)]
struct NodeGroup {
    node_indexes: BTreeSet<usize>,
    /// The GPU capacity of each of the nodes that the typical workload could not use. That workload
    /// does not change during a pass.
    fragments: OnceCell<i64>,
}

/// The open nodes, grouped by shape. The first use scans all nodes; later uses regroup only the
/// nodes that have changed.
#[derive(Default)]
pub(crate) struct NodeGroups {
    by_shape: BTreeMap<NodeShape, NodeGroup>,
    /// The current shape of each node, by node index.
    shapes: Vec<Option<NodeShape>>,
    /// Number of entries of `ClusterView::changed_nodes` already processed.
    changes_seen: usize,
}

impl NodeGroups {
    /// Returns whether groups can be used for `class`, which requires that it treats all nodes of
    /// one shape alike.
    pub(crate) fn supports(class: &DemandClass) -> bool {
        class.avoid_nodes.is_empty()
            && class.avoid_devices.is_empty()
            && class.unreachable_nodes.is_empty()
            && class.nodes_without_mounts.is_empty()
            && class.ending_too_soon.is_empty()
            && class.maintenance_too_soon.is_empty()
            && class.cached_bytes.is_empty()
            && class.large_inputs.is_empty()
    }

    /// Returns the cheapest nodes for a class that `supports` accepts. The result equals that of a
    /// full scan.
    pub(crate) fn pick(
        &mut self,
        view: &ClusterView<'_>,
        class: &DemandClass,
        workload: &TypicalWorkload,
    ) -> Option<Vec<usize>> {
        self.refresh(view);

        let smallest_shape = NodeShape {
            gpu_capacity: class.device_count as u64
                * u64::from(class.gpu_part.smallest_thousandths()),
            cpu: (0, 0),
            memory: (0, 0),
            networks: Vec::new(),
            has_containers: false,
            host_kind: 0,
            devices: Vec::new(),
        };
        let fitting = self.by_shape.range(smallest_shape..).filter_map(|(_, group)| {
            let first = *group.node_indexes.first()?;
            fits(view, first, class).then_some((first, group))
        });
        let mut fitting: Vec<_> = fitting.collect();

        // Joining a shared device always costs less than opening one, so skip pricing the rest.
        let joins = |(first, _): &(usize, _)| joins_shared_device(view, *first, class);
        if class.gang_size == 1 && class.is_share() && fitting.iter().any(joins) {
            fitting.retain(joins);
        }

        let fitting = fitting.into_iter().map(|(first, group)| {
            let free = FreeCapacity::from_node(&view.nodes[first]);
            let fragments_before =
                *group.fragments.get_or_init(|| workload.fragmented_capacity(&free));
            (
                cost_from(view, first, class, workload, free, fragments_before),
                first,
                &group.node_indexes,
            )
        });
        if class.gang_size == 1 {
            return fitting
                .map(|(cost, first, _)| (cost, first))
                .min()
                .map(|(_, index)| vec![index]);
        }

        let mut ranked: Vec<(i64, usize)> = fitting
            .flat_map(|(cost, _, node_indexes)| {
                node_indexes.iter().map(move |&node_index| (cost, node_index))
            })
            .collect();
        ranked.sort_unstable();
        first_gang(view, class, ranked.into_iter().map(|(_, node_index)| node_index))
    }

    fn refresh(&mut self, view: &ClusterView<'_>) {
        if self.shapes.is_empty() {
            self.shapes = vec![None; view.nodes.len()];
            for node_index in 0..view.nodes.len() {
                self.regroup_node(view, node_index);
            }
        } else {
            for &node_index in &view.changed_nodes[self.changes_seen..] {
                self.regroup_node(view, node_index);
            }
        }
        self.changes_seen = view.changed_nodes.len();
    }

    fn regroup_node(&mut self, view: &ClusterView<'_>, node_index: usize) {
        let shape = NodeShape::from_node(&view.nodes[node_index]);
        if shape == self.shapes[node_index] {
            return;
        }

        if let Some(old_shape) = self.shapes[node_index].take()
            && let Some(NodeGroup { node_indexes, .. }) = self.by_shape.get_mut(&old_shape)
        {
            node_indexes.remove(&node_index);
            if node_indexes.is_empty() {
                self.by_shape.remove(&old_shape);
            }
        }

        if let Some(shape) = &shape {
            self.by_shape.entry(shape.clone()).or_default().node_indexes.insert(node_index);
        }
        self.shapes[node_index] = shape;
    }
}
