//! Finds the trials whose preemption frees a project's GPU quota for another user of the project.

use std::collections::{BTreeMap, BTreeSet};

use super::{PreemptionPlanner, Preemptor};
use crate::accounts::GPU;
use crate::candidates::first_gang;
use crate::pass::SchedulingPass;
use crate::reserve::fits_when_idle;

impl PreemptionPlanner<'_> {
    /// Returns the nodes for a demand that lacks `lacking` thousandths of its project's quota, and
    /// the trials to preempt. Returns `None` if the demand would not fit on any nodes even then.
    pub(in crate::preempt) fn plan_for_quota(
        &self,
        pass: &SchedulingPass<'_>,
        preemptor: &Preemptor<'_>,
        lacking: u64,
    ) -> Option<(Vec<usize>, Vec<usize>)> {
        let victims = self.trials_that_free(pass, preemptor, lacking)?;
        let fitting = (0..pass.view.nodes.len()).filter(|&node_index| {
            fits_when_idle(&pass.view, node_index, preemptor.class)
                && self.would_fit(&pass.view, node_index, preemptor, &victims)
        });
        Some((first_gang(&pass.view, preemptor.class, fitting)?, victims))
    }

    /// Returns the project's cheapest trials that hold `lacking` thousandths beyond their owners'
    /// shares.
    fn trials_that_free(
        &self,
        pass: &SchedulingPass<'_>,
        preemptor: &Preemptor<'_>,
        lacking: u64,
    ) -> Option<Vec<usize>> {
        let size = |trial: usize| self.candidates[trial].gpu_thousandths;
        // Sorts by the reason for preempting a trial, then by the work that it would lose.
        let ranked = self.by_node.values().flatten().filter_map(|&trial| {
            let attempt = &self.running[trial];
            let is_trial = attempt.trial_behavior.is_some();
            if !is_trial || attempt.attempt.task.project != preemptor.task.project {
                return None;
            }
            Some((
                self.victim_reason(preemptor, trial)?,
                attempt.lost_work,
                trial,
                self.candidates[trial].user?,
            ))
        });

        let mut victims = Vec::new();
        let mut freed = 0;
        let mut surpluses = BTreeMap::new();
        for (.., trial, user) in ranked.collect::<BTreeSet<_>>() {
            let held = pass.accounts.users[user].shares[GPU].held;
            let surplus = held.saturating_sub(pass.accounts.guaranteed_gpus(user));
            let surplus = surpluses.entry(user).or_insert(surplus);
            if freed < lacking && size(trial) <= *surplus {
                *surplus -= size(trial);
                freed += size(trial);
                victims.push(trial);
            }
        }

        // A large trial can make the smaller ones before it unnecessary.
        let mut excess = freed.checked_sub(lacking)?;
        victims.retain(|&trial| {
            let excess_without_trial = excess.checked_sub(size(trial));
            excess = excess_without_trial.unwrap_or(excess);
            excess_without_trial.is_none()
        });
        Some(victims)
    }
}
