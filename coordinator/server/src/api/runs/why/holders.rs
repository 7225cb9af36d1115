//! Sums, by run, who holds the resources that a queued task waits for.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use runyard_proto::v1::{ResourceHolder, WhyResponse};
use runyard_scheduler::ContendedNode;
use runyard_state::State;
use runyard_state::entity::{Grants, Liveness};
use runyard_types::{Parent, ProjectName, TaskKey};

/// Maximum number of runs listed.
const HOLDERS_MAX: usize = 8;

/// The resources held, by project and run. The key `None` stands for all projects that the caller
/// may not read.
pub(super) struct HolderTotals<'a> {
    state: &'a State,
    grants: &'a Grants,
    by_run: BTreeMap<Option<(ProjectName, String)>, ResourceHolder>,
}

impl<'a> HolderTotals<'a> {
    pub(super) fn new(state: &'a State, grants: &'a Grants) -> Self {
        Self { state, grants, by_run: BTreeMap::new() }
    }

    /// Adds the holders of what the task lacks on a node.
    pub(super) fn add_node_holders(&mut self, contended: &ContendedNode) {
        let state = self.state;
        let Some(node) = state.nodes.get(&contended.name) else { return };

        for (worker, thousandths) in
            contended.devices.iter().flat_map(|uuid| node.used.holders(uuid))
        {
            self.holder(&worker.attempt.task).gpu_thousandths += u64::from(thousandths);
        }

        for worker in &node.workers {
            let holding_attempt =
                state.attempt(&worker.attempt).filter(|(_, attempt)| attempt.has_allocation());
            let Some((task, _)) = holding_attempt else { continue };
            if contended.lacks_cpu && task.resources.cpu.get() > 0 {
                self.holder(&task.key).cpu_milli += task.resources.cpu.get();
            }
            if contended.lacks_memory && task.resources.memory.get() > 0 {
                self.holder(&task.key).memory_bytes += task.resources.memory.get();
            }
        }

        if let Some(task) = &contended.reserved_for {
            self.holder(task).has_reservation = true;
        }
    }

    /// Adds the holders of the GPUs that count against the project's quota.
    pub(super) fn add_quota_holders(&mut self, project: &ProjectName) {
        let state = self.state;
        for node in state.nodes.values().filter(|node| node.liveness != Liveness::Lost) {
            for (worker, thousandths) in node.used.gpu_holdings() {
                if worker.attempt.task.project == *project && !node.wedged.contains_key(worker) {
                    self.holder(&worker.attempt.task).gpu_thousandths += u64::from(thousandths);
                }
            }
        }
    }

    /// Puts the largest holders into `response`.
    pub(super) fn write_largest_to(self, response: &mut WhyResponse) {
        let mut holders: Vec<ResourceHolder> = self.by_run.into_values().collect();
        holders.sort_by_key(|holder| {
            Reverse((
                holder.has_reservation,
                holder.gpu_thousandths,
                holder.cpu_milli,
                holder.memory_bytes,
            ))
        });

        response.holders_omitted = holders.len().saturating_sub(HOLDERS_MAX) as u32;
        holders.truncate(HOLDERS_MAX);
        response.holders = holders;
    }

    fn holder(&mut self, task: &TaskKey) -> &mut ResourceHolder {
        if self.grants.role_in(Some(&task.project)).is_none() {
            let hidden = || ResourceHolder { hidden: true, ..ResourceHolder::default() };
            return self.by_run.entry(None).or_insert_with(hidden);
        }

        let run = match &task.parent {
            Parent::Stage { run, .. } => run.to_string(),
            Parent::Revision { deployment, revision } => format!("{deployment}@{revision}"),
        };
        let state = self.state;
        self.by_run.entry(Some((task.project.clone(), run.clone()))).or_insert_with(|| {
            let (project, user) = state.usage_account(task);
            ResourceHolder { project: project.to_string(), user, run, ..ResourceHolder::default() }
        })
    }
}
