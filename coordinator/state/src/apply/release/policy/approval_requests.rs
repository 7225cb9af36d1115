//! Lets a deploy stage's `approval:` ask everything that is known about the release, so that one
//! decision is enough, and ends a request that no decision can help any more.

use runyard_pipeline_model::{Deploy, ModelRef, Stage, StageKind, Tier};
use runyard_types::TaskKey;

use super::rulings::reusing_run_objection;
use crate::entity::{Objection, ObjectionKind, PinTarget, Run, TaskState, promoted_alias};
use crate::state::{ApplyContext, State};

impl State {
    /// Returns whether a gate that promotes to `alias` leaves `objection` to a later `approval:`. It does
    /// for the pin or the cancelled canary of a deployment whose stage guards production with one.
    pub(super) fn is_left_to_approval(
        &self,
        run: &Run,
        alias: &ModelRef,
        objection: &Objection,
    ) -> bool {
        let pin = objection.pin().and_then(|id| self.releases.pins.get(&id));
        let name = match (&objection.kind, pin.map(|pin| &pin.target)) {
            (ObjectionKind::CancelledCanary((name, _)), _)
            | (_, Some(PinTarget::Deployment(name))) => name,
            _ => return false,
        };
        let gate = None;
        let stages = run.release_deploy_stages(alias, gate);
        let Some((approving, _)) = stages.iter().find(|(_, deploy)| deploy.name == *name) else {
            return false;
        };

        self.version_makes_stops_hold() && guards_production(run, approving, &stages)
    }

    /// Returns whether `run` is a hotfix whose gates and staging leave its reused results to an `approval:`.
    pub(super) fn is_hotfix_left_to_approval(&self, run: &Run) -> bool {
        let is_guarded = |alias: ModelRef| {
            let gate = None;
            let stages = run.release_deploy_stages(&alias, gate);
            stages.iter().any(|(stage, _)| guards_production(run, stage, &stages))
        };
        self.version_asks_hotfixes_once()
            && self.is_hotfix(run)
            && run.pipeline.stages.iter().filter_map(promoted_alias).all(is_guarded)
    }

    /// Returns whether a gate leaves a pin to a later `approval:`, so that `alias` must not move before that.
    pub(in crate::apply::release) fn leaves_pin_to_approval(
        &self,
        run: &Run,
        alias: &ModelRef,
    ) -> bool {
        let may_end_pin = false;
        let mut pins = self.pins_on_move(run, alias).into_iter();
        pins.any(|pin| self.is_left_to_approval(run, alias, &pin.objection(may_end_pin)))
    }

    /// Returns the objections for which a deploy stage would otherwise ask again right after its approval.
    pub(in crate::apply) fn known_deploy_objections(
        &self,
        run: &Run,
        stage: &Stage,
    ) -> Vec<Objection> {
        let mut objections = self.deploy_pin_objections(run, stage);
        let StageKind::Deploy(deploy) = &stage.kind else { return objections };

        let deployment = self.deployment(&run.project, &deploy.name);
        let serving = deployment.and_then(|it| it.serving_or_stopped_for_capacity());
        let approved = self.approved_objections(run, run.upstream(stage));
        if self.version_asks_hotfixes_once() && !approved.contains(&ObjectionKind::Reused) {
            objections.extend(reusing_run_objection(run));
        }
        for alias in super::pins::deployed_models(stage) {
            let Ok(model) = self.stage_model(run, stage, alias) else { continue };
            let root = model.version.root;
            let mut more = Vec::from_iter(self.replacement_objection(run, stage, (alias, root)));
            if serving.is_none_or(|serving| !serving.has_weights(root)) {
                more.extend(self.cancelled_canary_objections(&run.project, root));
            }
            objections.extend(more.into_iter().filter(|it| !approved.contains(&it.kind)));
        }
        objections
    }

    /// Updates the deploy stages that wait for an approval. One fails if its staging revision was rolled
    /// back. One that waits for a pin gives up its pending alias, so that a hotfix meets the live model.
    pub(in crate::apply::release) fn settle_approval_requests(&mut self, ctx: &mut ApplyContext) {
        if !self.version_makes_stops_hold() {
            return;
        }

        for run in self.releasing_runs() {
            for (stage, deploy) in run.deploy_stages() {
                if run.awaited_approver(&stage.name).is_none() {
                    continue;
                }

                if let Err(reason) = self.check_staging_stands(&run, stage) {
                    let tasks = self.stage_tasks(&run.project, &run.name, &stage.name);
                    let waiting = tasks.filter(|task| task.state == TaskState::Waiting);
                    for key in waiting.map(|task| task.key.clone()).collect::<Vec<TaskKey>>() {
                        self.transition_task(ctx, &key, TaskState::Failed, &reason);
                    }
                } else if self.awaited_objections(&run, stage).iter().any(|it| it.pin().is_some()) {
                    let own = (self.open_releases()).filter(|release| {
                        release.belongs_to(&run) && release.model == deploy.model
                    });
                    for release in own.cloned().collect::<Vec<_>>() {
                        let by = format!("{}, which waits for a pin", run.name);
                        self.withdraw_alias_move(ctx, &release, by);
                    }
                }
            }
        }
    }
}

/// Returns whether `approving` has an `approval:` that no `if:` can skip, and none of a release's deploy
/// `stages` can go out unasked, except those that are declared as staging.
fn guards_production(run: &Run, approving: &Stage, stages: &[(&Stage, &Deploy)]) -> bool {
    approving.approval.is_some()
        && approving.condition.is_none()
        && stages.iter().all(|(other, deploy)| {
            other.approval.is_some()
                || run.comes_after(other, approving)
                || deploy.tier == Some(Tier::Staging)
        })
}
