//! Carries out the policy's ruling on a deploy stage.
//!
//! A run *confirms* a revision that already serves what it would deploy. It then becomes the
//! revision's *origin*: the newest run that deployed or confirmed it.

use std::sync::Arc;

use runyard_pipeline_model::{Deploy, Stage, StageKind};
use runyard_types::FrozenText::DeploySuperseded;
use runyard_types::TaskKey;

use super::RevisionCause;
use crate::apply::release::policy::{Ruling, ServeCause, approver_role};
use crate::entity::{
    Objection, ObjectionKind, ReleaseKey, ReleaseOutcome, ReleaseSources, RevisionRelease,
    RevisionSpec, Run, StageApproval, TaskState,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// A deploy stage, and the release that it has put forward.
struct StageRelease<'a> {
    run: &'a Run,
    stage: &'a Stage,
    deploy: &'a Deploy,
    task: &'a TaskKey,
    key: ReleaseKey,
    has_gate: bool,
    spec: RevisionSpec,
    sources: Option<ReleaseSources>,
}

impl StageRelease<'_> {
    fn revision_record(&self, state: &State) -> RevisionRelease {
        let Self { run, stage, deploy, key: (_, _, release_number), sources, .. } = self;
        let deployment = state.deployment(&run.project, &deploy.name);
        let previous = deployment.and_then(|it| state.deployed_run_origins(it).next());
        RevisionRelease {
            number: *release_number,
            origin: Some(Arc::new(run.origin().replacing(previous))),
            server_code: sources
                .as_ref()
                .and_then(|sources| sources.servers.get(&deploy.name)?.code),
            is_staging: if state.version_protects_production() {
                run.is_staging(stage)
            } else {
                !run.release_deploy_stages(&deploy.model, Some(stage)).is_empty()
            },
            pins_on_rollback: run.pipeline.version >= 3,
            input_releases: state.input_releases(run, &self.spec),
        }
    }
}

impl State {
    pub(super) fn release_by_stage(
        &mut self,
        ctx: &mut ApplyContext,
        task: &TaskKey,
        spec: RevisionSpec,
        sources: Option<ReleaseSources>,
        questions: Vec<Objection>,
    ) -> Result<CommandReply, CommandError> {
        let run = self.run_of(task)?.clone();
        let Some(stage @ Stage { kind: StageKind::Deploy(deploy), .. }) = run.stage_of(task) else {
            return Err(CommandError::precondition(format!("{task} is not a deploy stage")));
        };
        let model =
            self.stage_model(&run, stage, &deploy.model).map_err(CommandError::precondition)?;
        if model.version.root != spec.model_root {
            return Err(CommandError::precondition(format!("{task} deploys another model")));
        }

        let version = model.version.clone();
        let gate = model.gate.and_then(|gate| run.pipeline.stage(gate.name.as_str()));
        let key = self.open_or_update_release(&run, &deploy.model, gate, &version, sources.clone());
        if let Some(approver) = run.approvals.get(&stage.name).and_then(StageApproval::approver) {
            self.add_approver(Some(key.clone()), approver);
        }

        let has_gate = gate.is_some();
        self.apply_ruling(
            ctx,
            StageRelease { run: &run, stage, deploy, task, key, has_gate, spec, sources },
            questions,
        )
    }

    fn apply_ruling(
        &mut self,
        ctx: &mut ApplyContext,
        release: StageRelease<'_>,
        mut questions: Vec<Objection>,
    ) -> Result<CommandReply, CommandError> {
        let StageRelease { run, stage, deploy, task, ref spec, .. } = release;
        let deployment_key @ (project, name) = (&run.project, &deploy.name);
        // Since the submission, the dataset's name may have been taken.
        if let Some(settings) = &deploy.capture
            && let Err(reason) = self.check_capture_target(project, name, settings)
        {
            self.transition_task(ctx, task, TaskState::Failed, &reason);
            return Ok(CommandReply::Done);
        }

        let deployment = self.deployment(project, name);
        let is_rolling =
            deployment.is_some_and(|deployment| deployment.rolling_revision().is_some());
        let size = spec.size();
        let serving = deployment.and_then(|deployment| deployment.serving_revision());
        let keeps_settings = serving.is_some_and(|serving| serving.size() == size)
            && deployment
                .is_some_and(|it| it.priority == deploy.priority && it.keeps_access(deploy))
            && self.keeps_capture(project, deploy);
        let identical_revision = self.identical_serving_revision(
            deployment_key,
            spec,
            release.revision_record(self).server_code,
        );
        if identical_revision.is_some() {
            questions.retain(|it| !matches!(it.kind, ObjectionKind::SkippedSteps(_)));
        }
        let sources = release.sources.as_ref();
        let cause = ServeCause::DeployStage { run, stage, deploy, sources, questions: &questions };

        if let Some((role, mut owed)) = run.owed_approval(stage) {
            // The leader has put the approval off, so that it includes the questions.
            if !questions.is_empty() {
                owed.message = format!("the release needs `approval: {}`", role.as_str());
            }
            let mut objections = vec![owed];
            match self.may_serve(deployment_key, spec, cause) {
                Ruling::Allow
                    if identical_revision.is_some()
                        && keeps_settings
                        && !is_rolling
                        && self.ends_without_effect(&release) =>
                {
                    objections.clear();
                }
                Ruling::Ask(others) => objections.extend(others),
                // The policy rules again after the approval.
                Ruling::Allow | Ruling::Skip(_) | Ruling::Refuse(_) => {}
            }
            if !objections.is_empty() {
                return self.hold_stage(ctx, &release, objections);
            }
        }

        let only_scales = identical_revision.is_some() && self.keeps_capture(project, deploy);
        let ruling = match self.may_serve(deployment_key, spec, cause) {
            Ruling::Ask(objections)
                if only_scales && objections.iter().all(|it| it.pin().is_some()) =>
            {
                Ruling::Allow
            }
            ruling => ruling,
        };
        match (ruling, identical_revision) {
            (Ruling::Allow, Some(number))
                if !self.may_confirm(&release, number) && (keeps_settings || !is_rolling) =>
            {
                self.record_required_approval(run, stage, name)?;
                self.finish_deploy_by_scaling(ctx, task, name, number, size)
            }
            (Ruling::Allow, _) => self.serve_release(ctx, release, identical_revision),
            (Ruling::Ask(objections), Some(number)) if !is_rolling && keeps_settings => {
                let mut kinds = objections.iter().map(|objection| &objection.kind);
                let is_older = kinds.any(|kind| matches!(kind, ObjectionKind::Older(_)));
                if !is_older && self.may_confirm(&release, number) {
                    self.confirm_revision(release, number)?;
                }
                self.finish_unchanged_deploy(ctx, task, name, number)
            }
            (Ruling::Ask(objections), _) => self.hold_stage(ctx, &release, objections),
            (Ruling::Skip(_), Some(number)) if !is_rolling && keeps_settings => {
                self.finish_unchanged_deploy(ctx, task, name, number)
            }
            (Ruling::Skip(reason), _) => {
                let message = format!("{DeploySuperseded}{reason}");
                self.transition_task(ctx, task, TaskState::Skipped, &message);
                self.end_release(ctx, &release.key, ReleaseOutcome::Superseded(reason));
                Ok(CommandReply::Done)
            }
            (Ruling::Refuse(reason), _) => {
                self.transition_task(ctx, task, TaskState::Failed, &reason);
                Ok(CommandReply::Done)
            }
        }
    }

    /// Returns whether a deploy stage that keeps its revision also keeps all else: the alias and its
    /// scores, the pins and rollbacks, and the deployment's webhooks.
    fn ends_without_effect(&self, release: &StageRelease<'_>) -> bool {
        let StageRelease { run, stage, deploy, ref key, .. } = *release;
        // A release that goes live ends the pins and rollbacks whose objections were approved.
        let path = run.upstream(stage).into_iter().chain([stage]);
        self.approved_objections(run, path).is_empty()
            && self.release(key).is_some_and(|recorded| self.keeps_alias(recorded))
            && self.keeps_webhooks(run, &deploy.name)
    }

    /// Starts a revision for a release that the policy allows, or confirms `identical_revision`,
    /// which already serves the same.
    fn serve_release(
        &mut self,
        ctx: &mut ApplyContext,
        release: StageRelease<'_>,
        identical_revision: Option<u32>,
    ) -> Result<CommandReply, CommandError> {
        let StageRelease { run, stage, deploy, task, .. } = release;
        let deployment_key = (&run.project, &deploy.name);
        if self.supersede_rollout(ctx, deployment_key, &run.name.to_string())? {
            // That may have changed what the policy says. The leader proposes the stage again.
            return Ok(CommandReply::Done);
        }

        // A rollback or a failed attempt may have taken the gate's move back.
        if let Some(recorded) = self.release(&release.key).cloned()
            && self.may_renew_alias_move(&release)
        {
            self.add_pending_alias_move(ctx, run, &recorded);
        }

        let reply = if let Some(number) = identical_revision {
            let size = release.spec.size();
            self.confirm_revision(release, number)?;
            self.finish_deploy_by_scaling(ctx, task, &deploy.name, number, size)?
        } else {
            self.set_capture(ctx, task);
            let record = Some(release.revision_record(self));
            let cause = RevisionCause::DeployStage(task.clone());
            let number = self.start_revision(ctx, deployment_key, release.spec, cause, record)?;
            self.set_replica_priority(task);
            self.set_access(ctx, task);
            CommandReply::Revision(number)
        };

        self.record_required_approval(run, stage, &deploy.name)?;
        Ok(reply)
    }

    /// Returns whether no unapproved pin keeps the release's alias where it is. A gate's release heeds
    /// only the pins at which it will wait, or its alias would not follow what serves.
    fn may_renew_alias_move(&self, release: &StageRelease<'_>) -> bool {
        let StageRelease { run, stage, deploy, has_gate, .. } = *release;
        let mut pins = self.pins_on_move(run, &deploy.model);
        // Each of several parallel regions may have had its own pin approved.
        let regions = run.deploy_stages().filter(|_| self.version_protects_production());
        for stage in regions.map(|(stage, _)| stage).chain([stage]) {
            pins = self.unapproved_pins(run, stage, pins);
        }
        let is_judged = has_gate || run.staged_release(&deploy.model).is_some();
        pins.iter().all(|pin| is_judged && !pin.is_reached_by(run))
    }

    /// Returns whether the release has a gate, or its run has all stages of the pipeline that deployed
    /// the revision. Any other run only finds that release in place, and must not make the pipeline's
    /// next release count as older.
    fn may_confirm(&self, release: &StageRelease<'_>, number: u32) -> bool {
        let StageRelease { run, deploy, has_gate, .. } = *release;
        let deployment = self.deployment(&run.project, &deploy.name);
        let origin = deployment
            .and_then(|deployment| deployment.revision(number)?.release.as_ref()?.origin.as_ref());

        let is_same_pipeline = origin.is_none_or(|origin| origin.run.pipeline == run.name.pipeline);
        has_gate || is_same_pipeline && !run.policy.is_partial
    }

    /// Records that a newer run wants just what the revision serves, so that no run between the two
    /// replaces it. A revision from before state version 5 gets its sources this way.
    fn confirm_revision(
        &mut self,
        confirming: StageRelease<'_>,
        number: u32,
    ) -> Result<(), CommandError> {
        let newer = confirming.revision_record(self);
        let StageRelease { run, deploy: Deploy { name, .. }, sources, .. } = confirming;
        let revision =
            self.deployment(&run.project, name).and_then(|deployment| deployment.revision(number));
        let key = revision.and_then(|revision| revision.release_key(&run.project));
        let was_continued = key.as_ref().is_some_and(|key| self.has_gone_on_to_production(key));
        let release = key.and_then(|key| self.release_mut(&key));

        // The revision keeps its release, unless that stopped at staging. Then it gets the new one.
        let mut release_number = newer.number;
        if let Some(release) = release.filter(|it| was_continued || !it.has_ended_unreleased()) {
            release.sources = release.sources.take().or(sources.map(Arc::new));
            release_number = release.number;
        }

        if let Some(revision) = self.deployment_mut(&run.project, name)?.revision_mut(number) {
            revision.release = Some(RevisionRelease { number: release_number, ..newer });
        }
        Ok(())
    }

    /// Makes a deploy stage wait for a person, as if it had an `approval:`.
    fn hold_stage(
        &mut self,
        ctx: &mut ApplyContext,
        release: &StageRelease<'_>,
        mut objections: Vec<Objection>,
    ) -> Result<CommandReply, CommandError> {
        let StageRelease { run, stage, deploy, task, .. } = *release;
        if objections.iter().any(|objection| matches!(objection.kind, ObjectionKind::RolledBack(_)))
        {
            self.withdraw_stage_alias_move(ctx, run, deploy);
            // A gate lets the champion's own weights pass, but no run must be compared with what was
            // rolled back around them.
            if let Some(held) = self.release(&release.key).cloned()
                && held.evaluation.is_some()
                && held
                    .alias_key()
                    .and_then(|key| self.alias_targets(key).settled)
                    .is_some_and(|settled| Some(settled.version) == held.version)
            {
                self.withdraw_alias_move(ctx, &held, run.name.to_string());
            }
        }

        if objections.iter().any(|objection| objection.pin().is_some())
            && let Some(held) = self.release(&release.key).cloned()
        {
            self.withdraw_stage_alias_move(ctx, run, deploy);
            self.withdraw_alias_move(ctx, &held, format!("{}, which waits for a pin", run.name));
        }

        // The request replaces the last one, so it repeats what that one's approver had accepted.
        objections.extend_from_slice(run.approved_objections(stage));
        let role = approver_role(&objections);
        let reason = Objection::describe_all(&objections);
        let request =
            StageApproval { role, requested_at: self.clock.wall, decision: None, objections };
        self.run_mut(&run.project, &run.name)?.approvals.insert(stage.name.clone(), request);

        self.transition_task(ctx, task, TaskState::Waiting, &reason);
        self.resolvable_stages.insert_mut((
            run.project.clone(),
            run.name.clone(),
            stage.name.clone(),
        ));

        let event = EventKind::StageApprovalRequested {
            run: run.name.clone(),
            stage: stage.name.clone(),
            role: role.as_str().to_owned(),
            reason,
        };
        self.emit(ctx, Some(&run.project), event);
        Ok(CommandReply::Done)
    }
}
