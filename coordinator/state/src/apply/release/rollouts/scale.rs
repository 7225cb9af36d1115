//! Changes the number of a revision's replicas: for the autoscaler, a pipeline or a user.

use runyard_types::Protocol;

use crate::apply::release::DeploymentKey;
use crate::command::{ControlDeployment, DeploymentAction};
use crate::entity::{
    Deployment, REPLICAS_MAX, Revision, RevisionProgress, RevisionSize, RevisionSpec,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

const SCALED_DOWN: &str = "scaled down";

impl State {
    /// Applies the autoscaler's choice. `concurrency`, the number of requests in flight, and
    /// `yields_to` are only reported in the event.
    pub(super) fn scale(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        replicas: u32,
        concurrency: u32,
        yields_to: Option<String>,
    ) -> Result<(), CommandError> {
        if !revision.autoscale().is_some_and(|rule| (rule.min..=rule.max).contains(&replicas)) {
            return Err(CommandError::precondition(format!("cannot scale to {replicas} replicas")));
        }

        self.revision_progress_mut(deployment, revision)?.replicas = Some(replicas);
        if replicas != revision.wanted_replicas() {
            let kind = EventKind::RevisionScaled {
                deployment: deployment.name.clone(),
                revision: revision.number,
                from: revision.wanted_replicas(),
                to: replicas,
                concurrency,
                yields_to,
            };
            self.emit(ctx, Some(&deployment.project), kind);
        }

        self.sync_replicas(ctx, deployment.key_of(revision), SCALED_DOWN);
        Ok(())
    }

    /// Gives the serving revision the size that a run asks for. Returns what was done, or `None` if
    /// the pipeline's `replicas` has not changed, so that such a run does not undo `deploy scale`.
    pub(super) fn resize_serving_revision(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        size: RevisionSize,
        run: &str,
    ) -> Option<String> {
        let deployment = self.deployment(project, name)?.clone();
        let revision = deployment.serving_revision().filter(|serving| serving.size() != size)?;

        let progress = self.revision_progress_mut(&deployment, revision).ok()?;
        progress.size = Some(size);
        progress.replicas =
            size.autoscale.map(|rule| revision.wanted_replicas().min(rule.max).max(rule.min));

        let action = match size.autoscale {
            Some(rule) => format!("scaled to between {} and {} replicas", rule.min, rule.max),
            None => describe_scaling(size.replicas),
        };
        self.emit_revision_controlled(ctx, &deployment, revision, &action, run);
        self.sync_replicas(ctx, deployment.key_of(revision), SCALED_DOWN);
        Some(action)
    }

    pub(crate) fn control_deployment(
        &mut self,
        ctx: &mut ApplyContext,
        command: &ControlDeployment,
    ) -> Result<CommandReply, CommandError> {
        let ControlDeployment { project, deployment: name, action, principal } = command;
        let deployment = self.deployment(project, name).filter(|found| !found.is_removed());
        let deployment =
            deployment.ok_or_else(|| CommandError::not_found("deployment", name))?.clone();
        let serving = deployment.serving_revision().ok_or_else(|| {
            CommandError::precondition(format!(
                "no revision of {name} is serving; see `runyard deploy get {name}`"
            ))
        })?;

        match *action {
            action if serving.spec.is_published() => {
                self.control_published(ctx, &deployment, serving, action, principal)?;
            }
            DeploymentAction::Scale(replicas) => {
                self.scale_by_hand(ctx, &deployment, serving, replicas, principal)?;
            }
            DeploymentAction::Restart => {
                self.request_restart(ctx, &deployment, serving, principal)?;
            }
        }
        Ok(CommandReply::Revision(serving.number))
    }

    fn scale_by_hand(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        serving: &Revision,
        replicas: u32,
        principal: &str,
    ) -> Result<(), CommandError> {
        let name = &deployment.name;
        if !(1..=REPLICAS_MAX).contains(&replicas) {
            return Err(CommandError::Invalid {
                what: format!(
                    "cannot scale to {replicas} replicas: the number must be from 1 to \
                     {REPLICAS_MAX}. To stop the deployment, use `runyard deploy rm {name}`"
                ),
            });
        }
        if let Some(rule) = serving.autoscale() {
            return Err(CommandError::precondition(format!(
                "{name} scales by itself between {} and {} replicas; change `replicas` in its \
                 pipeline file and run that",
                rule.min, rule.max
            )));
        }

        // A rollout that changes `replicas` keeps its own number.
        let rolling = deployment.rolling_revision().filter(|next| next.size() == serving.size());
        for revision in std::iter::once(serving).chain(rolling) {
            self.revision_progress_mut(deployment, revision)?.replicas = Some(replicas);
            let action = describe_scaling(replicas);
            self.emit_revision_controlled(ctx, deployment, revision, &action, principal);
            self.sync_replicas(ctx, deployment.key_of(revision), SCALED_DOWN);
        }
        Ok(())
    }

    /// Gives the serving revision its full size again after the revision `ended` has failed or was
    /// rolled back. With `publish`, that runs its command again.
    pub(in crate::apply::release) fn restore_serving_replicas(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        ended: u32,
    ) {
        let Some(deployment) = self.deployment(project, name).cloned() else { return };
        let (Some(serving), Some(ended)) =
            (deployment.serving_revision(), deployment.revision(ended))
        else {
            return;
        };
        if !self.version_keeps_deployments_up()
            || !serving.state.wants_replicas()
            || serving.number > ended.number
            || serving.spec.is_published() && !deployment.should_publish(serving)
        {
            return;
        }

        let Ok(progress) = self.revision_progress_mut(&deployment, serving) else { return };
        progress.yielded_replicas = 0;
        // Scaling since the rollout holds for the earlier revision too.
        if ended.progress.size.is_some() && ended.spec.size() == serving.spec.size() {
            (progress.size, progress.replicas) = (ended.progress.size, ended.progress.replicas);
        } else if ended.size() == serving.size() {
            progress.replicas = ended.manual_replicas().or(progress.replicas);
        }
        if serving.spec.protocol == Protocol::None {
            progress.replica_order.clear();
        }
        self.sync_replicas(ctx, deployment.key_of(serving), SCALED_DOWN);
    }

    pub(super) fn emit_revision_controlled(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        action: &str,
        by: &str,
    ) {
        let kind = EventKind::RevisionControlled {
            deployment: deployment.name.clone(),
            revision: revision.number,
            action: action.to_owned(),
            by: by.to_owned(),
        };
        self.emit(ctx, Some(&deployment.project), kind);
    }
}

impl Deployment {
    /// Returns the progress with which a new revision starts, so that it undoes no scaling.
    /// `is_from_pipeline` is false if its spec is copied from an earlier revision.
    pub(super) fn inherited_size(
        &self,
        spec: &RevisionSpec,
        is_from_pipeline: bool,
    ) -> RevisionProgress {
        let serving = self.serving_or_stopped_for_capacity();
        let mut newest_first = self.current_revisions().iter().rev();
        let original = serving
            .filter(|serving| serving.spec.size() == spec.size())
            .or_else(|| newest_first.find(|earlier| earlier.spec.for_restart() == *spec));
        let size = if is_from_pipeline {
            None
        } else {
            original.and_then(|original| original.progress.size)
        };

        let replicas = serving
            .filter(|serving| serving.size() == size.unwrap_or_else(|| spec.size()))
            .and_then(Revision::manual_replicas);
        RevisionProgress { size, replicas, ..RevisionProgress::default() }
    }
}

fn describe_scaling(replicas: u32) -> String {
    format!("scaled to {}", count_replicas(replicas))
}

pub(super) fn count_replicas(replicas: u32) -> String {
    format!("{replicas} replica{}", if replicas == 1 { "" } else { "s" })
}
