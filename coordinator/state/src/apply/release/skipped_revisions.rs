//! Extends a rollback to the revisions between the one that it leaves and the one that it restores.

use runyard_types::{DeploymentName, ProjectName};

use super::hold::rollback_cause;
use crate::entity::{Deployment, ModelRollback, Revision, RevisionState};
use crate::state::{ApplyContext, State};

impl State {
    /// Rolls back the revisions just before the serving one that have its sources, so that the
    /// rollback that follows lands on the last release that differs. Does nothing without one.
    pub(super) fn skip_alike_revisions(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): (&ProjectName, &DeploymentName),
        (by, reason): (&str, &str),
    ) {
        let Some(deployment) = self.deployment(project, name).cloned() else { return };
        let (Some(bad), None) = (deployment.standing(), deployment.rolling()) else { return };
        let Some((bad_model, bad_server)) = self.revision_sources(&deployment, bad) else { return };

        let earlier: Vec<&Revision> = (deployment.current().iter().rev())
            .filter(|other| other.number < bad.number && other.state.has_served())
            .collect();
        let differs = |other: &&Revision| {
            !self.has_rolled_back_model(&deployment, other)
                && other.spec.for_restart() != bad.spec.for_restart()
                && self.revision_sources(&deployment, other).is_none_or(|(model, server)| {
                    server != bad_server
                        || other.spec.model_root != bad.spec.model_root && model != bad_model
                })
        };
        let Some(position) = earlier.iter().position(differs) else { return };

        for alike in earlier.iter().take(position) {
            if !self.has_rolled_back_model(&deployment, alike) {
                let cause = rollback_cause(by, reason);
                self.record_rolled_back_weights(
                    &deployment,
                    (alike, earlier.get(position).copied()),
                    &cause,
                );
                self.mark_release_rolled_back(&deployment, alike, Some(&cause));
            }
            if alike.state == RevisionState::Warm {
                let why = format!("the rollback of revision {} skipped it", bad.number);
                self.set_revision_state(
                    ctx,
                    project,
                    name,
                    alike.number,
                    RevisionState::Retired,
                    &why,
                );
                self.stop_replicas(ctx, project, name, alike.number, &why);
            }
        }
    }

    /// Marks the releases between `good` and `bad` as rolled back, so that the next rollback does not
    /// go forward to them. The one that brought the code of `bad` gets a hold of its own, or else the
    /// next version of the data would free that code.
    pub(super) fn hold_skipped_revisions(
        &mut self,
        deployment: &Deployment,
        (bad, good): (&Revision, &Revision),
        cause: &str,
    ) {
        let project = &deployment.project;
        let skipped: Vec<&Revision> = (deployment.current().iter())
            .filter(|other| {
                (good.number..bad.number).contains(&other.number) && other.state.has_served()
            })
            .filter(|other| {
                other.release_key(project) != good.release_key(project)
                    && !deployment.is_restart(other)
            })
            .filter(|other| !self.has_rolled_back_model(deployment, other))
            .collect();

        let has_bad_code = |other: &Revision| {
            let sources = self
                .revision_sources(deployment, other)
                .zip(self.revision_sources(deployment, bad));
            sources.is_some_and(|((model, server), (bad_model, bad_server))| {
                server == bad_server && model.has_same_code(bad_model)
            })
        };
        if let Some(first) = skipped.iter().find(|other| has_bad_code(other))
            && !has_bad_code(good)
        {
            let rollback = ModelRollback::new(
                deployment.name.clone(),
                first.number,
                self.clock.wall,
                cause.to_owned(),
            );
            self.add_hold(deployment, (first, Some(good)), rollback);
        }

        for revision in skipped {
            self.mark_release_rolled_back(deployment, revision, Some(cause));
        }
    }
}
