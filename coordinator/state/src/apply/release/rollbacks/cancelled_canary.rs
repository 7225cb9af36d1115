//! Makes the weights of a canary that a person has cancelled wait for an approval.
//!
//! A cancellation is no rollback: it sets no pin, and other weights go out as usual. A `root` is the
//! digest of a model's weights.

use runyard_types::{Digest, ProjectName, format_utc_minute};

use super::hold::rollback_cause;
use crate::command::CancelRun;
use crate::entity::{
    Deployment, Objection, ObjectionKind, Revision, RevisionState, Run, TaskState,
};
use crate::state::State;

impl State {
    /// Keeps out the weights of the run's canaries, except those that their deployments serve already.
    pub(in crate::apply) fn keep_out_canaries(&mut self, command: &CancelRun) {
        let CancelRun { project, run, principal, reason } = command;
        if !self.version_makes_stops_hold() {
            return;
        }

        let (at, cause) = (format_utc_minute(self.clock.wall), rollback_cause(principal, reason));
        for deployment in Vec::from_iter(self.deployments_in(project).cloned()) {
            let Some(canary) = deployment.rolling_revision() else { continue };
            if canary.state != RevisionState::Canary || canary.creating_run() != Some(run) {
                continue;
            }

            let (name, serving) = (&deployment.name, deployment.serving_or_stopped_for_capacity());
            for (_, root) in canary.spec.models() {
                if serving.is_some_and(|serving| serving.has_weights(root)) {
                    continue;
                }
                let model = self.name_weights(project, canary, |it| it == root);
                let objection = Objection {
                    kind: ObjectionKind::CancelledCanary((name.clone(), canary.number)),
                    message: format!(
                        "the canary of {model} in {name} ({run}) was cancelled at {at} {cause}"
                    ),
                };
                let key = (project.clone(), root, name.clone());
                self.releases.cancelled_canaries.insert_mut(key, objection);
            }
        }
    }

    /// Returns an objection for each deployment in which a canary of the weights `root` was cancelled,
    /// and which has not served them since.
    pub fn cancelled_canary_objections(
        &self,
        project: &ProjectName,
        root: Digest,
    ) -> Vec<Objection> {
        let recorded = self.deployments_in(project).filter_map(|deployment| {
            self.releases.cancelled_canaries.get(&(project.clone(), root, deployment.name.clone()))
        });
        recorded.cloned().collect()
    }

    /// Forgets the deployment's cancelled canaries of the weights that `serving` has.
    pub(in crate::apply::release) fn forget_cancelled_canaries(
        &mut self,
        Deployment { project, name, .. }: &Deployment,
        serving: &Revision,
    ) {
        for (_, root) in serving.spec.models() {
            self.releases.cancelled_canaries.remove_mut(&(project.clone(), root, name.clone()));
        }
    }

    /// Says of each rollout that the run's cancellation has stopped whether it can go out again unasked.
    pub fn describe_cancelled_rollouts(&self, run: &Run) -> Vec<String> {
        let cancelled = self.tasks_of(run).filter(|task| task.state == TaskState::Cancelled);
        let lines = cancelled.filter_map(|task| {
            let (name, number) = self.revision_of(task)?;
            let deployment = self.deployment(&run.project, name)?;
            let stopped = deployment.revision(number)?;

            let kind = ObjectionKind::CancelledCanary((name.clone(), number));
            let kept_out = self.name_weights(&run.project, stopped, |root| {
                let objections = self.cancelled_canary_objections(&run.project, root);
                objections.iter().any(|objection| objection.kind == kind)
            });
            if !kept_out.is_empty() {
                return Some(format!(
                    "the canary in {name} (revision {number}) was stopped; the weights of {kept_out} \
                     now need an operator's approval to go out, also in a retry"
                ));
            }

            // Once a later revision exists, the advice is out of date.
            let serving = deployment.serving_revision();
            if deployment.revisions.iter().any(|it| it.number > number && !it.may_be_restart()) {
                return None;
            }
            let cause = if serving.is_some_and(|serving| serving.has_weights_of(stopped)) {
                "it has the weights that serve, so "
            } else {
                ""
            };
            Some(format!(
                "the rollout to {name} (revision {number}) was stopped; {cause}the next run can \
                 deploy it again, unless you run `runyard pin {name} --reason TEXT`"
            ))
        });
        lines.collect()
    }
}
