//! Enforces per-project GPU quotas. A demand that would exceed its project's quota waits,
//! regardless of free capacity.

use std::collections::BTreeMap;

use runyard_types::{ByteSize, GpuShare, ProjectName, TaskKey, WHOLE_GPU};

use crate::constraints::DeviceFilter;
use crate::{ClusterSnapshot, Demand, Device, GpuQuota, WaitReason};

/// The device memory that [`Demand::gpu_thousandths`] assumes if the request gives no minimum.
const ASSUMED_DEVICE_MEMORY: ByteSize = ByteSize(40_000_000_000);

/// Tracks quota usage during a pass. GPUs placed in the pass count as held.
pub(crate) struct QuotaTracker<'a> {
    projects: BTreeMap<&'a ProjectName, ProjectQuotaUsage<'a>>,
    /// One device of each kind, least memory first. Empty if there are no quotas.
    devices: Vec<&'a Device>,
}

struct ProjectQuotaUsage<'a> {
    quota: GpuQuota,
    /// Additional thousandths reserved for waiting demands, which smaller demands would
    /// otherwise starve.
    kept: u64,
    /// The first task for which quota was reserved.
    kept_for: Option<&'a TaskKey>,
}

impl<'a> ProjectQuotaUsage<'a> {
    fn has_room(&self, kept: u64, wanted: u64) -> bool {
        self.quota.held.saturating_add(kept).saturating_add(wanted) <= self.quota.most
    }

    fn keep(&mut self, thousandths: u64, task: &'a TaskKey) {
        self.kept = self.kept.saturating_add(thousandths);
        self.kept_for = self.kept_for.or(Some(task));
    }
}

impl<'a> QuotaTracker<'a> {
    pub(crate) fn new(cluster: &'a ClusterSnapshot) -> Self {
        let share = |quota: &GpuQuota| ProjectQuotaUsage { quota: *quota, kept: 0, kept_for: None };
        let projects: BTreeMap<_, _> =
            cluster.gpu_quotas.iter().map(|(project, quota)| (project, share(quota))).collect();
        let mut kinds = BTreeMap::new();
        if !projects.is_empty() {
            for one in cluster.nodes.values().flat_map(|node| &node.devices) {
                kinds.insert((one.memory, &one.model, &one.versions, one.is_mig_instance()), one);
            }
        }
        Self { projects, devices: kinds.into_values().collect() }
    }

    /// Returns the thousandths that the whole gang may take. A share of memory counts as on the
    /// smallest suitable device, so that no choice of device exceeds the quota.
    fn gpus_of(&self, demand: &Demand) -> u64 {
        if !matches!(demand.resources.gpu.share, Some(GpuShare::Memory(_))) {
            return demand.gpu_thousandths();
        }
        let wanted = DeviceFilter::new(&demand.resources);
        let smallest = self.devices.iter().find(|device| wanted.suits(device));
        smallest.map_or(demand.gpu_thousandths(), |device| demand.gpu_thousandths_on(device.memory))
    }

    /// Returns whether the quota allows `demand` to be placed. Must be called in queue order.
    pub(crate) fn admits(&self, demand: &Demand) -> bool {
        if self.projects.is_empty() {
            return true;
        }
        let wanted = self.gpus_of(demand);
        let share = self.projects.get(&demand.key.project).filter(|_| wanted > 0);
        share.is_none_or(|share| share.has_room(share.kept, wanted))
    }

    /// Returns whether reserving the remaining quota would help a demand that was not admitted. It
    /// helps if the quota is not already fully reserved and will suffice once everything but
    /// deployment replicas has finished.
    pub(crate) fn should_reserve_remaining_quota(&self, demand: &Demand) -> bool {
        self.projects.get(&demand.key.project).is_some_and(|share| {
            let GpuQuota { served, most, .. } = share.quota;
            share.kept < most && served.saturating_add(self.gpus_of(demand)) <= most
        })
    }

    /// Reserves all of the project's remaining quota for `demand`.
    pub(crate) fn keep_rest(&mut self, demand: &'a Demand) {
        if let Some(share) = self.projects.get_mut(&demand.key.project) {
            share.keep(share.quota.most, &demand.key);
        }
    }

    /// Reserves the share of the quota that `demand` needs, to go with its node reservation.
    pub(crate) fn keep(&mut self, demand: &'a Demand) {
        let wanted = self.gpus_of(demand);
        if let Some(share) = self.projects.get_mut(&demand.key.project).filter(|_| wanted > 0) {
            share.keep(wanted, &demand.key);
        }
    }

    pub(crate) fn take(&mut self, demand: &Demand) {
        let wanted = self.gpus_of(demand);
        if let Some(share) = self.projects.get_mut(&demand.key.project) {
            share.quota.held = share.quota.held.saturating_add(wanted);
        }
    }

    /// Returns whether an admitted demand still fits its project's quota, given the GPUs taken
    /// since it was admitted.
    pub(crate) fn has_room(&self, demand: &Demand) -> bool {
        let wanted = self.gpus_of(demand);
        let share = self.projects.get(&demand.key.project).filter(|_| wanted > 0);
        share.is_none_or(|share| share.has_room(0, wanted))
    }

    /// Returns how many thousandths of its project's quota a demand lacks, if it is the first that
    /// waits for them.
    pub(crate) fn lacking_for_first(&self, demand: &Demand) -> Option<u64> {
        let share = self.projects.get(&demand.key.project)?;
        let needed = share.quota.held.saturating_add(self.gpus_of(demand));
        needed.checked_sub(share.quota.most).filter(|_| share.kept_for == Some(&demand.key))
    }

    /// Returns the wait reason for a demand that was not admitted.
    pub(crate) fn reason(&self, demand: &Demand) -> Option<WaitReason> {
        let (wanted, share) = (self.gpus_of(demand), self.projects.get(&demand.key.project)?);
        let GpuQuota { held, most, .. } = share.quota;
        Some(match share.kept_for.filter(|_| share.has_room(0, wanted)) {
            Some(task) => WaitReason::QuotaKept { task: task.to_string() },
            None => WaitReason::Quota { wanted, held, most },
        })
    }
}

impl Demand {
    /// Returns the GPUs that the whole gang takes, in thousandths. For a share of memory this is an
    /// estimate, because the fraction depends on the device.
    pub fn gpu_thousandths(&self) -> u64 {
        self.gpu_thousandths_on(self.resources.gpu.memory.min.unwrap_or(ASSUMED_DEVICE_MEMORY))
    }

    fn gpu_thousandths_on(&self, device_memory: ByteSize) -> u64 {
        let gpu = &self.resources.gpu;
        // A fork's run takes the whole device.
        let each = if self.fork { WHOLE_GPU } else { gpu.thousandths_of(device_memory) };
        let per_node = u64::from(each.min(WHOLE_GPU)) * u64::from(gpu.count);
        per_node.saturating_mul(u64::from(self.nodes.max(1)))
    }
}
