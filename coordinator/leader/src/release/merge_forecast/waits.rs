//! Says for whom the run of a merged pull request will wait. Of the approvals in the pull request's
//! own run, only that of a verdict carries over to it.

use runyard_pipeline::{ApproverRole, Stage, StageKind};
use runyard_state::entity::{GateDecision, GateOutcome, ReleaseOutcome, promoted_alias};

use super::{Merge, deploy_of};

impl Merge<'_> {
    /// Returns one sentence for each wait on the way through `stages`.
    pub(super) fn waits(&self, stages: &[&Stage]) -> Vec<String> {
        let mut sentences = Vec::new();
        for stage in stages.iter().flat_map(|stage| self.path_to(stage)) {
            let approvals = [
                self.approval_wait(stage),
                self.gate_wait(stage).map(|cause| (ApproverRole::Operator, cause)),
                self.deployment_wait(stage),
            ];
            let approvals = approvals.into_iter().flatten().map(|(role, cause)| {
                let article = if role == ApproverRole::Submitter { "a" } else { "an" };
                let (name, role) = (&stage.name, role.as_str());
                format!("Stage {name} will then wait for {article} {role}, because {cause}")
            });
            let pins = self.state.pins_on_stage(&self.run, stage).into_iter();
            let pins = pins
                .filter(|_| !self.changes_nothing(stage))
                .map(|pin| format!("The release will wait for an operator: {pin}"));
            for sentence in pins.chain(approvals).chain(self.rollback_wait(stage)) {
                if !sentences.contains(&sentence) {
                    sentences.push(sentence);
                }
            }
        }
        sentences
    }

    fn approval_wait(&self, stage: &Stage) -> Option<(ApproverRole, String)> {
        let role = stage.approval?;
        // Only the merged commit's run can tell whether `replicas` or a later stage makes it ask.
        let may_be_waived = deploy_of(stage).is_some() && self.changes_nothing(stage);
        let exception = if may_be_waived { ", unless the release changes nothing" } else { "" };
        Some((role, format!("it has `approval:`{exception}")))
    }

    fn gate_wait(&self, stage: &Stage) -> Option<String> {
        let StageKind::Gate(gate) = &stage.kind else { return None };
        let asks_again = |outcome: &&GateOutcome| match outcome.decision {
            GateDecision::Passed | GateDecision::Rejected => false,
            GateDecision::Approved => outcome.basis.is_none(),
            GateDecision::Waiting | GateDecision::Refused => true,
        };
        if let Some(outcome) = self.outcome(stage).filter(asks_again) {
            let cause = match outcome.objections.first() {
                None => "its verdict is inconclusive".to_owned(),
                Some(objection) => objection.message.clone(),
            };
            let would_carry = outcome.decision == GateDecision::Waiting && outcome.basis.is_some();
            return Some(if would_carry {
                format!("{cause}, unless it is approved here")
            } else {
                cause
            });
        }

        let (project, pipeline) = (&self.run.project, &self.run.name.pipeline);
        let (alias, owner) = self.state.uncompared_foreign_alias(project, pipeline, gate)?;
        // Even with the same weights, the release replaces the champion's evaluation.
        Some(format!("{alias} belongs to pipeline {owner}"))
    }

    fn deployment_wait(&self, stage: &Stage) -> Option<(ApproverRole, String)> {
        let deploy = deploy_of(stage)?;
        let deployment = self.state.deployment(&self.run.project, &deploy.name)?;
        let required = deployment.approval.as_ref().filter(|required| {
            !self.path_to(stage).iter().any(|earlier| {
                earlier.approval >= Some(required.role)
                    || (required.pipeline == self.run.name.pipeline
                        && required.stage == earlier.name)
            })
        });

        let wait = if let Some(required) = required {
            (required.role, format!("deployment {} requires that", deploy.name))
        } else {
            // A deployment's first revision takes no steps.
            self.serving_revision(deploy)?;
            let role = deploy.options.steps.iter().filter_map(|step| step.approval).max()?;
            (role, "a step of its rollout has `approval:`".to_owned())
        };
        (!self.changes_nothing(stage)).then_some(wait)
    }

    /// Names a rollback of the model's last release. Only the release policy can tell whether it
    /// holds the merged commit.
    fn rollback_wait(&self, stage: &Stage) -> Option<String> {
        let model = promoted_alias(stage).or_else(|| Some(deploy_of(stage)?.model.clone()))?;
        let root =
            self.state.gate_candidate(&self.run, stage).filter(|_| !self.changes_nothing(stage));
        if root.is_some_and(|root| self.state.are_weights_kept_out(&self.run.project, root)) {
            return Some(
                "These weights were rolled back, so they need an operator's approval".to_owned(),
            );
        }

        let mut canaries = root
            .iter()
            .flat_map(|root| self.state.cancelled_canary_objections(&self.run.project, *root));
        if canaries.next().is_some() {
            return Some(
                "A canary of these weights was cancelled, so they need an operator's approval"
                    .to_owned(),
            );
        }

        let last = (self.state.releases_of(&self.run.project, &model.name))
            .find(|it| it.outcome == ReleaseOutcome::Released || !it.rollbacks.is_empty())?;
        let mut deployments = last.rollbacks.keys().filter(|_| !self.changes_nothing(stage));
        let deployment =
            deployments.find(|it| self.state.has_source_hold(&self.run.project, it))?;
        Some(format!(
            "Deployment {deployment} was rolled back: the release will wait for an operator, unless \
             it changes a source that the rollback suspects"
        ))
    }
}
