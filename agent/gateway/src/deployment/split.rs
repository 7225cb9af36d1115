//! Derives a deployment's traffic split from its route, its readiness and its rollbacks.

use std::sync::Arc;

use super::{DeploymentState, RevisionEntry};
use crate::revision::Revision;
use crate::traffic_split::{FULL_WEIGHT, StickyHeader, TrafficSplit};

impl DeploymentState {
    pub(super) fn compute_split(&self) -> TrafficSplit {
        let fallback_number = self.fallback_revision();
        let routed = self.revisions.values().filter(|entry| !entry.is_draining);
        // The revisions that may get traffic besides the fallback revision.
        let challengers = routed.clone().filter(|entry| {
            entry.revision.number != fallback_number
                && self.is_newer_than_rollbacks(entry.revision.number)
        });
        let healthy = challengers.clone().filter(|entry| {
            entry.revision.keeps_traffic_share() && !entry.revision.readiness().failed
        });
        let weighted: Vec<(u32, Arc<Revision>)> = healthy
            .clone()
            .filter(|entry| entry.weight > 0)
            .map(|entry| (entry.weight, Arc::clone(&entry.revision)))
            .collect();

        // A currently unreachable revision is better than none. Prefer the fallback revision, then
        // the one with the highest weight.
        let is_last_resort = |entry: &RevisionEntry| {
            weighted.is_empty()
                && (entry.revision.was_ever_ready() || entry.revision.queues_while_starting())
        };
        let heaviest = challengers
            .filter(|entry| entry.weight > 0 && is_last_resort(entry))
            .max_by_key(|entry| entry.weight);
        // No request waits for a replaced revision, because its replica may never start.
        let has_successor = !weighted.is_empty() || heaviest.is_some();
        let fallback = routed
            .clone()
            .find(|entry| entry.revision.number == fallback_number)
            .filter(|entry| entry.revision.keeps_traffic_share() || is_last_resort(entry))
            .filter(|entry| !has_successor || entry.weight > 0 || entry.revision.was_ever_ready())
            .or(heaviest)
            .or_else(|| routed.clone().find(|entry| entry.revision.spec().is_awaited))
            .map(|entry| Arc::clone(&entry.revision));
        let total_weight = routed.clone().map(|entry| entry.weight).sum::<u32>().max(FULL_WEIGHT);

        let mut split = TrafficSplit::new(weighted, fallback, total_weight);
        let mut healthy = healthy.map(|entry| &entry.revision);
        split.rolling_out =
            healthy.clone().filter(|revision| revision.spec().is_rolling_out).cloned().collect();
        split.awaits_weight = fallback_number == 0
            && split.fallback.is_none()
            && !split.rolling_out.is_empty()
            && routed.clone().all(|entry| entry.weight == 0);
        split.shadow = healthy.rfind(|revision| revision.spec().mirror_permille > 0).cloned();
        if let Some(newest) = routed.clone().next_back() {
            split.sticky = StickyHeader::for_revision(&newest.revision.spec());
            split.is_grpc_only = routed.clone().all(|entry| entry.revision.spec().grpc);
        }
        split
    }
}
