//! Chooses the revision that a rollback returns to.
//!
//! `bad` is the revision that is being rolled back. A spec's `for_restart()` is the spec with which
//! a rollback would recreate it. A revision's `task` is the deploy task that created it, if any.

use std::collections::BTreeSet;

use runyard_types::ImageRef;

use crate::apply::release::policy::{Ruling, ServeCause};
use crate::entity::{Deployment, Revision, RevisionState, VersionStatus};
use crate::state::State;

impl State {
    /// Returns the images of the live revisions, and of those that a rollback may choose by itself.
    pub fn deployment_images(&self) -> BTreeSet<&ImageRef> {
        let mut needed = Vec::new();
        for deployment in self.deployments.values() {
            let revisions = deployment.current_revisions();
            if revisions.iter().all(|revision| revision.spec.image.is_none()) {
                continue;
            }

            needed.extend(revisions.iter().filter(|revision| revision.state.wants_replicas()));
            if let Some(serving) = deployment.serving_or_stopped_for_capacity() {
                needed.push(serving);
                needed.extend(self.rollback_candidates(deployment, serving.number).next());
                needed.extend(self.restartable_rollback_target(deployment, serving.number));
                needed.extend(
                    self.last_differing_revision(deployment, serving).map(|(good, _)| good),
                );
            }
        }
        needed.into_iter().filter_map(|revision| revision.spec.image.as_ref()).collect()
    }

    /// Returns the revision that should replace `bad` now that `ended` has failed to: a warm
    /// (replaced but still running) revision, or else an earlier one to recreate.
    ///
    /// Nothing is recreated if `ended` was itself a rollback target, because `bad` at least answers
    /// requests. Revisions that failed to serve when last started are skipped, because they might
    /// fail repeatedly, possibly while nothing else is running.
    pub(in crate::apply::release) fn replacement_rollback_target<'a>(
        &self,
        deployment: &'a Deployment,
        bad: &Revision,
        ended: &Revision,
    ) -> Option<&'a Revision> {
        let warm =
            deployment.rollback_successor(bad.number).and_then(|warm| deployment.revision(warm));
        if warm.is_some() || is_recreated_by_rollback(deployment, ended) {
            return warm;
        }

        self.restartable_rollback_target(deployment, bad.number)
    }

    /// Returns the newest rollback candidate before `from` that served when it was last started.
    pub(super) fn restartable_rollback_target<'a>(
        &self,
        deployment: &'a Deployment,
        from: u32,
    ) -> Option<&'a Revision> {
        self.rollback_candidates(deployment, from)
            .find(|earlier| newest_same_spec_served(deployment, earlier))
    }

    /// Returns the serving revision or, during a rollback, the one to which the alias has returned:
    /// the restart, or the revision that is restarted if the rollout in progress fails.
    pub(in crate::apply::release) fn serving_or_rollback_target<'a>(
        &self,
        deployment: &'a Deployment,
    ) -> Option<&'a Revision> {
        let serving = deployment.serving_or_stopped_for_capacity();
        let Some(from) = deployment.rolling_back_from else { return serving };
        if !self.version_keeps_guarantees() {
            return None;
        }

        match deployment.rolling_revision() {
            Some(rolling) if deployment.is_restart(rolling) => Some(rolling),
            Some(_) => self.restartable_rollback_target(deployment, from).or(serving),
            // The rollback has failed, or has no target.
            None => serving,
        }
    }

    /// Returns the baseline for the next candidate after `ended` has failed to replace `serving`.
    ///
    /// Normally this is `serving`. If that is being rolled back, it is its replacement, if it has one.
    /// Before state version 7, the newest good revision stands in for a missing replacement, or else
    /// `serving` if its model is not marked as bad.
    pub(in crate::apply::release) fn baseline_revision<'a>(
        &self,
        deployment: &'a Deployment,
        serving: &'a Revision,
        ended: &Revision,
    ) -> Option<&'a Revision> {
        if deployment.rolling_back_from != Some(serving.number) {
            return Some(serving);
        }
        if self.version_keeps_guarantees() {
            return self.replacement_rollback_target(deployment, serving, ended);
        }

        let has_other_spec =
            |earlier: &&Revision| earlier.spec.for_restart() != ended.spec.for_restart();
        self.replacement_rollback_target(deployment, serving, ended)
            .or_else(|| self.rollback_candidates(deployment, serving.number).find(has_other_spec))
            .or_else(|| {
                Some(serving).filter(|revision| !self.is_unfit_for_rollback(deployment, revision))
            })
    }

    /// Returns the retired revision before `from` to recreate: `requested` if given, otherwise the
    /// newest of the rollback candidates.
    pub(super) fn retired_rollback_target<'a>(
        &self,
        deployment: &'a Deployment,
        from: u32,
        requested: Option<u32>,
    ) -> Option<&'a Revision> {
        match requested {
            Some(requested) => retired_revisions_before(deployment, from)
                .find(|earlier| earlier.number == requested),
            None => self.rollback_candidates(deployment, from).next(),
        }
    }

    /// Returns the retired revisions before `from` that differ from it and whose model was not
    /// rolled back, newest first.
    fn rollback_candidates<'a>(
        &self,
        deployment: &'a Deployment,
        from: u32,
    ) -> impl Iterator<Item = &'a Revision> {
        let bad = deployment.revision(from).map(|bad| bad.spec.for_restart());
        retired_revisions_before(deployment, from).filter(move |earlier| {
            bad.as_ref() != Some(&earlier.spec.for_restart())
                && !self.is_unfit_for_rollback(deployment, earlier)
        })
    }

    /// Returns whether a rollback must not choose `revision` unless it is requested.
    pub(super) fn is_unfit_for_rollback(
        &self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> bool {
        let Deployment { project, name, .. } = deployment;
        self.is_marked_rolled_back(deployment, revision)
            || self.may_serve((project, name), &revision.spec, ServeCause::Rollback)
                != Ruling::Allow
            || self.is_release_rolled_back(deployment, revision)
            || self.alias_rollback_objection(project, revision.spec.model_root).is_some()
    }

    /// Returns whether the revision's model version has the status `RolledBack`.
    pub(in crate::apply::release) fn is_marked_rolled_back(
        &self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> bool {
        let model = self.model(&deployment.project, &revision.spec.model);
        let version = model.and_then(|model| model.version(revision.spec.model_version));
        version.is_some_and(|version| version.status == VersionStatus::RolledBack)
    }
}

/// Returns the revisions before `from` that have served and been stopped, newest first.
fn retired_revisions_before(deployment: &Deployment, from: u32) -> impl Iterator<Item = &Revision> {
    let newest_first = deployment.current_revisions().iter().rev();
    newest_first
        .filter(move |earlier| earlier.number < from && earlier.state == RevisionState::Retired)
}

/// Returns whether the newest revision with the same spec as `revision` reached serving.
fn newest_same_spec_served(deployment: &Deployment, revision: &Revision) -> bool {
    let spec = revision.spec.for_restart();
    let mut newest_first = deployment.current_revisions().iter().rev();
    newest_first
        .find(|candidate| candidate.spec.for_restart() == spec)
        .is_some_and(|last| last.state.has_served())
}

/// Returns whether `revision` is a rollback target: an earlier revision recreated to replace the
/// one being rolled back.
pub(in crate::apply::release) fn is_recreated_by_rollback(
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    let Some(leaving) = deployment.rolling_back_from.filter(|_| revision.may_be_restart()) else {
        return false;
    };
    let mut earlier =
        deployment.current_revisions().iter().filter(|earlier| earlier.number < leaving);
    earlier.any(|earlier| {
        earlier.state == RevisionState::Retired && earlier.spec.for_restart() == revision.spec
    })
}
