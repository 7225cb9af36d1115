//! Groups equivalent demands (waiting tasks) into classes, so that the scheduler evaluates each
//! class only once.
//!
//! Devices of one *kind* have the same model and versions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use runyard_types::{ByteSize, Constraints, GpuRequest, GpuShare, NodeName, POOL_LABEL};

use crate::constraints::{DeviceFilter, HostMismatch};
use crate::gpu_part::GpuPart;
use crate::view::{ClusterView, DeviceState, NodeState};
use crate::{Demand, LargeInput};

/// All the properties of a demand that affect its placement. Demands with equal shapes form one
/// class.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DemandShape<'a> {
    device_count: u32,
    cpu: u64,
    memory: u64,
    gang_size: usize,
    device_memory_min: Option<u64>,
    device_memory_max: Option<u64>,
    models: &'a [String],
    /// Whether `models` must match whole words of a device's model name.
    whole_words: bool,
    share: Option<GpuShare>,
    mig: Option<&'a str>,
    network: Option<&'a str>,
    mounts: &'a [String],
    needs_container: bool,
    is_fork: bool,
    avoids_pools: bool,
    /// The nodes, or devices by UUID, on which the task has just failed.
    avoid: &'a BTreeSet<(NodeName, Option<String>)>,
    cached_inputs: &'a BTreeMap<NodeName, ByteSize>,
    large_inputs: &'a [LargeInput],
    max_duration_ms: Option<u64>,
    unsaved_ms: Option<u64>,
    expected_ms: u64,
    constraints: Option<&'a Constraints>,
}

impl<'a> DemandShape<'a> {
    pub(crate) fn new(demand: &'a Demand) -> Self {
        let gpu = &demand.resources.gpu;
        Self {
            device_count: gpu.count,
            cpu: demand.resources.cpu.get(),
            memory: demand.resources.memory.get(),
            gang_size: demand.gang_size(),
            device_memory_min: gpu.memory.min.map(ByteSize::get),
            device_memory_max: gpu.memory.max.map(ByteSize::get),
            models: &gpu.models,
            whole_words: gpu.whole_words,
            share: gpu.share,
            mig: gpu.mig.as_deref(),
            network: demand.network.as_deref(),
            mounts: &demand.mounts,
            needs_container: demand.needs_container,
            is_fork: demand.is_fork,
            avoids_pools: demand.avoids_pools(),
            avoid: &demand.avoid,
            cached_inputs: &demand.cached_inputs,
            large_inputs: &demand.large_inputs,
            max_duration_ms: demand.max_duration_ms,
            unsaved_ms: demand.unsaved_ms,
            expected_ms: demand.expected_duration_ms,
            constraints: demand.resources.constraints.as_deref(),
        }
    }
}

/// The requirements of a class of demands, with names resolved to indexes in a `ClusterView`.
#[derive(Clone)]
pub(crate) struct DemandClass {
    pub(crate) device_count: usize,
    pub(crate) gpu_part: GpuPart,
    pub(crate) cpu: u64,
    pub(crate) memory: u64,
    pub(crate) gang_size: usize,
    pub(crate) device_memory: std::ops::RangeInclusive<u64>,
    /// For each device kind, whether its model is acceptable.
    pub(crate) accepts_model_by_kind: Vec<bool>,
    /// For each device kind, whether its driver version, CUDA version and compute capability are
    /// acceptable.
    pub(crate) accepts_versions_by_kind: Vec<bool>,
    /// For each entry of `ClusterView::host_kinds`, the mismatch that excludes such hosts, if any.
    pub(crate) host_mismatches: Vec<Option<HostMismatch>>,
    /// The required network. `Some(None)` means that no node is on it.
    pub(crate) network: Option<Option<usize>>,
    /// Nodes that the other workers of the gang could not reach.
    pub(crate) unreachable_nodes: BTreeSet<usize>,
    /// Nodes that do not provide all required mounts.
    pub(crate) nodes_without_mounts: BTreeSet<usize>,
    /// Whether the node must have a container runtime.
    pub(crate) needs_container: bool,
    /// Whether the task runs code from a fork, which shares no device.
    pub(crate) is_fork: bool,
    /// Nodes whose end time comes before the task is certain to have finished, or can have saved.
    pub(crate) ending_too_soon: BTreeSet<usize>,
    /// Nodes whose maintenance window starts before the task is expected to finish.
    pub(crate) maintenance_too_soon: BTreeSet<usize>,
    pub(crate) avoid_nodes: BTreeSet<usize>,
    /// Devices to avoid, as pairs of node index and device index.
    pub(crate) avoid_devices: BTreeSet<(usize, usize)>,
    /// Bytes of input already cached on each node, by node index.
    pub(crate) cached_bytes: BTreeMap<usize, u64>,
    pub(crate) large_inputs: Vec<LargeInput>,
}

impl DemandClass {
    pub(crate) fn new(demand: &Demand, view: &ClusterView<'_>) -> Self {
        let gpu = &demand.resources.gpu;
        let filter = DeviceFilter::new(&demand.resources);

        let mut avoid_nodes = BTreeSet::new();
        let mut avoid_devices = BTreeSet::new();
        for (name, uuid) in &demand.avoid {
            let Some(node_index) = view.node_index(name) else { continue };
            match uuid {
                None => {
                    avoid_nodes.insert(node_index);
                }
                Some(uuid) => {
                    let devices = view.nodes[node_index].devices.iter();
                    let device_index =
                        devices.enumerate().find(|(_, device)| device.uuid == uuid.as_str());
                    avoid_devices
                        .extend(device_index.map(|(device_index, _)| (node_index, device_index)));
                }
            }
        }

        let network = demand.network.as_deref();
        let is_unreachable = |node_index: &usize| {
            view.nodes[*node_index].gang_exclusions.contains_key(network.unwrap_or_default())
        };
        let provides_mounts = |node: &NodeState<'_>| {
            demand
                .mounts
                .iter()
                .all(|path| node.mounts.iter().any(|mount| Path::new(path).starts_with(mount)))
        };
        let nodes_without_mounts =
            (0..view.nodes.len()).filter(|&node_index| !provides_mounts(&view.nodes[node_index]));

        Self {
            device_count: gpu.count as usize,
            gpu_part: GpuPart::new(gpu, demand.is_fork, view),
            cpu: demand.resources.cpu.get(),
            memory: demand.resources.memory.get(),
            gang_size: demand.gang_size(),
            device_memory: gpu.memory.min.map_or(0, ByteSize::get)
                ..=gpu.memory.max.map_or(u64::MAX, ByteSize::get),
            accepts_model_by_kind: view
                .device_kinds
                .iter()
                .map(|(model, _)| filter.accepts_model(model))
                .collect(),
            accepts_versions_by_kind: view
                .device_kinds
                .iter()
                .map(|(_, versions)| filter.accepts_versions(versions))
                .collect(),
            host_mismatches: view
                .host_kinds
                .iter()
                .map(|host| {
                    let is_avoided = demand.avoids_pools() && host.labels.contains_key(POOL_LABEL);
                    host.mismatch(&demand.resources).or(is_avoided.then_some(HostMismatch::Taint))
                })
                .collect(),
            network: network.map(|name| view.networks.iter().position(|label| *label == name)),
            unreachable_nodes: match demand.gang_size() {
                0 | 1 => BTreeSet::new(),
                _ => (0..view.nodes.len()).filter(is_unreachable).collect(),
            },
            nodes_without_mounts: if demand.mounts.is_empty() {
                BTreeSet::new()
            } else {
                nodes_without_mounts.collect()
            },
            needs_container: demand.needs_container,
            is_fork: demand.is_fork,
            ending_too_soon: view
                .end_times
                .iter()
                .filter(|(_, left_ms)| {
                    demand.max_duration_ms.is_none_or(|duration_ms| duration_ms > *left_ms)
                })
                .map(|(node_index, _)| *node_index)
                .collect(),
            maintenance_too_soon: view
                .maintenance_starts
                .iter()
                .filter(|(_, starts_in_ms)| demand.expected_duration_ms > *starts_in_ms)
                .map(|(node_index, _)| *node_index)
                .collect(),
            avoid_nodes,
            avoid_devices,
            large_inputs: demand.large_inputs.clone(),
            cached_bytes: demand
                .cached_inputs
                .iter()
                .filter_map(|(name, bytes)| Some((view.node_index(name)?, bytes.get())))
                .collect(),
        }
    }

    /// Returns whether `device` meets the requirements, regardless of whether it is free.
    pub(crate) fn suits(&self, device: &DeviceState<'_>) -> bool {
        self.accepts_model_by_kind[device.kind]
            && self.accepts_versions_by_kind[device.kind]
            && self.device_memory.contains(&device.memory)
            && self.gpu_part.suits(device, self.device_count)
    }

    /// Returns whether a worker takes a part of a device and leaves the rest to others.
    pub(crate) fn is_share(&self) -> bool {
        self.gpu_part.non_exclusive_share().is_some()
    }

    /// Returns the thousandths that a worker takes of a suitable device.
    pub(crate) fn thousandths_of(&self, device: &DeviceState<'_>) -> u32 {
        self.gpu_part.thousandths_of(device)
    }

    /// Returns the class with its request changed to a share of one GPU.
    pub(crate) fn with_share(&self, view: &ClusterView<'_>, share: GpuShare) -> Self {
        let gpu = GpuRequest { count: 1, share: Some(share), ..GpuRequest::default() };
        let part = GpuPart::new(&gpu, self.is_fork, view);
        Self { device_count: 1, gpu_part: part, ..self.clone() }
    }
}
