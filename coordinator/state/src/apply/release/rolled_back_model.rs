//! Keeps the weights of a model that was rolled back from being promoted or deployed again.
//!
//! Models are identified by digest, because a cached run registers the same bytes as a new version.
//! `hold` adds the release's sources from state version 5 on. Under version 4, the leader lists the
//! revisions whose server a run changes in its command.

use std::sync::Arc;

use runyard_types::{DeploymentName, Digest, ProjectName, TimestampMs};

use super::hold::rollback_cause;
use super::policy::{Ruling, ServeCause};
use crate::command::Rollback;
use crate::entity::{
    Deployment, ModelRollback, Revision, RevisionRef, RevisionSpec, RevisionState,
};
use crate::error::CommandError;
use crate::state::State;

impl State {
    /// Returns the rollbacks that keep the model `root` out, oldest first.
    pub fn open_rollbacks(
        &self,
        project: &ProjectName,
        root: Digest,
    ) -> impl Iterator<Item = &ModelRollback> + use<'_> {
        let known = self.model_rollbacks.get(&(project.clone(), root));
        known.into_iter().flat_map(|all| all.iter()).filter(|one| !one.has_served_since)
    }

    /// Returns whether a rollback in the deployment `name` keeps the model `root` out.
    pub(super) fn is_kept_out_of(
        &self,
        (project, name): (&ProjectName, &DeploymentName),
        root: Digest,
    ) -> bool {
        self.open_rollbacks(project, root).any(|open| open.deployment == *name)
    }

    /// Describes the newest rollback that keeps the model `root` out, if any. Rollbacks of the
    /// revisions in `changed_servers` do not count.
    pub(super) fn describe_rollback(
        &self,
        project: &ProjectName,
        root: Digest,
        changed_servers: &[RevisionRef],
    ) -> Option<String> {
        let open = self.open_rollbacks(project, root);
        let rollback = open.filter(|one| !changed_servers.contains(&one.revision_ref())).last()?;
        self.describe_model_rollback(project, rollback)
    }

    pub(super) fn describe_model_rollback(
        &self,
        project: &ProjectName,
        rollback: &ModelRollback,
    ) -> Option<String> {
        let ModelRollback { deployment, revision, cause, .. } = rollback;
        let spec = &self.deployment(project, deployment)?.revision(*revision)?.spec;
        Some(format!(
            "this model was rolled back as {}@{} (deployment {deployment}, revision {revision}) at \
             {} {cause}",
            spec.model,
            spec.model_version,
            rollback.time()
        ))
    }

    /// Checks that no rollback keeps the model of `spec` out of the deployment `name`. A deployment
    /// that serves the model already may keep it.
    ///
    /// # Errors
    /// Returns a message that describes the rollback and the remedy.
    pub fn check_not_rolled_back(
        &self,
        (project, name): (&ProjectName, &DeploymentName),
        spec: &RevisionSpec,
        changed_servers: &[RevisionRef],
    ) -> Result<(), String> {
        let rollback = self.describe_rollback(project, spec.model_root, changed_servers);
        let is_serving =
            self.deployment(project, name).is_some_and(|it| it.serves(spec.model_root));
        let Some(rollback) = rollback.filter(|_| !is_serving) else { return Ok(()) };
        let (model, version) = (&spec.model, spec.model_version);
        let alias = spec.alias.as_ref().map_or("allowed".to_owned(), ToString::to_string);
        Err(format!(
            "cannot deploy {model}@{version}: {rollback}; change the server if it was at fault, or \
             have an admin allow the model with `runyard models alias {model}@{alias} {version} \
             --override-reason TEXT` and retry the run"
        ))
    }

    /// Checks that a rollback gives a reason if it names a revision whose model was rolled back in
    /// that deployment. Returns that model.
    pub(super) fn check_rollback_target(
        &self,
        command: &Rollback,
    ) -> Result<Option<Digest>, CommandError> {
        let Rollback { project, deployment: name, to, reason, .. } = command;
        let target = to.and_then(|to| self.deployment(project, name)?.revision(to));
        let Some(target) = target.filter(|it| it.state.has_served()) else { return Ok(None) };
        let root = target.spec.model_root;
        match self.may_serve((project, name), &target.spec, ServeCause::Rollback) {
            Ruling::Refuse(rollback) if reason.trim().is_empty() => {
                Err(CommandError::precondition(format!(
                    "cannot roll back to revision {} of {name}: {rollback}; add `--reason TEXT` to allow \
                 the model again",
                    target.number
                )))
            }
            ruling => Ok((ruling != Ruling::Allow).then_some(root)),
        }
    }

    /// Records that `by` rolled back from `bad` to `good`, or without a replacement if that is
    /// `None`.
    pub(super) fn record_model_rollback(
        &mut self,
        (project, name): (&ProjectName, &DeploymentName),
        (bad, good): (&Revision, Option<&Revision>),
        (by, reason): (&str, &str),
    ) {
        let deployment = self.deployment(project, name).filter(|_| self.keeps_rolled_back_out());
        let Some(deployment) = deployment.cloned() else { return };
        let revisions = (bad, good.or_else(|| predecessor(&deployment, bad)));
        let cause = rollback_cause(by, reason);

        self.record_rolled_back_weights(&deployment, revisions, &cause);
        if self.has_release_policy() {
            let rollback = ModelRollback::new(name.clone(), bad.number, self.clock.wall, cause);
            if let Some(good) = good {
                self.hold_skipped_revisions(&deployment, (bad, good), &rollback.cause);
            }
            self.add_hold(&deployment, revisions, rollback);
        }
    }

    /// Keeps the model of `bad` out, unless `bad` changed only the server.
    pub(super) fn record_rolled_back_weights(
        &mut self,
        deployment: &Deployment,
        (bad, good): (&Revision, Option<&Revision>),
        cause: &str,
    ) {
        let (project, name, root) = (&deployment.project, &deployment.name, bad.spec.model_root);
        let is_out = self.is_kept_out_of((project, name), root);
        if !is_out && good.is_some_and(|good| good.spec.model_root == root) {
            return;
        }
        // A rollback that skips earlier revisions with this model rejects their servers too.
        let skipped = good.map_or(bad.number, |good| good.number.saturating_add(1))..bad.number;
        let skipped = deployment.revisions.iter().filter(|other| {
            skipped.contains(&other.number)
                && other.spec.model_root == root
                && other.state.has_served()
        });
        let numbers: Vec<u32> = skipped.chain([bad]).map(|revision| revision.number).collect();
        for number in numbers {
            self.add_rollback((project, name), (root, number), self.clock.wall, cause);
        }
    }

    fn add_rollback(
        &mut self,
        (project, name): (&ProjectName, &DeploymentName),
        (root, revision): (Digest, u32),
        at: TimestampMs,
        cause: &str,
    ) {
        self.set_served_since_rollback((project, name), root, false);
        let key = (project.clone(), root);
        let mut all = self.model_rollbacks.get(&key).map_or_else(Vec::new, |all| Vec::clone(all));
        if !all.iter().any(|known| known.deployment == *name && known.revision == revision) {
            all.push(ModelRollback::new(name.clone(), revision, at, cause.to_owned()));
            self.model_rollbacks.insert_mut(key, Arc::new(all));
        }
    }

    /// Sets whether the model `root` has served in the deployment since its rollbacks there.
    pub(super) fn set_served_since_rollback(
        &mut self,
        (project, name): (&ProjectName, &DeploymentName),
        root: Digest,
        has_served: bool,
    ) {
        let Some(all) = self.model_rollbacks.get_mut(&(project.clone(), root)) else { return };
        for rollback in Arc::make_mut(all).iter_mut().filter(|one| one.deployment == *name) {
            rollback.has_served_since = has_served;
        }
    }

    /// Forgets the rollbacks of the model `root`, because a user gave a reason to use it.
    pub(super) fn allow_rolled_back_model(&mut self, project: &ProjectName, root: Digest) {
        self.model_rollbacks.remove_mut(&(project.clone(), root));
        self.stop_blaming_model(project, |hold| hold.root == root);
    }

    /// Forgets one rollback of the model `root`.
    pub(super) fn forget_model_rollback(
        &mut self,
        project: &ProjectName,
        root: Digest,
        revision: &RevisionRef,
    ) {
        let key = (project.clone(), root);
        let Some(rollbacks) = self.model_rollbacks.get_mut(&key).map(Arc::make_mut) else { return };
        rollbacks.retain(|rollback| rollback.revision_ref() != *revision);
        if rollbacks.is_empty() {
            self.model_rollbacks.remove_mut(&key);
        }
    }

    /// Reconstructs the rollbacks that happened before state version 4 from the revisions.
    pub(in crate::apply) fn record_earlier_rollbacks(&mut self) {
        for deployment in self.deployments.clone().values() {
            let names = (&deployment.project, &deployment.name);
            for revision in &deployment.revisions {
                let (root, number) = (revision.spec.model_root, revision.number);
                let is_leaving = deployment.leaving == Some(number);
                // A rollout that had stopped the serving revision ends as failed when a user rolls
                // it back.
                let was_rolled_back = is_leaving
                    || revision.state == RevisionState::RolledBack
                    || revision.state == RevisionState::Failed
                        && revision.reason.starts_with("rolled back by ");
                let is_new_model = || {
                    predecessor(deployment, revision).is_none_or(|it| it.spec.model_root != root)
                };
                if !was_rolled_back {
                    if revision.state.has_served() {
                        self.set_served_since_rollback(names, root, true);
                    }
                } else if !deployment.serves(root)
                    && (self.is_marked_rolled_back(deployment, revision) || is_new_model())
                {
                    let age = self.clock.elapsed.0.saturating_sub(revision.since.0);
                    let at = TimestampMs(self.clock.wall.0.saturating_sub(age));
                    let cause = match revision.reason.as_str() {
                        "" | "rolled back" => "(see `runyard events`)".to_owned(),
                        reason => format!("({reason})"),
                    };
                    self.add_rollback(names, (root, number), at, &cause);
                }
            }
        }
    }
}

/// Returns the newest revision before `revision` that has served and was not rolled back.
pub(super) fn predecessor<'a>(
    deployment: &'a Deployment,
    revision: &Revision,
) -> Option<&'a Revision> {
    let mut newest_first = deployment.revisions.iter().rev();
    newest_first.find(|other| other.number < revision.number && other.state.has_served())
}
