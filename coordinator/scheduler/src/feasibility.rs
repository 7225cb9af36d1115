//! Checks whether the current fleet could ever satisfy a resource request.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use runyard_types::{NodeName, Resources};

use crate::constraints::{DeviceFilter, HostAttributes, HostMismatch, accepts_mig, versions};
use crate::explain::{NodeSummary, largest, suitable};
use crate::format::{cpus, label, list, share_of};
use crate::part_feasibility::missing_part;
use crate::{ClusterSnapshot, Device, Node};

/// Maximum number of nodes listed by name, with their exclusion reasons, in an error.
const NAMED_MAX: usize = 3;

/// Why a request cannot be scheduled unless the fleet changes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unschedulable {
    #[error("there are no nodes yet")]
    NoNodes,
    /// No node is large enough.
    #[error("no node has {wanted}; the largest has {largest}")]
    NoNode { wanted: String, largest: NodeSummary },
    /// No device provides the requested share or MIG profile.
    #[error("{cause}; {remedy}")]
    NoGpuPart { cause: String, remedy: String },
    /// Some nodes are large enough, but another constraint excludes each of them.
    #[error("no node can run it: {0}")]
    Kept(NodeExclusions),
    /// There are suitable nodes, but too few on one network for the gang.
    #[error("{wanted} nodes with {each} are needed on one network; only {have} found")]
    TooFewNodes { wanted: usize, have: usize, each: String },
}

/// Why a stage is excluded from the nodes that are large enough, and a suggested remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeExclusions {
    /// The first few excluded nodes, each with its reason.
    pub nodes: Vec<(NodeName, String)>,
    /// The number of excluded nodes that are not listed.
    pub more: usize,
    pub remedy: &'static str,
}

impl fmt::Display for NodeExclusions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts: Vec<String> =
            self.nodes.iter().map(|(node, why)| format!("{node} {why}")).collect();
        if self.more > 0 {
            parts.push(format!("likewise for {} more", self.more));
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
    let fits = cluster.nodes.values().filter(|node| {
        is_large_enough(node, resources) && HostAttributes::of(node).bar(resources).is_none()
    });
    let mut on: BTreeMap<&str, usize> = BTreeMap::new();
    let mut any = 0;
    for node in fits {
        any += 1;
        let networks: BTreeSet<&str> = node.networks.iter().map(String::as_str).collect();
        if networks.is_empty() {
            *on.entry(node.implicit_network()).or_default() += 1;
        }
        for network in networks {
            *on.entry(network).or_default() += 1;
        }
    }
    let Some(largest) = largest(cluster, resources) else { return Err(Unschedulable::NoNodes) };
    let wanted = nodes.max(1) as usize;
    let have = on.into_values().max().unwrap_or(0);
    if any == 0 {
        if let Some((cause, remedy)) = missing_part(cluster, resources) {
            return Err(Unschedulable::NoGpuPart { cause, remedy });
        }
        Err(match kept(cluster, resources) {
            Some(kept) => Unschedulable::Kept(kept),
            None => Unschedulable::NoNode {
                wanted: words(resources) + mig_note(cluster, resources),
                largest,
            },
        })
    } else if wanted > 1 && have < wanted {
        Err(Unschedulable::TooFewNodes { wanted, have, each: words(resources) })
    } else {
        Ok(())
    }
}

/// Returns a remark on the request if the cluster has MIG instances that it cannot use.
fn mig_note(cluster: &ClusterSnapshot, resources: &Resources) -> &'static str {
    let mut devices = cluster.nodes.values().flat_map(|node| &node.devices);
    match !accepts_mig(resources.gpu.count as usize) && devices.any(Device::is_mig_instance) {
        true => " (MIG instances cannot be combined)",
        false => "",
    }
}

/// Formats a request, for example
/// `8 × H100 (80 GB or more) with CUDA 12.4 or newer, 16 CPUs and 64 GB of memory on x86_64, labelled disk=nvme`.
fn words(resources: &Resources) -> String {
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
        let versions = resources.constraints.as_deref().map(versions).unwrap_or_default();
        let with = if versions.is_empty() { "" } else { " with " };
        let devices = match (gpu.share, &gpu.mig) {
            (Some(share), _) => share_of(share, &model),
            (None, Some(profile)) => format!("a MIG instance {profile} of one {model}"),
            (None, None) => format!("{} × {model}", gpu.count),
        };
        parts.push(format!("{devices}{memory}{with}{}", list(&versions)));
    }
    if resources.cpu.get() > 0 {
        parts.push(cpus(resources.cpu));
    }
    if resources.memory.get() > 0 {
        parts.push(format!("{} of memory", resources.memory));
    }
    let mut words = list(&parts);
    if let Some(constraints) = resources.constraints.as_deref() {
        words += &constraints.arch.map(|arch| format!(" on {arch}")).unwrap_or_default();
        let labels: Vec<String> = constraints.labels.iter().map(label).collect();
        if !labels.is_empty() {
            words += &format!(", labelled {}", list(&labels));
        }
    }
    words
}

fn is_large_enough(node: &Node, resources: &Resources) -> bool {
    suitable(node, resources) >= resources.gpu.count as usize
        && node.cpu >= resources.cpu
        && node.memory >= resources.memory
}

/// Explains why the request is excluded from the nodes that are large enough. Returns `None` if no
/// node is large enough.
fn kept(cluster: &ClusterSnapshot, resources: &Resources) -> Option<NodeExclusions> {
    let amounts = Resources { constraints: None, ..resources.clone() };
    let large = cluster.nodes.iter().filter(|(_, node)| is_large_enough(node, &amounts));
    let mut nodes = large.map(|(name, node)| (name.clone(), in_the_way(node, &amounts, resources)));
    let (first, (why, remedy)) = nodes.next()?;
    let others = nodes.by_ref().take(NAMED_MAX - 1).map(|(name, (why, _))| (name, why));
    let named = std::iter::once((first, why)).chain(others).collect();
    Some(NodeExclusions { nodes: named, more: nodes.count(), remedy })
}

/// Returns the reason why a large enough node is excluded, and a remedy. `amounts` is the request
/// without its constraints.
fn in_the_way(node: &Node, amounts: &Resources, resources: &Resources) -> (String, &'static str) {
    let constraints = resources.constraints.as_deref();
    let terms = HostAttributes::of(node);
    match terms.bar(resources) {
        Some(HostMismatch::Arch) => {
            let is =
                node.arch.map_or("of an unknown architecture".to_owned(), |arch| arch.to_string());
            let wanted = constraints.and_then(|constraints| constraints.arch);
            let wanted = wanted.map(|arch| format!(" (wanted: {arch})")).unwrap_or_default();
            (
                format!("is {is}{wanted}"),
                "build for the nodes' architecture, or add a matching node",
            )
        }
        Some(HostMismatch::Label) => {
            let missing = constraints.into_iter().flat_map(|wanted| terms.lacks(wanted)).map(label);
            (
                format!("has no label {}", list(&missing.collect::<Vec<_>>())),
                "list node labels with `runyard nodes ls -o wide`, and change them with `runyard nodes label`",
            )
        }
        Some(HostMismatch::Taint) => {
            let taints = terms.untolerated_taints(resources).map(ToString::to_string);
            let taints = list(&taints.collect::<Vec<_>>());
            (
                format!("is tainted {taints}"),
                "to run the stage there, add the taint to its `tolerations`",
            )
        }
        None => {
            let wanted = DeviceFilter::new(amounts);
            let devices = node.devices.iter().filter(|device| wanted.suits(device));
            let mut unmet = devices.map(|device| {
                let unmet = constraints.into_iter().flat_map(|one| one.unmet(&device.versions));
                unmet.collect::<Vec<_>>()
            });
            let unmet = unmet.find(|unmet| !unmet.is_empty()).unwrap_or_default();
            let remedy = match unmet.iter().any(|one| one.what == "compute capability") {
                true => {
                    "different GPUs are required: relax the requirement, or add a node that has them"
                }
                false => {
                    "update the node's GPU driver, or build for the CUDA version that it supports"
                }
            };
            let unmet: Vec<String> = unmet.iter().map(ToString::to_string).collect();
            (format!("has {}", list(&unmet)), remedy)
        }
    }
}
