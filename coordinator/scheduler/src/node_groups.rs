//! Groups equivalent nodes. A worker without node preferences that fits one node of a group fits
//! all of them, at the same cost.
//!
//! When every task in a long queue has a different shape, this keeps a pass from checking every
//! node for every task. There are few groups, because a fleet has few machine types and best-fit
//! placement leaves few nodes partly full.

use std::collections::{BTreeMap, BTreeSet};

use crate::Availability;
use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::predicate::fits;
use crate::score::{TypicalWorkload, cost};
use crate::view::{ClusterView, DeviceOccupant, NodeState};

/// All the properties of a node that affect the placement of a class without node preferences. The
/// free device count is the first sort key, so that a range query skips nodes with too few.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct NodeShape {
    free: usize,
    cpu: (u64, u64),
    memory: (u64, u64),
    networks: Vec<usize>,
    containers: bool,
    refuses_forks: bool,
    has_old_agent: bool,
    terms: usize,
    /// Each device's kind, memory, whether it is a MIG instance, and allocation state, in the order
    /// in which devices are chosen.
    devices: Vec<(usize, u64, bool, u8)>,
}

impl NodeShape {
    /// Returns the shape of `node`, or `None` if it is not open or is reserved.
    fn of(node: &NodeState<'_>) -> Option<Self> {
        if *node.availability != Availability::Open || node.reserved > 0 {
            return None;
        }
        let state = |holder| match holder {
            DeviceOccupant::Nobody => 0,
            DeviceOccupant::Worker(_) | DeviceOccupant::Demand(_) => 1,
            DeviceOccupant::Withheld(_) => 2,
        };
        let devices: Vec<_> = node
            .devices
            .iter()
            .map(|device| {
                (device.kind, device.memory, device.is_mig_instance, state(device.holder))
            })
            .collect();
        Some(Self {
            free: devices.iter().filter(|(.., state)| *state == 0).count(),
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

/// The open nodes, grouped by shape. The first use scans all nodes; later uses regroup only the
/// nodes that have changed.
#[derive(Default)]
pub(crate) struct NodeGroups {
    by_kind: BTreeMap<NodeShape, BTreeSet<usize>>,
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
            free: class.devices,
            cpu: (0, 0),
            memory: (0, 0),
            networks: Vec::new(),
            containers: false,
            refuses_forks: false,
            has_old_agent: false,
            terms: 0,
            devices: Vec::new(),
        };
        let fitting = self.by_kind.range(enough..).filter_map(|(_, numbers)| {
            let first = *numbers.first()?;
            fits(view, first, class).then(|| (cost(view, first, class, typical), first, numbers))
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
            && let Some(numbers) = self.by_kind.get_mut(&old)
        {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_kind.remove(&old);
            }
        }
        if let Some(kind) = &kind {
            self.by_kind.entry(kind.clone()).or_default().insert(number);
        }
        self.kinds[number] = kind;
    }
}
