//! Cancels a release that only waits for a person when a newer one wants its place.
//!
//! A run's *origin* is what tells whether it is older or newer than another run. Its `no_promote`
//! holds the reason if it may neither promote nor deploy.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_pipeline_model::{ModelAt, ModelRef, Stage, StageKind};
use runyard_planted::{Bug, planted};
use runyard_types::FrozenText::RunSuperseded;
use runyard_types::{DeploymentName, TaskKey};

use super::age::describe_later_date;
use crate::apply::release::DeploymentKey;
use crate::entity::{
    Deployment, GateDecision, ModelRollback, Release, ReleaseOutcome, Revision, RevisionState, Run,
    RunHold, TaskState, promoted_alias,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

/// What a gate or a deploy stage changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ReleaseTarget {
    Alias(ModelRef),
    Deployment(DeploymentName),
}

fn every_stage(_: &Stage) -> bool {
    true
}

/// Returns the targets of the run's stages that `is_counted` selects and no `if:` keeps from running.
fn release_targets(run: &Run, is_counted: impl Fn(&Stage) -> bool) -> BTreeSet<ReleaseTarget> {
    let target = |stage: &Stage| {
        let target = match &stage.kind {
            StageKind::Deploy(deploy) => ReleaseTarget::Deployment(deploy.name.clone()),
            _ => ReleaseTarget::Alias(promoted_alias(stage)?),
        };
        let mut stages = run.upstream(stage).into_iter().chain([stage]);
        (is_counted(stage) && !stages.any(|stage| run.is_turned_off(stage))).then_some(target)
    };
    run.pipeline.stages.iter().filter_map(target).collect()
}

/// Returns whether the run has unfinished stages that wait for no other, and `holds` for each of them.
fn all_due_stages(run: &Run, holds: impl Fn(&Stage) -> bool) -> bool {
    let is_final = |name| run.stages.get(name).is_none_or(|progress| progress.is_final());
    let mut due_stages = (run.pipeline.stages.iter())
        .filter(|stage| !is_final(&stage.name) && stage.needs.iter().all(is_final))
        .peekable();
    due_stages.peek().is_some() && due_stages.all(holds)
}

impl Revision {
    pub(in crate::apply::release) fn waits_for_person(&self) -> bool {
        self.state.is_rolling()
            && (self.progress.awaits_approval
                || self.progress.paused_by.is_some()
                || self.progress.missing_evidence.is_some())
    }
}

impl State {
    /// Returns the rollout that must end before the deployment takes a release from `run`, or from a
    /// moved alias. One that only waits for a person is superseded instead.
    pub fn blocking_rollout<'a>(
        &self,
        deployment: &'a Deployment,
        run: Option<&Run>,
    ) -> Option<&'a Revision> {
        deployment.rolling_revision().filter(|rolling| {
            let owner = rolling.task.as_ref().and_then(|task| task.run());
            !self.version_has_release_policy()
                || !rolling.waits_for_person()
                || run.is_some_and(|run| owner == Some(&run.name))
                || planted(Bug::WaitingReleaseBlocks)
        })
    }

    /// Records that the run of `task` waits for a person, if it may go on to release something.
    pub(in crate::apply) fn record_run_asking_approval(&mut self, task: &TaskKey) {
        let Ok(run) = self.run_of(task).cloned() else { return };
        if self.version_has_release_policy()
            && run.policy.no_promote.is_none()
            && !release_targets(&run, every_stage).is_empty()
        {
            let key = (run.project.clone(), run.name.clone());
            self.releases.runs_asking_approval.insert_mut(key);
            self.record_new_approvals(&run);
        }
    }

    /// Returns the unfinished runs that have an open release or have asked for an approval.
    pub(super) fn releasing_runs(&self) -> Vec<Arc<Run>> {
        let with_release = (self.open_releases())
            .filter_map(|release| Some((release.project.clone(), release.run.clone()?)));
        let keys: BTreeSet<_> =
            with_release.chain(self.releases.runs_asking_approval.iter().cloned()).collect();
        let runs = keys.iter().filter_map(|key| self.runs.get(key));
        runs.filter(|run| !run.state.is_final() && run.cancelled.is_none()).cloned().collect()
    }

    pub(in crate::apply::release) fn supersede_waiting_runs(&mut self, ctx: &mut ApplyContext) {
        if planted(Bug::WaitingReleaseBlocks) {
            return;
        }

        let runs = self.releasing_runs();
        for run in &runs {
            if self.waits_only_for_person(run)
                && let Some(newer) = self.successor_of(run, &runs)
            {
                self.supersede_run(ctx, run, &newer);
            }
        }
    }

    /// Returns whether `stage` waits for an approval of itself, its verdict or its rollout.
    pub(in crate::apply::release) fn waits_for_person(&self, run: &Run, stage: &Stage) -> bool {
        let task =
            self.result_task(run, &stage.name).filter(|task| task.state == TaskState::Active);
        let gate = task.and_then(|task| task.gate.as_ref());

        run.awaited_approver(&stage.name).is_some()
            || gate.is_some_and(|gate| gate.decision == GateDecision::Waiting)
            || self.stage_rollout(run, stage).is_some_and(Revision::waits_for_person)
    }

    /// Returns the revision that an active deploy stage has started.
    fn stage_rollout(&self, run: &Run, stage: &Stage) -> Option<&Revision> {
        let task =
            self.result_task(run, &stage.name).filter(|task| task.state == TaskState::Active)?;
        let (name, number) = self.revision_of(task)?;
        self.deployment(&run.project, name)?.revision(number)
    }

    fn waits_only_for_person(&self, run: &Run) -> bool {
        all_due_stages(run, |stage| self.waits_for_person(run, stage))
    }

    /// Returns whether only a person can make the run go on, or the earlier run that holds it back.
    ///
    /// A rollout that lacks evidence can be superseded too, but traffic may end that wait.
    pub fn awaits_person(&self, run: &Run) -> bool {
        match self.start_hold(run) {
            Some(RunHold::Behind { run: first, .. }) => {
                self.run(&run.project, first).is_some_and(|first| self.awaits_person_itself(first))
            }
            Some(RunHold::Approval) | None => self.awaits_person_itself(run),
        }
    }

    fn awaits_person_itself(&self, run: &Run) -> bool {
        let awaits_only_evidence = |stage: &Stage| {
            self.stage_rollout(run, stage).is_some_and(|revision| {
                !revision.progress.awaits_approval && revision.progress.paused_by.is_none()
            })
        };
        let needs_person =
            |stage: &Stage| self.waits_for_person(run, stage) && !awaits_only_evidence(stage);

        run.cancelled.is_none()
            && (self.start_hold(run) == Some(RunHold::Approval)
                || all_due_stages(run, needs_person))
    }

    /// Returns whether the run has its model, rather than waiting for permission to train one.
    fn has_release_candidate(&self, run: &Run) -> bool {
        let mut open = self.open_releases();
        open.any(|release| release.belongs_to(run))
            || run.pipeline.stages.iter().all(|stage| {
                promoted_alias(stage).is_none()
                    || run.stage_state(stage) == TaskState::Succeeded
                    || run.awaited_approver(&stage.name).is_some()
            })
    }

    /// Names the newer run that takes over all that `run` has yet to change.
    fn successor_of(&self, run: &Run, releasing: &[Arc<Run>]) -> Option<String> {
        let remaining = release_targets(run, |stage| !run.stage_state(stage).is_final());
        if remaining.is_empty() {
            return None;
        }

        let origin = run.origin();
        let takes_over = |rival: &&Arc<Run>| {
            rival.project == run.project
                && rival.policy.no_promote.is_none()
                && rival.cancelled.is_none()
                && self.describe_newer_run(&run.project, &origin, &rival.origin()).is_some()
                // A backfill with newer code does not take the place of a later day.
                && describe_later_date(&rival.origin(), &origin).is_none()
                && self.has_same_targets(run, &remaining, rival)
        };

        let groups = (run.policy.groups.iter()).filter_map(|group| {
            self.ci.concurrency_groups.get(&(run.project.clone(), group.name.clone()))
        });
        let mut queued = groups.flatten().filter_map(|name| self.run(&run.project, name));
        if let Some(newer) = queued.find(takes_over) {
            return Some(newer.name.to_string());
        }
        if !self.has_release_candidate(run) {
            return None;
        }

        let unnamed_target = "";
        // An older run that a person submitted later waits for an approval instead.
        let is_overtaken_by = |rival_origin: &_| {
            self.older_run_objections(run, unnamed_target, Some(rival_origin)).is_err()
        };
        let mut rivals = releasing.iter().filter(takes_over);
        if let Some(newer) = rivals
            .find(|rival| self.has_release_candidate(rival) && is_overtaken_by(&rival.origin()))
        {
            return Some(newer.name.to_string());
        }

        let overtaking_origins = remaining.iter().map(|target| {
            let origins = match target {
                ReleaseTarget::Alias(ModelRef { name, at }) => {
                    let ModelAt::Alias(alias) = at else { return None };
                    vec![
                        (*self.alias_targets((&run.project, name, alias)).settled?.origin?).clone(),
                    ]
                }
                ReleaseTarget::Deployment(name) => self
                    .deployed_run_origins(self.deployment(&run.project, name)?)
                    .cloned()
                    .collect(),
            };
            origins.into_iter().find(|rival_origin| is_overtaken_by(rival_origin))
        });
        Some(overtaking_origins.collect::<Option<Vec<_>>>()?.pop()?.run.to_string())
    }

    /// Returns whether `rival` takes the place of `run`, which has yet to change `remaining`.
    fn has_same_targets(
        &self,
        run: &Run,
        remaining: &BTreeSet<ReleaseTarget>,
        rival: &Run,
    ) -> bool {
        let targets = release_targets(rival, every_stage);
        // Only one release waits for a pin, so that a hotfix never queues behind another.
        if self.waits_for_pin(run) {
            let only_deploys = targets.iter().all(|it| matches!(it, ReleaseTarget::Deployment(_)));
            return remaining.is_subset(&targets)
                || only_deploys && !remaining.is_disjoint(&targets);
        }

        // A repository's pipeline may have been renamed.
        let triggers = run.policy.trigger.as_ref().zip(rival.policy.trigger.as_ref());
        let is_later_commit = self.version_has_pins()
            && triggers.is_some_and(|(own, other)| own.repository == other.repository)
            && rival.origin().descends_from(&run.origin());
        (rival.name.pipeline == run.name.pipeline || is_later_commit)
            && remaining.is_subset(&targets)
    }

    fn supersede_run(&mut self, ctx: &mut ApplyContext, run: &Run, newer: &str) {
        let project = &run.project;
        let reason = format!("{RunSuperseded} by {newer}");
        if let Ok(run) = self.run_mut(project, &run.name) {
            run.cancelled = Some(reason.clone());
            run.policy.was_superseded = true;
        }
        let event = EventKind::RunSuperseded { run: run.name.clone(), by: newer.to_owned() };
        self.emit(ctx, Some(project), event);

        for (_, deploy) in run.deploy_stages() {
            let deployment = self.deployment(project, &deploy.name).cloned();
            let owner = deployment
                .as_ref()
                .and_then(|deployment| deployment.rolling_revision()?.task.as_ref()?.run());
            if let Some(deployment) = &deployment
                && owner == Some(&run.name)
            {
                self.stop_superseded_rollout(ctx, deployment, newer);
            }
        }

        let open = self.open_releases().filter(|release| release.belongs_to(run));
        for key in open.map(Release::key).collect::<Vec<_>>() {
            self.end_release(ctx, &key, ReleaseOutcome::Superseded(format!("by {newer}")));
        }
        let only_stage = None;
        self.cancel_tasks(ctx, project, &run.name, only_stage, &reason);
    }

    /// Ends the deployment's rollout, which waits for a person, in favour of the release `newer`.
    /// Returns whether there was one.
    pub(in crate::apply::release) fn supersede_rollout(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): DeploymentKey<'_>,
        newer: &str,
    ) -> Result<bool, CommandError> {
        let Some(deployment) = self.deployment(project, name).cloned() else { return Ok(false) };
        let Some(rolling) = deployment.rolling_revision() else { return Ok(false) };

        let run = rolling.task.as_ref().map(|task| self.run_of(task).cloned()).transpose()?;
        match run {
            Some(run) if self.waits_only_for_person(&run) => self.supersede_run(ctx, &run, newer),
            // The run's other work goes on.
            _ => self.stop_superseded_rollout(ctx, &deployment, newer),
        }
        Ok(true)
    }

    /// Unlike a cancelled rollout, this leaves an alias alone unless it is pending: the newer
    /// release may name it.
    fn stop_superseded_rollout(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        newer: &str,
    ) {
        let Some(rolling) = deployment.rolling_revision() else { return };
        let Deployment { project, name, .. } = deployment;
        let number = rolling.number;

        // Otherwise an unrelated commit would complete what a person had stopped.
        if let Some(user) = &rolling.progress.paused_by
            && !deployment.is_restart(rolling)
            && !rolling.is_paused_by_pin()
        {
            let cause = format!("by {newer}, which found it paused by {user}");
            let rollback = ModelRollback::new(name.clone(), number, self.clock.wall, cause);
            self.add_rollback_hold(
                deployment,
                rolling,
                deployment.serving_or_stopped_for_capacity(),
                rollback,
            );
        }

        let reason = format!("{RunSuperseded} by {newer}");
        self.set_revision_state(ctx, project, name, number, RevisionState::Failed, &reason);
        self.stop_replicas(ctx, project, name, number, &reason);
        self.restore_serving_replicas(ctx, (project, name), number);
        if let Some(key) = rolling.release_key(project) {
            self.end_release(ctx, &key, ReleaseOutcome::Superseded(format!("by {newer}")));
        }
        if let Some(task) =
            rolling.task.as_ref().filter(|task| self.is_waiting_for_revision(task, number))
        {
            self.transition_task(ctx, task, TaskState::Cancelled, &reason);
        }

        // If the newer release stops short, the alias must return to what serves.
        let alias = rolling
            .spec
            .alias
            .as_ref()
            .and_then(|alias| self.alias(project, &rolling.spec.model, alias));
        if let (None, Some(serving)) = (&rolling.task, deployment.serving_or_stopped_for_capacity())
            && alias.is_some_and(|alias| alias.is_pending())
            && deployment.rolling_back_from.is_none()
        {
            self.move_alias_back(ctx, (project, name), rolling, serving, &reason);
        }

        if deployment.rolling_back_from.is_some() {
            // Cannot fail: the deployment exists.
            let _ = self.recover_from_failed_revision(
                ctx,
                (project, name),
                number,
                "cancelled rollout",
            );
        }
    }
}

impl Release {
    pub(in crate::apply::release) fn belongs_to(&self, run: &Run) -> bool {
        self.project == run.project && self.run.as_ref() == Some(&run.name)
    }
}
