//! Lets a deployment follow an alias that a person has moved, after the approval that it requires.
//!
//! An alias's *settled* target is its last final move. A revision's `task` is the deploy task that
//! created it, if any. A release's *server* is the part of its sources that serves the model.

use std::sync::Arc;

use super::RevisionCause;
use crate::apply::release::DeploymentKey;
use crate::apply::release::policy::{Ruling, ServeCause, approver_role};
use crate::command::{ControlRollout, RolloutAction};
use crate::entity::{
    AliasTarget, Deployment, FollowRequest, Objection, PinTarget, RequiredApproval,
    RevisionRelease, RevisionSpec, RevisionState,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    /// Returns a person's move of the deployment's alias that it has yet to follow.
    ///
    /// Other moves are not followed. A gate's or a stage's move is deployed by a deploy stage, if
    /// there is one, and a rollback's move only tracks the serving revision.
    ///
    /// Each move is tried once. A failed rollout may leave the alias in place if the serving revision
    /// is no better, and would otherwise be retried forever. Setting the alias again, even to the same
    /// version, triggers another try.
    pub fn alias_move_to_follow(&self, deployment: &Deployment) -> Option<AliasTarget> {
        let serving = deployment.revision(deployment.serving?)?;
        let project = &deployment.project;
        let model = &serving.spec.model;
        let alias = self.alias(project, model, serving.spec.alias.as_ref()?)?;
        let target =
            alias.targets().settled.filter(|target| target.by_hand && !alias.is_pending())?;

        let was_tried = deployment.current_revisions().iter().any(|revision| {
            (&revision.spec.model, revision.spec.model_version) == (model, target.version)
                && (revision.state.is_rolling()
                    || matches!(revision.state, RevisionState::Failed | RevisionState::RolledBack)
                        && revision.created_at >= target.at)
        });
        let mut current = deployment.rolling_revision().into_iter().chain([serving]);
        let is_overtaken = self.version_has_release_policy()
            && current.any(|revision| revision.task.is_some() && revision.created_at > target.at);
        let is_served = target.version == serving.spec.model_version
            || self.version_has_release_policy()
                && self.model_root(project, model, target.version) == Some(serving.spec.model_root);

        (!was_tried && !is_overtaken && !is_served).then_some(target)
    }

    fn follow_request<'a>(&self, deployment: &'a Deployment) -> Option<&'a FollowRequest> {
        let request = deployment.follow_request.as_ref()?;
        let target = self.alias_move_to_follow(deployment)?;
        ((request.version, request.moved_at) == (target.version, target.at)).then_some(request)
    }

    /// Returns the deployment's request to follow its alias, if that waits for an approver.
    pub fn awaited_follow_request<'a>(
        &self,
        deployment: &'a Deployment,
    ) -> Option<&'a FollowRequest> {
        self.follow_request(deployment).filter(|request| request.approver.is_none())
    }

    /// Describes the rollout in progress or the release that waits, with the command that lets it go on.
    pub fn describe_next_release(&self, deployment: &Deployment) -> Option<String> {
        deployment.describe_rollout(self.wording()).or_else(|| {
            let FollowRequest { version, role, .. } = self.awaited_follow_request(deployment)?;
            Some(format!(
                "{}@{version} is waiting for approval by the {} role: `{}`",
                deployment.serving_or_stopped_for_capacity()?.spec.model,
                role.as_str(),
                deployment.release_approval_command(*version)
            ))
        })
    }

    /// Returns the approval that the deployment needs before it follows its alias.
    pub(in crate::apply::release) fn missing_follow_approval(
        &self,
        deployment: &Deployment,
    ) -> Option<RequiredApproval> {
        let run = None;
        let required = self.required_approvals((&deployment.project, &deployment.name), run);
        let required = required.into_iter().max_by_key(|required| required.role)?;

        let approved = self.follow_request(deployment).filter(|request| request.approver.is_some());
        approved.is_none_or(|request| request.role < required.role).then_some(required)
    }

    /// Returns the deployment's pins, unless the move was approved. A new pin voids that approval.
    pub(in crate::apply::release) fn follow_pin_objections(
        &self,
        deployment: &Deployment,
    ) -> Vec<Objection> {
        let is_approved = self.follow_request(deployment).is_some_and(|it| it.approver.is_some());
        let target = PinTarget::Deployment(deployment.name.clone());
        let pins =
            self.pins_in(&deployment.project).filter(|pin| pin.target == target && !is_approved);
        let may_end_pin = false;
        pins.map(|pin| pin.objection(may_end_pin)).collect()
    }

    pub(super) fn follow_alias(
        &mut self,
        ctx: &mut ApplyContext,
        deployment_key @ (project, name): DeploymentKey<'_>,
        spec: RevisionSpec,
    ) -> Result<CommandReply, CommandError> {
        let no_move_error =
            || CommandError::precondition(format!("{name} has no such move to follow"));
        let deployment = self.deployment(project, name).cloned().ok_or_else(no_move_error)?;
        let serving = deployment.serving_or_stopped_for_capacity().filter(|serving| {
            (serving.spec.code_root, &serving.spec.command, &serving.spec.env)
                == (spec.code_root, &spec.command, &spec.env)
        });
        let target = self
            .alias_move_to_follow(&deployment)
            .filter(|target| target.version == spec.model_version);
        let (serving, target) = serving.zip(target).ok_or_else(no_move_error)?;

        let objections = match self.may_serve(deployment_key, &spec, ServeCause::FollowedAlias) {
            Ruling::Allow => Vec::new(),
            Ruling::Ask(objections) => objections,
            Ruling::Skip(reason) | Ruling::Refuse(reason) => {
                return Err(CommandError::precondition(reason));
            }
        };
        let newer = format!("the move of {}", spec.model_ref());
        let has_superseded_rollout = self.supersede_rollout(ctx, deployment_key, &newer)?;
        if has_superseded_rollout {
            return Ok(CommandReply::Done);
        }

        // The release has the moved model, and the server of the serving revision.
        let server = (self.release_of(project, serving))
            .and_then(|release| release.sources.as_ref()?.servers.get(name).cloned());
        let key = target.release.map(|number| (project.clone(), spec.model.clone(), number));
        if let Some(release) = key.and_then(|key| self.release_mut(&key)) {
            release.deployments.insert(name.clone());
            if let Some((sources, server)) = release.sources.as_mut().zip(server) {
                Arc::make_mut(sources).servers.insert(name.clone(), server);
            }
        }

        if !objections.is_empty() {
            return self.request_follow_approval(ctx, &deployment, &target, &objections);
        }
        self.deployment_mut(project, name)?.follow_request = None;
        let release = (serving.release.clone().zip(target.release))
            .map(|(serving, number)| RevisionRelease { number, ..serving });
        Ok(CommandReply::Revision(self.start_revision(
            ctx,
            deployment_key,
            spec,
            RevisionCause::FollowedAlias,
            release,
        )?))
    }

    fn request_follow_approval(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        target: &AliasTarget,
        objections: &[Objection],
    ) -> Result<CommandReply, CommandError> {
        let Deployment { project, name, .. } = deployment;
        let role = approver_role(objections);
        let request = Some(FollowRequest {
            version: target.version,
            moved_at: target.at,
            role,
            approver: None,
        });
        if deployment.follow_request == request {
            return Ok(CommandReply::Done);
        }

        self.deployment_mut(project, name)?.follow_request = request;
        let status =
            self.deployment(project, name).and_then(|updated| self.describe_next_release(updated));
        let message =
            format!("{}; {}", Objection::describe_all(objections), status.unwrap_or_default());
        self.emit(
            ctx,
            Some(project),
            EventKind::ReleaseWaiting { deployment: name.clone(), message },
        );
        Ok(CommandReply::Done)
    }

    /// Applies `deploy promote` to a deployment whose `request` to follow its alias waits.
    pub(super) fn approve_follow(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        request: &FollowRequest,
        command: &ControlRollout,
    ) -> Result<CommandReply, CommandError> {
        let ControlRollout { project, deployment: name, principal, reason, .. } = command;
        let refuse = |message: String| Err(CommandError::precondition(message));
        if command.action != RolloutAction::Promote || command.expected_revision_and_step.is_some()
        {
            let status = self.describe_next_release(deployment).unwrap_or_default();
            return refuse(format!("{name} has no rollout in progress; {status}"));
        }
        if command.role < request.role.into() {
            return refuse(format!("this needs the {} role in the project", request.role.as_str()));
        }
        if reason.trim().is_empty() {
            return refuse("an approval needs a reason; add `--reason TEXT`".to_owned());
        }

        let release = self.alias_move_to_follow(deployment).and_then(|target| {
            Some((
                project.clone(),
                deployment.serving_or_stopped_for_capacity()?.spec.model.clone(),
                target.release?,
            ))
        });
        self.add_approver(release, principal);
        self.deployment_mut(project, name)?.follow_request =
            Some(FollowRequest { approver: Some(principal.clone()), ..request.clone() });

        let event = EventKind::ReleaseApproved {
            deployment: name.clone(),
            version: request.version,
            principal: principal.clone(),
            reason: reason.clone(),
        };
        self.emit(ctx, Some(project), event);
        Ok(CommandReply::Done)
    }
}
