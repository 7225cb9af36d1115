//! Rolls an alias back to an earlier release: on request, or with a revision that has it as an input.
//!
//! A `root` is the digest of a model's weights.

use std::sync::Arc;

use runyard_pipeline::{ModelAt, ModelRef};
use runyard_types::{Digest, ProjectName};

use super::DeploymentKey;
use super::alias_targets::AliasWrite;
use super::hold::rollback_cause;
use super::pins::check_reason_length;
use crate::command::RollBackAlias;
use crate::entity::{
    AliasTarget, AliasTargets, Deployment, Objection, ObjectionKind, PinTarget, Release,
    ReleaseOutcome, Revision, format_utc_minute,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    /// Applies `RollBackAlias`, and replies with the version that the alias had.
    pub(crate) fn roll_back_alias(
        &mut self,
        ctx: &mut ApplyContext,
        command: &RollBackAlias,
    ) -> Result<CommandReply, CommandError> {
        let RollBackAlias { project, alias, principal, reason, .. } = command;
        check_reason_length(reason)?;
        let bad = self
            .current_target(project, alias)
            .ok_or_else(|| CommandError::not_found("alias", alias))?;
        let good = self
            .alias_rollback_target(command, &bad)
            .map_err(|problem| {
                CommandError::precondition(format!("cannot roll back {alias}: {problem}"))
            })?
            .clone();

        let cause = rollback_cause(principal, reason);
        self.allow_rolled_back_model(project, good.root);
        self.keep_out_weights_after(&good, &bad, &cause);
        self.return_alias(ctx, &good, format!("rollback {cause}"));
        let event = EventKind::AliasRolledBack {
            model: alias.name.clone(),
            alias: alias.at.to_string(),
            from: bad.version,
            to: good.version.unwrap_or(0),
            cause: cause.clone(),
        };
        self.emit(ctx, Some(project), event);
        let is_from_rollback = true;
        self.add_pin(project, PinTarget::Alias(alias.clone()), is_from_rollback, cause);
        Ok(CommandReply::Version(bad.version))
    }

    fn alias_rollback_target<'a>(
        &'a self,
        command: &'a RollBackAlias,
        bad: &AliasTarget,
    ) -> Result<&'a Release, String> {
        let RollBackAlias { project, alias, to, reason, .. } = command;
        let bad_root = self.model_root(project, &alias.name, bad.version);
        let mut others = self.former_holders(project, alias).filter(|it| Some(it.root) != bad_root);
        let rollback_of =
            |release: &Release| self.describe_blocking_rollback(project, release.root, &[]);
        let remedy = format!(
            "see `runyard releases {}`, or move it with `runyard models alias {alias} VERSION` and pin it",
            alias.name
        );

        let Some(to) = to else {
            let is_earlier = |release: &Release| bad.release.is_none_or(|bad| release.number < bad);
            return others.find(|it| is_earlier(it) && it.rollbacks.is_empty() && rollback_of(it).is_none()).ok_or_else(|| {
                format!("it has no earlier release with other weights that was not rolled back; {remedy}")
            });
        };
        let good = others.find(|it| it.version == Some(*to)).ok_or_else(|| {
            format!("version {to} has its current weights, was removed, or was never released to it; {remedy}")
        })?;
        match rollback_of(good) {
            Some(rollback) if reason.trim().is_empty() => {
                Err(format!("{rollback}; add `--reason TEXT` to allow the model again"))
            }
            _ => Ok(good),
        }
    }

    /// Returns each alias under the `inputs:` of the rolled-back `bad` to what `good` has, if the
    /// pipeline of `bad` moved it. Reverses that if `bad` was the target of a rollback that is undone.
    pub(super) fn move_input_aliases_back(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        [bad, good]: [&Revision; 2],
        by: &str,
    ) {
        let Some(deployment) = self.deployment(project, name).cloned() else { return };
        let cause = self.release_of(project, bad).and_then(|it| it.rollbacks.get(name).cloned());
        let is_undone = deployment.is_restart(bad) && deployment.rolling_back_from.is_none();

        for (alias, bad_root) in
            bad.spec.input_models().filter(|(_, root)| !good.has_weights(*root))
        {
            let good_root = good
                .spec
                .input_models()
                .find(|(it, _)| it.name == alias.name)
                .map(|(_, root)| root);
            // If `good` lacks the input, the alias returns to where the run of `bad` found it.
            let is_restored = |it: &&Release| match good_root {
                Some(root) => it.root == root,
                None => {
                    it.outcome == ReleaseOutcome::Released
                        && it.run.as_ref() != bad.task.as_ref().and_then(|task| task.run())
                }
            };
            let restored = self
                .former_holders(project, &alias)
                .find(is_restored)
                .filter(|it| it.root != bad_root)
                .cloned();
            let target = self.current_target(project, &alias).filter(|target| {
                self.model_root(project, &alias.name, target.version) == Some(bad_root)
            });

            if let Some(cause) = &cause {
                if deployment.pins_on_rollback(bad) {
                    self.keep_out_weights(
                        project,
                        bad_root,
                        &format!("the input {alias} of {name}"),
                        cause,
                    );
                }
                if let Some((restored, target)) = restored.zip(target)
                    && self.was_moved_only_for(&deployment, bad, &target, bad_root)
                {
                    self.keep_out_weights_after(&restored, &target, cause);
                    self.return_alias(ctx, &restored, by.to_owned());
                }
            } else if let Some(root) = good_root.filter(|_| is_undone) {
                self.releases.alias_rollbacks.remove_mut(&(project.clone(), root));
                if let Some(restored) =
                    target.and(restored).filter(|it| it.outcome != ReleaseOutcome::Released)
                {
                    self.return_alias(ctx, &restored, by.to_owned());
                }
            }
        }
    }

    /// Returns whether the pipeline of `bad` moved an alias to `target`, whose weights are `root`, and
    /// they have not gone on from staging to production.
    fn was_moved_only_for(
        &self,
        deployment: &Deployment,
        bad: &Revision,
        target: &AliasTarget,
        root: Digest,
    ) -> bool {
        let deployer = bad.release.as_ref().and_then(|it| it.origin.as_ref());
        let mover = target.origin.as_ref().filter(|_| !target.by_hand);
        let is_in_production = bad.is_staging()
            && self.deployments_in(&deployment.project).any(|it| {
                it.name != deployment.name
                    && it.serving_revision().is_some_and(|serving| serving.has_weights(root))
            });
        !is_in_production
            && deployer
                .zip(mover)
                .is_some_and(|(deployer, mover)| deployer.run.pipeline == mover.run.pipeline)
    }

    fn keep_out_weights(&mut self, project: &ProjectName, root: Digest, label: &str, cause: &str) {
        let at = format_utc_minute(self.clock.wall);
        let description = format!("this model was rolled back as {label} at {at} {cause}");
        self.releases.alias_rollbacks.insert_mut((project.clone(), root), description);
    }

    fn current_target(&self, project: &ProjectName, alias: &ModelRef) -> Option<AliasTarget> {
        let ModelAt::Alias(name) = &alias.at else { return None };
        self.alias_targets((project, &alias.name, name)).current().cloned()
    }

    /// Returns the releases that have had `alias` and whose version still exists, newest first.
    fn former_holders<'a>(
        &'a self,
        project: &'a ProjectName,
        alias: &'a ModelRef,
    ) -> impl Iterator<Item = &'a Release> {
        self.releases_of(project, &alias.name).filter(move |release| {
            release.model == *alias
                && matches!(
                    release.outcome,
                    ReleaseOutcome::Released | ReleaseOutcome::RolledBack(_)
                )
                && release
                    .version
                    .is_some_and(|it| self.model_root(project, &alias.name, it).is_some())
        })
    }

    /// Records the rollback of the releases after `good`, up to `bad`. Going forward records none.
    fn keep_out_weights_after(&mut self, good: &Release, bad: &AliasTarget, cause: &str) {
        let passed = self.releases_of(&good.project, &good.model.name).filter(|release| {
            release.model == good.model
                && release.root != good.root
                && (good.number..=bad.release.unwrap_or(u64::MAX)).contains(&release.number)
                && (release.outcome == ReleaseOutcome::Released
                    || bad.release == Some(release.number))
        });
        for mut release in Vec::from_iter(passed.cloned()) {
            let label =
                format!("{}@{}", release.model.name, release.version.unwrap_or(bad.version));
            self.keep_out_weights(&good.project, release.root, &label, cause);
            if release.outcome == ReleaseOutcome::Released {
                release.outcome = ReleaseOutcome::RolledBack(cause.to_owned());
                self.releases.history.insert_mut(release.key(), Arc::new(release));
            }
        }
    }

    fn return_alias(&mut self, ctx: &mut ApplyContext, good: &Release, moved_by: String) {
        let (Some(key), Some(version)) = (good.alias_key(), good.version) else { return };
        self.releases.alias_rollbacks.remove_mut(&(good.project.clone(), good.root));
        if let Some(stored) = self.release_mut(&good.key()) {
            stored.outcome = ReleaseOutcome::Released;
        }

        // The origin stays, so that runs which were too old to move the alias still are.
        let origin = self.alias_targets(key).settled.and_then(|settled| settled.origin);
        let target = AliasTarget {
            version,
            at: self.clock.wall,
            by_hand: false,
            release: Some(good.number),
            origin,
        };
        let targets = AliasTargets { settled: Some(target), pending: Vec::new() };
        let causing_pipelines = Some(Vec::new());
        self.write_alias(
            ctx,
            key,
            AliasWrite { targets, moved_by, is_explicit: false, causing_pipelines },
        );
    }

    /// Returns the objection to the weights `root`, if an alias was rolled back from them.
    pub(super) fn alias_rollback_objection(
        &self,
        project: &ProjectName,
        root: Digest,
    ) -> Option<Objection> {
        let message = self.releases.alias_rollbacks.get(&(project.clone(), root))?.clone();
        Some(Objection { kind: ObjectionKind::RolledBackWeights(root), message })
    }
}

impl Revision {
    /// Returns whether `root` is the revision's model, or one of its inputs.
    pub(super) fn has_weights(&self, root: Digest) -> bool {
        self.spec.models().any(|(_, other)| other == root)
    }
}
