//! Stops the releases under way when a pin is set, and lets them go on when it is removed.

use std::collections::BTreeSet;

use runyard_pipeline_model::Stage;
use runyard_types::ProjectName;

use crate::apply::release::rollbacks::is_recreated_by_rollback;
use crate::command::{ControlRollout, RolloutAction};
use crate::entity::{
    Deployment, GateDecision, Objection, PinTarget, ReleaseOutcome, ReleasePin, ReleaseState,
    Revision, Role, Run, TaskState, promoted_alias,
};
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

/// Stands in for the user who paused a rollout. No user's name has a space.
const PAUSED_BY_PIN: &str = "a pin";

impl Revision {
    /// Returns whether a pin, and no person, has paused the rollout.
    pub fn is_paused_by_pin(&self) -> bool {
        self.progress.paused_by.as_deref() == Some(PAUSED_BY_PIN)
    }
}

impl State {
    /// Pins the triggers of each project in which a restored cluster could release something unasked.
    /// Does nothing before state version 6.
    pub fn pin_after_restore(&mut self) {
        if !self.version_has_pins() {
            return;
        }

        let releasing = self.runs.values().filter(|run| {
            let promotes = run.pipeline.stages.iter().any(|stage| promoted_alias(stage).is_some());
            !run.state.is_final() && (promotes || run.deploy_stages().next().is_some())
        });
        let with_models = self.models.keys().map(|(project, _)| project);
        let with_datasets = self.datasets.keys().map(|(project, _)| project);
        let with_repositories = self.ci.repositories.keys().map(|(project, _)| project);
        let projects = releasing
            .map(|run| &run.project)
            .chain(with_models)
            .chain(with_datasets)
            .chain(with_repositories);
        for project in BTreeSet::from_iter(projects.cloned()) {
            let is_from_rollback = false;
            let pin = self.add_pin(&project, PinTarget::Triggers, is_from_rollback, String::new());
            self.pause_rollouts(&pin);
        }
    }

    /// Acts on the pins that the command has set or removed.
    pub(in crate::apply::release) fn settle_pins(
        &mut self,
        ctx: &mut ApplyContext,
        before: &ReleaseState,
    ) {
        let new_pins = |state: &Self| {
            Vec::from_iter(
                state.releases.pins.values().filter(|pin| pin.id > before.last_pin_id).cloned(),
            )
        };
        // Recovering from a failed rollout can continue the rollback, which replaces its pin.
        for pin in new_pins(self).iter().filter(|pin| pin.is_from_rollback) {
            self.fail_rollouts(ctx, pin);
        }
        for pin in new_pins(self) {
            let event =
                EventKind::Pinned { target: pin.target.to_string(), message: pin.to_string() };
            self.emit(ctx, Some(&pin.project), event);
            self.pause_rollouts(&pin);
            self.withdraw_pinned_moves(ctx, &pin);
            self.forget_follow_requests(&pin);
        }

        for pin in before.pins.values() {
            if !self.releases.pins.contains_key(&pin.id) {
                self.forget_follow_requests(pin);
                self.resume_rollouts(ctx, &pin.project);
                self.withdraw_approval_requests(pin);
            }
        }
    }

    /// Returns the deployment's rollout if `pin` applies to it. It never does to a rollback.
    fn pinned_rollout<'a>(
        &self,
        deployment: &'a Deployment,
        pin: &ReleasePin,
    ) -> Option<&'a Revision> {
        let rolling =
            deployment.rolling_revision().filter(|_| deployment.project == pin.project)?;
        let applies = match &pin.target {
            // A release that is rolled back on staging must not go on in production.
            PinTarget::Deployment(name) => {
                *name == deployment.name
                    || self
                        .release_of(&pin.project, rolling)
                        .is_some_and(|it| it.rollbacks.contains_key(name))
            }
            PinTarget::Alias(alias) => {
                rolling.spec.models().any(|(model, _)| model == *alias)
                    && !(pin.is_from_rollback && self.follows_move_back(deployment, rolling, alias))
            }
            PinTarget::Triggers => rolling.created_at <= pin.at,
        };
        (applies && !is_recreated_by_rollback(deployment, rolling)).then_some(rolling)
    }

    fn fail_rollouts(&mut self, ctx: &mut ApplyContext, pin: &ReleasePin) {
        for deployment in self.deployments.clone().values() {
            if let Some(rolling) = self.pinned_rollout(deployment, pin) {
                let key = (&deployment.project, &deployment.name);
                // Cannot fail: the deployment exists.
                let _ = self.fail_starting_revision(
                    ctx,
                    key,
                    rolling.number,
                    "rollback",
                    &pin.to_string(),
                );
            }
        }
    }

    /// Pauses the pinned rollouts. A rollout continues if no revision is serving, because a pause
    /// would be an outage, or if its `publish` command has started.
    fn pause_rollouts(&mut self, pin: &ReleasePin) {
        for deployment in self.deployments.clone().values().filter(|it| it.serving.is_some()) {
            if let Some(rolling) = self.pinned_rollout(deployment, pin)
                && !self.has_begun_publishing(deployment, rolling)
                && let Ok(progress) = self.revision_progress_mut(deployment, rolling)
            {
                progress.paused_by.get_or_insert_with(|| PAUSED_BY_PIN.to_owned());
                self.describe_rollout_on_task(deployment, rolling);
            }
        }
    }

    /// Returns the rollout that a pin has paused, unless one of the pins that `remain` applies to it.
    fn resumable_rollout<'a>(
        &self,
        deployment: &'a Deployment,
        remain: impl Fn(&ReleasePin) -> bool,
    ) -> Option<&'a Revision> {
        let mut pins = self.pins_in(&deployment.project);
        let is_pinned =
            pins.any(|pin| remain(pin) && self.pinned_rollout(deployment, pin).is_some());
        deployment.rolling_revision().filter(|rolling| rolling.is_paused_by_pin() && !is_pinned)
    }

    fn resume_rollouts(&mut self, ctx: &mut ApplyContext, project: &ProjectName) {
        let resumable = self
            .deployments_in(project)
            .filter(|it| self.resumable_rollout(it, |_| true).is_some());
        for deployment in Vec::from_iter(resumable.map(|it| it.name.clone())) {
            let resume = ControlRollout {
                project: project.clone(),
                deployment,
                action: RolloutAction::Resume,
                expected_revision_and_step: None,
                expected_version: None,
                principal: "the end of its pin".to_owned(),
                role: Role::Operator,
                reason: String::new(),
            };
            // Cannot fail: the rollout is paused.
            let _ = self.control_rollout(ctx, &resume);
        }
    }

    /// Takes back the pending alias of each release whose deploy stage will now wait.
    fn withdraw_pinned_moves(&mut self, ctx: &mut ApplyContext, pin: &ReleasePin) {
        let pinned = self.open_releases().filter(|release| {
            let Some(run) = self.run_of_release(release) else { return false };
            release.stages_in(run).into_iter().any(|stage| {
                pin.applies_to_deploy(run, stage)
                    && self.result_task(run, &stage.name).is_none_or(|task| task.revision.is_none())
            })
        });
        for release in Vec::from_iter(pinned.cloned()) {
            self.withdraw_alias_move(ctx, &release, format!("the pin of {}", pin.target));
        }
    }

    /// Makes a deployment ask anew whether it may follow its alias.
    fn forget_follow_requests(&mut self, pin: &ReleasePin) {
        if let PinTarget::Deployment(name) = &pin.target
            && let Ok(deployment) = self.deployment_mut(&pin.project, name)
        {
            deployment.follow_request = None;
        }
    }

    /// Makes the deploy stages that waited for a removed pin ask the policy again. Gates do so through
    /// [`Self::needs_verdict`].
    fn withdraw_approval_requests(&mut self, pin: &ReleasePin) {
        for run in self.releasing_runs() {
            for (stage, _) in run.deploy_stages() {
                if self.awaited_objections(&run, stage).iter().any(|it| it.pin() == Some(pin.id))
                    && let Ok(stored) = self.run_mut(&run.project, &run.name)
                {
                    stored.approvals.remove(&stage.name);
                }
            }
        }
    }

    /// Returns the objections for whose approval a gate or a deploy stage waits now.
    pub fn awaited_objections<'a>(&'a self, run: &'a Run, stage: &Stage) -> &'a [Objection] {
        if run.awaited_approver(&stage.name).is_some() {
            return run.approvals.get(&stage.name).map_or(&[], |request| &request.objections);
        }
        let task =
            self.result_task(run, &stage.name).filter(|task| task.state == TaskState::Active);
        let gate = task.and_then(|task| task.gate.as_deref());
        gate.filter(|gate| gate.decision == GateDecision::Waiting)
            .map_or(&[], |gate| &gate.objections)
    }

    pub(super) fn waits_for_pin(&self, run: &Run) -> bool {
        let stages = run.pipeline.stages.iter();
        stages.flat_map(|stage| self.awaited_objections(run, stage)).any(|it| it.pin().is_some())
    }

    /// Says what will go out, or still wait, once `target` is unpinned.
    pub fn describe_unpinning(&self, project: &ProjectName, target: &PinTarget) -> Vec<String> {
        let runs = self.runs.values().filter(|run| {
            run.project == *project
                && !run.state.is_final()
                && run.cancelled.is_none()
                && run.policy.no_promote.is_none()
        });
        let mut lines =
            Vec::from_iter(runs.filter_map(|run| self.describe_unpinned_run(run, target)));

        if lines.is_empty() {
            lines.extend(self.describe_superseded_model(project, target));
        }

        for deployment in self.deployments_in(project) {
            let name = &deployment.name;
            if let Some(Revision { number, spec, .. }) =
                self.resumable_rollout(deployment, |pin| pin.target != *target)
            {
                lines.push(format!(
                    "the rollout of {}@{} to {name} (revision {number}) will resume",
                    spec.model, spec.model_version
                ));
            }
            if *target == PinTarget::Deployment(name.clone())
                && let Some(moved) = self.alias_move_to_follow(deployment)
            {
                let condition = if self.missing_follow_approval(deployment).is_some() {
                    " after its approval"
                } else {
                    ""
                };
                lines.push(format!(
                    "{name} will follow its alias to version {}{condition}",
                    moved.version
                ));
            }
        }
        lines
    }

    /// Says that `run` is too old to deploy, as it is once a later hotfix has gone out.
    pub fn describe_newer_deployment(&self, run: &Run) -> Option<String> {
        let mut remaining =
            run.deploy_stages().filter(|(stage, _)| !run.stage_state(stage).is_final());
        let newer = remaining.find_map(|(_, deploy)| {
            let mut holders =
                self.deployed_run_origins(self.deployment(&run.project, &deploy.name)?);
            holders.find_map(|holder| {
                self.older_run_objections(run, deploy.name.as_str(), Some(holder)).err()
            })
        })?;
        Some(format!("will not be deployed, because {newer}; start a new run"))
    }

    /// Names the last model that waited for the pin of `target`, if a hotfix or a rejected run took
    /// its place.
    fn describe_superseded_model(
        &self,
        project: &ProjectName,
        target: &PinTarget,
    ) -> Option<String> {
        let pin = self.pins_in(project).find(|pin| pin.target == *target)?;
        let gated = self.releases_in(project).filter(|it| {
            let run = it.run.as_ref().and_then(|run| self.run(project, run));
            it.gate.is_some()
                && !matches!(
                    it.outcome,
                    ReleaseOutcome::Rejected(_)
                        | ReleaseOutcome::Stopped(_)
                        | ReleaseOutcome::Staged(_)
                )
                && it.created_at >= pin.at
                && self.is_pin_on_alias(pin, &it.model)
                && !run.is_some_and(|run| self.is_hotfix(run))
        });
        let last = gated.max_by_key(|release| release.created_at)?;
        let ReleaseOutcome::Superseded(cause) = &last.outcome else { return None };
        let name = last.run.as_ref()?;

        let is_overtaken = self.releases_of(project, &last.model.name).any(|it| {
            it.number > last.number
                && it.model == last.model
                && it.outcome == ReleaseOutcome::Released
        });
        let was_cancelled = self.run(project, name).is_some_and(|run| run.policy.was_superseded);
        let remedy = if was_cancelled && !is_overtaken {
            format!("`runyard retry {name}` brings it back")
        } else {
            "a new run releases what the pipeline makes now".to_owned()
        };
        Some(format!(
            "the model of {name} stays out, because it was superseded ({cause}); {remedy}"
        ))
    }

    /// Says what `run` will do once `target` is unpinned, if that pin applies to it.
    pub fn describe_unpinned_run(&self, run: &Run, target: &PinTarget) -> Option<String> {
        let remaining = run
            .pipeline
            .stages
            .iter()
            .filter(|stage| !run.stage_state(stage).is_final() && !run.is_turned_off(stage));
        let stage = remaining.clone().find(|stage| {
            self.pins_on_stage(run, stage).iter().any(|pin| pin.target == *target)
                && self.result_task(run, &stage.name).is_none_or(|task| task.revision.is_none())
        })?;
        let objections = self.awaited_objections(run, stage);
        let others = objections.iter().filter(|objection| {
            objection.pin().is_none_or(|id| {
                self.releases.pins.get(&id).is_some_and(|pin| pin.target != *target)
            })
        });
        let others = Objection::describe_all(&Vec::from_iter(others.cloned()));
        let gate = self.result_task(run, &stage.name).and_then(|task| task.gate.as_deref());

        let effect = if let Some(newer) = self.describe_newer_deployment(run) {
            newer
        } else if objections.is_empty() {
            "is under way, and will go out if it passes".to_owned()
        } else if !others.is_empty() {
            format!("will still wait for an approval: {others}")
        } else if gate.is_some_and(|gate| !gate.passes_by_checks(stage)) {
            "will still need an approval".to_owned()
        } else if remaining.clone().any(|it| it.approval.is_some()) {
            "will still need an approval, unless it changes nothing".to_owned()
        } else {
            "will go out".to_owned()
        };
        Some(match run.git.commit.as_str() {
            "" => format!("{} {effect}", run.name),
            commit => format!("{} (commit {commit:.8}) {effect}", run.name),
        })
    }
}
