//! The champion is the release that holds an alias: its weights, and the evaluation that stands for
//! everything around them.

use std::sync::Arc;

use runyard_pipeline_model::{ModelAt, ModelRef, Stage, StageKind, TestDefinition};
use runyard_types::{Digest, ModelName, ProjectName, TaskKey};

use super::alias_targets::AliasKey;
use crate::entity::{
    AliasTarget, Release, ReleaseEvaluation, ReleaseMetric, ReleaseOutcome, Revision, Run,
};
use crate::error::CommandError;
use crate::state::State;

impl Release {
    pub(in crate::apply::release) fn evaluation_key(&self) -> Option<Digest> {
        self.evaluation.as_ref().map(|evaluation| evaluation.key)
    }
}

impl Release {
    /// Returns whether the release's evaluation makes it a new release of the weights of `holder`.
    fn replaces_evaluation_of(&self, holder: &Self) -> bool {
        let has_same_scores = holder.metrics.is_empty() || holder.metrics == self.metrics;
        self.overridden.is_some()
            || holder.evaluation_key() != self.evaluation_key()
                && (self.deployments.is_empty() || !has_same_scores)
    }
}

impl State {
    /// Returns the digest of the model that the gate currently compares against. `None` if the gate
    /// has no comparison or that model does not exist yet.
    pub fn champion_of(&self, gate: &TaskKey) -> Option<Digest> {
        Some(self.model_at(&gate.project, self.compared_model(gate)?)?.root)
    }

    /// Returns the evaluation key of the release that the gate currently compares against.
    pub fn champion_evaluation_of(&self, gate: &TaskKey) -> Option<Digest> {
        self.alias_evaluation_key(&gate.project, self.compared_model(gate)?)
    }

    pub(super) fn current_champion(&self, gate: &TaskKey) -> [Option<Digest>; 2] {
        [self.champion_of(gate), self.champion_evaluation_of(gate)]
    }

    fn compared_model(&self, gate: &TaskKey) -> Option<&ModelRef> {
        let StageKind::Gate(definition) = self.stage_kind_of(gate)? else { return None };
        Some(&definition.against.as_ref()?.model)
    }

    /// Checks that the champion is still the one that the gate was evaluated against. If two
    /// candidates were compared with the same champion, the first to pass becomes the champion for
    /// the second.
    pub(super) fn check_champion(
        &self,
        gate: &TaskKey,
        evaluated_against: [Option<Digest>; 2],
        remedy: &str,
    ) -> Result<(), CommandError> {
        let current = self.current_champion(gate);
        if evaluated_against == current {
            return Ok(());
        }

        let [before, now] = [evaluated_against, current]
            .map(|[root, _]| root.map_or("none".to_owned(), |root| root.short()));
        let now = if before == now { "another release of those weights" } else { &now };
        Err(CommandError::precondition(format!(
            "gate {gate} was evaluated against champion {before}, but the champion is now {now}; {remedy}"
        )))
    }

    /// Returns the gate that judged the release which `model` names, and its decision record.
    ///
    /// A version number must not follow later releases of the same weights, so it names the first
    /// that declared `test`. The gate that promoted the version stands in for an unknown release.
    pub fn releasing_gate(
        &self,
        project: &ProjectName,
        model: &ModelRef,
        test: Option<&TestDefinition>,
    ) -> Option<(&TaskKey, Digest)> {
        let version = self.model_at(project, model)?;
        let evaluation = match &model.at {
            ModelAt::Alias(alias) => self.alias_evaluation((project, &model.name, alias)),
            ModelAt::Version(number) => {
                // Once the history has dropped an evaluation, the first that is left is not the first.
                let has_dropped = self.releases_of(project, &model.name).any(|it| {
                    it.version == Some(*number) && it.evaluation.is_none() && !it.metrics.is_empty()
                });
                let evaluations = self.released_evaluations(project, &model.name, *number);
                evaluations.filter(|it| !has_dropped && it.test.as_ref() == test).last()
            }
        };
        let of_release = evaluation.map(|evaluation| (&evaluation.gate, evaluation.record));
        of_release.or(version.gate.as_ref().zip(version.gate_record))
    }

    /// Returns the evaluation key of the release that holds `model`, if that is an alias.
    pub(in crate::apply) fn alias_evaluation_key(
        &self,
        project: &ProjectName,
        model: &ModelRef,
    ) -> Option<Digest> {
        let ModelAt::Alias(alias) = &model.at else { return None };
        Some(self.alias_evaluation((project, &model.name, alias))?.key)
    }

    pub(in crate::apply::release) fn alias_evaluation(
        &self,
        key: AliasKey<'_>,
    ) -> Option<&Arc<ReleaseEvaluation>> {
        self.holder(key, self.alias_targets(key).current()?)?.evaluation.as_ref()
    }

    pub(in crate::apply::release) fn holder(
        &self,
        (project, model, _): AliasKey<'_>,
        target: &AliasTarget,
    ) -> Option<&Release> {
        self.release(&(project.clone(), model.clone(), target.release?))
    }

    /// Returns the evaluations with which a version went live and stayed, newest first.
    fn released_evaluations(
        &self,
        project: &ProjectName,
        model: &ModelName,
        version: u64,
    ) -> impl Iterator<Item = &Arc<ReleaseEvaluation>> + use<'_> {
        let releases = self.releases_of(project, model).filter(move |release| {
            release.version == Some(version)
                && release.outcome == ReleaseOutcome::Released
                && release.rollbacks.is_empty()
        });
        releases.filter_map(|release| release.evaluation.as_ref())
    }

    /// Returns the evaluation that a release without a gate takes over: that of a gate's alias
    /// which has the version, preferably its own, or else the version's newest.
    pub(in crate::apply::release) fn inherited_evaluation(
        &self,
        project: &ProjectName,
        model: &ModelRef,
        version: u64,
    ) -> Option<Arc<ReleaseEvaluation>> {
        let aliases = self.model(project, &model.name)?.aliases.iter();
        let holders = aliases.filter(|(_, alias)| alias.protected).filter_map(|(name, alias)| {
            let settled = alias.targets().settled.filter(|target| target.version == version)?;
            self.holder((project, &model.name, name), &settled)
        });
        match holders.max_by_key(|holder| (holder.model == *model, holder.number)) {
            Some(holder) => holder.evaluation.clone(),
            None => self.released_evaluations(project, &model.name, version).next().cloned(),
        }
    }

    /// Copies what `gate` has decided into its release.
    pub(in crate::apply::release) fn copy_gate_outcome(
        &self,
        run: &Run,
        gate: &Stage,
        release: &mut Release,
    ) -> Option<()> {
        let task = self.result_task(run, &gate.name)?;
        let outcome = task.gate.as_ref()?;
        release.gate = Some((gate.name.clone(), outcome.verdict));
        // Any gate on the release's way may have been overridden.
        let stages = release.stages_in(run).into_iter().flat_map(|stage| run.upstream(stage));
        release.overridden = [gate].into_iter().chain(stages).find_map(|stage| {
            self.result_task(run, &stage.name)?.gate.as_ref()?.overridden.clone()
        });

        if let Some(replaceable) = outcome.replaceable_releases() {
            release.may_replace.get_or_insert_default().extend(replaceable);
        }

        let holdouts = run.pipeline.holdouts_of(gate);
        let StageKind::Gate(gate) = &gate.kind else { return None };
        let judged = outcome.evaluation.as_ref()?;
        release.metrics.clone_from(&judged.metrics);
        release
            .metrics
            .extend(holdouts.filter_map(|(stage, _)| self.named_scores(run, stage)).flatten());
        release.evaluation = Some(Arc::new(ReleaseEvaluation {
            gate: task.key.clone(),
            record: outcome.record,
            key: judged.key,
            test: run.pipeline.stage(gate.results.as_str())?.test.clone(),
            anchor: judged.anchor.clone(),
            check_anchors: judged.check_anchors.clone(),
        }));
        Some(())
    }

    /// Returns the scores of a gate's verdict, with checks named as in `holdout/accuracy`.
    fn named_scores(&self, run: &Run, gate: &Stage) -> Option<Vec<ReleaseMetric>> {
        let judged = self.result_task(run, &gate.name)?.gate.as_ref()?.evaluation.as_ref()?;
        let named = |metric: &ReleaseMetric| ReleaseMetric {
            check: format!("{}/{}", gate.name, metric.check),
            ..metric.clone()
        };
        Some(judged.metrics.iter().map(named).collect())
    }

    /// Returns whether the release's alias keeps its version and its scores if the release goes live.
    pub(in crate::apply::release) fn keeps_alias(&self, release: &Release) -> bool {
        let Some(key) = release.alias_key() else { return true };
        let targets = self.alias_targets(key);
        let Some(settled) = &targets.settled else { return false };
        let mut versions = targets.pending.iter().chain([settled]).map(|target| target.version);
        versions.all(|version| Some(version) == release.version)
            && (release.gate.is_none()
                || self.holder(key, settled).is_some_and(|it| !release.replaces_evaluation_of(it)))
    }

    /// Makes the evaluation of `release`, which has the weights of `settled`, the champion's.
    /// Returns the number of the release that holds the alias from now on.
    ///
    /// If it changed neither what serves nor a score, the holder stays and gets its evaluation.
    pub(super) fn adopt_evaluation(
        &mut self,
        key: AliasKey<'_>,
        settled: &AliasTarget,
        release: &Release,
    ) -> Option<u64> {
        let Some(evaluation) = release.evaluation.as_ref().filter(|_| release.is_judged()) else {
            return settled.release;
        };
        let deployments =
            release.deployments.iter().filter_map(|name| self.deployment(&release.project, name));
        let serving =
            deployments.filter_map(|it| it.serving_revision()?.release_key(&release.project));
        let mut confirmed = Vec::from_iter(serving);
        // A rollback of its revision needs the earlier releases as they were.
        let Some(holder) =
            self.holder(key, settled).filter(|_| !self.is_release_in_use(&release.key()))
        else {
            return Some(release.number);
        };

        let has_same_key = holder.evaluation_key() == Some(evaluation.key);
        let has_same_scores = holder.metrics.is_empty() || holder.metrics == release.metrics;
        let has_same_test = holder.evaluation.as_ref().is_some_and(|it| it.test == evaluation.test);
        let is_new = release.replaces_evaluation_of(holder);
        if !is_new {
            // Later gates look at this one to see which checks and anchor a person has accepted.
            let is_answered = self.version_keeps_guarantees() && !release.approvers.is_empty();
            if has_same_key && has_same_test && has_same_scores && !is_answered {
                return settled.release;
            }
            confirmed.push(holder.key());
        }

        // A later rollback to these revisions returns to this evaluation.
        for confirmed in confirmed {
            if let Some(earlier) = self.release_mut(&confirmed).filter(|it| it.root == release.root)
            {
                earlier.evaluation = Some(Arc::clone(evaluation));
                // A holdout that is added later gives the champion its first score on that test.
                for score in release.metrics.iter().filter(|it| it.check.contains('/')) {
                    if earlier.metrics.iter().all(|it| it.check != score.check) {
                        earlier.metrics.push(score.clone());
                    }
                }
            }
        }
        if is_new { Some(release.number) } else { settled.release }
    }

    /// Returns the release that gets the alias back if `settled` stands for `bad`, whose weights
    /// are also those of `good`.
    pub(in crate::apply::release) fn restored_holder(
        &self,
        key @ (project, ..): AliasKey<'_>,
        settled: &AliasTarget,
        [bad, good]: [&Revision; 2],
    ) -> Option<u64> {
        let (bad, good) = (self.release_of(project, bad)?, self.release_of(project, good)?);
        (self.stands_for(key, settled, bad)
            && good.root == bad.root
            && !good.has_ended_unreleased())
        .then_some(good.number)
    }

    /// Returns whether `target` has the weights and the evaluation of `release`.
    pub(in crate::apply::release) fn stands_for(
        &self,
        key: AliasKey<'_>,
        target: &AliasTarget,
        release: &Release,
    ) -> bool {
        self.holder(key, target).is_some_and(|holder| {
            holder.root == release.root
                && holder.evaluation.is_some()
                && holder.evaluation_key() == release.evaluation_key()
        })
    }

    /// Returns each gate whose run and record a later gate may need, after their model and version.
    pub(crate) fn kept_evaluations<'a>(
        &'a self,
        project: &'a ProjectName,
    ) -> impl Iterator<Item = (&'a ModelName, u64, &'a TaskKey, Digest)> {
        let of_release = |release: &'a Release| {
            let (name, evaluation) = (&release.model.name, release.evaluation.as_deref()?);
            let model = self.model(project, name)?;
            let own = (
                name,
                model.version(release.version?)?.number,
                &evaluation.gate,
                evaluation.record,
            );

            let anchors = evaluation.anchors().filter(|it| model.version(it.version).is_some());
            let of_anchors = anchors.flat_map(move |anchor| {
                let gates = anchor.released_by.iter().chain(&anchor.scored_by);
                gates.map(move |(gate, record)| (name, anchor.version, gate, *record))
            });
            Some(std::iter::once(own).chain(of_anchors))
        };
        self.releases_in(project).filter_map(of_release).flatten()
    }
}
