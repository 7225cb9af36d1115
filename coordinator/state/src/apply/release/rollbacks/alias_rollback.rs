//! Rolls an alias back to an earlier release: on request, or with a revision that has it as an input.
//!
//! A `root` is the digest of a model's weights.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_pipeline_model::{ModelAt, ModelRef};
use runyard_types::{
    DeploymentName, Digest, ModelName, PipelineName, ProjectName, format_utc_minute,
};

use super::hold::rollback_cause;
use crate::apply::release::DeploymentKey;
use crate::apply::release::aliases::AliasWrite;
use crate::apply::release::policy::check_reason_length;
use crate::command::RollBackAlias;
use crate::entity::{
    AliasTarget, AliasTargets, Deployment, Objection, ObjectionKind, PinTarget, Release,
    ReleaseOutcome, Revision, RevisionSpec, Run,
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
        let good = self.alias_rollback_target(command, &bad);
        let target = good.as_ref().ok().and_then(|good| good.version);
        self.check_second_alias_rollback(command, bad.version, target)?;
        let good = good
            .map_err(|problem| {
                CommandError::precondition(format!("cannot roll back {alias}: {problem}"))
            })?
            .clone();

        let cause = rollback_cause(principal, reason);
        self.allow_rolled_back_model(project, good.root);
        self.roll_back_releases_after(&good, &bad, &cause);
        self.reinstate_release(&good);
        self.return_alias(ctx, &good, format!("rollback {cause}"));
        let what = format!("version {}", bad.version);
        self.remember_alias_rollback(project, alias, &what, (principal, reason));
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
            return others.find(|it| is_earlier(it) && !it.was_rolled_back() && rollback_of(it).is_none()).ok_or_else(|| {
                format!("it has no earlier release with other weights that was not rolled back; {remedy}")
            });
        };
        let of_version = others.filter(|it| it.version == Some(*to));
        let good = of_version.min_by_key(|it| it.was_rolled_back()).ok_or_else(|| {
            format!("version {to} has its current weights, was removed, or was never released to it; {remedy}")
        })?;
        match rollback_of(good) {
            Some(rollback) if reason.trim().is_empty() => {
                Err(format!("{rollback}; add `--reason TEXT` to allow the model again"))
            }
            _ => Ok(good),
        }
    }

    /// Returns the releases that the aliases under `inputs:` stand for when `run` deploys `spec`: the
    /// run's own, or else the one that holds the alias.
    pub(in crate::apply::release) fn input_releases(
        &self,
        run: &Run,
        spec: &RevisionSpec,
    ) -> BTreeSet<(ModelName, u64)> {
        let inputs = spec.input_models().filter(|_| self.version_has_pins());
        let releases = inputs.filter_map(|(alias, root)| {
            let holder = self.current_target(&run.project, &alias)?.release;
            let release = self
                .releases_of(&run.project, &alias.name)
                .filter(|it| it.model == alias && it.root == root && !it.has_ended_unreleased())
                .max_by_key(|it| (it.belongs_to(run), Some(it.number) == holder, it.number))?;
            Some((alias.name.clone(), release.number))
        });
        releases.collect()
    }

    /// Returns each alias under the `inputs:` of the rolled-back `bad` to the release that `good` has,
    /// if the pipeline of `bad` moved it. If `bad` was itself the target of a rollback, which has failed
    /// or is undone, the alias goes on to `good`. An alias whose model has its own deployment follows that.
    pub(in crate::apply::release) fn move_input_aliases_back(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        [bad, good]: [&Revision; 2],
        by: &str,
    ) {
        let Some(deployment) = self.deployment(project, name).cloned() else { return };
        let cause = self.release_of(project, bad).and_then(|it| it.rollbacks.get(name).cloned());
        if cause.is_none() && !deployment.is_restart(bad) {
            return;
        }
        let is_undone = cause.is_none() && deployment.rolling_back_from.is_none();

        for (alias, root) in bad.spec.input_models() {
            let keeps_weights = good.has_weights(root);
            if !keeps_weights {
                if let Some(cause) = cause.as_ref().filter(|_| deployment.pins_on_rollback(bad)) {
                    let label = format!("the input {alias} of {name}");
                    self.keep_out_weights(project, root, &label, cause);
                } else if let Some(root) = good.input_root(&alias.name).filter(|_| is_undone) {
                    self.releases.alias_rollbacks.remove_mut(&(project.clone(), root));
                }
            }

            let Some(target) = self.current_target(project, &alias) else { continue };
            let restored = if keeps_weights {
                self.input_release_with_same_weights(&deployment, &alias, &target, [bad, good])
            } else {
                self.input_release_with_other_weights(&deployment, &alias, &target, [bad, good])
            };
            let Some(restored) = restored else { continue };
            if self.version_keeps_guarantees()
                && self.would_leave_live_model(&deployment, &restored)
            {
                continue;
            }

            let is_own_move = (bad.deploying_pipeline().zip(target.origin.as_ref()))
                .is_some_and(|(deployer, mover)| *deployer == mover.run.pipeline);
            let is_released = restored.outcome == ReleaseOutcome::Released;
            let should_return = if is_undone {
                !is_released
            } else {
                is_own_move && (is_released || cause.is_some())
            };
            if should_return {
                if let Some(cause) = &cause {
                    self.roll_back_releases_after(&restored, &target, cause);
                }
                if !self.version_keeps_guarantees()
                    || deployment.rolling_back_from != Some(good.number)
                        && !(bad.is_staging() && self.is_production_leaving(&restored))
                {
                    self.reinstate_release(&restored);
                }
                self.return_alias(ctx, &restored, by.to_owned());
            }
        }
    }

    /// Returns whether a production deployment is rolling back from a revision with the input `release`.
    fn is_production_leaving(&self, release: &Release) -> bool {
        self.deployments_in(&release.project)
            .filter_map(|deployment| deployment.revision(deployment.rolling_back_from?))
            .any(|left| {
                !left.is_staging() && left.has_input_release(&release.model.name, release.number)
            })
    }

    /// Returns whether giving `restored` its alias back would take that from another deployment's model.
    fn would_leave_live_model(&self, deployment: &Deployment, restored: &Release) -> bool {
        let Some(key @ (project, model, _)) = restored.alias_key() else { return false };
        let AliasTargets { settled, pending } = self.alias_targets(key);
        let mut roots = settled
            .iter()
            .chain(&pending)
            .filter_map(|target| self.model_root(project, model, target.version));
        roots.any(|root| {
            root != restored.root
                && self.other_deployment_of(deployment, &restored.model, root).is_some()
        })
    }

    /// Returns another deployment whose `model:` is `alias`, and which serves or is starting the weights
    /// `root`. Staging does not count, nor does a revision that a rollback is replacing.
    pub fn other_deployment_of<'a>(
        &'a self,
        deployment: &'a Deployment,
        alias: &ModelRef,
        root: Digest,
    ) -> Option<&'a DeploymentName> {
        let mut others =
            self.deployments_in(&deployment.project).filter(|it| it.name != deployment.name);
        let other = others.find(|other| {
            let mut revisions =
                other.restored_or_serving().into_iter().chain(other.rolling_revision());
            revisions.any(|it| {
                !it.is_staging() && it.spec.model_root == root && it.spec.model_ref() == *alias
            })
        })?;
        Some(&other.name)
    }

    /// Returns the release that gets the input `alias` back if only the server has changed, and `target`
    /// stands for `bad`.
    fn input_release_with_same_weights(
        &self,
        Deployment { project, name, .. }: &Deployment,
        alias: &ModelRef,
        target: &AliasTarget,
        [bad, good]: [&Revision; 2],
    ) -> Option<Release> {
        let good = self.production_revision((project, name), bad, good).unwrap_or(good);
        let bad = self.input_release(project, alias, bad)?;
        let good = self.input_release(project, alias, good)?;

        // A release with deployments of its own is rolled back with those.
        let is_restored = bad.deployments.is_empty()
            && good.root == bad.root
            && good.number != bad.number
            && self.stands_for(bad.alias_key()?, target, &bad);
        is_restored.then_some(good)
    }

    /// Returns the release that gets the input `alias` back if `target` has the weights of `bad`, unless
    /// a person chose them or they have gone on from staging to production.
    fn input_release_with_other_weights(
        &self,
        Deployment { project, name, .. }: &Deployment,
        alias: &ModelRef,
        target: &AliasTarget,
        [bad, good]: [&Revision; 2],
    ) -> Option<Release> {
        let root = self.model_root(project, &alias.name, target.version)?;
        let is_of_bad = bad.spec.input_models().any(|(it, other)| it == *alias && other == root);
        let is_in_production = bad.is_staging()
            && self.release_of(project, bad).is_some_and(|it| it.rollbacks.contains_key(name))
            && self.deployments_in(project).any(|it| {
                let target = it.rolling_back_from.and(self.serving_or_rollback_target(it));
                it.name != *name
                    && it
                        .serving_revision()
                        .into_iter()
                        .chain(target)
                        .any(|it| it.has_weights(root))
            });
        if !is_of_bad || target.by_hand || is_in_production {
            return None;
        }

        // The revision that staging restores may have an input that production has rolled back.
        // The alias then takes the input of the same pipeline's production revision.
        let is_rolled_back = |root| self.alias_rollback_objection(project, root).is_some();
        let good = (self.production_revision((project, name), bad, good))
            .filter(|_| self.version_keeps_guarantees())
            .filter(|it| it.deploying_pipeline() == bad.deploying_pipeline())
            .filter(|it| it.input_root(&alias.name).is_some())
            .filter(|_| good.input_root(&alias.name).is_some_and(is_rolled_back))
            .unwrap_or(good);

        // If `good` lacks the input, the alias returns to where the run of `bad` found it.
        let is_restored = |it: &&Release| match good.input_root(&alias.name) {
            Some(root) => it.root == root,
            None => {
                it.outcome == ReleaseOutcome::Released
                    && it.run.as_ref() != bad.task.as_ref().and_then(|task| task.run())
            }
        };
        self.input_release(project, alias, good)
            .or_else(|| self.former_holders(project, alias).find(is_restored).cloned())
            .filter(|it| it.root != root)
    }

    pub(super) fn input_release(
        &self,
        project: &ProjectName,
        alias: &ModelRef,
        revision: &Revision,
    ) -> Option<Release> {
        let mut holders = self.former_holders(project, alias);
        holders.find(|it| revision.has_input_release(&alias.name, it.number)).cloned()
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
    fn roll_back_releases_after(&mut self, good: &Release, bad: &AliasTarget, cause: &str) {
        let passed = self.releases_of(&good.project, &good.model.name).filter(|release| {
            release.model == good.model
                && release.number != good.number
                && (good.number..=bad.release.unwrap_or(u64::MAX)).contains(&release.number)
                && (release.outcome == ReleaseOutcome::Released
                    || bad.release == Some(release.number))
        });
        for mut release in Vec::from_iter(passed.cloned()) {
            let label =
                format!("{}@{}", release.model.name, release.version.unwrap_or(bad.version));
            if release.root != good.root {
                self.keep_out_weights(&good.project, release.root, &label, cause);
            }
            if release.outcome == ReleaseOutcome::Released {
                release.outcome = ReleaseOutcome::RolledBack(cause.to_owned());
                self.releases.history.insert_mut(release.key(), Arc::new(release));
            }
        }
    }

    /// Forgets that an alias was rolled back from `good`.
    fn reinstate_release(&mut self, good: &Release) {
        self.releases.alias_rollbacks.remove_mut(&(good.project.clone(), good.root));
        if let Some(stored) = self.release_mut(&good.key()) {
            stored.outcome = ReleaseOutcome::Released;
        }
    }

    fn return_alias(&mut self, ctx: &mut ApplyContext, good: &Release, moved_by: String) {
        let (Some(key), Some(version)) = (good.alias_key(), good.version) else { return };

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
    pub(in crate::apply::release) fn alias_rollback_objection(
        &self,
        project: &ProjectName,
        root: Digest,
    ) -> Option<Objection> {
        let message = self.releases.alias_rollbacks.get(&(project.clone(), root))?.clone();
        Some(Objection { kind: ObjectionKind::RolledBackWeights(root), message })
    }
}

impl Release {
    fn was_rolled_back(&self) -> bool {
        !self.rollbacks.is_empty() || matches!(self.outcome, ReleaseOutcome::RolledBack(_))
    }
}

impl Revision {
    fn deploying_pipeline(&self) -> Option<&PipelineName> {
        Some(&self.release.as_ref()?.origin.as_ref()?.run.pipeline)
    }

    fn input_root(&self, model: &ModelName) -> Option<Digest> {
        self.spec.input_models().find(|(it, _)| it.name == *model).map(|(_, root)| root)
    }

    /// Returns whether `root` is the revision's model, or one of its inputs.
    pub(in crate::apply::release) fn has_weights(&self, root: Digest) -> bool {
        self.spec.models().any(|(_, other)| other == root)
    }
}
