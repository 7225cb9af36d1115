//! Finds the trials whose preemption frees a project's GPU quota for another user of the project.

use std::collections::{BTreeMap, BTreeSet};

use super::{PreemptionPlanner, Preemptor};
use crate::accounts::GPU;
use crate::candidates::first_gang;
use crate::pass::SchedulingPass;
use crate::reserve::is_only_busy;

impl PreemptionPlanner<'_> {
    /// Returns the nodes for a demand that lacks `lacking` thousandths of its project's quota, and
    /// the trials to preempt. Returns `None` if the demand would not fit on any nodes even then.
    pub(in crate::preempt) fn clear_quota(
        &self,
        pass: &SchedulingPass<'_>,
        by: &Preemptor<'_>,
        lacking: u64,
    ) -> Option<(Vec<usize>, Vec<usize>)> {
        let victims = self.trials_that_free(pass, by, lacking)?;
        let fitting = (0..pass.view.nodes.len()).filter(|&number| {
            is_only_busy(&pass.view, number, by.shape)
                && self.would_fit(&pass.view, number, by, &victims)
        });
        Some((first_gang(&pass.view, by.shape, fitting)?, victims))
    }

    /// Returns the project's cheapest trials that hold `lacking` thousandths beyond their owners' shares.
    fn trials_that_free(
        &self,
        pass: &SchedulingPass<'_>,
        by: &Preemptor<'_>,
        lacking: u64,
    ) -> Option<Vec<usize>> {
        let size = |one: usize| self.candidates[one].gpu_thousandths;
        let ranked = self.on.values().flatten().filter_map(|&one| {
            let attempt = &self.running[one];
            attempt.trial.filter(|_| attempt.attempt.task.project == by.task.project)?;
            Some((self.ground(by, one)?, attempt.loss, one, self.candidates[one].user?))
        });
        let (mut victims, mut freed, mut surpluses) = (Vec::new(), 0, BTreeMap::new());
        for (.., one, user) in ranked.collect::<BTreeSet<_>>() {
            let held = pass.accounts.users[user].shares[GPU].held;
            let surplus = held.saturating_sub(pass.accounts.guaranteed_gpus(user));
            let surplus = surpluses.entry(user).or_insert(surplus);
            if freed < lacking && size(one) <= *surplus {
                *surplus -= size(one);
                freed += size(one);
                victims.push(one);
            }
        }
        // A large trial can make the smaller ones before it unnecessary.
        let mut excess = freed.checked_sub(lacking)?;
        victims.retain(|&one| {
            let left = excess.checked_sub(size(one));
            excess = left.unwrap_or(excess);
            left.is_none()
        });
        Some(victims)
    }
}
