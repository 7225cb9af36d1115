//! Remembers the `approval:` on the way to a deployment, so that no other path goes round it.

use runyard_pipeline::Stage;
use runyard_types::{DeploymentName, ProjectName};

use crate::entity::{RequiredApproval, Run};
use crate::error::CommandError;
use crate::state::State;

impl State {
    /// Returns the approvals that a release of `run`, or a moved alias, needs for a deployment. Those
    /// of runs on their way there count too, or naming such a run's model would go round them.
    pub(super) fn required_approvals(
        &self,
        (project, name): (&ProjectName, &DeploymentName),
        run: Option<&Run>,
    ) -> Vec<RequiredApproval> {
        // A whole run of the same pipeline shows what its file requires now.
        let own_pipeline = run.filter(|run| !run.policy.is_partial).map(|run| &run.name.pipeline);
        let runs = self.releasing_runs();
        let others = runs.iter().filter(|other| {
            other.project == *project && Some(&other.name.pipeline) != own_pipeline
        });

        let upcoming = others.flat_map(|other| {
            let stages = other.deploy_stages().filter(|(_, deploy)| deploy.name == *name);
            stages.filter_map(|(stage, _)| other.approval_before(stage))
        });
        upcoming
            .chain(
                self.deployment(project, name).and_then(|deployment| deployment.approval.clone()),
            )
            .collect()
    }

    /// Records the approval on the way to a deploy stage. Another pipeline can raise the
    /// requirement, but not drop it.
    pub(super) fn record_required_approval(
        &mut self,
        run: &Run,
        stage: &Stage,
        name: &DeploymentName,
    ) -> Result<(), CommandError> {
        let required = &mut self.deployment_mut(&run.project, name)?.approval;
        let own = run.approval_before(stage);
        if required.as_ref().is_none_or(|required| {
            let is_owner = required.pipeline == run.name.pipeline;
            is_owner && (!run.policy.is_partial || meets(run, stage, required))
                || own.as_ref().is_some_and(|own| own.role > required.role)
        }) {
            *required = own;
        }
        Ok(())
    }

    /// Records an `approval:` that a deployment's own pipeline has gained, even if `run` never deploys.
    pub(super) fn record_new_approvals(&mut self, run: &Run) {
        for (stage, deploy) in run.deploy_stages() {
            let is_new = self.deployment(&run.project, &deploy.name).is_some_and(|deployment| {
                let mut deployers = deployment
                    .current()
                    .iter()
                    .rev()
                    .filter_map(|revision| revision.task.as_ref()?.run());
                let last = deployers.find(|other| other.pipeline == run.name.pipeline);
                deployment.approval.is_none()
                    && last.is_some_and(|last| last.number < run.name.number)
            });
            if is_new && let Ok(deployment) = self.deployment_mut(&run.project, &deploy.name) {
                deployment.approval = run.approval_before(stage);
            }
        }
    }
}

/// Returns whether a deploy stage has had the required approval, or its file has dropped it.
pub(super) fn meets(run: &Run, stage: &Stage, required: &RequiredApproval) -> bool {
    run.upstream(stage).into_iter().chain([stage]).any(|stage| {
        let is_approving_stage =
            (&run.name.pipeline, &stage.name) == (&required.pipeline, &required.stage);
        is_approving_stage || stage.approval >= Some(required.role) && !run.is_turned_off(stage)
    })
}
