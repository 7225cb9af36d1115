//! Enforces per-project GPU quotas. A demand that would exceed its project's quota waits,
//! regardless of free capacity.
//!
//! A *demand* is a task that waits for placement. Amounts are in thousandths of a GPU.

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
    reserved: u64,
    /// The first task for which quota was reserved.
    reserved_for: Option<&'a TaskKey>,
}

impl<'a> ProjectQuotaUsage<'a> {
    fn has_capacity(&self, reserved: u64, requested: u64) -> bool {
        self.quota.held.saturating_add(reserved).saturating_add(requested) <= self.quota.limit
    }

    fn reserve(&mut self, thousandths: u64, task: &'a TaskKey) {
        self.reserved = self.reserved.saturating_add(thousandths);
        self.reserved_for = self.reserved_for.or(Some(task));
    }
}

impl<'a> QuotaTracker<'a> {
    pub(crate) fn new(cluster: &'a ClusterSnapshot) -> Self {
        let usage =
            |quota: &GpuQuota| ProjectQuotaUsage { quota: *quota, reserved: 0, reserved_for: None };
        let projects: BTreeMap<_, _> =
            cluster.gpu_quotas.iter().map(|(project, quota)| (project, usage(quota))).collect();

        let mut kinds = BTreeMap::new();
        if !projects.is_empty() {
            for device in cluster.nodes.values().flat_map(|node| &node.devices) {
                kinds.insert(
                    (device.memory, &device.model, &device.versions, device.is_mig_instance()),
                    device,
                );
            }
        }
        Self { projects, devices: kinds.into_values().collect() }
    }

    /// Returns the thousandths that the whole gang may take. A share of memory counts as on the
    /// smallest suitable device, so that no choice of device exceeds the quota.
    fn requested_thousandths(&self, demand: &Demand) -> u64 {
        if !matches!(demand.resources.gpu.share, Some(GpuShare::Memory(_))) {
            return demand.gpu_thousandths();
        }

        let filter = DeviceFilter::new(&demand.resources);
        let smallest = self.devices.iter().find(|device| filter.suits(device));
        smallest.map_or(demand.gpu_thousandths(), |device| demand.gpu_thousandths_on(device.memory))
    }

    /// Returns whether the quota allows `demand` to be placed. Must be called in queue order.
    pub(crate) fn admits(&self, demand: &Demand) -> bool {
        if self.projects.is_empty() {
            return true;
        }

        let requested = self.requested_thousandths(demand);
        let usage = self.projects.get(&demand.key.project);
        requested == 0 || usage.is_none_or(|usage| usage.has_capacity(usage.reserved, requested))
    }

    /// Returns whether reserving the remaining quota would help a demand that was not admitted. It
    /// helps if the quota is not already fully reserved and will suffice once everything but
    /// deployment replicas has finished.
    pub(crate) fn should_reserve_remaining_quota(&self, demand: &Demand) -> bool {
        self.projects.get(&demand.key.project).is_some_and(|usage| {
            let GpuQuota { held_by_replicas, limit, .. } = usage.quota;
            usage.reserved < limit
                && held_by_replicas.saturating_add(self.requested_thousandths(demand)) <= limit
        })
    }

    /// Reserves all of the project's remaining quota for `demand`.
    pub(crate) fn reserve_remaining(&mut self, demand: &'a Demand) {
        if let Some(usage) = self.projects.get_mut(&demand.key.project) {
            usage.reserve(usage.quota.limit, &demand.key);
        }
    }

    /// Reserves the share of the quota that `demand` needs, to go with its node reservation.
    pub(crate) fn reserve(&mut self, demand: &'a Demand) {
        let requested = self.requested_thousandths(demand);
        if requested > 0
            && let Some(usage) = self.projects.get_mut(&demand.key.project)
        {
            usage.reserve(requested, &demand.key);
        }
    }

    pub(crate) fn charge(&mut self, demand: &Demand) {
        let requested = self.requested_thousandths(demand);
        if let Some(usage) = self.projects.get_mut(&demand.key.project) {
            usage.quota.held = usage.quota.held.saturating_add(requested);
        }
    }

    /// Returns whether an admitted demand still fits its project's quota, given the GPUs taken
    /// since it was admitted.
    pub(crate) fn has_capacity(&self, demand: &Demand) -> bool {
        let requested = self.requested_thousandths(demand);
        let usage = self.projects.get(&demand.key.project);
        requested == 0 || usage.is_none_or(|usage| usage.has_capacity(0, requested))
    }

    /// Returns how many thousandths of its project's quota a demand lacks, if it is the first that
    /// waits for them.
    pub(crate) fn shortfall_if_first_waiting(&self, demand: &Demand) -> Option<u64> {
        let usage = self.projects.get(&demand.key.project)?;
        if usage.reserved_for != Some(&demand.key) {
            return None;
        }

        let needed = usage.quota.held.saturating_add(self.requested_thousandths(demand));
        needed.checked_sub(usage.quota.limit)
    }

    /// Returns the wait reason for a demand that was not admitted.
    pub(crate) fn reason(&self, demand: &Demand) -> Option<WaitReason> {
        let usage = self.projects.get(&demand.key.project)?;
        let requested = self.requested_thousandths(demand);
        let GpuQuota { held, limit, .. } = usage.quota;
        Some(match usage.reserved_for {
            Some(task) if usage.has_capacity(0, requested) => {
                WaitReason::QuotaReserved { task: task.to_string() }
            }
            _ => WaitReason::Quota { requested, held, limit },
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
        let per_device = if self.is_fork { WHOLE_GPU } else { gpu.thousandths_of(device_memory) };
        let per_node = u64::from(per_device.min(WHOLE_GPU)) * u64::from(gpu.count);
        per_node.saturating_mul(u64::from(self.nodes.max(1)))
    }
}
