//! Binds a deploy stage to the model that its own run put forward, wherever the alias points now.
//!
//! An alias's *settled* target is its last final one, as opposed to its pending ones. A *staged* or
//! *staging* revision is one that an earlier deploy stage of the same run created. A model's *root*
//! is the digest of its files.

use runyard_pipeline_model::{Deploy, ModelAt, ModelRef, Source, Stage, StageKind};
use runyard_planted::{Bug, planted};
use runyard_types::Digest;

use crate::entity::{
    Model, ModelVersion, ReleaseOutcome, ResolvedSource, Revision, RevisionState, Run, TaskState,
    promoted_alias,
};
use crate::state::State;

/// The model that a deploy stage serves.
#[derive(Debug, Clone, Copy)]
pub struct StageModel<'a> {
    pub version: &'a ModelVersion,
    /// The gate of the same run that promoted it.
    pub gate: Option<&'a Stage>,
}

impl State {
    /// Returns the model that a deploy stage serves.
    ///
    /// # Errors
    /// Returns the cause and the remedy if there is none.
    pub fn stage_model<'a>(
        &'a self,
        run: &'a Run,
        stage: &Stage,
        reference: &ModelRef,
    ) -> Result<StageModel<'a>, String> {
        let name = &reference.name;
        let model = self.model(&run.project, name).ok_or_else(|| {
            format!("model `{name}` not found; register it with a gate's `promote`")
        })?;
        let ungated = |number: u64| {
            let version = model.version(number);
            let version =
                version.ok_or_else(|| format!("version {number} of model `{name}` not found"))?;
            Ok(StageModel { version, gate: None })
        };
        let alias = match &reference.at {
            ModelAt::Version(number) => return ungated(*number),
            ModelAt::Alias(alias) => model.aliases.get(alias),
        };

        let mut succeeded = run.upstream(stage);
        succeeded.retain(|earlier| run.stage_state(earlier) == TaskState::Succeeded);
        let mut gates =
            succeeded.iter().filter(|gate| promoted_alias(gate).as_ref() == Some(reference));
        if let Some(gate) = gates.next() {
            let version = if planted(Bug::AliasResolvedLate) {
                model.version_at(&reference.at)
            } else {
                self.version_passed_by(run, gate, model)
            };
            let version = version.ok_or_else(|| format!("gate {} promoted no model", gate.name))?;
            return Ok(StageModel { version, gate: Some(gate) });
        }

        let evaluated =
            succeeded.iter().find_map(|gate| self.model_evaluated_for(run, gate, reference));
        let evaluated = evaluated.and_then(|root| version_with_root(model, root));
        let mut staged = self.upstream_revisions(run, stage).into_iter();
        let staged = staged.find(|(_, deploy, _)| deploy.model == *reference);
        let run_version = (evaluated.map(|version| version.number))
            .or(staged.map(|(_, _, revision)| revision.spec.model_version))
            .or_else(|| run.moved_alias_to(reference));
        if let Some(number) = run_version {
            return ungated(number);
        }

        let alias = alias.ok_or_else(|| {
            let remedy =
                if self.version_keeps_guarantees() { reference.missing_alias_remedy() } else { "" };
            format!("alias `{reference}` not found{remedy}")
        })?;
        let settled = alias.targets().settled.ok_or_else(|| {
            format!(
                "{reference} is pending, because its first release has not reached production; see \
                 `runyard releases {name}`, and retry this run when it has"
            )
        })?;
        ungated(settled.version)
    }

    /// Returns the output that the gate would promote.
    pub fn gate_candidate(&self, run: &Run, gate: &Stage) -> Option<Digest> {
        let StageKind::Gate(gate) = &gate.kind else { return None };
        let promote = gate.promote.as_ref()?;
        let outputs = &self.result_task(run, &promote.stage)?.result.outputs;
        Some(outputs.get(promote.output.as_str())?.root)
    }

    fn version_passed_by<'a>(
        &self,
        run: &Run,
        gate: &Stage,
        model: &'a Model,
    ) -> Option<&'a ModelVersion> {
        let alias = promoted_alias(gate)?;
        let root = self.gate_candidate(run, gate)?;
        let release = self.find_open_release(run, &alias, Some(&gate.name));
        (release.and_then(|release| model.version(release.version?)))
            .or_else(|| model.version_at(&alias.at).filter(|version| version.root == root))
            .or_else(|| version_with_root(model, root))
    }

    /// Returns the model that `reference` stood for when the gate's evaluation tested it.
    fn model_evaluated_for(&self, run: &Run, gate: &Stage, reference: &ModelRef) -> Option<Digest> {
        let StageKind::Gate(gate) = &gate.kind else { return None };
        let evaluation = run.pipeline.stage(gate.results.as_str())?;
        let (name, _) = evaluation.inputs.iter().find(|(name, input)| {
            evaluation.evaluates.contains(*name)
                && matches!(&input.source, Source::Model(model) if model == reference)
        })?;

        let inputs = &self.result_task(run, &evaluation.name)?.inputs;
        let input = inputs.iter().find(|input| input.name == name.as_str())?;
        let ResolvedSource::Tree(root) = input.source else { return None };
        Some(root)
    }

    /// Returns the successful deploy stages before `stage`, each with its revision. There are none
    /// before state version 4: a coordinator of release 0.1.0 could then lead, and would pass the
    /// variables that describe these revisions to any agent.
    pub fn upstream_revisions<'a>(
        &'a self,
        run: &'a Run,
        stage: &Stage,
    ) -> Vec<(&'a Stage, &'a Deploy, &'a Revision)> {
        let is_deploy = |stage: &Stage| matches!(stage.kind, StageKind::Deploy(_));
        if !self.version_has_rollout_steps() || !run.pipeline.stages.iter().any(is_deploy) {
            return Vec::new();
        }

        let staged = run.upstream(stage).into_iter().filter_map(|earlier| {
            let StageKind::Deploy(deploy) = &earlier.kind else { return None };
            let task = self.result_task(run, &earlier.name)?;
            let revision = self.deployment(&run.project, &deploy.name)?.revision(task.revision?)?;
            (task.state == TaskState::Succeeded).then_some((earlier, deploy, revision))
        });
        staged.collect()
    }

    /// Checks a deploy stage's owner, its run's staging revisions and approvals, and its alias.
    /// Before state version 5, the leader calls this in place of `apply`.
    ///
    /// # Errors
    /// Returns the cause and the remedy.
    pub fn check_deploy_stage(
        &self,
        run: &Run,
        stage: &Stage,
        deploy: &Deploy,
    ) -> Result<(), String> {
        self.check_may_release(run)?;

        self.check_staging_stands(run, stage)?;

        let model = self.stage_model(run, stage, &deploy.model)?;
        let unapproved = run.upstream(stage).into_iter().find(|earlier| {
            let is_approved =
                run.approvals.get(&earlier.name).and_then(|request| request.approver()).is_some();
            // The deploy stage itself asks for a waived approval, if it changes anything.
            earlier.approval.is_some()
                && !is_approved
                && !run.is_approval_waived(&earlier.name)
                && !run.is_turned_off(earlier)
        });
        if let Some(Stage { name, .. }) = unapproved {
            return Err(format!(
                "stage {name} was not approved, so nothing was deployed; `runyard retry {}` asks again",
                run.name
            ));
        }

        // If this commit's gated release has stopped, the alias is back at the previous model. A run
        // without the gate would pair that model with this commit's server.
        let mut releases = self.releases_of(&run.project, &deploy.model.name);
        if run.policy.omitted_promotions.contains(&deploy.model)
            && let Some(last) =
                releases.find(|release| release.model == deploy.model && release.gate.is_some())
            && matches!(last.outcome, ReleaseOutcome::Stopped(_))
            && last.commit == run.git.commit
            && last.root != model.version.root
// Under a pin, that pair is a hotfix, which an operator must approve.
&& self.pins_on_stage(run, stage).is_empty()
        {
            return Err(format!(
                "this run leaves out the gate, and {} has returned from the model of this commit to \
                 version {}; run the whole pipeline, or name a version in `model:`",
                deploy.model, model.version.number
            ));
        }

        if self.has_alias_moved_away(run, stage, &deploy.model, model) {
            return Err(format!(
                "{0} has moved to a model that this run did not test, so nothing was deployed; see \
                 `runyard why {0}`, and start a new run",
                deploy.model
            ));
        }
        Ok(())
    }

    /// Checks that none of the run's revisions before `stage` was rolled back.
    pub(super) fn check_staging_stands(&self, run: &Run, stage: &Stage) -> Result<(), String> {
        // The smoke tests may have passed against the old revision.
        for (_, Deploy { name, .. }, revision) in self.upstream_revisions(run, stage) {
            let rolling_back_from =
                self.deployment(&run.project, name).and_then(|staging| staging.rolling_back_from);
            if revision.state == RevisionState::RolledBack
                || rolling_back_from == Some(revision.number)
            {
                return Err(format!(
                    "this run's revision {} of {name} was rolled back, so nothing was deployed; see \
                     `runyard events {name}`, and start a new run",
                    revision.number
                ));
            }
        }
        Ok(())
    }

    fn has_alias_moved_away(
        &self,
        run: &Run,
        stage: &Stage,
        reference: &ModelRef,
        model: StageModel<'_>,
    ) -> bool {
        let ModelAt::Alias(alias) = &reference.at else { return false };
        let Some(alias) = self.alias(&run.project, &reference.name, alias) else { return false };
        let targets = alias.targets();
        let Some(settled) = &targets.settled else { return false };
        let is_other_model = self.model_root(&run.project, &reference.name, settled.version)
            != Some(model.version.root);

        if let Some(gate) = model.gate {
            let passed_at = self.result_task(run, &gate.name).and_then(|task| task.ended_at);
            let is_pending =
                targets.pending.iter().any(|target| target.version == model.version.number);
            // Without the policy, nothing else keeps this run from replacing a newer one.
            let is_deliberate = settled.by_hand || !self.version_has_release_policy();
            return is_other_model && !is_pending && is_deliberate && Some(settled.at) >= passed_at;
        }

        if run.moved_alias_to(reference).is_some() {
            // A pin can defer the stage's move, and leave an earlier one of a person in place.
            let is_earlier = self.version_has_pins() && settled.at < run.created_at;
            return is_other_model && settled.by_hand && !is_earlier;
        }

        let mut staged = self.upstream_revisions(run, stage).into_iter();
        if is_other_model || staged.any(|(_, deploy, _)| deploy.model == *reference) {
            return is_other_model;
        }

        let stages = run.upstream(stage).into_iter().chain([stage]);
        let approvals = stages.filter_map(|stage| run.approvals.get(&stage.name));
        approvals.map(|approval| approval.requested_at).max().is_some_and(|at| settled.at > at)
    }

    /// Describes a staging revision of the run that lost traffic while stages were testing it.
    pub(super) fn describe_replaced_staging(&self, run: &Run, stage: &Stage) -> Option<String> {
        self.upstream_revisions(run, stage).into_iter().find_map(|(staging, deploy, revision)| {
            let tests = (run.upstream(stage).into_iter())
                .filter(|test| test.run.is_some() && run.comes_after(test, staging));
            let tasks =
                tests.flat_map(|test| self.stage_tasks(&run.project, &run.name, &test.name));
            let tested_until =
                tasks.filter(|task| !task.cached).filter_map(|task| task.ended_at).max()?;

            // The stage may have found its revision restored by a rollback of later ones.
            let staged_at =
                self.result_task(run, &staging.name)?.ended_at.filter(|_| self.version_has_pins());
            let mut revisions =
                self.deployment(&run.project, &deploy.name)?.current_revisions().iter();
            let next = revisions.find(|next| {
                next.number > revision.number
                    && Some(next.created_at) >= staged_at && next.created_at < tested_until
                    && !matches!(next.state, RevisionState::Starting | RevisionState::Failed)
                    // A revision's `task` is the deploy task that created it.
                    && next.task.as_ref().and_then(|task| task.run()) != Some(&run.name)
                    && next.spec != revision.spec.for_restart()
            })?;
            Some(format!(
                "revision {} of {} replaced this run's revision during its tests",
                next.number, deploy.name
            ))
        })
    }
}

fn version_with_root(model: &Model, root: Digest) -> Option<&ModelVersion> {
    model.versions.iter().rev().find(|version| version.root == root)
}
