//! Keeps the weights of a model that was rolled back from being promoted or deployed again.
//!
//! Models are identified by digest, because a cached run registers the same bytes as a new version.
//! From state version 5 on, the module `hold` blocks the release's sources too. Under version 4, a
//! command's `changed_servers` lists the rolled-back revisions whose server its run changes.
//!
//! `root` is that digest, a *server* is the code and settings that serve a model, and a *hold* is
//! the record that keeps a rolled-back release out.

use std::sync::Arc;

use runyard_pipeline_model::{ModelAt, Source, Stage};
use runyard_types::{Digest, ProjectName, TimestampMs};

use super::hold::rollback_cause;
use crate::apply::release::DeploymentKey;
use crate::apply::release::policy::{Ruling, ServeCause};
use crate::command::Rollback;
use crate::entity::{
    Deployment, ModelRollback, ResolvedSource, Revision, RevisionRef, RevisionSpec, Run,
};
use crate::error::CommandError;
use crate::state::State;

impl State {
    /// Returns the rollbacks that keep the model `root` out, oldest first.
    pub fn blocking_rollbacks(
        &self,
        project: &ProjectName,
        root: Digest,
    ) -> impl Iterator<Item = &ModelRollback> + use<'_> {
        let recorded = self.model_rollbacks.get(&(project.clone(), root));
        recorded
            .into_iter()
            .flat_map(|rollbacks| rollbacks.iter())
            .filter(|rollback| !rollback.has_served_since)
    }

    /// Returns whether a rollback in the deployment `name` keeps the model `root` out.
    pub(in crate::apply::release) fn is_model_blocked_in(
        &self,
        (project, name): DeploymentKey<'_>,
        root: Digest,
    ) -> bool {
        self.blocking_rollbacks(project, root).any(|rollback| rollback.deployment == *name)
    }

    /// Describes the newest rollback that keeps the model `root` out, if any. Rollbacks of the
    /// revisions in `changed_servers` do not count.
    pub(in crate::apply::release) fn describe_blocking_rollback(
        &self,
        project: &ProjectName,
        root: Digest,
        changed_servers: &[RevisionRef],
    ) -> Option<String> {
        let blocking = self.blocking_rollbacks(project, root);
        let rollback =
            blocking.filter(|rollback| !changed_servers.contains(&rollback.revision_ref())).last();
        match rollback {
            Some(rollback) => self.describe_model_rollback(project, rollback),
            None => Some(self.alias_rollback_objection(project, root)?.message),
        }
    }

    pub(in crate::apply::release) fn describe_model_rollback(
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
            rollback.format_time()
        ))
    }

    /// Describes a model that `stage` or a stage before it has read by an alias, if the model was
    /// rolled back and the alias has left it.
    pub fn describe_rolled_back_input(&self, run: &Run, stage: &Stage) -> Option<String> {
        let project = &run.project;
        run.upstream(stage).into_iter().chain([stage]).find_map(|reader| {
            let tasks = self.stage_tasks(project, &run.name, &reader.name);
            let mut inputs =
                tasks.filter(|it| it.variant.is_none()).flat_map(|it| it.inputs.iter());
            inputs.find_map(|input| {
                let declared = &reader.inputs.get(input.name.as_str())?.source;
                let (Source::Model(model), ResolvedSource::Tree(root)) = (declared, &input.source)
                else {
                    return None;
                };
                if matches!(model.at, ModelAt::Version(_))
                    || self.model_at(project, model).is_some_and(|current| current.root == *root)
                {
                    return None;
                }
                let rollback = (self.describe_blocking_rollback(project, *root, &[]))
                    .or_else(|| Some(self.alias_rollback_objection(project, *root)?.message))?;
                Some(format!("the run keeps an earlier {model}, and {rollback}"))
            })
        })
    }

    /// Checks that no rollback keeps the model of `spec` out of the deployment `name`. A deployment
    /// that serves the model already may keep it.
    ///
    /// # Errors
    /// Returns a message that describes the rollback and the remedy.
    pub fn check_not_rolled_back(
        &self,
        (project, name): DeploymentKey<'_>,
        spec: &RevisionSpec,
        changed_servers: &[RevisionRef],
    ) -> Result<(), String> {
        let rollback = self.describe_blocking_rollback(project, spec.model_root, changed_servers);
        let is_serving = self
            .deployment(project, name)
            .is_some_and(|deployment| deployment.serves(spec.model_root));
        if is_serving {
            return Ok(());
        }
        let Some(rollback) = rollback else { return Ok(()) };

        let RevisionSpec { model, model_version: version, .. } = spec;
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
        let Some(target) = target.filter(|target| target.state.has_served()) else {
            return Ok(None);
        };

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
        (project, name): DeploymentKey<'_>,
        bad: &Revision,
        good: Option<&Revision>,
        by: &str,
        reason: &str,
    ) {
        if !self.version_blocks_rolled_back_models() {
            return;
        }
        let Some(deployment) = self.deployment(project, name).cloned() else { return };
        let restored = good.or_else(|| last_served_before(&deployment, bad));
        let cause = rollback_cause(by, reason);

        self.adopt_unfinished_rollback(&deployment, bad);

        // This comes before `bad`, or a skipped release with the weights of `bad` would seem to be held already.
        if let Some(good) = good.filter(|_| self.version_has_release_policy()) {
            self.hold_skipped_revisions(&deployment, bad, good, &cause);
        }

        self.record_rolled_back_weights(&deployment, bad, restored, &cause);
        if self.version_has_release_policy() {
            let rollback = ModelRollback::new(name.clone(), bad.number, self.clock.wall, cause);
            self.add_rollback_hold(&deployment, bad, restored, rollback);
        }
    }

    /// Keeps the model of `bad` out, unless `bad` changed only the server.
    pub(super) fn record_rolled_back_weights(
        &mut self,
        deployment: &Deployment,
        bad: &Revision,
        good: Option<&Revision>,
        cause: &str,
    ) {
        let Deployment { project, name, .. } = deployment;
        let root = bad.spec.model_root;
        let is_kept_out = self.is_model_blocked_in((project, name), root);
        if !is_kept_out && good.is_some_and(|good| good.spec.model_root == root) {
            return;
        }

        // A rollback that skips earlier revisions with this model rejects their servers too.
        let skipped = good.map_or(bad.number, |good| good.number.saturating_add(1))..bad.number;
        let skipped = deployment.revisions.iter().filter(|revision| {
            skipped.contains(&revision.number)
                && revision.spec.model_root == root
                && revision.state.has_served()
        });

        let numbers: Vec<u32> = skipped.chain([bad]).map(|revision| revision.number).collect();
        for number in numbers {
            self.add_rollback((project, name), root, number, self.clock.wall, cause);
        }
    }

    pub(in crate::apply::release) fn add_rollback(
        &mut self,
        (project, name): DeploymentKey<'_>,
        root: Digest,
        revision: u32,
        at: TimestampMs,
        cause: &str,
    ) {
        let has_served = false;
        self.set_served_since_rollback((project, name), root, has_served);

        let key = (project.clone(), root);
        let mut rollbacks =
            self.model_rollbacks.get(&key).map_or_else(Vec::new, |rollbacks| Vec::clone(rollbacks));
        if !rollbacks
            .iter()
            .any(|rollback| rollback.deployment == *name && rollback.revision == revision)
        {
            rollbacks.push(ModelRollback::new(name.clone(), revision, at, cause.to_owned()));
            self.model_rollbacks.insert_mut(key, Arc::new(rollbacks));
        }
    }

    /// Sets whether the model `root` has served in the deployment since its rollbacks there.
    pub(in crate::apply::release) fn set_served_since_rollback(
        &mut self,
        (project, name): DeploymentKey<'_>,
        root: Digest,
        has_served: bool,
    ) {
        let Some(rollbacks) = self.model_rollbacks.get_mut(&(project.clone(), root)) else {
            return;
        };
        for rollback in
            Arc::make_mut(rollbacks).iter_mut().filter(|rollback| rollback.deployment == *name)
        {
            rollback.has_served_since = has_served;
        }
    }

    /// Forgets the rollbacks of the model `root`, because a user gave a reason to use it.
    pub(in crate::apply::release) fn allow_rolled_back_model(
        &mut self,
        project: &ProjectName,
        root: Digest,
    ) {
        self.model_rollbacks.remove_mut(&(project.clone(), root));
        self.releases.alias_rollbacks.remove_mut(&(project.clone(), root));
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
}

/// Returns the newest revision before `revision` that has served and was not rolled back.
pub(in crate::apply::release) fn last_served_before<'a>(
    deployment: &'a Deployment,
    revision: &Revision,
) -> Option<&'a Revision> {
    let mut newest_first = deployment.revisions.iter().rev();
    newest_first.find(|earlier| earlier.number < revision.number && earlier.state.has_served())
}
