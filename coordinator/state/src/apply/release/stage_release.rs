//! Carries out the policy's ruling on a deploy stage.

use std::sync::Arc;

use runyard_pipeline::{Stage, StageKind};
use runyard_types::{DeploymentName, TaskKey};

use super::policy::{Ruling, ServeCause, approver_role, meets};
use crate::entity::{
    Objection, ObjectionKind, ReleaseOutcome, ReleaseSources, RevisionRelease, RevisionSpec, Run,
    StageApproval, TaskState,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(super) fn release_by_stage(
        &mut self,
        ctx: &mut ApplyContext,
        task: &TaskKey,
        spec: RevisionSpec,
        sources: Option<ReleaseSources>,
    ) -> Result<CommandReply, CommandError> {
        let run = self.run_of(task)?.clone();
        let Some(stage @ Stage { kind: StageKind::Deploy(deploy), .. }) = run.stage_of(task) else {
            return Err(CommandError::precondition(format!("{task} is not a deploy stage")));
        };
        let names @ (project, name) = (&run.project, &deploy.name);
        let model =
            self.stage_model(&run, stage, &deploy.model).map_err(CommandError::precondition)?;
        if model.version.root != spec.model_root {
            return Err(CommandError::precondition(format!("{task} deploys another model")));
        }

        let version = model.version.clone();
        let gate = model.gate.and_then(|gate| run.pipeline.stage(gate.name.as_str()));
        let key = self.put_forward(&run, &deploy.model, gate, &version, sources.clone());
        if let Some(approver) = run.approvals.get(&stage.name).and_then(StageApproval::approver) {
            self.add_approver(Some(key.clone()), approver);
        }

        let code = sources.as_ref().and_then(|sources| sources.servers.get(name)?.code);
        let release = RevisionRelease {
            number: key.2,
            origin: Some(Arc::new(run.origin())),
            code,
            is_staging: !run.release_stages(&deploy.model, Some(stage)).is_empty(),
        };

        let is_rolling = self.deployment(project, name).is_some_and(|it| it.rolling().is_some());
        let unchanged = self.identical_serving_revision(names, &spec, code);
        let cause = ServeCause::DeployStage { run: &run, stage, deploy, sources: sources.as_ref() };
        match (self.may_serve(names, &spec, cause), unchanged) {
            (Ruling::Allow, _) => {}
            (Ruling::Refuse(reason), _) => {
                self.transition_task(ctx, task, TaskState::Failed, &reason);
                return Ok(CommandReply::Done);
            }
            (Ruling::Ask(objections), Some(number)) if !is_rolling => {
                let is_older = objections
                    .iter()
                    .any(|objection| matches!(objection.kind, ObjectionKind::Older(_)));
                if !is_older && (gate.is_some() || self.is_from_pipeline_of(&run, (name, number))) {
                    self.confirm_revision(&run, (name, number), release, sources)?;
                }
                return self.finish_unchanged(ctx, task, name, number);
            }
            (Ruling::Skip(_), Some(number)) if !is_rolling => {
                return self.finish_unchanged(ctx, task, name, number);
            }
            (Ruling::Ask(objections), _) => {
                if objections
                    .iter()
                    .any(|objection| matches!(objection.kind, ObjectionKind::RolledBack(_)))
                {
                    self.withdraw_stage_move(ctx, &run, deploy);
                }
                return self.hold_stage(ctx, (&run, stage), task, objections);
            }
            (Ruling::Skip(reason), _) => {
                self.transition_task(
                    ctx,
                    task,
                    TaskState::Skipped,
                    &format!("superseded: {reason}"),
                );
                self.end_release(ctx, &key, ReleaseOutcome::Superseded(reason));
                return Ok(CommandReply::Done);
            }
        }

        // A run that only finds another pipeline's release in place must not overtake the next one.
        if let Some(number) = unchanged
            && gate.is_none()
            && !self.is_from_pipeline_of(&run, (name, number))
        {
            self.record_required_approval(&run, stage, name)?;
            return self.finish_unchanged(ctx, task, name, number);
        }

        if self.supersede_rollout(ctx, names, &run.name.to_string())? {
            // That may have changed what the policy says. The leader proposes the stage again.
            return Ok(CommandReply::Done);
        }
        // A rollback or a failed attempt may have taken the gate's move back.
        if let Some(release) = self.release(&key).cloned() {
            self.add_pending_move(ctx, &run, &release);
        }

        let reply = if let Some(number) = unchanged {
            self.confirm_revision(&run, (name, number), release, sources)?;
            self.finish_unchanged(ctx, task, name, number)?
        } else {
            CommandReply::Revision(self.new_revision(
                ctx,
                names,
                spec,
                Some(task.clone()),
                Some(release),
            )?)
        };

        self.record_required_approval(&run, stage, name)?;
        Ok(reply)
    }

    /// Returns whether `run` is a whole run of the pipeline that deployed the revision.
    fn is_from_pipeline_of(&self, run: &Run, (name, number): (&DeploymentName, u32)) -> bool {
        let revision =
            self.deployment(&run.project, name).and_then(|deployment| deployment.revision(number));
        let origin = revision.and_then(|revision| revision.release.as_ref()?.origin.as_ref());
        !run.policy.is_partial
            && origin.is_none_or(|origin| origin.run.pipeline == run.name.pipeline)
    }

    /// Records the approval on the way to a deploy stage. Another pipeline can raise the
    /// requirement, but not drop it.
    pub(super) fn record_required_approval(
        &mut self,
        run: &Run,
        stage: &Stage,
        name: &DeploymentName,
    ) -> Result<(), CommandError> {
        let required = &mut self.deployment_mut(&run.project, name)?.approval;
        let own = run.approval_before(stage);
        if required.as_ref().is_none_or(|required| {
            let is_owner = required.pipeline == run.name.pipeline;
            is_owner && (!run.policy.is_partial || meets(run, stage, required))
                || own.as_ref().is_some_and(|own| own.role > required.role)
        }) {
            *required = own;
        }
        Ok(())
    }

    /// Records an `approval:` that a deployment's own pipeline has gained, even if `run` never deploys.
    pub(super) fn record_new_approvals(&mut self, run: &Run) {
        for (stage, deploy) in run.deploy_stages() {
            let is_new = self.deployment(&run.project, &deploy.name).is_some_and(|deployment| {
                let mut deployers = deployment
                    .current()
                    .iter()
                    .rev()
                    .filter_map(|revision| revision.task.as_ref()?.run());
                let last = deployers.find(|other| other.pipeline == run.name.pipeline);
                deployment.approval.is_none()
                    && last.is_some_and(|last| last.number < run.name.number)
            });
            if is_new && let Ok(deployment) = self.deployment_mut(&run.project, &deploy.name) {
                deployment.approval = run.approval_before(stage);
            }
        }
    }

    /// Records that a newer run wants just what the revision serves, so that no run between the two
    /// replaces it. A revision from before state version 5 gets its sources this way.
    fn confirm_revision(
        &mut self,
        run: &Run,
        (name, number): (&DeploymentName, u32),
        newer: RevisionRelease,
        sources: Option<ReleaseSources>,
    ) -> Result<(), CommandError> {
        let revision = self.deployment(&run.project, name).and_then(|it| it.revision(number));
        let key = revision.and_then(|revision| revision.release_key(&run.project));
        let release = key.and_then(|key| self.release_mut(&key));

        // A release that stopped at staging hands its revision over.
        let mut owner = newer.number;
        if let Some(release) = release.filter(|release| !release.has_stopped_short()) {
            release.sources = release.sources.take().or(sources.map(Arc::new));
            owner = release.number;
        }

        if let Some(revision) = self.deployment_mut(&run.project, name)?.revision_mut(number) {
            revision.release = Some(RevisionRelease { number: owner, ..newer });
        }
        Ok(())
    }

    /// Makes a deploy stage wait for a person, as if it had an `approval:`.
    fn hold_stage(
        &mut self,
        ctx: &mut ApplyContext,
        (run, stage): (&Run, &Stage),
        task: &TaskKey,
        mut objections: Vec<Objection>,
    ) -> Result<CommandReply, CommandError> {
        // The request replaces the last one, so it repeats what that one's approver had accepted.
        objections.extend_from_slice(run.approved_objections(stage));
        let role = approver_role(&objections);
        let reason = Objection::describe_all(&objections);
        let request =
            StageApproval { role, requested_at: self.clock.wall, decision: None, objections };
        self.run_mut(&run.project, &run.name)?.approvals.insert(stage.name.clone(), request);

        self.transition_task(ctx, task, TaskState::Waiting, &reason);
        self.resolvable.insert_mut((run.project.clone(), run.name.clone(), stage.name.clone()));

        let (name, stage, role) = (run.name.clone(), stage.name.clone(), role.as_str().to_owned());
        let event = EventKind::StageApprovalRequested { run: name, stage, role, reason };
        self.emit(ctx, Some(&run.project), event);
        Ok(CommandReply::Done)
    }
}
