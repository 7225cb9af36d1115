//! Brings releases up to date after each command, so that no way of ending a stage can miss them.
//!
//! A rollback leaves a *hold*, which *keeps out* the releases that have the same sources.

use runyard_pipeline_model::Stage;
use runyard_planted::{Bug, planted};
use runyard_types::DeploymentName;

use super::rollbacks::Candidate;
use crate::entity::{
    GateDecision, Objection, ObjectionKind, Release, ReleaseKey, ReleaseOutcome, ReleaseState, Run,
    TaskState, promoted_alias,
};
use crate::state::{ApplyContext, State};

/// Maximum length of the reason that the history keeps, in characters.
const REASON_CHARS_MAX: usize = 300;

impl State {
    /// Ends the releases that the command has finished, superseded or kept out. `before` is the
    /// release state from before the command.
    pub(crate) fn settle_releases(&mut self, ctx: &mut ApplyContext, before: &ReleaseState) {
        self.record_test_results(ctx);
        self.settle_approval_requests(ctx);
        self.end_finished_releases(ctx);
        self.supersede_waiting_runs(ctx);

        if !self.releases.rollback_holds.ptr_eq(&before.rollback_holds) {
            self.stop_held_releases(ctx, before);
            self.end_finished_releases(ctx);
        }

        if !self.releases.pins.ptr_eq(&before.pins) {
            self.settle_pins(ctx, before);
            self.end_finished_releases(ctx);
            self.supersede_waiting_runs(ctx);
        }

        for key in &self.releases.runs_asking_approval.clone() {
            if self.runs.get(key).is_none_or(|run| run.state.is_final()) {
                self.releases.runs_asking_approval.remove_mut(key);
            }
        }
    }

    /// Stops the releases under way that a rollback in this command keeps out.
    fn stop_held_releases(&mut self, ctx: &mut ApplyContext, before: &ReleaseState) {
        let describe_new_holds =
            |state: &Self, release: &Release, deployment: Option<&DeploymentName>| {
                let Release { project, root, model, sources, .. } = release;
                let candidate = Candidate {
                    project,
                    model: &model.name,
                    root: *root,
                    sources: sources.as_deref(),
                };
                let mut objections = state.rollback_objections(candidate, deployment);
                objections.retain(|objection| {
                    let ObjectionKind::RolledBack(revision) = &objection.kind else { return false };
                    let key = (project.clone(), revision.clone());
                    state.releases.rollback_holds.contains_key(&key)
                        && !before.rollback_holds.contains_key(&key)
                });
                (!objections.is_empty()).then(|| Objection::describe_all(&objections))
            };

        for deployment in self.deployments.clone().values() {
            if let Some(rolling) = deployment.rolling_revision()
                // The revision that a rollback restarts is exempt.
                && (!rolling.may_be_restart() || deployment.rolling_back_from.is_none())
                && let Some(release) = self.release_of(&deployment.project, rolling)
                && let Some(reason) = describe_new_holds(self, release, Some(&deployment.name))
            {
                let deployment_key = (&deployment.project, &deployment.name);
                // Cannot fail: the deployment exists.
                let _ = self.fail_starting_revision(
                    ctx,
                    deployment_key,
                    rolling.number,
                    "rollback",
                    &reason,
                );
            }
        }

        for release in self.open_releases().cloned().collect::<Vec<_>>() {
            let deployment = None;
            if describe_new_holds(self, &release, deployment).is_some() {
                self.withdraw_alias_move(
                    ctx,
                    &release,
                    "the rollback of a release with the same sources".to_owned(),
                );
            }
        }
    }

    fn end_finished_releases(&mut self, ctx: &mut ApplyContext) {
        for key in &self.releases.open.clone() {
            let Some(release) = self.release(key) else { continue };
            let Some(run) = self.run_of_release(release) else { continue };
            let stages = release.stages_in(run);

            let release_path =
                stages.iter().flat_map(|stage| run.upstream(stage)).chain(stages.clone());
            let approvers: Vec<String> = release_path
                .filter_map(|stage| run.approvals.get(&stage.name)?.approver())
                .filter(|approver| !release.approvers.contains(*approver))
                .map(str::to_owned)
                .collect();
            let outcome = self.outcome_of(run, &stages);

            for approver in approvers {
                self.add_approver(Some(key.clone()), &approver);
            }
            if outcome != ReleaseOutcome::Open {
                self.end_release(ctx, key, outcome);
            }
        }
    }

    pub(super) fn run_of_release(&self, release: &Release) -> Option<&std::sync::Arc<Run>> {
        self.run(&release.project, release.run.as_ref()?)
    }

    /// Derives a release's outcome from its gate and deploy stages.
    fn outcome_of(&self, run: &Run, stages: &[&Stage]) -> ReleaseOutcome {
        let has_failed = |stage: &&Stage| {
            matches!(
                run.stage_state(stage),
                TaskState::Failed | TaskState::Error | TaskState::Cancelled
            )
        };
        let has_gate_failed = stages
            .first()
            .is_some_and(|first| promoted_alias(first).is_some() && has_failed(first));
        if !has_gate_failed && stages.iter().any(|stage| !run.stage_state(stage).is_final()) {
            return ReleaseOutcome::Open;
        }
        let Some(unsuccessful) =
            stages.iter().find(|stage| run.stage_state(stage) != TaskState::Succeeded)
        else {
            return ReleaseOutcome::Released;
        };

        let cause =
            run.upstream(unsuccessful).into_iter().rev().find(has_failed).unwrap_or(unsuccessful);
        let task = self.result_task(run, &cause.name);
        let first_line = task.and_then(|task| task.reason.lines().next()).unwrap_or_default();
        let reason = format!("{}: {first_line:.REASON_CHARS_MAX$}", cause.name);

        let gate = task.and_then(|task| Some(task.gate.as_ref()?.decision));
        let approval = run.approvals.get(&cause.name).and_then(|request| request.decision.as_ref());
        if matches!(gate, Some(GateDecision::Rejected | GateDecision::Refused))
            || approval.is_some_and(|decision| !decision.approved)
        {
            ReleaseOutcome::Rejected(reason)
        } else {
            ReleaseOutcome::Stopped(reason)
        }
    }

    /// Ends an open release, and makes its move of the alias final or takes it back.
    pub(super) fn end_release(
        &mut self,
        ctx: &mut ApplyContext,
        key: &ReleaseKey,
        mut outcome: ReleaseOutcome,
    ) {
        if !self.releases.open.remove_mut(key) {
            return;
        }
        let Some(release) = self.release(key).cloned() else { return };
        let Some(run) = self.run_of_release(&release).cloned() else { return };

        if outcome == ReleaseOutcome::Released {
            let approved = self.approved_objections(&run, release.stages_in(&run));
            self.lift_rollbacks(&release.project, release.root, &approved);

            // An `if:` may have turned production off only after the gate.
            let stays_on_staging = self.stays_on_staging(&run, &release);
            if stays_on_staging {
                let by = format!("{}, which reached only staging", run.name);
                self.withdraw_alias_move(ctx, &release, by);
            }
            let has_moved = self.finalize_alias_move(ctx, &run, &release);
            self.end_approved_pins(ctx, &run, &release);
            let current = self.model_at(&release.project, &release.model);
            let is_current = current.is_some_and(|version| version.root == release.root);
            if stays_on_staging && (!is_current || self.is_release_in_use(key)) {
                outcome = ReleaseOutcome::Staged(run.code_root);
            } else if !self.is_release_in_use(key) {
                if has_moved || release.gate.is_none() || is_current {
                    // The run changed nothing, so the history does not list it as a release.
                    self.releases.history.remove_mut(key);
                }
                outcome =
                    ReleaseOutcome::Superseded(format!("{} has a newer release", release.model));
            }
        } else if !planted(Bug::FailedReleaseStaysChampion) {
            self.withdraw_alias_move(
                ctx,
                &release,
                format!("{}, which stopped short of production", run.name),
            );
        }

        if let Some(release) = self.release_mut(key) {
            release.outcome = outcome;
            if release.version.is_none() {
                (release.sources, release.evaluation) = (None, None);
            }
        }
    }
}

impl Release {
    /// Returns the release's gate, if it has one, followed by its deploy stages.
    pub(super) fn stages_in<'a>(&self, run: &'a Run) -> Vec<&'a Stage> {
        let gate = self.gate.as_ref().and_then(|(gate, _)| run.pipeline.stage(gate.as_str()));
        let deploys =
            run.release_deploy_stages(&self.model, gate).into_iter().map(|(stage, _)| stage);
        gate.into_iter().chain(deploys).collect()
    }
}
