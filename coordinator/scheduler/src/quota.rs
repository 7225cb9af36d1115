//! Enforces per-project GPU quotas. A demand that would exceed its project's quota waits,
//! regardless of free capacity.

use std::collections::BTreeMap;

use runyard_types::{ProjectName, TaskKey};

use crate::{ClusterSnapshot, Demand, GpuQuota, WaitReason};

/// Tracks quota usage during a pass. GPUs placed in the pass count as held.
pub(crate) struct QuotaTracker<'a>(BTreeMap<&'a ProjectName, ProjectQuotaUsage<'a>>);

struct ProjectQuotaUsage<'a> {
    quota: GpuQuota,
    /// Additional GPUs reserved for demands that have waited too long, which smaller demands would
    /// otherwise starve.
    kept: u32,
    /// The first task for which quota was reserved.
    kept_for: Option<&'a TaskKey>,
}

impl<'a> ProjectQuotaUsage<'a> {
    fn has_room(&self, kept: u32, wanted: u32) -> bool {
        self.quota.held.saturating_add(kept).saturating_add(wanted) <= self.quota.most
    }

    fn keep(&mut self, gpus: u32, task: &'a TaskKey) {
        self.kept = self.kept.saturating_add(gpus);
        self.kept_for = self.kept_for.or(Some(task));
    }
}

impl<'a> QuotaTracker<'a> {
    pub(crate) fn new(cluster: &'a ClusterSnapshot) -> Self {
        let share = |quota: &GpuQuota| ProjectQuotaUsage { quota: *quota, kept: 0, kept_for: None };
        Self(cluster.gpu_quotas.iter().map(|(project, quota)| (project, share(quota))).collect())
    }

    /// Returns whether the quota allows `demand` to be placed. Must be called in queue order.
    pub(crate) fn admits(&self, demand: &Demand) -> bool {
        let wanted = gpus_of(demand);
        let share = self.0.get(&demand.key.project).filter(|_| wanted > 0);
        share.is_none_or(|share| share.has_room(share.kept, wanted))
    }

    /// Returns whether reserving the remaining quota would help a demand that was not admitted. It
    /// helps if the quota is not already fully reserved and will suffice once everything but
    /// deployment replicas has finished.
    pub(crate) fn should_reserve_remaining_quota(&self, demand: &Demand) -> bool {
        self.0.get(&demand.key.project).is_some_and(|share| {
            let GpuQuota { served, most, .. } = share.quota;
            share.kept < most && served.saturating_add(gpus_of(demand)) <= most
        })
    }

    /// Reserves all of the project's remaining quota for `demand`.
    pub(crate) fn keep_rest(&mut self, demand: &'a Demand) {
        if let Some(share) = self.0.get_mut(&demand.key.project) {
            share.keep(share.quota.most, &demand.key);
        }
    }

    /// Reserves the share of the quota that `demand` needs, to go with its node reservation.
    pub(crate) fn keep(&mut self, demand: &'a Demand) {
        let wanted = gpus_of(demand);
        if let Some(share) = self.0.get_mut(&demand.key.project).filter(|_| wanted > 0) {
            share.keep(wanted, &demand.key);
        }
    }

    pub(crate) fn take(&mut self, demand: &Demand) {
        if let Some(share) = self.0.get_mut(&demand.key.project) {
            share.quota.held = share.quota.held.saturating_add(gpus_of(demand));
        }
    }

    /// Returns whether an admitted demand still fits its project's quota, given the GPUs taken
    /// since it was admitted.
    pub(crate) fn has_room(&self, demand: &Demand) -> bool {
        let wanted = gpus_of(demand);
        let share = self.0.get(&demand.key.project).filter(|_| wanted > 0);
        share.is_none_or(|share| share.has_room(0, wanted))
    }

    /// Returns the wait reason for a demand that was not admitted.
    pub(crate) fn reason(&self, demand: &Demand) -> Option<WaitReason> {
        let (wanted, share) = (gpus_of(demand), self.0.get(&demand.key.project)?);
        let GpuQuota { held, most, .. } = share.quota;
        Some(match share.kept_for.filter(|_| share.has_room(0, wanted)) {
            Some(task) => WaitReason::QuotaKept { task: task.to_string() },
            None => WaitReason::Quota { wanted, held, most },
        })
    }
}

/// Returns the number of GPUs that the whole gang needs.
fn gpus_of(demand: &Demand) -> u32 {
    demand.resources.gpu.count.saturating_mul(demand.nodes.max(1))
}
