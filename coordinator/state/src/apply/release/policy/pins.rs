//! Sets and removes pins, and says which apply to a release.

use runyard_pipeline_model::{ModelRef, Source, Stage, StageKind};
use runyard_types::{Digest, ProjectName, TaskKey};

use crate::apply::release::rollbacks::rollback_cause;
use crate::command::SetPin;
use crate::entity::{
    Deployment, Objection, ObjectionKind, PinTarget, Release, ReleasePin, Revision, Run,
    promoted_alias,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

const REASON_BYTES_MAX: usize = 1_000;

impl State {
    /// Returns a project's pins, oldest first.
    pub fn pins_in<'a>(&'a self, project: &'a ProjectName) -> impl Iterator<Item = &'a ReleasePin> {
        self.releases.pins.values().filter(move |pin| pin.project == *project)
    }

    /// Returns the pins of a deployment and of the aliases that it serves.
    pub fn pins_on_deployment<'a>(
        &'a self,
        deployment: &'a Deployment,
    ) -> impl Iterator<Item = &'a ReleasePin> {
        self.pins_in(&deployment.project).filter(|pin| match &pin.target {
            PinTarget::Deployment(name) => *name == deployment.name,
            PinTarget::Alias(alias) => deployment.serves_alias(alias),
            PinTarget::Triggers => false,
        })
    }

    /// Returns whether `pin` is that of `alias`, or of a deployment that serves it.
    pub fn is_pin_on_alias(&self, pin: &ReleasePin, alias: &ModelRef) -> bool {
        match &pin.target {
            PinTarget::Deployment(name) => {
                self.deployment(&pin.project, name).is_some_and(|it| it.serves_alias(alias))
            }
            PinTarget::Alias(pinned) => pinned == alias,
            PinTarget::Triggers => false,
        }
    }

    /// Returns the pins that keep `run` from moving `alias`.
    pub(in crate::apply::release) fn pins_on_move<'a>(
        &'a self,
        run: &'a Run,
        alias: &ModelRef,
    ) -> Vec<&'a ReleasePin> {
        let applies = |pin: &&ReleasePin| {
            pin.applies_to_whole_run(run)
                || self.is_pin_on_alias(pin, alias)
                || run.deploy_stages().any(|(stage, _)| {
                    deploys_alias(stage, alias) && pin.applies_to_deploy(run, stage)
                })
        };
        self.pins_in(&run.project).filter(applies).collect()
    }

    /// Returns the pins that apply to a gate or a deploy stage.
    pub fn pins_on_stage<'a>(&'a self, run: &'a Run, stage: &Stage) -> Vec<&'a ReleasePin> {
        match promoted_alias(stage) {
            Some(alias) => self.pins_on_move(run, &alias),
            None => {
                self.pins_in(&run.project).filter(|pin| pin.applies_to_deploy(run, stage)).collect()
            }
        }
    }

    /// Returns those of `pins` that no approver has seen at `stage` or before it.
    pub(in crate::apply::release) fn unapproved_pins<'a>(
        &self,
        run: &Run,
        stage: &Stage,
        mut pins: Vec<&'a ReleasePin>,
    ) -> Vec<&'a ReleasePin> {
        let approved =
            self.approved_objections(run, run.upstream(stage).into_iter().chain([stage]));
        pins.retain(|it| {
            !approved
                .iter()
                .any(|kind| matches!(kind, ObjectionKind::Pinned { pin, .. } if *pin == it.id))
        });
        pins
    }

    /// Returns the objections of the unapproved pins, if `stage` is a deploy stage.
    pub(super) fn deploy_pin_objections(&self, run: &Run, stage: &Stage) -> Vec<Objection> {
        let StageKind::Deploy(deploy) = &stage.kind else { return Vec::new() };
        let has_own_model = run.moved_alias_to(&deploy.model).is_some()
            || run.upstream(stage).into_iter().any(|it| promoted_alias(it).is_some());
        let has_own_model = has_own_model && !self.is_hotfix(run);
        let pins = self.unapproved_pins(run, stage, self.pins_on_stage(run, stage));
        let objections = pins.into_iter().map(|pin| {
            // A hotfix, or the deployment of a restored alias, says nothing about the next model.
            pin.objection(match &pin.target {
                PinTarget::Alias(alias) => has_own_model && *alias == deploy.model,
                PinTarget::Deployment(_) | PinTarget::Triggers => {
                    has_own_model || !self.keeps_served_models(&run.project, stage)
                }
            })
        });
        objections.collect()
    }

    /// Returns the pins on a gate that would release the champion's weights with another `evaluation`,
    /// such as another prompt, and has no deploy stage to wait at.
    pub(in crate::apply::release) fn new_evaluation_pin_objections(
        &self,
        run: &Run,
        gate: &TaskKey,
        evaluation: Digest,
    ) -> Option<Vec<Objection>> {
        let stage = run.stage_of(gate).filter(|_| run.policy.no_promote.is_none())?;
        let alias = promoted_alias(stage)?;
        let is_new = self.alias_evaluation_key(&run.project, &alias)? != evaluation
            && self.gate_candidate(run, stage)? == self.model_at(&run.project, &alias)?.root
            && run.release_deploy_stages(&alias, Some(stage)).is_empty();
        let pins = self.pins_on_move(run, &alias).into_iter();
        is_new.then(|| pins.map(|pin| pin.objection(pin.is_reached_by(run))).collect())
    }

    /// Returns whether a deploy stage's deployment serves all the models that the stage names now.
    pub fn keeps_served_models(&self, project: &ProjectName, stage: &Stage) -> bool {
        let StageKind::Deploy(deploy) = &stage.kind else { return false };
        let Some(deployment) = self.deployment(project, &deploy.name) else { return false };
        let serving = deployment.restored_or_serving();
        deployed_models(stage).all(|model| {
            serving
                .zip(self.model_at(project, model))
                .is_some_and(|(serving, version)| serving.has_weights(version.root))
        })
    }

    pub(crate) fn set_pin(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetPin,
    ) -> Result<CommandReply, CommandError> {
        let SetPin { project, target, is_pinned, principal, reason } = command;
        check_reason_length(&reason)?;
        let cause = rollback_cause(&principal, &reason);
        if !is_pinned {
            self.remove_pins(ctx, &project, &cause, |pin| pin.target == target);
        } else if reason.trim().is_empty() {
            return Err(CommandError::Invalid {
                what: "a pin needs a reason; add `--reason TEXT`".to_owned(),
            });
        } else {
            let is_from_rollback = false;
            self.add_pin(&project, target, is_from_rollback, cause);
        }
        Ok(CommandReply::Done)
    }

    /// Adds a pin in place of the target's last one of that kind. It takes effect when the command settles.
    pub(in crate::apply::release) fn add_pin(
        &mut self,
        project: &ProjectName,
        target: PinTarget,
        is_from_rollback: bool,
        cause: String,
    ) -> ReleasePin {
        let replaced = self
            .pins_in(project)
            .find(|pin| pin.target == target && pin.is_from_rollback == is_from_rollback);
        if let Some(id) = replaced.map(|pin| pin.id) {
            self.releases.pins.remove_mut(&id);
        }

        self.releases.last_pin_id += 1;
        let (id, at) = (self.releases.last_pin_id, self.clock.wall);
        let pin = ReleasePin { id, project: project.clone(), target, is_from_rollback, at, cause };
        self.releases.pins.insert_mut(id, pin.clone());
        pin
    }

    /// Ends the rollbacks' pins that the approver of `release` saw, where the release is now live.
    pub(in crate::apply::release) fn end_approved_pins(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        release: &Release,
    ) {
        let approved = self.approved_objections(run, &run.pipeline.stages);
        let has_alias = self
            .model_at(&run.project, &release.model)
            .is_some_and(|version| version.root == release.root);
        let cause = format!("by the approved release of {}", run.name);
        self.remove_pins(ctx, &run.project, &cause, |pin| {
            let is_live = match &pin.target {
                PinTarget::Deployment(name) => release.deployments.contains(name),
                PinTarget::Alias(alias) => release.model == *alias && has_alias,
                PinTarget::Triggers => false,
            };
            is_live && approved.contains(&ObjectionKind::Pinned { pin: pin.id, ends_pin: true })
        });
    }

    fn remove_pins(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        cause: &str,
        is_removed: impl Fn(&ReleasePin) -> bool,
    ) {
        for pin in Vec::from_iter(self.pins_in(project).filter(|pin| is_removed(pin)).cloned()) {
            self.releases.pins.remove_mut(&pin.id);
            let event =
                EventKind::Unpinned { target: pin.target.to_string(), cause: cause.to_owned() };
            self.emit(ctx, Some(project), event);
        }
    }
}

impl ReleasePin {
    /// Returns the objection to a release. If it `may_end_pin`, its approval ends a rollback's pin.
    pub(in crate::apply::release) fn objection(&self, may_end_pin: bool) -> Objection {
        let ends_pin = may_end_pin && self.is_from_rollback;
        let effect = if ends_pin { "ends" } else { "keeps" };
        Objection {
            kind: ObjectionKind::Pinned { pin: self.id, ends_pin },
            message: format!("{self} (approving this release {effect} that pin)"),
        }
    }

    /// Returns whether `run` releases to the pin's target, and not only to an alias that it serves.
    pub(in crate::apply::release) fn is_reached_by(&self, run: &Run) -> bool {
        let PinTarget::Deployment(name) = &self.target else { return true };
        run.deploy_stages().any(|(_, deploy)| deploy.name == *name)
    }

    fn applies_to_whole_run(&self, run: &Run) -> bool {
        let is_triggered =
            run.policy.automatic_trigger().is_some() || run.policy.data_firing.is_some();
        self.target == PinTarget::Triggers && (is_triggered || run.created_at <= self.at)
    }

    pub(super) fn applies_to_deploy(&self, run: &Run, stage: &Stage) -> bool {
        let StageKind::Deploy(deploy) = &stage.kind else { return false };
        self.project == run.project
            && match &self.target {
                PinTarget::Deployment(name) => *name == deploy.name,
                PinTarget::Alias(alias) => deploys_alias(stage, alias),
                PinTarget::Triggers => self.applies_to_whole_run(run),
            }
    }
}

impl Deployment {
    /// Returns whether the serving revision has `alias` as its model or as an input.
    pub fn serves_alias(&self, alias: &ModelRef) -> bool {
        let serving = self.serving_or_stopped_for_capacity();
        serving.is_some_and(|serving| serving.spec.models().any(|(model, _)| model == *alias))
    }

    /// Returns whether a rollback of `revision` pins. That includes those from before the file's upgrade.
    pub(in crate::apply::release) fn pins_on_rollback(&self, revision: &Revision) -> bool {
        // A restart has the release of an earlier revision, so the last deploy stage decides.
        let last_deployed = self.revisions.iter().rfind(|it| it.task.is_some());
        let revisions = last_deployed.into_iter().chain([revision]);
        revisions.filter_map(|it| it.release.as_ref()).any(|release| release.pins_on_rollback)
    }
}

/// Returns the model of a deploy stage, and those under its `inputs:`.
pub(super) fn deployed_models(stage: &Stage) -> impl Iterator<Item = &ModelRef> {
    let model =
        if let StageKind::Deploy(deploy) = &stage.kind { Some(&deploy.model) } else { None };
    let inputs = stage.inputs.values().filter_map(|input| {
        let Source::Model(model) = &input.source else { return None };
        Some(model)
    });
    model.into_iter().chain(inputs)
}

pub(super) fn deploys_alias(stage: &Stage, alias: &ModelRef) -> bool {
    deployed_models(stage).any(|model| model == alias)
}

pub(in crate::apply::release) fn check_reason_length(reason: &str) -> Result<(), CommandError> {
    if reason.len() > REASON_BYTES_MAX {
        let what = format!("the reason has more than {REASON_BYTES_MAX} bytes; shorten it");
        return Err(CommandError::Invalid { what });
    }
    Ok(())
}
