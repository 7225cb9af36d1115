//! Explains in detail why a task is waiting, for `runyard why`.

use std::collections::BTreeMap;
use std::fmt;

use runyard_types::{ByteSize, CpuMilli, NodeName, Resources, TaskKey};

use crate::constraints::DeviceFilter;
use crate::format::{cpus, list};
use crate::pass::SchedulingPass;
use crate::reason::count_reasons;
use crate::suggestion::{SuggestedChange, cheapest_suggestion};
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
    /// The cheapest change that would let the task start. `None` if no single change is enough, or
    /// if the project's GPU quota blocks the task.
    pub change: Option<SuggestedChange>,
    /// The node that comes closest to satisfying the request.
    pub largest: Option<NodeSummary>,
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
    limits: &PassOptions,
    task: &TaskKey,
) -> Option<Explanation> {
    let demand = queue.iter().find(|demand| demand.key == *task)?;
    let pass = SchedulingPass::run(cluster, queue, limits);
    let mut explanation = Explanation {
        task: task.clone(),
        placement: pass.placement(task).cloned(),
        position: None,
        nodes_total: cluster.nodes.len(),
        reasons: Vec::new(),
        change: None,
        largest: largest(cluster, &demand.resources),
    };
    let mut waiting = pass.waiting.iter().enumerate();
    if let Some((ahead, &unplaced)) = waiting.find(|(_, u)| pass.queue[u.demand].key == *task) {
        explanation.position = Some(ahead + 1);
        explanation.reasons = count_reasons(&pass, unplaced);
        explanation.change = cheapest_suggestion(&pass, unplaced);
    }
    Some(explanation)
}

/// Returns the node with the most suitable devices. Ties are broken by total devices, then CPUs,
/// then memory.
pub(crate) fn largest(cluster: &ClusterSnapshot, wanted: &Resources) -> Option<NodeSummary> {
    let size = |node: &Node| {
        let devices = if wanted.gpu.count > 0 { node.devices.len() } else { 0 };
        (suitable(node, wanted), devices, node.cpu, node.memory)
    };
    // `max_by_key` returns the last of equal elements, so reverse to get the first by name.
    let (name, node) = cluster.nodes.iter().rev().max_by_key(|(_, node)| size(node))?;
    Some(summary(name, node))
}

fn summary(name: &NodeName, node: &Node) -> NodeSummary {
    let mut devices = BTreeMap::new();
    for device in &node.devices {
        *devices.entry(device.model.clone()).or_insert(0) += 1;
    }
    NodeSummary { name: name.clone(), devices, cpu: node.cpu, memory: node.memory }
}

/// Counts the node's devices that satisfy `wanted`, regardless of whether they are free.
pub(crate) fn suitable(node: &Node, wanted: &Resources) -> usize {
    let wanted = DeviceFilter::new(wanted);
    node.devices.iter().filter(|device| wanted.suits(device)).count()
}

impl fmt::Display for NodeSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let devices = self.devices.iter().map(|(model, count)| format!("{count} × {model}"));
        let rest = [cpus(self.cpu), format!("{} of memory", self.memory)];
        let parts: Vec<String> = devices.chain(rest).collect();
        write!(f, "{} on {}", list(&parts), self.name)
    }
}
