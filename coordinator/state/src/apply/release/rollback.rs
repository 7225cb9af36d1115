//! Rolls deployments back, either at a user's request or after a gateway's automatic rollback.

use runyard_types::{DeploymentName, ProjectName};

use super::rollback_target::is_rollback_target;
use crate::command::Rollback;
use crate::entity::{Revision, RevisionState, VersionStatus};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn rollback(
        &mut self,
        ctx: &mut ApplyContext,
        command: &Rollback,
    ) -> Result<CommandReply, CommandError> {
        let allowed = self.check_rollback_target(command)?;
        let Rollback { project, deployment: name, to, principal, reason } = command;
        let reply = self.all_or_nothing(ctx, |state, ctx| {
            if to.is_none() {
                state.skip_alike_revisions(ctx, (project, name), (principal, reason));
            }
            state.roll_back_deployment(ctx, command)
        })?;

        if let Some(root) = allowed {
            self.allow_rolled_back_model(&command.project, root);
        }
        Ok(reply)
    }

    fn roll_back_deployment(
        &mut self,
        ctx: &mut ApplyContext,
        command: &Rollback,
    ) -> Result<CommandReply, CommandError> {
        let Rollback { project, deployment: name, to, principal, reason } = command;
        let deployment = self
            .deployment(project, name)
            .ok_or_else(|| CommandError::not_found("deployment", name))?
            .clone();
        let from = match deployment.rolling() {
            Some(rolling) => rolling.number,
            None => deployment.serving.ok_or_else(|| {
                CommandError::precondition(format!(
                    "cannot roll back {name}: no revision is serving"
                ))
            })?,
        };
        let is_rollback_target =
            deployment.rolling().is_some_and(|it| is_rollback_target(&deployment, it));
        if is_rollback_target || deployment.made_room.is_some() {
            // Treat this like a failed start: the revision that was to be replaced keeps serving or
            // is recreated.
            let standing = deployment.standing().map(|standing| standing.number);
            if to.is_some() && *to != standing {
                return Err(no_rollback_target_error(name, standing, *to));
            }
            if let Some(left) = deployment.leaving.filter(|_| is_rollback_target || to.is_some()) {
                // Undoing a rollback also clears the rolled-back status of the revision that it was
                // leaving.
                self.deployment_mut(project, name)?.leaving = None;
                self.set_model_version_status(project, name, left, VersionStatus::Served);
                if let Some(left) = deployment.revision(left) {
                    self.set_served_since_rollback((project, name), left.spec.model_root, true);
                    self.lift_holds_on(&deployment, left);
                }
            }
            if let Some(bad) = deployment.revision(from).filter(|_| !is_rollback_target) {
                let revisions = (bad, deployment.standing());
                self.record_model_rollback((project, name), revisions, (principal, reason));
            }
            let why = format!("rolled back by {principal}: {reason}");
            self.fail_starting_revision(ctx, (project, name), from, ("rollback", &why))?;
            return Ok(CommandReply::Revision(from));
        }
        let target = deployment.successor(from);
        let is_up = |number: u32| {
            let revision = deployment.revision(number).filter(|_| number < from);
            Some(number) == target || revision.is_some_and(|r| r.state == RevisionState::Warm)
        };
        let Some(wanted) = to.or(target).filter(|wanted| is_up(*wanted)) else {
            // The target is not running and must be recreated. That is not allowed during a
            // rollout: a canary can only roll back to a running revision.
            let earlier = self.earlier(&deployment, from, *to);
            let earlier = earlier
                .filter(|_| deployment.rolling().is_none())
                .ok_or_else(|| no_rollback_target_error(name, target, *to))?;
            let bad = deployment.revision(from).unwrap_or(earlier);
            self.recreate_earlier_revision(
                ctx,
                (project, name),
                (bad, earlier),
                principal,
                reason,
                0,
            )?;
            return Ok(CommandReply::Revision(from));
        };
        if to.is_some() {
            // An explicitly named revision is used even if it was rolled back before.
            self.deployment_mut(project, name)?.leaving = None;
        }
        let beside = target.filter(|beside| deployment.rolling().is_some() && wanted != *beside);
        let names = (project, name);
        match beside {
            None => self.go_back(ctx, names, (from, wanted), principal, reason, 0)?,
            // The target is older than the revision that serves beside the canary, so roll that one
            // back too. Do it first, because the canary may have the same model as the target.
            Some(serving) => {
                self.go_back(ctx, names, (serving, wanted), principal, reason, 0)?;
                self.go_back(ctx, names, (from, wanted), principal, reason, 0)?;
            }
        }
        Ok(CommandReply::Revision(from))
    }

    /// Records that a gateway has automatically rolled back from revision `from`. If the gateway
    /// was partitioned, its fallback may have been stopped since; an earlier revision is then
    /// recreated.
    pub(super) fn record_gateway_rollback(
        &mut self,
        ctx: &mut ApplyContext,
        names: (&ProjectName, &DeploymentName),
        from: u32,
        reason: &str,
        affected: u64,
    ) -> Result<(), CommandError> {
        let (project, name) = names;
        let by = "the gateway's watch";
        // With a running fallback, the gateway has already chosen the target.
        if self.deployment(project, name).is_some_and(|it| it.successor(from).is_none()) {
            self.skip_alike_revisions(ctx, names, (by, reason));
        }
        let Some(deployment) = self.deployment(project, name).cloned() else { return Ok(()) };
        let Some(bad) = deployment.revision(from) else { return Ok(()) };
        if let Some(to) = deployment.successor(from) {
            return self.go_back(ctx, names, (from, to), by, reason, affected);
        }
        if let Some(earlier) = self.earlier(&deployment, from, None) {
            if deployment.rolling().is_none() {
                return self.recreate_earlier_revision(
                    ctx,
                    names,
                    (bad, earlier),
                    by,
                    reason,
                    affected,
                );
            }
            self.mark_model_rolled_back(ctx, names, bad, earlier);
        }
        // Either another revision is already rolling out, or there is nothing to roll back to.
        self.record_model_rollback(names, (bad, None), (by, reason));
        let entity = self.deployment_mut(project, name)?;
        entity.latch = entity.latch.max(from);
        entity.leaving = Some(from);
        let why = format!("{by}: {reason}; it serves until another revision does");
        self.set_revision_state(ctx, project, name, from, bad.state, &why);
        Ok(())
    }

    /// Rolls back to `earlier`, whose replicas have stopped, by recreating it as a new revision.
    /// `bad` serves until that is ready.
    pub(super) fn recreate_earlier_revision(
        &mut self,
        ctx: &mut ApplyContext,
        names: (&ProjectName, &DeploymentName),
        (bad, earlier): (&Revision, &Revision),
        by: &str,
        reason: &str,
        affected: u64,
    ) -> Result<(), CommandError> {
        let ((project, name), from) = (names, bad.number);
        self.record_model_rollback(names, (bad, Some(earlier)), (by, reason));
        self.mark_model_rolled_back(ctx, names, bad, earlier);
        let number = self.new_revision(
            ctx,
            names,
            earlier.spec.for_restart(),
            None,
            earlier.release.clone(),
        )?;
        let entity = self.deployment_mut(project, name)?;
        entity.latch = entity.latch.max(from);
        entity.leaving = Some(from);
        let restarted = if self.has_release_policy() { "restarted" } else { "started anew" };
        let how = format!(
            "revision {} is {restarted} as {number}; {from} serves until it is ready",
            earlier.number
        );
        let reason = if reason.is_empty() { how } else { format!("{reason} ({how})") };
        let kind = EventKind::RolledBack {
            deployment: name.clone(),
            from,
            to: Some(number),
            by: by.to_owned(),
            reason,
            affected,
        };
        self.emit(ctx, Some(project), kind);
        Ok(())
    }

    /// Takes revision `from` out of service permanently and shifts its traffic to `to`. If `to` is
    /// being rolled back as well, looks for another revision to take over.
    pub(super) fn go_back(
        &mut self,
        ctx: &mut ApplyContext,
        names: (&ProjectName, &DeploymentName),
        (from, to): (u32, u32),
        by: &str,
        reason: &str,
        affected: u64,
    ) -> Result<(), CommandError> {
        let (project, name) = names;
        let deployment = self
            .deployment(project, name)
            .ok_or_else(|| CommandError::not_found("deployment", name))?
            .clone();
        let known = |number: u32| {
            let missing = || CommandError::not_found("revision", format!("{number} of {name}"));
            deployment.revision(number).ok_or_else(missing)
        };
        let (bad, good) = (known(from)?, known(to)?);
        let both_bad = deployment.leaving == Some(to);
        self.record_model_rollback(names, (bad, Some(good)), (by, reason));
        let entity = self.deployment_mut(project, name)?;
        entity.latch = entity.latch.max(from);
        entity.set_serving(Some(to));
        entity.leaving = entity.leaving.filter(|_| both_bad);
        self.emit(
            ctx,
            Some(project),
            EventKind::RolledBack {
                deployment: name.clone(),
                from,
                to: Some(to),
                by: by.to_owned(),
                reason: reason.to_owned(),
                affected,
            },
        );
        if good.state == RevisionState::Warm {
            self.set_revision_state(
                ctx,
                project,
                name,
                to,
                RevisionState::Serving,
                "took over again",
            );
        }
        match self.baseline(&deployment, good, bad) {
            Some(baseline) => self.mark_model_rolled_back(ctx, names, bad, baseline),
            // Every revision that has served was rolled back. Leave the alias, which could only
            // move to another bad version.
            None => {
                self.set_model_version_status(project, name, from, VersionStatus::RolledBack);
                self.retire_revisions_with_same_model(ctx, names, bad, good);
            }
        }
        self.abort_revision(ctx, project, name, from, RevisionState::RolledBack, reason)?;
        if both_bad {
            self.recover_from_failed_revision(ctx, names, from, "rollback")
        } else {
            Ok(())
        }
    }

    /// Marks the model version of `bad` as rolled back and moves its alias back to that of `good`,
    /// so that the next candidate is not compared with the bad model. If only code or settings
    /// differed, the model is not marked.
    pub(super) fn mark_model_rolled_back(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): (&ProjectName, &DeploymentName),
        bad: &Revision,
        good: &Revision,
    ) {
        self.set_model_version_status(project, name, bad.number, VersionStatus::RolledBack);
        // Must come second, so that it wins if both revisions have the same model version.
        self.set_model_version_status(project, name, good.number, VersionStatus::Served);
        let by = format!("rollback of {name} revision {}", bad.number);
        self.move_alias_back(ctx, (project, name), (bad, good), &by);
        self.retire_revisions_with_same_model(ctx, (project, name), bad, good);
    }

    /// Retires the other warm revisions that have the model of `bad`, because gateways would fall
    /// back to them automatically.
    fn retire_revisions_with_same_model(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): (&ProjectName, &DeploymentName),
        bad: &Revision,
        good: &Revision,
    ) {
        let model =
            |revision: &Revision| (revision.spec.model.clone(), revision.spec.model_version);
        // A cached run registers the same bytes as another version.
        let root = bad.spec.model_root;
        let is_out = self.is_kept_out_of((project, name), root) && good.spec.model_root != root;
        let is_alike = |other: &&Revision| {
            other.state == RevisionState::Warm
                && other.number != bad.number
                && (model(other) == model(bad) || is_out && other.spec.model_root == root)
                && model(other) != model(good)
        };
        let Some(deployment) = self.deployment(project, name) else { return };
        let alike: Vec<u32> =
            deployment.revisions.iter().filter(is_alike).map(|other| other.number).collect();
        for number in alike {
            let why = format!("its model was rolled back with revision {}", bad.number);
            let to = RevisionState::Retired;
            self.set_revision_state(ctx, project, name, number, to, &why);
            self.stop_replicas(ctx, project, name, number, &why);
        }
    }
}

fn no_rollback_target_error(
    name: &DeploymentName,
    target: Option<u32>,
    to: Option<u32>,
) -> CommandError {
    let can = target.map_or_else(
        || format!("a retired revision in `runyard deploy get {name}`"),
        |target| format!("revision {target}"),
    );
    CommandError::precondition(match to {
        Some(to) => format!(
            "cannot roll back to revision {to} of {name}: it never served, or was rolled back; available \
             target: {can}"
        ),
        None => {
            format!(
                "cannot roll back {name}: every earlier revision never served, is identical to this one, or \
                 was rolled back; deploy an earlier version instead"
            )
        }
    })
}
