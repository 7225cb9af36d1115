//! Explains in detail why a task is waiting, for `runyard why`.
//!
//! A *demand* is a queued task's request for resources, and equivalent demands share a *class*. A
//! *hold* is a reservation for a waiting demand.

use std::collections::BTreeMap;
use std::fmt;

use runyard_types::{ByteSize, CpuMilli, NodeName, Resources, TaskKey};

use crate::constraints::DeviceFilter;
use crate::count_reasons::count_reasons;
use crate::format::{format_cpus, format_list};
use crate::pass::{SchedulingPass, UnplacedDemand};
use crate::predicate::{Blocker, blockers};
use crate::reserve::{fits_when_idle, usable_devices};
use crate::suggestion::{SuggestedChange, cheapest_suggestion};
use crate::verify_suggestion::starts_after_change;
use crate::{ClusterSnapshot, Demand, Node, PassOptions, Placement, ReasonCount};

/// The outcome of a scheduling pass for one demand, with the reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    pub task: TaskKey,
    /// The placement, if the demand was placed. The fields that describe waiting are then empty.
    pub placement: Option<Placement>,
    /// The position among the waiting demands, starting at 1.
    pub position: Option<usize>,
    pub nodes_total: usize,
    /// Node counts by reason. Each node is counted once, under its first blocker, so the counts add
    /// up to `nodes_total`.
    pub reasons: Vec<ReasonCount>,
    /// The cheapest change that would let the task start. `None` if no single change is enough.
    pub suggested_change: Option<SuggestedChange>,
    /// The nodes that could run the task if it were not for other work. Empty if the project's GPU
    /// quota blocks the task.
    pub contended_nodes: Vec<ContendedNode>,
    /// The node that comes closest to satisfying the request.
    pub largest_node: Option<NodeSummary>,
}

/// What a waiting task lacks on a node because other work holds or has reserved it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContendedNode {
    pub name: NodeName,
    /// The UUIDs of the devices that the task could use, if too few of them are free.
    pub devices: Vec<String>,
    pub lacks_cpu: bool,
    pub lacks_memory: bool,
    /// The task ahead in the queue for which free resources of the node are reserved.
    pub reserved_for: Option<TaskKey>,
}

/// A one-line summary of a node's hardware.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSummary {
    pub name: NodeName,
    /// Device counts by model.
    pub devices: BTreeMap<String, usize>,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
}

/// Runs a scheduling pass and explains its outcome for `task`. Returns `None` if `task` is not in
/// the queue.
pub fn explain(
    cluster: &ClusterSnapshot,
    queue: &[Demand],
    options: &PassOptions,
    task: &TaskKey,
) -> Option<Explanation> {
    let demand = queue.iter().find(|demand| demand.key == *task)?;
    let pass = SchedulingPass::run(cluster, queue, options);
    let mut explanation = Explanation {
        task: task.clone(),
        placement: pass.placement(task).cloned(),
        position: None,
        nodes_total: cluster.nodes.len(),
        reasons: Vec::new(),
        suggested_change: None,
        contended_nodes: Vec::new(),
        largest_node: largest_node(cluster, &demand.resources),
    };

    let mut waiting = pass.waiting.iter().enumerate();
    if let Some((ahead, &unplaced)) =
        waiting.find(|(_, unplaced_demand)| pass.queue[unplaced_demand.demand].key == *task)
    {
        explanation.position = Some(ahead + 1);
        explanation.reasons = count_reasons(&pass, unplaced);
        explanation.suggested_change = cheapest_suggestion(&pass, unplaced, |change| {
            starts_after_change(cluster, queue, options, unplaced.demand, change)
        });
        if !unplaced.is_over_quota {
            explanation.contended_nodes = contended_nodes(&pass, unplaced);
        }
    }
    Some(explanation)
}

fn contended_nodes(pass: &SchedulingPass<'_>, unplaced: UnplacedDemand) -> Vec<ContendedNode> {
    let (view, class) = (&pass.view, pass.class_of(unplaced));
    let contended = |node_index: usize| {
        let blockers = blockers(view, node_index, class, unplaced.holds_ahead);
        if blockers.is_empty() {
            return None;
        }

        let lacks_devices = blockers
            .iter()
            .any(|blocker| matches!(blocker, Blocker::DevicesBusy(_) | Blocker::SharesBusy(_)));
        let uuids =
            usable_devices(view, node_index, class).map(|(_, device)| device.uuid.to_owned());
        let reserving_demand = if blockers.contains(&Blocker::Reserved) {
            pass.reserving_demand(node_index)
        } else {
            None
        };
        Some(ContendedNode {
            name: view.nodes[node_index].name.clone(),
            devices: if lacks_devices { uuids.collect() } else { Vec::new() },
            lacks_cpu: blockers.iter().any(|blocker| matches!(blocker, Blocker::CpuBusy(_))),
            lacks_memory: blockers.iter().any(|blocker| matches!(blocker, Blocker::MemoryBusy(_))),
            reserved_for: reserving_demand.map(|demand| demand.key.clone()),
        })
    };

    let busy = (0..view.nodes.len()).filter(|&node_index| fits_when_idle(view, node_index, class));
    busy.filter_map(contended).collect()
}

/// Returns the node with the most suitable devices. Ties are broken by total devices, then CPUs,
/// then memory.
pub(crate) fn largest_node(cluster: &ClusterSnapshot, request: &Resources) -> Option<NodeSummary> {
    let size = |node: &Node| {
        let devices = if request.gpu.count > 0 { node.devices.len() } else { 0 };
        (count_suitable_devices(node, request), devices, node.cpu, node.memory)
    };
    // `max_by_key` returns the last of equal elements, so reverse to get the first by name.
    let (name, node) = cluster.nodes.iter().rev().max_by_key(|(_, node)| size(node))?;
    Some(summarize(name, node))
}

fn summarize(name: &NodeName, node: &Node) -> NodeSummary {
    let mut devices = BTreeMap::new();
    for device in &node.devices {
        *devices.entry(device.model.clone()).or_insert(0) += 1;
    }
    NodeSummary { name: name.clone(), devices, cpu: node.cpu, memory: node.memory }
}

/// Counts the node's devices that satisfy `request`, regardless of whether they are free.
pub(crate) fn count_suitable_devices(node: &Node, request: &Resources) -> usize {
    let filter = DeviceFilter::new(request);
    node.devices.iter().filter(|device| filter.suits(device)).count()
}

impl fmt::Display for NodeSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let devices = self.devices.iter().map(|(model, count)| format!("{count} × {model}"));
        let host_resources = [format_cpus(self.cpu), format!("{} of memory", self.memory)];
        let parts: Vec<String> = devices.chain(host_resources).collect();
        write!(f, "{} on {}", format_list(&parts), self.name)
    }
}
