//! What a request accepts of hardware and hosts: the same for a pass, and for what is said at submission.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{Arch, ByteSize, Constraints, DeviceVersions, Resources, Taint};

use crate::{Device, Node};

/// The devices that will do.
pub(crate) struct DeviceFilter<'a> {
    resources: &'a Resources,
    /// Parts of a device's model name, compared without case; any if none.
    models: Vec<String>,
}

impl<'a> DeviceFilter<'a> {
    pub(crate) fn new(resources: &'a Resources) -> Self {
        let models = resources.gpu.models.iter().map(|model| model.to_lowercase()).collect();
        Self { resources, models }
    }

    pub(crate) fn model(&self, model: &str) -> bool {
        let model = model.to_lowercase();
        self.models.is_empty() || self.models.iter().any(|wanted| model.contains(wanted.as_str()))
    }

    pub(crate) fn versions(&self, versions: &DeviceVersions) -> bool {
        self.resources.constraints.as_ref().is_none_or(|constraints| constraints.accepts(versions))
    }

    fn memory(&self, memory: ByteSize) -> bool {
        let wanted = self.resources.gpu.memory;
        wanted.min.is_none_or(|min| memory >= min) && wanted.max.is_none_or(|max| memory <= max)
    }

    /// Whether a device will do, whoever has it.
    pub(crate) fn suits(&self, device: &Device) -> bool {
        self.model(&device.model) && self.memory(device.memory) && self.versions(&device.versions)
    }
}

/// What a host is beside its room. Whoever is kept from one is kept from all that are alike in this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostAttributes<'a> {
    /// `None`: nobody knows.
    pub(crate) arch: Option<Arch>,
    pub(crate) taints: &'a [Taint],
    pub(crate) labels: &'a BTreeMap<String, String>,
}

impl<'a> HostAttributes<'a> {
    pub(crate) fn of(node: &'a Node) -> Self {
        Self { arch: node.arch, taints: &node.taints, labels: &node.labels }
    }

    /// What keeps a worker from it, whatever room there is.
    pub(crate) fn bar(self, wanted: &Resources) -> Option<HostMismatch> {
        if let Some(constraints) = wanted.constraints.as_deref() {
            if constraints.arch.is_some_and(|arch| self.arch != Some(arch)) {
                return Some(HostMismatch::Arch);
            }
            if self.lacks(constraints).next().is_some() {
                return Some(HostMismatch::Label);
            }
        }
        self.untolerated(wanted).next().map(|_| HostMismatch::Taint)
    }

    /// The taints that keep a worker away.
    pub(crate) fn untolerated(self, wanted: &Resources) -> impl Iterator<Item = &'a Taint> {
        self.taints.iter().filter(|taint| !wanted.tolerates(taint))
    }

    /// The labels that it lacks, with the values that would do.
    pub(crate) fn lacks(
        self,
        wanted: &Constraints,
    ) -> impl Iterator<Item = (&String, &BTreeSet<String>)> {
        wanted.missing_labels(move |key| self.labels.get(key))
    }
}

/// Why a worker can't go to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostMismatch {
    /// Its processors are of another architecture, or of one that nobody knows.
    Arch,
    /// It lacks one, or has it with another value.
    Label,
    Taint,
}

/// The versions that devices must have, as `CUDA 12.4 or newer`.
pub(crate) fn versions(constraints: &Constraints) -> Vec<String> {
    let unmet = constraints.unmet(&DeviceVersions::UNKNOWN);
    unmet.map(|one| format!("{} {}", one.what, one.wanted)).collect()
}
