//! Extends a rollback to the revisions between the one that it leaves and the one that it restores.
//!
//! `bad` is the revision that it leaves, and `good` the one that it restores. The records of one
//! rollback have the same time.

use std::sync::Arc;

use super::hold::{Candidate, rollback_cause};
use crate::apply::release::DeploymentKey;
use crate::entity::{Deployment, ModelRollback, Revision, RevisionState, SuspectSources};
use crate::state::{ApplyContext, State};

impl State {
    /// Returns the last fit revision whose sources differ from those of `bad`, and the ones in between.
    pub(super) fn last_differing_revision<'a>(
        &self,
        deployment: &'a Deployment,
        bad: &Revision,
    ) -> Option<(&'a Revision, Vec<&'a Revision>)> {
        let (bad_model, bad_server) = self.revision_sources(deployment, bad)?;

        let mut earlier: Vec<&Revision> = (deployment.current_revisions().iter().rev())
            .filter(|revision| revision.number < bad.number && revision.state.has_served())
            .collect();
        let differs = |revision: &&Revision| {
            !self.is_unfit_for_rollback(deployment, revision)
                && revision.spec.for_restart() != bad.spec.for_restart()
                && self.revision_sources(deployment, revision).is_none_or(|(model, server)| {
                    server != bad_server
                        || revision.spec.model_root != bad.spec.model_root && model != bad_model
                })
        };
        earlier.truncate(earlier.iter().position(differs)? + 1);
        Some((earlier.pop()?, earlier))
    }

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
        let Some((good, passed)) = self.last_differing_revision(&deployment, bad) else { return };
        let passed = passed.as_slice();

        let cause = rollback_cause(by, reason);
        self.hold_other_sources_of_weights(&deployment, bad, passed, good, &cause);

        for skipped in passed {
            if !self.is_unfit_for_rollback(&deployment, skipped) {
                // Keeps the revision's model out, unless it changed only the server.
                self.record_rolled_back_weights(&deployment, skipped, Some(good), &cause);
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

    /// Holds the `passed` revisions, given newest first, that made the weights of `bad` from other sources.
    /// What `bad` changed since then had no effect on the model, so changing that again is no fix.
    fn hold_other_sources_of_weights(
        &mut self,
        deployment: &Deployment,
        bad: &Revision,
        passed: &[&Revision],
        good: &Revision,
        cause: &str,
    ) {
        let root = bad.spec.model_root;
        if root == good.spec.model_root {
            return;
        }

        let has_other_sources = |first: &Revision, second: &Revision| {
            (self.revision_sources(deployment, first))
                .zip(self.revision_sources(deployment, second))
                .is_some_and(|((model, _), (other, _))| {
                    !SuspectSources::between(model, other).is_empty()
                })
        };
        let mut to_hold: Vec<&Revision> = Vec::new();
        for revision in passed.iter().rev() {
            if revision.spec.model_root == root
                && !self.is_unfit_for_rollback(deployment, revision)
                && to_hold.iter().chain([&bad]).all(|held| has_other_sources(held, revision))
            {
                to_hold.push(revision);
            }
        }

        self.hold_revisions(deployment, &to_hold, good, cause);
    }

    /// Adds a hold of the current rollback to each of `revisions`, which must be given oldest first.
    fn hold_revisions(
        &mut self,
        deployment: &Deployment,
        revisions: &[&Revision],
        good: &Revision,
        cause: &str,
    ) {
        for revision in revisions {
            let (name, now) = (deployment.name.clone(), self.clock.wall);
            let rollback = ModelRollback::new(name, revision.number, now, cause.to_owned());
            self.add_rollback_hold(deployment, revision, Some(good), rollback);
        }
    }

    /// Makes the records of an earlier attempt to leave `bad` part of the current rollback. That attempt
    /// may have ended because its target did not start.
    pub(super) fn adopt_unfinished_rollback(&mut self, deployment: &Deployment, bad: &Revision) {
        let Deployment { project, name, .. } = deployment;
        if !self.is_release_rolled_back(deployment, bad) {
            return;
        }

        // If that attempt stopped the serving revision for capacity, `bad` is its restart.
        let mut same_release = (deployment.current_revisions().iter().rev())
            .filter(|it| it.release_key(project) == bad.release_key(project));
        let Some(hold) = same_release.find_map(|it| self.hold_on(deployment, it)) else { return };
        let (attempted_at, now) = (hold.rollback.at, self.clock.wall);

        for revision in deployment.current_revisions().iter().filter(|it| it.number < bad.number) {
            let reference = (name.clone(), revision.number);
            let hold = self.releases.rollback_holds.get_mut(&(project.clone(), reference.clone()));
            let weights =
                self.model_rollbacks.get_mut(&(project.clone(), revision.spec.model_root));
            let records =
                (weights.into_iter().flat_map(|rollbacks| Arc::make_mut(rollbacks).iter_mut()))
                    .chain(hold.map(|hold| &mut Arc::make_mut(hold).rollback));

            for record in
                records.filter(|it| it.revision_ref() == reference && it.at == attempted_at)
            {
                record.at = now;
            }
        }
    }

    /// Marks the releases between `good` and `bad` as rolled back, and blocks their weights. A release
    /// that changed the code or the data also gets a hold. Otherwise a revert of `bad` alone, or the next
    /// version of the data, would release that change again.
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

        let has_same_sources = |first: &Revision, second: &Revision| {
            let sources = self
                .revision_sources(deployment, first)
                .zip(self.revision_sources(deployment, second));
            sources.map(|((model, server), (other_model, other_server))| {
                // The suspects include what a run looks up, such as a mount's content or an image's digest.
                let is_same_model = model.has_same_code_and_data(other_model)
                    && SuspectSources::between(model, other_model).is_empty();
                // A hold on the restored weights would have no suspects, and so block every fix.
                let has_restored_weights =
                    [first, second].iter().all(|it| it.spec.model_root == good.spec.model_root);
                server == other_server && (is_same_model || has_restored_weights)
            })
        };
        let mut with_new_sources: Vec<&Revision> = Vec::new();
        for revision in &skipped {
            // Without the sources of `good`, a hold has no suspects, so one is enough.
            let is_new = has_same_sources(revision, good)
                .map_or(has_same_sources(revision, bad) == Some(true), |is_same| !is_same);
            if is_new
                && with_new_sources.iter().all(|it| has_same_sources(it, revision) != Some(true))
            {
                with_new_sources.push(revision);
            }
        }

        self.hold_revisions(deployment, &with_new_sources, good, cause);
        for revision in skipped {
            self.record_rolled_back_weights(deployment, revision, Some(good), cause);
            self.mark_release_rolled_back(deployment, revision, Some(cause));
        }
    }

    /// Takes back what the rollback of `leaving` recorded for the revisions that it skipped.
    pub(super) fn restore_skipped_revisions(
        &mut self,
        deployment: &Deployment,
        leaving: &Revision,
    ) {
        let Some(hold) = self.hold_on(deployment, leaving) else { return };
        let rolled_back_at = hold.rollback.at;

        let earlier = deployment.current_revisions().iter().filter(|it| it.number < leaving.number);
        for revision in earlier.filter(|revision| revision.state.has_served()) {
            let reference = (deployment.name.clone(), revision.number);
            let root = revision.spec.model_root;
            let held = self.hold_on(deployment, revision).map(|hold| &hold.rollback);
            let was_skipped = (self.blocking_rollbacks(&deployment.project, root).chain(held))
                .any(|it| it.revision_ref() == reference && it.at == rolled_back_at);

            if was_skipped {
                self.forget_model_rollback(&deployment.project, root, &reference);
                self.lift_holds_on(deployment, revision);
            }
        }
    }

    /// Returns whether `revision` is out of service, and a rollback has skipped its release.
    pub(super) fn is_skipped_revision(&self, deployment: &Deployment, revision: &Revision) -> bool {
        matches!(revision.state, RevisionState::Warm | RevisionState::Retired)
            && deployment.rolling_back_from != Some(revision.number)
            && self.is_release_rolled_back(deployment, revision)
    }

    /// Frees a skipped release that a person selected, now that `revision` serves it. This includes the
    /// changes that it kept from earlier skipped releases.
    pub(in crate::apply::release) fn free_skipped_release(
        &mut self,
        deployment: &Deployment,
        revision: &Revision,
    ) {
        let Deployment { project, name, .. } = deployment;
        let Some(release) = self.release_of(project, revision) else { return };
        let (model, root) = (&revision.spec.model, revision.spec.model_root);
        let candidate = Candidate { project, model, root, sources: release.sources.as_deref() };

        // A hold keeps out any release whose sources are unknown, so that shows nothing.
        let has_known_sources = (self.revision_sources(deployment, revision))
            .is_some_and(|(model, server)| model.is_complete() && server.is_complete());
        let is_freed = |skipped: &&Revision| {
            let order = skipped.release_key(project).cmp(&revision.release_key(project));
            self.is_skipped_revision(deployment, skipped)
                && (order.is_eq() || order.is_lt() && has_known_sources)
                && self.hold_on(deployment, skipped).is_some_and(|hold| hold.keeps_out(candidate))
        };

        // Nothing of the rollback remains on these, so that the next one past them holds them again.
        for skipped in Vec::from_iter(deployment.current_revisions().iter().filter(is_freed)) {
            let reference = (name.clone(), skipped.number);
            self.forget_model_rollback(project, skipped.spec.model_root, &reference);
            self.lift_holds_on(deployment, skipped);
        }

        let no_cause = None;
        self.mark_release_rolled_back(deployment, revision, no_cause);
        self.stop_blaming_model(project, |hold| {
            hold.root == root && hold.rollback.deployment == *name
        });
    }
}
