//! Registers the model that a gate has passed, and moves the gate's alias to it.
//!
//! An alias's target is *pending* while its release may still fail, and *settled* after that. A
//! target's `origin` tells whether the run that set it is newer than another.

use std::sync::Arc;

use runyard_pipeline_model::{ModelAt, ModelRef, RegisterAs, StageKind};
use runyard_types::{Digest, ModelName, Parent, ProjectName, StageName, TaskKey};

use super::alias_targets::AliasWrite;
use crate::command::Promotion;
use crate::entity::{
    AliasTarget, AliasTargets, Ancestor, Model, ModelVersion, ReleaseKey, ResolvedSource, Run,
    TaskState,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

impl State {
    /// Promotes the model of a gate that has passed or was approved. Returns a suffix for the gate's
    /// summary if the alias does not move. There is no `release` before state version 5.
    pub(super) fn promote(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        gate: &TaskKey,
        promotion: &Promotion,
        release: Option<&ReleaseKey>,
    ) -> Option<String> {
        let Promotion { model, alias, root, .. } = promotion;
        let key = (&run.project, model, alias);
        let before = self.alias_targets(key);
        let evaluation_before = self.alias_evaluation(key).map(|evaluation| evaluation.key);

        // A run that was restored from the cache causes no new version.
        let mut versions =
            before.pending.iter().rev().chain(&before.settled).map(|target| target.version);
        let existing =
            versions.find(|number| self.model_root(&run.project, model, *number) == Some(*root));
        let version_of_earlier_try = || {
            let mut versions = self.model(&run.project, model)?.versions.iter().rev();
            let promoted = versions
                .find(|version| version.root == *root && version.gate.as_ref() == Some(gate));
            release.and(promoted).map(|version| version.number)
        };
        let version = existing
            .or_else(version_of_earlier_try)
            .or_else(|| self.staged_version(&run.project, model, *root))
            .unwrap_or_else(|| self.register_promoted_version(ctx, run, gate, promotion));
        self.record_registering_run(run, &RegisterAs::Model(model.clone()));
        self.record_siblings(run, gate, model, version);
        if self.version_has_pins() {
            self.ci
                .model_webhooks
                .insert_mut((run.project.clone(), model.clone()), run.pipeline.notify.clone());
        }
        self.record_judged_data(run, gate, Some(Ancestor::Model { name: model.clone(), version }));

        let name = ModelRef { name: model.clone(), at: ModelAt::Alias(alias.clone()) };
        let waits_for_pin = existing.is_none() && self.leaves_pin_to_approval(run, &name);
        let mut stays_on_staging = false;
        if let Some(release) = release.and_then(|key| self.release_mut(key)) {
            release.version = Some(version);
            let release = release.clone();
            if !waits_for_pin {
                self.add_pending_alias_move(ctx, run, &release);
            }
            stays_on_staging = self.stays_on_staging(run, &release);
        } else if existing.is_none() {
            let target = AliasTarget {
                version,
                at: self.clock.wall,
                by_hand: false,
                release: None,
                origin: None,
            };
            let targets = AliasTargets { settled: Some(target), pending: Vec::new() };
            let by = format!("gate {gate}");
            let causes = Some(run.causing_pipelines());
            self.write_alias(
                ctx,
                key,
                AliasWrite { targets, moved_by: by, is_explicit: true, causing_pipelines: causes },
            );
        }
        self.protect_alias(key, &run.name.pipeline);

        if before.current().is_some_and(|champion| champion.version == version) {
            return Some(if self.alias_evaluation(key).map(|it| it.key) == evaluation_before {
                format!("; it is {model}@{alias} already (version {version})")
            } else {
                format!(
                    "; {model}@{alias} keeps its weights (version {version}), with this run's evaluation"
                )
            });
        }

        if stays_on_staging {
            self.task_mut(gate).ok()?.gate.as_mut()?.stays_on_staging = true;
            let reason = "this run reaches only staging, and a run of its code that selects production \
                          releases the model";
            return self.note_unmoved_alias(gate, promotion, version, reason);
        }

        if waits_for_pin {
            return Some(format!("; {model}@{alias} moves once the deployment is approved"));
        }

        let after = self.alias_targets(key);
        let champion_origin =
            after.current().filter(|champion| champion.version != version)?.origin.as_ref()?;
        let newer = self.describe_newer_run(&run.project, &run.origin(), champion_origin);
        let reason = format!(
            "it has the release of {}",
            newer.unwrap_or_else(|| champion_origin.run.to_string())
        );
        self.note_unmoved_alias(gate, promotion, version, &reason)
    }

    /// Records why a gate that has passed leaves its alias, and returns that as a suffix for its summary.
    fn note_unmoved_alias(
        &mut self,
        gate: &TaskKey,
        Promotion { model, alias, .. }: &Promotion,
        version: u64,
        reason: &str,
    ) -> Option<String> {
        let stays = format!("{model}@{alias} stays: {reason}");
        let suffix = format!("; registered as {model}@{version}, but {stays}");
        self.task_mut(gate).ok()?.gate.as_mut()?.not_promoted = Some(stays);
        Some(suffix)
    }

    fn register_promoted_version(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        gate: &TaskKey,
        promotion: &Promotion,
    ) -> u64 {
        let key = (run.project.clone(), promotion.model.clone());
        let mut model = self.model_or_new(&key);
        let outdated =
            self.newer_registering_run(run, &RegisterAs::Model(model.name.clone())).is_some();
        let number = self.registered_by_own_run(&model, promotion).unwrap_or_else(|| {
            let number = self.skip_lost_versions(model.next_version_number());
            let version = self.unnumbered_model_version(&promotion.from, promotion.root);
            model.versions.push_back_mut(ModelVersion { number, outdated, ..version });
            number
        });

        let outcome = self.tasks.get(gate).and_then(|task| task.gate.as_ref());
        if let Some((version, outcome)) = model.version_mut(number).zip(outcome) {
            version.gate = Some(gate.clone());
            version.gate_record = Some(outcome.record);
            version.approver.clone_from(&outcome.approver);
        }
        self.models.insert_mut(key, Arc::new(model));

        let event = EventKind::VersionRegistered {
            model: promotion.model.clone(),
            version: number,
            task: promotion.from.clone(),
        };
        self.emit(ctx, Some(&run.project), event);
        number
    }

    /// Returns whether the gate that has just passed this version leaves its alias to a newer release.
    pub(in crate::apply) fn is_promotion_overtaken(
        &self,
        project: &ProjectName,
        model: &ModelName,
        version: u64,
    ) -> Option<bool> {
        let gate = self.model(project, model)?.version(version)?.gate.as_ref()?;
        let Some(StageKind::Gate(definition)) = self.stage_kind_of(gate) else { return None };
        let targets = self.alias_targets((project, model, &definition.promote.as_ref()?.alias));
        let champion_origin = targets.current()?.origin.as_deref();
        let unnamed_target = "";
        Some(
            self.older_run_objections(self.run_of(gate).ok()?, unnamed_target, champion_origin)
                .is_err(),
        )
    }

    /// Returns why the gate's run may not promote, if so.
    fn no_promote_reason(&self, gate: &TaskKey) -> Option<&String> {
        self.run(&gate.project, gate.run()?)?.policy.no_promote.as_ref()
    }

    /// Formats the suffix of a gate's summary for a promotion that its run may not make.
    pub(super) fn promotion_skipped_suffix(&self, gate: &TaskKey) -> Option<String> {
        let Some(StageKind::Gate(definition)) = self.stage_kind_of(gate) else { return None };
        let promote = definition.promote.as_ref()?;
        let reason = self.no_promote_reason(gate)?;
        Some(format!("; promotion to {}@{} skipped: {reason}", promote.model, promote.alias))
    }

    /// Checks that `promotion` matches the gate's definition, and that its digest is the source
    /// task's output and was evaluated.
    pub(super) fn check_promotion(
        &self,
        gate: &TaskKey,
        promotion: &Promotion,
    ) -> Result<(), CommandError> {
        let Some(StageKind::Gate(definition)) = self.stage_kind_of(gate) else {
            return Err(CommandError::precondition(format!("{gate} is not a gate")));
        };
        if let Some(reason) = self.no_promote_reason(gate) {
            return Err(CommandError::precondition(format!(
                "gate {gate} may not promote: {reason}"
            )));
        }

        let matching = definition.promote.as_ref().filter(|promote| {
            promote.model == promotion.model
                && promote.alias == promotion.alias
                && gate.project == promotion.from.project
                && matches!(&promotion.from.parent, Parent::Stage { run, stage }
                    if Some(run) == gate.run() && *stage == promote.stage)
        });
        let Some(promote) = matching else {
            return Err(CommandError::precondition(format!(
                "gate {gate} does not promote {} to {}@{}",
                promotion.from, promotion.model, promotion.alias
            )));
        };

        let producer = self
            .tasks
            .get(&promotion.from)
            .ok_or_else(|| CommandError::not_found("task", &promotion.from))?;
        let output = producer.result.outputs.get(promote.output.as_str());
        let root = promotion.root;
        if producer.state != TaskState::Succeeded || output.is_none_or(|output| output.root != root)
        {
            return Err(CommandError::precondition(format!(
                "{} has no output {}",
                promotion.from,
                root.short()
            )));
        }

        if !self.was_model_evaluated(gate, &definition.results, root) {
            return Err(CommandError::precondition(format!(
                "{} did not evaluate {} from {}",
                definition.results,
                root.short(),
                promotion.from
            )));
        }
        Ok(())
    }

    /// Returns whether every task of the `evaluation` stage had the model `root` as an input.
    fn was_model_evaluated(&self, gate: &TaskKey, evaluation: &StageName, root: Digest) -> bool {
        let Some(run) = gate.run().and_then(|run| self.run(&gate.project, run)) else {
            return false;
        };
        let Some(stage) = run.pipeline.stage(evaluation.as_str()) else { return false };

        let evaluated_inputs = &stage.evaluates;
        self.stage_tasks(&run.project, &run.name, evaluation).all(|task| {
            task.inputs.iter().any(|input| {
                let is_evaluated = evaluated_inputs.iter().any(|name| name.as_str() == input.name);
                (evaluated_inputs.is_empty() || is_evaluated)
                    && input.source == ResolvedSource::Tree(root)
            })
        })
    }

    /// Returns the version that `register:` made of the promoted output, unless a gate has promoted
    /// it before. The gate then needs no second version of the same model.
    fn registered_by_own_run(&self, model: &Model, promotion: &Promotion) -> Option<u64> {
        let run = self.run(&model.project, promotion.from.run()?)?;
        let versions = run.registered.values().filter_map(|output| match output.version()? {
            Ancestor::Model { name, version } if name == model.name => model.version(version),
            _ => None,
        });
        let mut ungated = versions.filter(|version| version.gate.is_none());
        ungated.find(|version| version.root == promotion.root).map(|version| version.number)
    }
}
