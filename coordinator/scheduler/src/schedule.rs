//! The scheduler's entry point: runs a pass, and lists the waiting demands with their reasons.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::count_reasons::count_reasons;
use crate::pass::SchedulingPass;
use crate::{ClusterSnapshot, Demand, PassOptions, ReasonCount, SchedulingPlan, WaitingDemand};

/// Places the demands that fit, by priority class and fair share, and reports why the others wait.
///
/// A demand that does not fit is skipped; the first such demand reserves what it needs. Equivalent
/// demands are evaluated once, so the cost is classes × nodes, not demands × nodes.
pub fn schedule(
    cluster: &ClusterSnapshot,
    queue: &[Demand],
    options: &PassOptions,
) -> SchedulingPlan {
    let pass = SchedulingPass::run(cluster, queue, options);
    let waiting = list_waiting(&pass, options);
    pass.into_plan(waiting)
}

fn list_waiting(pass: &SchedulingPass<'_>, options: &PassOptions) -> Vec<WaitingDemand> {
    // Demands of the same class behind the same reservations share their wait reasons. Demands
    // over a quota share them only within their project.
    let mut cached_reasons = BTreeMap::<_, Arc<[ReasonCount]>>::new();
    let no_reasons: Arc<[ReasonCount]> = Arc::new([]);

    let listed = pass.waiting.iter().take(options.listed_waiting_max);
    let waiting = listed.enumerate().map(|(index, &unplaced)| {
        let demand = &pass.queue[unplaced.demand];
        let project_over_quota = unplaced.is_over_quota.then_some(&demand.key.project);
        let reasons = if options.computes_wait_reasons {
            cached_reasons
                .entry((unplaced.class, unplaced.holds_ahead, project_over_quota))
                .or_insert_with(|| count_reasons(pass, unplaced).into())
        } else {
            &no_reasons
        };
        WaitingDemand {
            task: demand.key.clone(),
            position: index + 1,
            reasons: Arc::clone(reasons),
        }
    });
    waiting.collect()
}
