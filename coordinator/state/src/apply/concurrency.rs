//! Concurrency groups: a new run queues behind the unfinished runs of its groups, replaces them, or
//! is skipped.

use runyard_pipeline_model::IfRunning;
use runyard_types::{ProjectName, RunName};

use crate::command::CancelRun;
use crate::entity::{Run, RunPolicy};
use crate::error::CommandError;
use crate::state::{ApplyContext, State};

impl State {
    /// Returns the unfinished runs of those groups of `policy` that have the rule `if_running`.
    ///
    /// A run that may promote and one that may not only ever queue behind each other. Otherwise a
    /// branch could cancel or skip a release by naming its group. A run at a ref or a repeat stands for
    /// no commit's run, so it is not replaced by one and does not make one needless.
    fn competing_runs(
        &self,
        project: &ProjectName,
        policy: &RunPolicy,
        if_running: IfRunning,
    ) -> Vec<RunName> {
        let groups = policy.groups.iter().filter(|group| group.if_running == if_running);
        let members = groups.filter_map(|group| {
            self.ci.concurrency_groups.get(&(project.clone(), group.name.clone()))
        });
        let runs = members.flatten().filter_map(|name| self.run(project, name));
        runs.filter(|run| run.policy.no_promote.is_some() == policy.no_promote.is_some())
            .filter(|run| run.cancelled.is_none() && run.policy.manual.is_none())
            .map(|run| run.name.clone())
            .collect()
    }

    /// Refuses a run with `if-running: skip` whose group has an unfinished run.
    pub(super) fn check_concurrency_skip(
        &self,
        project: &ProjectName,
        policy: &RunPolicy,
    ) -> Result<(), CommandError> {
        match self.competing_runs(project, policy, IfRunning::Skip).first() {
            None => Ok(()),
            Some(running) => Err(CommandError::conflict(format!(
                "skipped: {running} of the same concurrency group has not finished, and the file has \
                 `if-running: skip`"
            ))),
        }
    }

    /// Cancels the runs that `run` replaces. It still waits until they have stopped.
    pub(super) fn cancel_replaced_runs(&mut self, ctx: &mut ApplyContext, run: &Run) {
        for replaced in self.competing_runs(&run.project, &run.policy, IfRunning::Replace) {
            let cancel = CancelRun {
                project: run.project.clone(),
                run: replaced,
                reason: format!("replaced by {}", run.name),
                principal: run.principal.clone(),
            };
            // It fails only for a run that an earlier iteration has ended.
            let _ = self.cancel_run(ctx, &cancel);
        }
    }

    /// Puts a new or retried run at the end of its groups. All groups are in the same order, so
    /// runs never wait for each other in a cycle.
    pub(super) fn join_concurrency_groups(&mut self, run: &Run) {
        for group in &run.policy.groups {
            let key = (run.project.clone(), group.name.clone());
            let members = self.ci.concurrency_groups.get(&key).cloned().unwrap_or_default();
            self.ci.concurrency_groups.insert_mut(key, members.push_back(run.name.clone()));
        }
    }

    /// Removes a finished run from its groups.
    pub(super) fn leave_concurrency_groups(&mut self, project: &ProjectName, name: &RunName) {
        let Some(run) = self.run(project, name).cloned() else { return };
        for group in &run.policy.groups {
            let key = (project.clone(), group.name.clone());
            let members = self.ci.concurrency_groups.get(&key).into_iter().flatten();
            let remaining: rpds::VectorSync<RunName> =
                members.filter(|member| *member != name).cloned().collect();
            match remaining.first().cloned() {
                None => drop(self.ci.concurrency_groups.remove_mut(&key)),
                Some(next) => {
                    self.ci.concurrency_groups.insert_mut(key, remaining);
                    // A run that has waited resolves its `model://` inputs when its turn comes.
                    self.pin_models(project, &next);
                }
            }
        }
    }
}

/// Checks that the groups hold exactly the unfinished runs that belong to them.
pub(crate) fn check_concurrency_groups(state: &State, mut violation: impl FnMut(String)) {
    let mut expected = 0;
    for run in state.runs.values().filter(|run| !run.state.is_final()) {
        for group in &run.policy.groups {
            expected += 1;
            let members =
                state.ci.concurrency_groups.get(&(run.project.clone(), group.name.clone()));
            if !members.into_iter().flatten().any(|member| *member == run.name) {
                violation(format!("{} is missing from its group {:?}", run.name, group.name));
            }
        }
    }

    let actual: usize = state.ci.concurrency_groups.values().map(|members| members.len()).sum();
    if actual != expected {
        violation(format!("concurrency groups have {actual} members, but must have {expected}"));
    }
}
