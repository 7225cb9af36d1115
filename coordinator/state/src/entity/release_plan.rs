//! What a run's pipeline puts forward: its promoting gates, its deploy stages and their order.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::expr::{Env as _, Expr};
use runyard_pipeline_model::{
    DatasetAt, Day, Deploy, ModelAt, ModelRef, Preparation, Source, Stage, StageKind, StageRole,
};
use runyard_types::StageName;

use super::{RequiredApproval, Run, RunDate, RunEnv, RunOrigin, StageProgress, TaskState};

/// Returns the alias that `stage` promotes to, if it is such a gate.
pub fn promoted_alias(stage: &Stage) -> Option<ModelRef> {
    let StageKind::Gate(gate) = &stage.kind else { return None };
    let promote = gate.promote.as_ref()?;
    Some(ModelRef { name: promote.model.clone(), at: ModelAt::Alias(promote.alias.clone()) })
}

impl Run {
    /// Returns why the run skips `stage`, if that belongs to a holdout and the run may not release.
    pub fn holdout_skip_reason(&self, stage: &Stage) -> Option<String> {
        let reason = self.policy.no_promote.as_ref()?;
        (stage.role() != StageRole::Shell && self.pipeline.is_part_of_holdout(stage))
            .then(|| format!("only releases take the holdout: {reason}"))
    }

    /// Returns the stages that must succeed for `stage` to run. Those are not the built-in stages that
    /// prepare its inputs, nor the holdouts of a gate if the run skips them, nor an implied gate that
    /// was skipped although nothing before it failed.
    pub fn deciding_needs<'a>(&'a self, stage: &'a Stage) -> impl Iterator<Item = &'a StageName> {
        let is_waived = move |need: &StageName| {
            self.policy.no_promote.is_some()
                && self.pipeline.holdouts_of(stage).any(|(holdout, _)| holdout.name == *need)
                || self.is_implied_need(stage, need) && self.is_skipped_without_failure(need)
        };
        stage.needs.iter().filter(move |need| !Preparation::is_stage_name(need) && !is_waived(need))
    }

    /// Returns whether `stage` needs `gate` only because that judges its model.
    pub fn is_implied_need(&self, stage: &Stage, gate: &StageName) -> bool {
        self.pipeline.implied_needs.contains(&(stage.name.clone(), gate.clone()))
    }

    fn is_skipped_without_failure(&self, name: &StageName) -> bool {
        let Some(stage) = self.pipeline.stage(name.as_str()) else { return false };
        let has_not_failed =
            |it: &&Stage| matches!(self.stage_state(it), TaskState::Succeeded | TaskState::Skipped);
        self.stage_state(stage) == TaskState::Skipped
            && self.upstream(stage).iter().all(has_not_failed)
    }

    /// Returns the stages that `stage` needs, directly or not, later ones first.
    pub fn upstream<'a>(&'a self, stage: &Stage) -> Vec<&'a Stage> {
        let mut needed: BTreeSet<_> = stage.needs.iter().collect();
        let mut upstream = Vec::new();

        // Stages are in topological order, so one reverse pass finds all of them.
        for candidate in self.pipeline.stages.iter().rev() {
            if needed.contains(&candidate.name) {
                needed.extend(&candidate.needs);
                upstream.push(candidate);
            }
        }

        upstream
    }

    /// Returns whether `stage` needs `earlier`, directly or not.
    pub fn comes_after(&self, stage: &Stage, earlier: &Stage) -> bool {
        self.upstream(stage).iter().any(|needed| needed.name == earlier.name)
    }

    /// Returns the deploy stages, except those that their own `if:` turns off.
    pub fn deploy_stages(&self) -> impl Iterator<Item = (&Stage, &Deploy)> {
        self.pipeline.stages.iter().filter_map(|stage| {
            let StageKind::Deploy(deploy) = &stage.kind else { return None };
            let deploy: &Deploy = deploy;
            (!self.is_turned_off(stage)).then_some((stage, deploy))
        })
    }

    /// Returns the deploy stages of the release of `model`: those after `gate`, if it has one.
    pub fn release_deploy_stages(
        &self,
        model: &ModelRef,
        gate: Option<&Stage>,
    ) -> Vec<(&Stage, &Deploy)> {
        let is_in_release = |(stage, deploy): &(&Stage, &Deploy)| {
            deploy.model == *model && gate.is_none_or(|gate| self.comes_after(stage, gate))
        };
        self.deploy_stages().filter(is_in_release).collect()
    }

    /// Returns whether `stage` deploys to staging, by the whole file.
    pub(crate) fn is_staging(&self, stage: &Stage) -> bool {
        self.policy.staging_stages.contains(&stage.name) || self.pipeline.is_staging(stage)
    }

    /// Returns whether the release of `model` goes to staging, and leaves out the file's production.
    pub fn reaches_only_staging(&self, model: &ModelRef, gate: Option<&Stage>) -> bool {
        let stages = self.release_deploy_stages(model, gate);
        !stages.is_empty()
            && stages.iter().all(|(stage, _)| {
                self.policy.staging_stages.contains(&stage.name)
                    || self.pipeline.is_staging_for_production(stage)
            })
    }

    /// Returns whether the stage's own `if:` keeps it from running even if all that it needs succeeds.
    pub(crate) fn is_turned_off(&self, stage: &Stage) -> bool {
        let Some(Ok(condition)) = stage.condition.as_deref().map(Expr::parse) else { return false };

        let env = RunEnv::for_run(self);
        if condition.references().all(|(reference, _)| env.get(reference).is_some()) {
            return condition.holds(&env).is_ok_and(|holds| !holds);
        }

        // The condition reads the results of other stages, and is known once the stage is resolved.
        let mut needs = stage.needs.iter().filter_map(|need| self.stages.get(need));
        self.stage_state(stage) == TaskState::Skipped && needs.all(StageProgress::is_success)
    }

    pub(crate) fn stage_state(&self, stage: &Stage) -> TaskState {
        self.stages.get(&stage.name).map_or(TaskState::Skipped, StageProgress::state)
    }

    /// Returns the highest `approval:` of `stage` and the stages before it.
    pub(crate) fn approval_before(&self, stage: &Stage) -> Option<RequiredApproval> {
        let stages = self.upstream(stage).into_iter().rev().chain([stage]);
        let approvals = stages.filter_map(|stage| Some((stage.approval?, &stage.name)));
        let (role, stage) = approvals.max_by_key(|(role, _)| *role)?;
        Some(RequiredApproval { role, pipeline: self.name.pipeline.clone(), stage: stage.clone() })
    }

    /// Returns the version to which one of the run's stages has moved `alias`.
    pub(crate) fn moved_alias_to(&self, alias: &ModelRef) -> Option<u64> {
        self.alias_moves.get(&alias.to_string())?.version
    }

    /// Returns the number of the staged release that the run deploys as `alias`.
    pub fn staged_release(&self, alias: &ModelRef) -> Option<u64> {
        self.alias_moves.get(&alias.to_string())?.staged_release
    }

    /// Returns the commit, data and submission that decide whether the run is older than another.
    pub fn origin(&self) -> RunOrigin {
        let mut datasets = BTreeMap::new();
        for input in self.pipeline.stages.iter().flat_map(|stage| stage.inputs.values()) {
            // A dataset alias points to an older version only because a person put it there.
            if let Source::Dataset(dataset) = &input.source
                && !matches!(dataset.at, DatasetAt::Alias(_))
                && let Some(pin) = self.pinned.get(&input.source.to_string())
            {
                let newest = datasets.entry(dataset.name.clone()).or_insert(0);
                *newest = pin.number.max(*newest);
            }
        }

        // Before state version 5 the submission number is 0, and a retry keeps its place by the
        // number of the original run.
        let original =
            if self.policy.submission_number == 0 { self.resubmits.as_ref() } else { None };
        RunOrigin {
            run: original.unwrap_or(&self.name).clone(),
            submission_number: self.policy.submission_number,
            commit: self.git.commit.clone(),
            ancestry: self.git.ancestry.clone(),
            datasets,
            date: self.date(),
        }
    }

    pub(crate) fn date(&self) -> Option<RunDate> {
        let param = self.pipeline.date_param.clone()?;
        let value = self.params.get(param.as_str())?;
        // A hotfix ships an earlier run's model, about which the default says nothing.
        let takes_model =
            self.policy.reuses.is_some() || !self.policy.omitted_promotions.is_empty();
        if takes_model && self.pipeline.is_default_value(param.as_str(), value) {
            return None;
        }
        Some(RunDate { param, day: value.parse::<Day>().ok()?.to_string(), is_inherited: false })
    }
}
