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

    pub(crate) fn model(&self, model: &str) -> bool {
        self.resources.gpu.accepts_model(model)
    }

    pub(crate) fn versions(&self, versions: &DeviceVersions) -> bool {
        self.resources.constraints.as_ref().is_none_or(|constraints| constraints.accepts(versions))
    }

    fn memory(&self, memory: ByteSize) -> bool {
        let wanted = self.resources.gpu.memory;
        wanted.min.is_none_or(|min| memory >= min) && wanted.max.is_none_or(|max| memory <= max)
    }

    /// Returns whether `device` satisfies the request, regardless of whether it is free.
    pub(crate) fn suits(&self, device: &Device) -> bool {
        self.model(&device.model)
            && self.memory(device.memory)
            && self.versions(&device.versions)
            && holds_part(&self.resources.gpu, device)
    }
}

/// Returns whether `device` can be taken in the form that `gpu` requests: whole, as a MIG instance
/// of a profile, or as a share. A share needs a GPU that is large enough and is not a MIG instance.
pub(crate) fn holds_part(gpu: &GpuRequest, device: &Device) -> bool {
    match device.is_mig_instance() {
        true => {
            gpu.share.is_none()
                && accepts_mig(gpu.count as usize)
                && gpu.accepts_mig_profile(&device.model)
        }
        false => gpu.mig.is_none() && gpu.thousandths_of(device.memory) <= WHOLE_GPU,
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
    pub(crate) fn of(node: &'a Node) -> Self {
        Self { arch: node.arch, taints: &node.taints, labels: &node.labels }
    }

    /// Returns the mismatch that excludes a worker from this host regardless of capacity, if any.
    pub(crate) fn bar(self, wanted: &Resources) -> Option<HostMismatch> {
        if let Some(constraints) = wanted.constraints.as_deref() {
            if constraints.arch.is_some_and(|arch| self.arch != Some(arch)) {
                return Some(HostMismatch::Arch);
            }
            if self.lacks(constraints).next().is_some() {
                return Some(HostMismatch::Label);
            }
        }
        self.untolerated_taints(wanted).next().map(|_| HostMismatch::Taint)
    }

    /// Returns the host's taints that `wanted` does not tolerate.
    pub(crate) fn untolerated_taints(self, wanted: &Resources) -> impl Iterator<Item = &'a Taint> {
        self.taints.iter().filter(|taint| !wanted.tolerates(taint))
    }

    /// Returns the required labels that the host lacks, each with its acceptable values.
    pub(crate) fn lacks(
        self,
        wanted: &Constraints,
    ) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        wanted.missing_labels(move |key| self.labels.get(key))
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
pub(crate) fn versions(constraints: &Constraints) -> Vec<String> {
    let unmet = constraints.unmet(&DeviceVersions::UNKNOWN);
    unmet.map(|one| format!("{} {}", one.what, one.wanted)).collect()
}
