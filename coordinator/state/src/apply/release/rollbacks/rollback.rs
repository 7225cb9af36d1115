//! Rolls deployments back, either at a user's request or automatically.
//!
//! A *warm* revision is an earlier one whose replicas still run. A *rolling* one is being rolled
//! out. A revision's *successor* is the running one that takes its traffic in a rollback. A *hold*
//! keeps out releases with the sources of a rolled-back revision.

use runyard_types::DeploymentName;
use runyard_types::FrozenText::RolledBackByUser;

use super::rollback_target::is_recreated_by_rollback;
use crate::apply::release::DeploymentKey;
use crate::apply::release::rollouts::RevisionCause;
use crate::command::Rollback;
use crate::entity::{Deployment, Revision, RevisionState, VersionStatus};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Who rolls back when a gateway's test crosses its threshold.
pub(in crate::apply::release) const GATEWAY_WATCH: &str = "the gateway's watch";
/// Who rolls back when a metric falls on labelled traffic.
pub(super) const QUALITY_WATCH: &str = "the watch on live quality";

/// Who rolls a deployment back, and why.
#[derive(Debug, Clone, Copy)]
pub(in crate::apply::release) struct RollbackDetails<'a> {
    pub(crate) by: &'a str,
    pub(crate) reason: &'a str,
    /// The number of requests that a gateway reports as affected, or 0 if no gateway rolled back.
    pub(crate) affected_requests: u64,
}

impl State {
    pub(crate) fn rollback(
        &mut self,
        ctx: &mut ApplyContext,
        command: &Rollback,
    ) -> Result<CommandReply, CommandError> {
        let Rollback { project, deployment: name, to, principal, reason } = command;

        if let Some((deployment, to)) = self.deployment(project, name).zip(*to)
            && deployment.revision(to).is_none()
        {
            return Err(CommandError::precondition(format!(
                "cannot roll back to revision {to} of {name}: there is no such revision; \
                 `runyard deploy get {name}` lists them"
            )));
        }

        // The bad revision still answers, so a second operator would undo the rollback by accident.
        let leaving =
            self.deployment(project, name).and_then(|it| self.revision_awaiting_rollback(it));
        if let Some(leaving) = leaving.filter(|leaving| *to != Some(*leaving)) {
            if self.goes_on_to_other_weights(command, leaving) {
                return self.all_or_nothing(ctx, |state, ctx| {
                    state.rollback(ctx, &Rollback { to: Some(leaving), ..command.clone() })?;
                    state.rollback(ctx, command)
                });
            }

            let first = self.recent_rollback_by_other(project, name, principal);
            let first = first.map(|it| format!(" ({})", it.description)).unwrap_or_default();
            return Err(CommandError::precondition(format!(
                "{name} is already being rolled back from revision {leaving}{first}; wait until its replacement has \
                 started, or undo that rollback with `runyard rollback {name} --to {leaving} --reason TEXT`"
            )));
        }
        self.check_second_rollback(command)?;

        // Undoing a rollback frees the model in this deployment alone.
        let model_to_allow = self.check_rollback_target(command)?.filter(|_| leaving.is_none());
        let selects_skipped = self.deployment(project, name).is_some_and(|deployment| {
            let target = to.and_then(|to| deployment.revision(to));
            target.is_some_and(|target| self.is_skipped_revision(deployment, target))
        });

        let before = self.clone();
        let reply = self.all_or_nothing(ctx, |state, ctx| {
            if to.is_none() {
                state.skip_revisions_with_same_sources(ctx, (project, name), principal, reason);
            }
            state.roll_back_deployment(ctx, command)
        })?;

        if leaving.is_some() {
            self.releases.recent_rollbacks.remove_mut(&(project.clone(), name.to_string()));
        } else if let CommandReply::Revision(from) = reply {
            self.remember_rollback(&before, (project, name), from, (principal, reason));
        }

        match model_to_allow {
            // A skipped release keeps its holds until it serves, because its start may fail or be undone.
            Some(root) if selects_skipped => {
                self.model_rollbacks.remove_mut(&(project.clone(), root));
            }
            Some(root) => self.allow_rolled_back_model(project, root),
            None => {}
        }
        Ok(reply)
    }

    /// Returns the revision that a rollback is leaving while its target starts. From state version 5 on, only
    /// a rollback that names it undoes that one.
    pub fn revision_awaiting_rollback(&self, deployment: &Deployment) -> Option<u32> {
        let starting = deployment.rolling_revision()?;
        deployment.rolling_back_from.filter(|_| {
            self.version_has_release_policy() && is_recreated_by_rollback(deployment, starting)
        })
    }

    /// Returns whether the rollback from `leaving`, whose target is starting, keeps the weights, and
    /// `command` names a revision with others. That need not wait for a start that it makes useless.
    fn goes_on_to_other_weights(&self, command: &Rollback, leaving: u32) -> bool {
        let revisions = self.deployment(&command.project, &command.deployment).and_then(|it| {
            Some((it.revision(leaving)?, it.rolling_revision()?, it.revision(command.to?)?))
        });
        self.version_makes_stops_hold()
            && revisions.is_some_and(|(leaving, starting, target)| {
                leaving.has_weights_of(starting) && !leaving.has_weights_of(target)
            })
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
        let from = match deployment.rolling_revision() {
            Some(rolling) => rolling.number,
            None => deployment.serving.ok_or_else(|| {
                CommandError::precondition(format!(
                    "cannot roll back {name}: no revision is serving"
                ))
            })?,
        };

        let undoes_rollback = deployment
            .rolling_revision()
            .is_some_and(|rolling| is_recreated_by_rollback(&deployment, rolling));
        if undoes_rollback || deployment.stopped_for_capacity.is_some() {
            // Treat this like a failed start: the revision that was to be replaced keeps serving or
            // is recreated.
            let serving =
                deployment.serving_or_stopped_for_capacity().map(|serving| serving.number);
            if to.is_some() && *to != serving {
                return Err(no_rollback_target_error(name, serving, *to));
            }

            if let Some(leaving) = deployment.rolling_back_from
                && (undoes_rollback || to.is_some())
            {
                // Undoing a rollback also clears the rolled-back status of the revision that it was
                // leaving.
                self.deployment_mut(project, name)?.rolling_back_from = None;
                self.set_model_version_status(project, name, leaving, VersionStatus::Served);
                if let Some(leaving) = deployment.revision(leaving) {
                    let has_served = true;
                    self.set_served_since_rollback(
                        (project, name),
                        leaving.spec.model_root,
                        has_served,
                    );
                    self.restore_skipped_revisions(&deployment, leaving);
                    self.lift_holds_on(&deployment, leaving);
                }
            }
            if let Some(bad) = deployment.revision(from)
                && !undoes_rollback
            {
                self.record_model_rollback(
                    (project, name),
                    bad,
                    deployment.serving_or_stopped_for_capacity(),
                    principal,
                    reason,
                );
            }

            let failure = format!("{RolledBackByUser}{principal}: {reason}");
            self.fail_starting_revision(ctx, (project, name), from, "rollback", &failure)?;
            return Ok(CommandReply::Revision(from));
        }

        let deployment_key = (project, name);
        let details = RollbackDetails { by: principal, reason, affected_requests: 0 };
        let successor = deployment.rollback_successor(from);
        let is_running = |number: u32| {
            let is_warm = deployment
                .revision(number)
                .is_some_and(|revision| revision.state == RevisionState::Warm);
            Some(number) == successor || number < from && is_warm
        };
        let Some(target) = to.or(successor).filter(|target| is_running(*target)) else {
            self.check_target_is_earlier(&deployment, from, *to)?;

            // The target is not running and must be recreated. That is not allowed during a
            // rollout: a canary can only roll back to a running revision.
            let (Some(earlier), None) = (
                self.retired_rollback_target(&deployment, from, *to),
                deployment.rolling_revision(),
            ) else {
                return Err(no_rollback_target_error(name, successor, *to));
            };
            let bad = deployment.revision(from).unwrap_or(earlier);
            self.recreate_earlier_revision(ctx, deployment_key, bad, earlier, details)?;
            return Ok(CommandReply::Revision(from));
        };

        if to.is_some() {
            // An explicitly named revision is used even if it was rolled back before.
            self.deployment_mut(project, name)?.rolling_back_from = None;
        }

        // If the target is older than the revision that serves beside the canary, roll that one
        // back too. Do it first, because the canary may have the same model as the target.
        if let Some(serving) = successor
            && deployment.rolling_revision().is_some()
            && target != serving
        {
            self.roll_back_to_running(ctx, deployment_key, serving, target, details)?;
        }
        self.roll_back_to_running(ctx, deployment_key, from, target, details)?;
        Ok(CommandReply::Revision(from))
    }

    /// Refuses the serving revision, and a skipped one that is newer than `from`.
    fn check_target_is_earlier(
        &self,
        deployment: &Deployment,
        from: u32,
        to: Option<u32>,
    ) -> Result<(), CommandError> {
        match to.and_then(|to| deployment.revision(to)) {
            Some(target) if target.number == from && deployment.serving == Some(from) => {
                Err(CommandError::precondition(format!(
                    "cannot roll back to revision {from} of {}: it is already serving",
                    deployment.name
                )))
            }
            Some(target)
                if target.number > from && self.is_skipped_revision(deployment, target) =>
            {
                Err(CommandError::precondition(format!(
                    "cannot roll back to revision {} of {}: it is newer than revision {from}, which serves; \
                     run its commit again, and approve that release",
                    target.number, deployment.name
                )))
            }
            _ => Ok(()),
        }
    }

    /// Rolls back from revision `from` for an alarm, or records that a gateway has done so. If the
    /// fallback has been stopped, as it may be while a gateway is partitioned, an earlier revision
    /// is recreated.
    pub(in crate::apply::release) fn roll_back_automatically(
        &mut self,
        ctx: &mut ApplyContext,
        deployment_key: DeploymentKey<'_>,
        from: u32,
        details: RollbackDetails<'_>,
    ) -> Result<(), CommandError> {
        let before = self.clone();
        self.leave_failing_revision(ctx, deployment_key, from, details)?;
        self.remember_rollback(&before, deployment_key, from, (details.by, details.reason));
        Ok(())
    }

    fn leave_failing_revision(
        &mut self,
        ctx: &mut ApplyContext,
        deployment_key: DeploymentKey<'_>,
        from: u32,
        details: RollbackDetails<'_>,
    ) -> Result<(), CommandError> {
        let (project, name) = deployment_key;
        let RollbackDetails { by, reason, .. } = details;

        // With a running fallback, the gateway has already chosen the target.
        if self
            .deployment(project, name)
            .is_some_and(|deployment| deployment.rollback_successor(from).is_none())
        {
            self.skip_revisions_with_same_sources(ctx, deployment_key, by, reason);
        }

        let Some(deployment) = self.deployment(project, name).cloned() else { return Ok(()) };
        let Some(bad) = deployment.revision(from) else { return Ok(()) };
        if let Some(to) = deployment.rollback_successor(from) {
            return self.roll_back_to_running(ctx, deployment_key, from, to, details);
        }
        let requested_target = None;
        if let Some(earlier) = self.retired_rollback_target(&deployment, from, requested_target) {
            if deployment.rolling_revision().is_none() {
                return self.recreate_earlier_revision(ctx, deployment_key, bad, earlier, details);
            }
            // The alias goes to the revision that is recreated if the rollout fails.
            let fallback = if self.version_keeps_guarantees() {
                self.restartable_rollback_target(&deployment, from)
            } else {
                Some(earlier)
            };
            if let Some(fallback) = fallback {
                self.mark_model_rolled_back(ctx, deployment_key, bad, fallback);
            }
        }

        // Either another revision is already rolling out, or there is nothing to roll back to.
        let replacement = None;
        self.record_model_rollback(deployment_key, bad, replacement, by, reason);
        let entity = self.deployment_mut(project, name)?;
        entity.highest_rolled_back = entity.highest_rolled_back.max(from);
        entity.rolling_back_from = Some(from);
        let status = self.wording().rollback_without_target(by, reason);
        self.set_revision_state(ctx, project, name, from, bad.state, &status);
        Ok(())
    }

    /// Rolls back to `earlier`, whose replicas have stopped, by recreating it as a new revision.
    /// `bad` serves until that is ready.
    pub(in crate::apply::release) fn recreate_earlier_revision(
        &mut self,
        ctx: &mut ApplyContext,
        deployment_key: DeploymentKey<'_>,
        bad: &Revision,
        earlier: &Revision,
        details: RollbackDetails<'_>,
    ) -> Result<(), CommandError> {
        let (project, name) = deployment_key;
        let RollbackDetails { by, reason, affected_requests } = details;
        let from = bad.number;
        self.record_model_rollback(deployment_key, bad, Some(earlier), by, reason);
        self.mark_model_rolled_back(ctx, deployment_key, bad, earlier);

        let number = self.start_revision(
            ctx,
            deployment_key,
            earlier.spec.for_restart(),
            RevisionCause::Restart,
            earlier.release.clone(),
        )?;
        let entity = self.deployment_mut(project, name)?;
        entity.highest_rolled_back = entity.highest_rolled_back.max(from);
        entity.rolling_back_from = Some(from);

        let plan = self.wording().rollback_restarts(earlier.number, number, from);
        let reason = if reason.is_empty() { plan } else { format!("{reason} ({plan})") };
        let kind = EventKind::RolledBack {
            deployment: name.clone(),
            from,
            to: Some(number),
            by: by.to_owned(),
            reason,
            affected: affected_requests,
        };
        self.emit(ctx, Some(project), kind);
        Ok(())
    }

    /// Takes revision `from` out of service permanently and shifts its traffic to `to`. If `to` is
    /// being rolled back as well, looks for another revision to take over.
    pub(in crate::apply::release) fn roll_back_to_running(
        &mut self,
        ctx: &mut ApplyContext,
        deployment_key: DeploymentKey<'_>,
        from: u32,
        to: u32,
        details: RollbackDetails<'_>,
    ) -> Result<(), CommandError> {
        let (project, name) = deployment_key;
        let RollbackDetails { by, reason, affected_requests } = details;
        let deployment = self
            .deployment(project, name)
            .ok_or_else(|| CommandError::not_found("deployment", name))?
            .clone();
        let find_revision = |number: u32| {
            let missing = || CommandError::not_found("revision", format!("{number} of {name}"));
            deployment.revision(number).ok_or_else(missing)
        };
        let bad = find_revision(from)?;
        let good = find_revision(to)?;
        let is_target_rolling_back = deployment.rolling_back_from == Some(to);

        self.record_model_rollback(deployment_key, bad, Some(good), by, reason);
        let entity = self.deployment_mut(project, name)?;
        entity.highest_rolled_back = entity.highest_rolled_back.max(from);
        entity.set_serving(Some(to));
        if !is_target_rolling_back {
            entity.rolling_back_from = None;
        }

        self.emit(
            ctx,
            Some(project),
            EventKind::RolledBack {
                deployment: name.clone(),
                from,
                to: Some(to),
                by: by.to_owned(),
                reason: reason.to_owned(),
                affected: affected_requests,
            },
        );
        if good.state == RevisionState::Warm {
            let status = self.wording().revision_restored();
            self.set_revision_state(ctx, project, name, to, RevisionState::Serving, &status);
        }

        match self.baseline_revision(&deployment, good, bad) {
            Some(baseline) => self.mark_model_rolled_back(ctx, deployment_key, bad, baseline),
            // `good` was rolled back too, and nothing replaces it. The recovery below decides on its alias.
            None => {
                if self.version_keeps_guarantees() {
                    let by = format!("rollback of {name} revision {from}");
                    self.move_input_aliases_back(ctx, deployment_key, [bad, good], &by);
                }
                self.set_model_version_status(project, name, from, VersionStatus::RolledBack);
                self.retire_revisions_with_same_model(ctx, deployment_key, bad, good);
            }
        }

        self.abort_revision(ctx, project, name, from, RevisionState::RolledBack, reason)?;
        if is_target_rolling_back {
            self.recover_from_failed_revision(ctx, deployment_key, from, "rollback")
        } else {
            Ok(())
        }
    }

    /// Marks the model version of `bad` as rolled back and moves its alias back to that of `good`,
    /// so that the next candidate is not compared with the bad model. If only code or settings
    /// differed, the model is not marked.
    pub(in crate::apply::release) fn mark_model_rolled_back(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        bad: &Revision,
        good: &Revision,
    ) {
        self.set_model_version_status(project, name, bad.number, VersionStatus::RolledBack);
        // Must come second, so that it wins if both revisions have the same model version.
        self.set_model_version_status(project, name, good.number, VersionStatus::Served);

        let by = format!("rollback of {name} revision {}", bad.number);
        self.move_alias_back(ctx, (project, name), bad, good, &by);
        self.retire_revisions_with_same_model(ctx, (project, name), bad, good);
    }

    /// Retires the other warm revisions that have the model of `bad`, or that the rollback has skipped,
    /// because gateways would fall back to them automatically.
    fn retire_revisions_with_same_model(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        bad: &Revision,
        good: &Revision,
    ) {
        let model_of =
            |revision: &Revision| (revision.spec.model.clone(), revision.spec.model_version);
        // A cached run registers the same bytes as another version.
        let root = bad.spec.model_root;
        let is_kept_out =
            self.is_model_blocked_in((project, name), root) && good.spec.model_root != root;
        let is_skipped = |revision: &Revision| {
            self.version_has_release_policy()
                && (good.number..bad.number).contains(&revision.number)
                && self.is_model_blocked_in((project, name), revision.spec.model_root)
        };
        let has_bad_model = |revision: &Revision| {
            revision.state == RevisionState::Warm
                && revision.number != bad.number
                && (model_of(revision) == model_of(bad)
                    || is_kept_out && revision.spec.model_root == root
                    || is_skipped(revision))
                && model_of(revision) != model_of(good)
        };

        let Some(deployment) = self.deployment(project, name) else { return };
        let retire_reason = |revision: &Revision| {
            if has_bad_model(revision) {
                return Some(format!("its model was rolled back with revision {}", bad.number));
            }
            let has_skipped_server = revision.state == RevisionState::Warm
                && (good.number.saturating_add(1)..bad.number).contains(&revision.number)
                && self.is_skipped_revision(deployment, revision);
            has_skipped_server
                .then(|| format!("the rollback of revision {} skipped it", bad.number))
        };

        let to_retire =
            deployment.revisions.iter().filter_map(|it| Some((it.number, retire_reason(it)?)));
        for (number, reason) in Vec::from_iter(to_retire) {
            let to = RevisionState::Retired;
            self.set_revision_state(ctx, project, name, number, to, &reason);
            self.stop_replicas(ctx, project, name, number, &reason);
        }
    }
}

fn no_rollback_target_error(
    name: &DeploymentName,
    target: Option<u32>,
    to: Option<u32>,
) -> CommandError {
    let available = target.map_or_else(
        || format!("a retired revision in `runyard deploy get {name}`"),
        |target| format!("revision {target}"),
    );
    CommandError::precondition(match to {
        Some(to) => format!(
            "cannot roll back to revision {to} of {name}: it never served, or was rolled back; available \
             target: {available}"
        ),
        None => {
            format!(
                "cannot roll back {name}: every earlier revision never served, is identical to this one, or \
                 was rolled back; deploy an earlier version instead"
            )
        }
    })
}
