//! Remembers the `approval:` on the way to a deployment, so that no other path bypasses it.

use runyard_pipeline_model::Stage;
use runyard_types::DeploymentName;

use crate::apply::release::DeploymentKey;
use crate::entity::{RequiredApproval, Run};
use crate::error::CommandError;
use crate::state::State;

impl State {
    /// Returns the approvals that a release of `run`, or a moved alias, needs for a deployment. Those
    /// of unfinished runs that deploy there count too, or naming such a run's model would bypass them.
    pub(in crate::apply::release) fn required_approvals(
        &self,
        (project, name): DeploymentKey<'_>,
        run: Option<&Run>,
    ) -> Vec<RequiredApproval> {
        // A run with all stages of the same pipeline shows what its file requires now.
        let current_pipeline =
            run.filter(|run| !run.policy.is_partial).map(|run| &run.name.pipeline);
        let runs = self.releasing_runs();
        let other_runs = runs.iter().filter(|other_run| {
            other_run.project == *project && Some(&other_run.name.pipeline) != current_pipeline
        });

        let upcoming = other_runs.flat_map(|other_run| {
            let stages = other_run.deploy_stages().filter(|(_, deploy)| deploy.name == *name);
            stages.filter_map(|(stage, _)| other_run.approval_before(stage))
        });
        upcoming
            .chain(
                self.deployment(project, name).and_then(|deployment| deployment.approval.clone()),
            )
            .collect()
    }

    /// Records the approval on the way to a deploy stage. Another pipeline can raise the
    /// requirement, but not drop it.
    pub(in crate::apply::release) fn record_required_approval(
        &mut self,
        run: &Run,
        stage: &Stage,
        name: &DeploymentName,
    ) -> Result<(), CommandError> {
        let required = &mut self.deployment_mut(&run.project, name)?.approval;
        let declared = run.approval_before(stage);
        if required.as_ref().is_none_or(|required| {
            let is_owner = required.pipeline == run.name.pipeline;
            is_owner && (!run.policy.is_partial || meets_approval(run, stage, required))
                || declared.as_ref().is_some_and(|declared| declared.role > required.role)
        }) {
            *required = declared;
        }
        Ok(())
    }

    /// Records an `approval:` that a deployment's own pipeline has gained, even if `run` never deploys.
    pub(in crate::apply::release) fn record_new_approvals(&mut self, run: &Run) {
        for (stage, deploy) in run.deploy_stages() {
            let is_new = self.deployment(&run.project, &deploy.name).is_some_and(|deployment| {
                let mut deployers = deployment
                    .current_revisions()
                    .iter()
                    .rev()
                    .filter_map(|revision| revision.task.as_ref()?.run());
                let last_deployer =
                    deployers.find(|deployer| deployer.pipeline == run.name.pipeline);
                deployment.approval.is_none()
                    && last_deployer
                        .is_some_and(|last_deployer| last_deployer.number < run.name.number)
            });
            if is_new && let Ok(deployment) = self.deployment_mut(&run.project, &deploy.name) {
                deployment.approval = run.approval_before(stage);
            }
        }
    }
}

/// Returns whether a deploy stage has had the required approval, or its file has dropped it.
pub(super) fn meets_approval(run: &Run, stage: &Stage, required: &RequiredApproval) -> bool {
    run.upstream(stage).into_iter().chain([stage]).any(|stage| {
        let is_approving_stage =
            (&run.name.pipeline, &stage.name) == (&required.pipeline, &required.stage);
        is_approving_stage || stage.approval >= Some(required.role) && !run.is_turned_off(stage)
    })
}
