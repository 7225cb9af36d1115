//! Reconstructs what earlier state versions did not record.

use runyard_pipeline_model::{ModelAt, ModelRef};
use runyard_types::FrozenText;
use runyard_types::{ProjectName, RunName, TimestampMs};

use crate::apply::release::rollbacks::last_served_before;
use crate::entity::{ReleaseOutcome, RevisionState};
use crate::state::State;

impl State {
    /// Reconstructs the rollbacks that happened before state version 4 from the revisions.
    pub(in crate::apply) fn record_earlier_rollbacks(&mut self) {
        for deployment in self.deployments.clone().values() {
            let deployment_key = (&deployment.project, &deployment.name);
            for revision in &deployment.revisions {
                let root = revision.spec.model_root;
                let number = revision.number;
                let is_rolling_back = deployment.rolling_back_from == Some(number);
                // A rollout that had stopped the serving revision ends as failed when a user rolls
                // it back.
                let was_rolled_back = is_rolling_back
                    || revision.state == RevisionState::RolledBack
                    || revision.state == RevisionState::Failed
                        && FrozenText::RolledBackByUser.is_in(&revision.reason);
                let is_new_model = || {
                    last_served_before(deployment, revision)
                        .is_none_or(|previous| previous.spec.model_root != root)
                };

                if !was_rolled_back {
                    if revision.state.has_served() {
                        let has_served = true;
                        self.set_served_since_rollback(deployment_key, root, has_served);
                    }
                } else if !deployment.serves(root)
                    && (self.is_marked_rolled_back(deployment, revision) || is_new_model())
                {
                    let age = self.clock.elapsed.0.saturating_sub(revision.state_since.0);
                    let at = TimestampMs(self.clock.wall.0.saturating_sub(age));
                    let cause = match revision.reason.as_str() {
                        reason
                            if reason.is_empty() || reason == FrozenText::RolledBack.as_str() =>
                        {
                            "(see `runyard events`)".to_owned()
                        }
                        reason => format!("({reason})"),
                    };
                    self.add_rollback(deployment_key, root, number, at, &cause);
                }
            }
        }
    }

    /// Returns the run that last released the weights of `model`, if that is an alias whose release
    /// predates state version 6. Nothing keeps that run.
    pub fn unrecorded_releasing_run(
        &self,
        project: &ProjectName,
        model: &ModelRef,
    ) -> Option<RunName> {
        let ModelAt::Alias(alias) = &model.at else { return None };
        let key = (project, &model.name, alias);
        let targets = self.alias_targets(key);
        let target = targets.current().filter(|_| self.alias_evaluation(key).is_none())?;

        // The alias did not follow a rollback between releases of the same weights.
        let deployed = self.releases_of(project, &model.name).find(|release| {
            release.model == *model
                && release.version == Some(target.version)
                && release.gate.is_some()
                && !release.deployments.is_empty()
                && release.outcome == ReleaseOutcome::Released
                && release.rollbacks.is_empty()
        });
        deployed
            .and_then(|release| release.run.clone())
            .or_else(|| Some(target.origin.as_ref()?.run.clone()))
    }
}
