//! Checks whether the current fleet could ever satisfy a resource request.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use runyard_types::{NodeName, Resources};

use crate::constraints::{
    DeviceFilter, HostAttributes, HostMismatch, accepts_mig, describe_versions,
};
use crate::explain::{NodeSummary, count_suitable_devices, largest_node};
use crate::format::{format_cpus, format_label, format_list, format_share};
use crate::part_feasibility::missing_gpu_part;
use crate::{ClusterSnapshot, Device, Node};

/// Maximum number of nodes listed by name, with their exclusion reasons, in an error.
const NAMED_MAX: usize = 3;

/// Why a request cannot be scheduled unless the fleet changes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unschedulable {
    #[error("there are no nodes yet")]
    NoNodes,
    /// No node is large enough.
    #[error("no node has {requested}; the largest has {largest}")]
    NoNode { requested: String, largest: NodeSummary },
    /// No device provides the requested share or MIG profile.
    #[error("{cause}; {remedy}")]
    NoGpuPart { cause: String, remedy: String },
    /// Some nodes are large enough, but another constraint excludes each of them.
    #[error("no node can run it: {0}")]
    Excluded(NodeExclusions),
    /// There are suitable nodes, but too few on one network for the gang.
    #[error("{requested} nodes with {per_node} are needed on one network; only {available} found")]
    TooFewNodes { requested: usize, available: usize, per_node: String },
}

/// Why a stage is excluded from the nodes that are large enough, and a suggested remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeExclusions {
    /// The first few excluded nodes, each with its reason.
    pub nodes: Vec<(NodeName, String)>,
    /// The number of excluded nodes that are not listed.
    pub unlisted: usize,
    pub remedy: &'static str,
}

impl fmt::Display for NodeExclusions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts: Vec<String> =
            self.nodes.iter().map(|(node, reason)| format!("{node} {reason}")).collect();
        if self.unlisted > 0 {
            parts.push(format!("likewise for {} more", self.unlisted));
        }
        write!(f, "{}; {}", parts.join("; "), self.remedy)
    }
}

/// Checks whether `nodes` workers, each needing `resources`, could ever be placed, ignoring node
/// availability and current allocations. A failure is a warning at submission, or an error with
/// `--strict`.
pub fn check_ever_schedulable(
    cluster: &ClusterSnapshot,
    resources: &Resources,
    nodes: u32,
) -> Result<(), Unschedulable> {
    let fitting = cluster.nodes.values().filter(|node| {
        is_large_enough(node, resources)
            && HostAttributes::from_node(node).mismatch(resources).is_none()
    });
    let mut nodes_by_network: BTreeMap<&str, usize> = BTreeMap::new();
    let mut fitting_count = 0;
    for node in fitting {
        fitting_count += 1;
        let networks: BTreeSet<&str> = node.networks.iter().map(String::as_str).collect();
        if networks.is_empty() {
            *nodes_by_network.entry(node.implicit_network()).or_default() += 1;
        }
        for network in networks {
            *nodes_by_network.entry(network).or_default() += 1;
        }
    }

    let Some(largest) = largest_node(cluster, resources) else {
        return Err(Unschedulable::NoNodes);
    };
    if fitting_count == 0 {
        if let Some((cause, remedy)) = missing_gpu_part(cluster, resources) {
            return Err(Unschedulable::NoGpuPart { cause, remedy });
        }
        return Err(match node_exclusions(cluster, resources) {
            Some(exclusions) => Unschedulable::Excluded(exclusions),
            None => Unschedulable::NoNode {
                requested: describe_request(resources) + mig_note(cluster, resources),
                largest,
            },
        });
    }

    let requested = nodes.max(1) as usize;
    let available = nodes_by_network.into_values().max().unwrap_or(0);
    if requested > 1 && available < requested {
        return Err(Unschedulable::TooFewNodes {
            requested,
            available,
            per_node: describe_request(resources),
        });
    }
    Ok(())
}

/// Returns a remark on the request if the cluster has MIG instances that it cannot use.
fn mig_note(cluster: &ClusterSnapshot, resources: &Resources) -> &'static str {
    let mut devices = cluster.nodes.values().flat_map(|node| &node.devices);
    if !accepts_mig(resources.gpu.count as usize) && devices.any(Device::is_mig_instance) {
        " (MIG instances cannot be combined)"
    } else {
        ""
    }
}

/// Formats a request, for example
/// `8 × H100 (80 GB or more) with CUDA 12.4 or newer, 16 CPUs and 64 GB of memory on x86_64, labelled disk=nvme`.
fn describe_request(resources: &Resources) -> String {
    let gpu = &resources.gpu;
    let mut parts = Vec::new();
    if gpu.count > 0 {
        let model = if gpu.models.is_empty() { "GPU".to_owned() } else { gpu.models.join(" or ") };
        let memory = match (gpu.memory.min, gpu.memory.max) {
            (Some(min), Some(max)) => format!(" ({min} to {max})"),
            (Some(min), None) => format!(" ({min} or more)"),
            (None, Some(max)) => format!(" ({max} or less)"),
            (None, None) => String::new(),
        };
        let versions = resources.constraints.as_deref().map(describe_versions).unwrap_or_default();
        let separator = if versions.is_empty() { "" } else { " with " };
        let devices = match (gpu.share, &gpu.mig) {
            (Some(share), _) => format_share(share, &model),
            (None, Some(profile)) => format!("a MIG instance {profile} of one {model}"),
            (None, None) => format!("{} × {model}", gpu.count),
        };
        parts.push(format!("{devices}{memory}{separator}{}", format_list(&versions)));
    }

    if resources.cpu.get() > 0 {
        parts.push(format_cpus(resources.cpu));
    }
    if resources.memory.get() > 0 {
        parts.push(format!("{} of memory", resources.memory));
    }

    let mut text = format_list(&parts);
    if let Some(constraints) = resources.constraints.as_deref() {
        text += &constraints.arch.map(|arch| format!(" on {arch}")).unwrap_or_default();
        let labels: Vec<String> = constraints.labels.iter().map(format_label).collect();
        if !labels.is_empty() {
            text += &format!(", labelled {}", format_list(&labels));
        }
    }
    text
}

fn is_large_enough(node: &Node, resources: &Resources) -> bool {
    count_suitable_devices(node, resources) >= resources.gpu.count as usize
        && node.cpu >= resources.cpu
        && node.memory >= resources.memory
}

/// Explains why the request is excluded from the nodes that are large enough. Returns `None` if no
/// node is large enough.
fn node_exclusions(cluster: &ClusterSnapshot, resources: &Resources) -> Option<NodeExclusions> {
    let unconstrained = Resources { constraints: None, ..resources.clone() };
    let large_enough =
        cluster.nodes.iter().filter(|(_, node)| is_large_enough(node, &unconstrained));
    let mut nodes = large_enough
        .map(|(name, node)| (name.clone(), exclusion_reason(node, &unconstrained, resources)));

    let (first, (reason, remedy)) = nodes.next()?;
    let others = nodes.by_ref().take(NAMED_MAX - 1).map(|(name, (reason, _))| (name, reason));
    let listed = std::iter::once((first, reason)).chain(others).collect();
    Some(NodeExclusions { nodes: listed, unlisted: nodes.count(), remedy })
}

/// Returns the reason why a large enough node is excluded, and a remedy. `unconstrained` is the
/// request without its constraints.
fn exclusion_reason(
    node: &Node,
    unconstrained: &Resources,
    resources: &Resources,
) -> (String, &'static str) {
    let constraints = resources.constraints.as_deref();
    let host = HostAttributes::from_node(node);
    match host.mismatch(resources) {
        Some(HostMismatch::Arch) => {
            let actual =
                node.arch.map_or("of an unknown architecture".to_owned(), |arch| arch.to_string());
            let required = constraints.and_then(|constraints| constraints.arch);
            let required = required.map(|arch| format!(" (wanted: {arch})")).unwrap_or_default();
            (
                format!("is {actual}{required}"),
                "build for the nodes' architecture, or add a matching node",
            )
        }
        Some(HostMismatch::Label) => {
            let missing = constraints
                .into_iter()
                .flat_map(|required| host.missing_labels(required))
                .map(format_label);
            (
                format!("has no label {}", format_list(&missing.collect::<Vec<_>>())),
                "list node labels with `runyard nodes ls -o wide`, and change them with `runyard nodes label`",
            )
        }
        Some(HostMismatch::Taint) => {
            let taints = host.untolerated_taints(resources).map(ToString::to_string);
            let taints = format_list(&taints.collect::<Vec<_>>());
            (
                format!("is tainted {taints}"),
                "to run the stage there, add the taint to its `tolerations`",
            )
        }
        None => {
            let filter = DeviceFilter::new(unconstrained);
            let devices = node.devices.iter().filter(|device| filter.suits(device));
            let mut unmet = devices.map(|device| {
                let unmet = constraints
                    .into_iter()
                    .flat_map(|requirement| requirement.unmet(&device.versions));
                unmet.collect::<Vec<_>>()
            });
            let unmet = unmet.find(|unmet| !unmet.is_empty()).unwrap_or_default();

            let remedy = if unmet.iter().any(|requirement| requirement.needs_other_device()) {
                "different GPUs are required: relax the requirement, or add a node that has them"
            } else {
                "update the node's GPU driver, or build for the CUDA version that it supports"
            };
            let unmet: Vec<String> = unmet.iter().map(ToString::to_string).collect();
            (format!("has {}", format_list(&unmet)), remedy)
        }
    }
}
