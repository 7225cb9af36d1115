//! Checks a suggested change by making it and running the scheduling pass again.

use runyard_types::GpuShare;

use crate::pass::SchedulingPass;
use crate::suggestion::{SuggestedChange, time_limit_ms};
use crate::{Availability, ClusterSnapshot, Demand, PassOptions, PreemptionBehavior};

/// Returns whether a pass would place the demand at `index` of `queue` after `change`.
pub(crate) fn starts_after_change(
    cluster: &ClusterSnapshot,
    queue: &[Demand],
    options: &PassOptions,
    index: usize,
    change: &SuggestedChange,
) -> bool {
    let mut queue = queue.to_vec();
    let mut changed_cluster = None;
    let demand = &mut queue[index];
    match change {
        SuggestedChange::Uncordon { nodes } => {
            let cluster = changed_cluster.insert(cluster.clone());
            for (_, node) in cluster.nodes.iter_mut().filter(|(name, _)| nodes.contains(name)) {
                node.availability = Availability::Open;
            }
        }
        SuggestedChange::Timeout { to } => {
            let limit = time_limit_ms(*to);
            demand.time_limit_ms = Some(limit);
            if demand.unsaved_ms.is_none() {
                demand.max_duration_ms = Some(limit);
            }
            // 0 means that the task can be interrupted at any time, which a timeout does not change.
            if demand.expected_duration_ms > 0 {
                demand.expected_duration_ms = limit;
            }
        }
        SuggestedChange::LessCpu { to } => demand.resources.cpu = *to,
        SuggestedChange::LessMemory { to } => demand.resources.memory = *to,
        SuggestedChange::AcceptModels { models } => {
            demand.resources.gpu.models.extend(models.iter().cloned());
        }
        SuggestedChange::FewerDevices { to } => demand.resources.gpu.count = *to as u32,
        SuggestedChange::FewerNodes { to } => demand.nodes = *to as u32,
        SuggestedChange::Checkpoint => {
            (demand.on_preemption, demand.expected_duration_ms) = (PreemptionBehavior::Resumes, 0);
            let save_ms = time_limit_ms(runyard_types::CHECKPOINT_GRACE);
            demand.max_duration_ms = demand.max_duration_ms.into_iter().chain([save_ms]).min();
        }
        SuggestedChange::Share { thousandths } => {
            demand.resources.gpu.share = Some(GpuShare::Thousandths(*thousandths));
        }
        SuggestedChange::Tolerate { taints } => {
            demand
                .resources
                .constrain(|constraints| constraints.tolerations.extend(taints.iter().cloned()));
        }
        SuggestedChange::Wait { .. } | SuggestedChange::UpdateDriver { .. } => return false,
    }

    let pass = SchedulingPass::run(changed_cluster.as_ref().unwrap_or(cluster), &queue, options);
    pass.placement(&queue[index].key).is_some()
}
