//! GPUs by project: what would take more than its quota gives waits, whatever room there is.

use std::collections::BTreeMap;

use runyard_types::{ProjectName, TaskKey};

use crate::{ClusterSnapshot, Demand, GpuQuota, WaitReason};

/// The quotas as a pass goes on: what it places counts as held.
pub(crate) struct QuotaTracker<'a>(BTreeMap<&'a ProjectName, ProjectQuotaUsage<'a>>);

struct ProjectQuotaUsage<'a> {
    quota: GpuQuota,
    /// So many more are kept for those who have waited too long: what is smaller would starve them.
    kept: u32,
    /// The first of those.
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

    /// Whether a demand may be placed; to be asked in the order of the queue.
    pub(crate) fn admits(&self, demand: &Demand) -> bool {
        let wanted = gpus_of(demand);
        let share = self.0.get(&demand.key.project).filter(|_| wanted > 0);
        share.is_none_or(|share| share.has_room(share.kept, wanted))
    }

    /// Whether all that is left is of use to a demand that was not admitted: it is not kept yet, and is enough when what
    /// ends by itself has ended.
    pub(crate) fn may_keep_rest(&self, demand: &Demand) -> bool {
        self.0.get(&demand.key.project).is_some_and(|share| {
            let GpuQuota { served, most, .. } = share.quota;
            share.kept < most && served.saturating_add(gpus_of(demand)) <= most
        })
    }

    /// All that is left is kept for a demand.
    pub(crate) fn keep_rest(&mut self, demand: &'a Demand) {
        if let Some(share) = self.0.get_mut(&demand.key.project) {
            share.keep(share.quota.most, &demand.key);
        }
    }

    /// Nodes are kept for a demand, and so is its part of the quota.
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

    /// Whether its project could have what an admitted demand wants, after what was taken since.
    pub(crate) fn has_room(&self, demand: &Demand) -> bool {
        let wanted = gpus_of(demand);
        let share = self.0.get(&demand.key.project).filter(|_| wanted > 0);
        share.is_none_or(|share| share.has_room(0, wanted))
    }

    /// Why a demand waits that was not admitted.
    pub(crate) fn reason(&self, demand: &Demand) -> Option<WaitReason> {
        let (wanted, share) = (gpus_of(demand), self.0.get(&demand.key.project)?);
        let GpuQuota { held, most, .. } = share.quota;
        Some(match share.kept_for.filter(|_| share.has_room(0, wanted)) {
            Some(task) => WaitReason::QuotaKept { task: task.to_string() },
            None => WaitReason::Quota { wanted, held, most },
        })
    }
}

/// Of the whole gang.
fn gpus_of(demand: &Demand) -> u32 {
    demand.resources.gpu.count.saturating_mul(demand.nodes.max(1))
}
