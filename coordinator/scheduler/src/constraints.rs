//! Matches resource requests against devices and hosts. Shared by the scheduling pass and the
//! feasibility check at submission.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{
    Arch, ByteSize, Constraints, DeviceVersions, GpuRequest, Resources, Taint, WHOLE_GPU,
};

use crate::{Device, Node};

/// Selects the devices that satisfy a resource request.
pub(crate) struct DeviceFilter<'a> {
    resources: &'a Resources,
}

impl<'a> DeviceFilter<'a> {
    pub(crate) fn new(resources: &'a Resources) -> Self {
        Self { resources }
    }

    pub(crate) fn accepts_model(&self, model: &str) -> bool {
        self.resources.gpu.accepts_model(model)
    }

    pub(crate) fn accepts_versions(&self, versions: &DeviceVersions) -> bool {
        self.resources.constraints.as_ref().is_none_or(|constraints| constraints.accepts(versions))
    }

    fn accepts_memory(&self, memory: ByteSize) -> bool {
        let range = self.resources.gpu.memory;
        range.min.is_none_or(|min| memory >= min) && range.max.is_none_or(|max| memory <= max)
    }

    /// Returns whether `device` satisfies the request, regardless of whether it is free.
    pub(crate) fn suits(&self, device: &Device) -> bool {
        self.accepts_model(&device.model)
            && self.accepts_memory(device.memory)
            && self.accepts_versions(&device.versions)
            && provides_part(&self.resources.gpu, device)
    }
}

/// Returns whether `device` can be taken in the form that `gpu` requests: whole, as a MIG instance
/// of a profile, or as a share. A share needs a GPU that is large enough and is not a MIG instance.
pub(crate) fn provides_part(gpu: &GpuRequest, device: &Device) -> bool {
    if device.is_mig_instance() {
        gpu.share.is_none()
            && accepts_mig(gpu.count as usize)
            && gpu.accepts_mig_profile(&device.model)
    } else {
        gpu.mig.is_none() && gpu.thousandths_of(device.memory) <= WHOLE_GPU
    }
}

/// Returns whether a worker that requests `count` devices can use MIG instances. NCCL does not
/// support them, and with most drivers a process sees only one.
pub(crate) fn accepts_mig(count: usize) -> bool {
    count <= 1
}

/// The properties of a host other than its capacity. A request excluded from one host is excluded
/// from all hosts with equal attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostAttributes<'a> {
    /// `None` if unknown.
    pub(crate) arch: Option<Arch>,
    pub(crate) taints: &'a [Taint],
    pub(crate) labels: &'a BTreeMap<String, String>,
}

impl<'a> HostAttributes<'a> {
    pub(crate) fn from_node(node: &'a Node) -> Self {
        Self { arch: node.arch, taints: &node.taints, labels: &node.labels }
    }

    /// Returns the mismatch that excludes a worker from this host regardless of capacity, if any.
    pub(crate) fn mismatch(self, request: &Resources) -> Option<HostMismatch> {
        if let Some(constraints) = request.constraints.as_deref() {
            if constraints.arch.is_some_and(|arch| self.arch != Some(arch)) {
                return Some(HostMismatch::Arch);
            }
            if self.missing_labels(constraints).next().is_some() {
                return Some(HostMismatch::Label);
            }
        }
        self.untolerated_taints(request).next().map(|_| HostMismatch::Taint)
    }

    /// Returns the host's taints that `request` does not tolerate.
    pub(crate) fn untolerated_taints(self, request: &Resources) -> impl Iterator<Item = &'a Taint> {
        self.taints.iter().filter(|taint| !request.tolerates(taint))
    }

    /// Returns the required labels that the host lacks, each with its acceptable values.
    pub(crate) fn missing_labels(
        self,
        constraints: &Constraints,
    ) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        constraints.missing_labels(move |key| self.labels.get(key))
    }
}

/// Why a worker cannot run on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostMismatch {
    /// The host's CPU architecture is different or unknown.
    Arch,
    /// A required label is missing or has a different value.
    Label,
    Taint,
}

/// Formats the device version requirements, for example `CUDA 12.4 or newer`.
pub(crate) fn describe_versions(constraints: &Constraints) -> Vec<String> {
    let unmet = constraints.unmet(&DeviceVersions::UNKNOWN);
    unmet.map(|requirement| format!("{} {}", requirement.what, requirement.wanted)).collect()
}
