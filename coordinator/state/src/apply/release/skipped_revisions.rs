//! Extends a rollback to the revisions between the one that it leaves and the one that it restores.
//!
//! `bad` is the revision that it leaves, and `good` the one that it restores.

use super::DeploymentKey;
use super::hold::rollback_cause;
use crate::entity::{Deployment, ModelRollback, Revision, RevisionState};
use crate::state::{ApplyContext, State};

impl State {
    /// Rolls back the revisions just before the serving one that have its sources, so that the
    /// rollback that follows lands on the last release that differs. Does nothing without one.
    pub(super) fn skip_revisions_with_same_sources(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        by: &str,
        reason: &str,
    ) {
        let Some(deployment) = self.deployment(project, name).cloned() else { return };
        let (Some(bad), None) =
            (deployment.serving_or_stopped_for_capacity(), deployment.rolling_revision())
        else {
            return;
        };
        let Some((bad_model, bad_server)) = self.revision_sources(&deployment, bad) else { return };

        let earlier: Vec<&Revision> = (deployment.current_revisions().iter().rev())
            .filter(|revision| revision.number < bad.number && revision.state.has_served())
            .collect();
        let differs = |revision: &&Revision| {
            !self.is_unfit_for_rollback(&deployment, revision)
                && revision.spec.for_restart() != bad.spec.for_restart()
                && self.revision_sources(&deployment, revision).is_none_or(|(model, server)| {
                    server != bad_server
                        || revision.spec.model_root != bad.spec.model_root && model != bad_model
                })
        };
        let Some(position) = earlier.iter().position(differs) else { return };

        for skipped in earlier.iter().take(position) {
            if !self.is_unfit_for_rollback(&deployment, skipped) {
                let cause = rollback_cause(by, reason);
                // Keeps the revision's model out, unless it changed only the server.
                self.record_rolled_back_weights(
                    &deployment,
                    skipped,
                    earlier.get(position).copied(),
                    &cause,
                );
                self.mark_release_rolled_back(&deployment, skipped, Some(&cause));
            }
            if skipped.state == RevisionState::Warm {
                let retire_reason = format!("the rollback of revision {} skipped it", bad.number);
                self.set_revision_state(
                    ctx,
                    project,
                    name,
                    skipped.number,
                    RevisionState::Retired,
                    &retire_reason,
                );
                self.stop_replicas(ctx, project, name, skipped.number, &retire_reason);
            }
        }
    }

    /// Marks the releases between `good` and `bad` as rolled back, so that the next rollback does not
    /// go forward to them. The one that brought the code of `bad` gets a rollback hold of its own, or
    /// else that code would count as changed, and be allowed again, with the next version of the data.
    pub(super) fn hold_skipped_revisions(
        &mut self,
        deployment: &Deployment,
        bad: &Revision,
        good: &Revision,
        cause: &str,
    ) {
        let project = &deployment.project;
        let skipped: Vec<&Revision> = (deployment.current_revisions().iter())
            .filter(|revision| {
                (good.number..bad.number).contains(&revision.number) && revision.state.has_served()
            })
            .filter(|revision| {
                revision.release_key(project) != good.release_key(project)
                    && !deployment.is_restart(revision)
            })
            .filter(|revision| !self.is_unfit_for_rollback(deployment, revision))
            .collect();

        let has_bad_code = |revision: &Revision| {
            let sources = self
                .revision_sources(deployment, revision)
                .zip(self.revision_sources(deployment, bad));
            sources.is_some_and(|((model, server), (bad_model, bad_server))| {
                server == bad_server && model.has_same_code(bad_model)
            })
        };

        if let Some(first) = skipped.iter().find(|revision| has_bad_code(revision))
            && !has_bad_code(good)
        {
            let rollback = ModelRollback::new(
                deployment.name.clone(),
                first.number,
                self.clock.wall,
                cause.to_owned(),
            );
            self.add_rollback_hold(deployment, first, Some(good), rollback);
        }

        for revision in skipped {
            self.mark_release_rolled_back(deployment, revision, Some(cause));
        }
    }
}
