//! Writes aliases: final (settled) moves, pending moves and their ends, and the moves of rollbacks.
//! A pending move is undone unless its release reaches production.
//!
//! A target's `origin` identifies the run that put it forward. `by_hand` means that a person did.

use std::sync::Arc;

use runyard_pipeline_model::{Deploy, ModelAt};
use runyard_types::{AliasName, ModelName, PipelineName, ProjectName};

use crate::apply::release::DeploymentKey;
use crate::entity::{
    Alias, AliasMove, AliasTarget, AliasTargets, Release, ReleaseOutcome, Revision, Run,
    WatchedData,
};
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

/// Identifies an alias.
pub(in crate::apply::release) type AliasKey<'a> = (&'a ProjectName, &'a ModelName, &'a AliasName);

/// The new value of an alias.
pub(in crate::apply::release) struct AliasWrite {
    /// Without any target, the alias is removed.
    pub(crate) targets: AliasTargets,
    /// Who or what causes the write. Empty for an upgrade of the state.
    pub(crate) moved_by: String,
    /// Whether the write counts as a move even if the version stays.
    pub(crate) is_explicit: bool,
    /// The pipelines whose runs led to the write, for data triggers. `None` keeps those of the last
    /// move.
    pub(crate) causing_pipelines: Option<Vec<PipelineName>>,
}

impl Release {
    pub(in crate::apply::release) fn alias_key(&self) -> Option<AliasKey<'_>> {
        let ModelAt::Alias(alias) = &self.model.at else { return None };
        Some((&self.project, &self.model.name, alias))
    }
}

impl State {
    pub(in crate::apply::release) fn alias_targets(
        &self,
        (project, model, alias): AliasKey<'_>,
    ) -> AliasTargets {
        self.alias(project, model, alias).map(Alias::targets).unwrap_or_default()
    }

    /// The only function that creates, moves or removes an alias.
    pub(in crate::apply::release) fn write_alias(
        &mut self,
        ctx: &mut ApplyContext,
        key: AliasKey<'_>,
        write: AliasWrite,
    ) {
        let (project, model, name) = key;
        let AliasWrite { targets, moved_by, is_explicit, causing_pipelines } = write;
        let before = self.alias_targets(key);
        let [from, to] =
            [&before, &targets].map(|targets| targets.current().map(|target| target.version));
        let [settled_from, settled_to] = [&before, &targets]
            .map(|targets| targets.settled.as_ref().map(|target| target.version));
        let is_move = is_explicit || from != to;
        let evaluation_before = self.alias_evaluation(key).map(|evaluation| evaluation.key);

        let at = self.clock.wall;
        let keeps_moves = self.version_keeps_alias_history();
        let keeps_targets = self.version_has_release_policy();
        let Some(entity) = self.models.get_mut(&(project.clone(), model.clone())) else { return };
        let aliases = &mut Arc::make_mut(entity).aliases;
        if let Some(target) = targets.current() {
            let alias = aliases.entry(name.clone()).or_default();
            if is_move {
                let by_hand = is_explicit && target.by_hand;
                let alias_move =
                    AliasMove { version: target.version, at, by: moved_by.clone(), by_hand };
                alias.record_move(alias_move, ctx.index, keeps_moves);
            }
            alias.recorded_targets = keeps_targets.then_some(targets);
        } else {
            aliases.remove(name);
        }

        if is_move {
            let event = EventKind::AliasMoved {
                model: model.clone(),
                alias: name.to_string(),
                from,
                to,
                by: moved_by.clone(),
            };
            self.emit(ctx, Some(project), event);
        } else if self.alias_evaluation(key).map(|evaluation| evaluation.key) != evaluation_before {
            self.report_moved_champion(project, model, name.as_str());
        }

        // An upgrade that makes a move pending again has nothing new for the triggers.
        if let Some(version) = settled_to.filter(|version| Some(*version) != settled_from)
            && !moved_by.is_empty()
        {
            let watched = WatchedData::Model(model.clone(), name.clone());
            self.fire_alias_triggers(ctx, project, watched, version, causing_pipelines);
        }
    }

    /// Marks an alias as belonging to a gate of `pipeline`, unless another pipeline owns it.
    pub(in crate::apply::release) fn protect_alias(
        &mut self,
        (project, model, alias): AliasKey<'_>,
        pipeline: &PipelineName,
    ) {
        let owner = self.version_has_release_policy().then(|| pipeline.clone());
        let model = self.models.get_mut(&(project.clone(), model.clone())).map(Arc::make_mut);
        if let Some(alias) = model.and_then(|model| model.aliases.get_mut(alias)) {
            alias.protected = true;
            alias.owner = alias.owner.take().or(owner);
        }
    }

    /// Adds the pending move of a release, behind those of newer releases, if its gate or one of its
    /// stages asked for the move. Does nothing if it has one, if it reaches only staging, or if a newer
    /// release is final.
    pub(in crate::apply::release) fn add_pending_alias_move(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        release: &Release,
    ) {
        let (Some(key), Some(version)) = (release.alias_key(), release.version) else { return };
        let mut targets = self.alias_targets(key);
        let is_settled = targets.settled.as_ref().is_some_and(|target| target.version == version);
        let by = match &release.gate {
            _ if self.stays_on_staging(run, release) => return,
            Some((gate, _)) => format!("gate {}/{gate}", run.name),
            None if release.continues.is_some() => run.name.to_string(),
            None if run.moved_alias_to(&release.model) == Some(version) && !is_settled => {
                run.name.to_string()
            }
            None => return,
        };

        let is_newer = |target: &AliasTarget| {
            let unnamed_target = "";
            self.older_run_objections(run, unnamed_target, target.origin.as_deref())
                != Ok(Vec::new())
        };
        if targets.settled.as_ref().is_some_and(is_newer)
            || targets.pending.iter().any(|target| target.release == Some(release.number))
        {
            return;
        }

        let position = targets.pending.iter().position(is_newer).unwrap_or(targets.pending.len());
        let target = AliasTarget {
            version,
            at: self.clock.wall,
            by_hand: false,
            release: Some(release.number),
            origin: Some(Arc::new(run.origin())),
        };
        targets.pending.insert(position, target);

        self.write_alias(
            ctx,
            key,
            AliasWrite { targets, moved_by: by, is_explicit: false, causing_pipelines: None },
        );
        if release.is_judged() {
            self.protect_alias(key, &run.name.pipeline);
        }
    }

    /// Makes the release's pending move final, which ends those before it. Returns whether it had one.
    pub(in crate::apply::release) fn finalize_alias_move(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        release: &Release,
    ) -> bool {
        let Some(key) = release.alias_key() else { return false };
        let mut targets = self.alias_targets(key);
        let position =
            targets.pending.iter().position(|target| target.release == Some(release.number));
        let Some(target) = position.and_then(|index| targets.pending.drain(..=index).next_back())
        else {
            return false;
        };

        let previous = targets.settled.as_ref().and_then(|it| it.origin.as_deref());
        let origin = target.origin.as_deref().map(|it| Arc::new(it.clone().replacing(previous)));
        targets.settled = Some(match targets.settled.take() {
            Some(settled) if settled.version == target.version => {
                let release = self.adopt_evaluation(key, &settled, release);
                AliasTarget { origin, release, ..settled }
            }
            _ => AliasTarget { at: self.clock.wall, origin, ..target },
        });

        let by = run.name.to_string();
        let causes = Some(run.causing_pipelines());
        self.write_alias(
            ctx,
            key,
            AliasWrite { targets, moved_by: by, is_explicit: false, causing_pipelines: causes },
        );
        true
    }

    /// Takes back the release's pending move, if it has one.
    pub(in crate::apply::release) fn withdraw_alias_move(
        &mut self,
        ctx: &mut ApplyContext,
        release: &Release,
        by: String,
    ) {
        let Some(key) = release.alias_key() else { return };
        let mut targets = self.alias_targets(key);
        targets.pending.retain(|target| target.release != Some(release.number));
        self.write_alias(
            ctx,
            key,
            AliasWrite { targets, moved_by: by, is_explicit: false, causing_pipelines: None },
        );
    }

    /// Undoes an alias move by a stage of `run`. The stage's MLflow call comes before the release's
    /// sources are known, so only the deploy stage finds that they were rolled back.
    ///
    /// The alias returns to the deployment's serving model. For staging it returns to production's
    /// model instead, unless staging's release may still reach production.
    pub(in crate::apply::release) fn withdraw_stage_alias_move(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        deploy: &Deploy,
    ) -> Option<()> {
        let ModelAt::Alias(alias) = &deploy.model.at else { return None };
        let key = (&run.project, &deploy.model.name, alias);
        let mut targets = self.alias_targets(key);
        let settled = targets.settled.as_mut()?;
        let serving =
            self.deployment(&run.project, &deploy.name)?.serving_or_stopped_for_capacity()?;
        if settled.by_hand
            || settled.version != run.moved_alias_to(&deploy.model)?
            || serving.spec.model_ref() != deploy.model
        {
            return None;
        }

        let is_on_its_way = (self.release_of(&run.project, serving))
            .is_some_and(|it| it.outcome == ReleaseOutcome::Open && it.rollbacks.is_empty());
        let live = (self.production_revision((&run.project, &deploy.name), serving, serving))
            .filter(|_| self.version_keeps_guarantees() && !is_on_its_way)
            .unwrap_or(serving);
        *settled = AliasTarget::of_revision(live, self.clock.wall);
        let cause =
            if self.pins_on_move(run, &deploy.model).is_empty() { "rollback" } else { "pin" };
        let by = format!("{}, which a {cause} keeps out", run.name);
        self.write_alias(
            ctx,
            key,
            AliasWrite { targets, moved_by: by, is_explicit: false, causing_pipelines: None },
        );
        Some(())
    }

    /// Moves the alias that the revision `bad` follows back to the release of `good`, unless it has
    /// moved since.
    pub(in crate::apply::release) fn move_alias_back(
        &mut self,
        ctx: &mut ApplyContext,
        (project, deployment): DeploymentKey<'_>,
        bad: &Revision,
        good: &Revision,
        by: &str,
    ) {
        if self.version_has_pins() {
            self.move_input_aliases_back(ctx, (project, deployment), [bad, good], by);
        }

        let Some(alias) = &bad.spec.alias else { return };
        let has_same_version = good.spec.model_version == bad.spec.model_version;
        // Version numbers of different models are unrelated.
        if good.spec.model != bad.spec.model
            || has_same_version && !self.version_records_evaluations()
        {
            return;
        }

        let key = (project, &bad.spec.model, alias);
        let mut targets = self.alias_targets(key);
        let before = targets.clone();
        let bad_release = bad.release.as_ref().map(|release| release.number);
        targets.pending.retain(|target| target.release != bad_release);

        let production = self.production_revision((project, deployment), bad, good);
        let points_to_bad = !has_same_version
            && targets.settled.as_ref().is_some_and(|settled| {
                if !self.version_has_release_policy() {
                    return settled.version == bad.spec.model_version;
                }
                self.model_root(project, &bad.spec.model, settled.version)
                    == Some(bad.spec.model_root)
                    && production
                        .is_none_or(|serving| serving.spec.model_root != bad.spec.model_root)
            });
        if points_to_bad {
            targets.settled = self.restored_target(project, bad, production.unwrap_or(good));
        } else if let Some(settled) = &mut targets.settled {
            let restored = self.restored_holder(key, settled, [bad, production.unwrap_or(good)]);
            settled.release = restored.or(settled.release);
        }

        if points_to_bad || targets != before {
            let by = by.to_owned();
            self.write_alias(
                ctx,
                key,
                AliasWrite { targets, moved_by: by, is_explicit: false, causing_pipelines: None },
            );
        }
    }

    /// Returns the target for the model of `good`. If that got no further than staging, returns the
    /// last one that was released under the alias of `bad`, if any.
    fn restored_target(
        &self,
        project: &ProjectName,
        bad: &Revision,
        good: &Revision,
    ) -> Option<AliasTarget> {
        let is_released = |release: &Release| release.outcome == ReleaseOutcome::Released;
        if !good.is_staging() || self.release_of(project, good).is_none_or(is_released) {
            return Some(AliasTarget::of_revision(good, self.clock.wall));
        }

        let release = self.releases_of(project, &bad.spec.model).find(|release| {
            is_released(release)
                && release.model == bad.spec.model_ref()
                && release.root != bad.spec.model_root
                && release.rollbacks.is_empty()
                && release.version.is_none_or(|number| {
                    self.model_root(project, &bad.spec.model, number).is_some()
                })
                && self.blocking_rollbacks(project, release.root).next().is_none()
        })?;
        Some(AliasTarget {
            version: release.version?,
            at: self.clock.wall,
            by_hand: false,
            release: Some(release.number),
            origin: self.origin_of_release(release),
        })
    }

    /// If `deployment` is a staging deployment, returns what production serves, or is rolling back to,
    /// under the alias of `bad`. A revision that has the model of `bad` is preferred.
    pub(in crate::apply::release) fn production_revision(
        &self,
        (project, deployment): DeploymentKey<'_>,
        bad: &Revision,
        good: &Revision,
    ) -> Option<&Revision> {
        if !bad.is_staging()
            && !self.release_of(project, good).is_some_and(Release::has_ended_unreleased)
        {
            return None;
        }

        let siblings = (self.deployments.values())
            .filter(|sibling| sibling.project == *project && sibling.name != *deployment);
        (siblings.filter_map(|sibling| self.serving_or_rollback_target(sibling)))
            .filter(|serving| {
                !serving.is_staging() && serving.spec.model_ref() == bad.spec.model_ref()
            })
            .max_by_key(|serving| serving.spec.model_root == bad.spec.model_root)
    }
}
