//! Derives the release policy's records from a state of version 4.
//!
//! The steps that return `Option<()>` stop with `None` where there is nothing more to derive.
//!
//! A run's *origin* is what orders its release among others, such as its commit and submission.
//! An alias's *settled* target is its last move that became final.

use std::collections::BTreeSet;

use runyard_pipeline_model::{ModelAt, ModelRef, Stage, StageKind};
use runyard_types::{AliasName, RunName, TimestampMs};

use crate::apply::release::aliases::AliasWrite;
use crate::apply::release::rollbacks::last_served_before;
use crate::entity::{
    AliasTarget, Deployment, Model, ModelRollback, Objection, ObjectionKind, Release,
    ReleaseOutcome, Revision, RevisionRelease, RevisionState, Run, RunState, TaskState,
    promoted_alias,
};
use crate::state::{ApplyContext, State};

impl State {
    pub(in crate::apply) fn start_release_policy(&mut self, ctx: &mut ApplyContext) {
        let deployments = self.deployments.clone();
        let mut revisions: Vec<_> = (deployments.values())
            .flat_map(|deployment| {
                deployment.revisions.iter().map(move |revision| (deployment, revision))
            })
            .collect();
        revisions.sort_by_key(|(_, revision)| revision.created_at);
        for (deployment, revision) in revisions {
            self.migrate_revision(deployment, revision);
        }
        for deployment in self.deployments.clone().values() {
            self.migrate_rollbacks(deployment);
        }

        for model in self.models.clone().values() {
            for alias in model.aliases.keys() {
                self.migrate_alias(ctx, model, alias);
            }
        }

        for run in self.runs.clone().values().filter(|run| run.policy.no_promote.is_none()) {
            self.record_new_approvals(run);
            if run.state.is_final() {
                continue;
            }

            self.migrate_run(ctx, run);
            for stage in &run.pipeline.stages {
                self.migrate_waiting_gate(run, stage);
            }
        }
        self.mark_stopped_releases();
    }

    /// Returns the release of a version by `run`, or else by any run, or else a new one.
    fn existing_or_new_release(
        &self,
        model: &Model,
        reference: ModelRef,
        number: u64,
        at: TimestampMs,
        run: Option<&RunName>,
    ) -> Option<Release> {
        let existing = self.releases_of(&model.project, &model.name).find(|release| {
            (&release.model, release.version) == (&reference, Some(number))
                && (run.is_none() || release.run.as_ref() == run)
        });
        if let Some(existing) = existing {
            return Some(existing.clone());
        }

        let version = model.version(number)?;
        let mut release = self.next_release(&model.project, reference, version, &version.principal);
        release.created_at = at;
        release.run = run.or_else(|| version.gate.as_ref()?.run()).cloned();
        release.approvers.extend(version.approver.clone());

        if let Some(run) = self.run_of_release(&release) {
            let mut stages = run.pipeline.stages.iter();
            let gate = stages.rfind(|stage| promoted_alias(stage).as_ref() == Some(&release.model));
            release.gate = gate.and_then(|gate| {
                Some((gate.name.clone(), self.result_task(run, &gate.name)?.gate.as_ref()?.verdict))
            });
            release.commit.clone_from(&run.git.commit);
        }
        Some(release)
    }

    fn migrate_revision(&mut self, deployment: &Deployment, revision: &Revision) -> Option<()> {
        let project = &deployment.project;
        let spec = &revision.spec;
        let run = revision.task.as_ref().and_then(|task| task.run());
        let model = self.model(project, &spec.model)?;
        let mut release = self.existing_or_new_release(
            model,
            spec.model_ref(),
            spec.model_version,
            revision.created_at,
            run,
        )?;
        release.deployments.insert(deployment.name.clone());

        let run = run.and_then(|run| self.run(project, run)).cloned();
        let stage =
            run.as_ref().and_then(|run| Some((run, run.stage_of(revision.task.as_ref()?)?)));
        let record = RevisionRelease {
            pins_on_rollback: false,
            input_releases: Default::default(),
            number: release.number,
            origin: self.origin_of_release(&release),
            server_code: None,
            is_staging: match stage {
                Some((run, stage)) => {
                    !run.release_deploy_stages(&release.model, Some(stage)).is_empty()
                }
                None => revision.task.is_none() && self.follows_staging(deployment, revision),
            },
        };

        self.store_release(release);
        let entity = self.deployment_mut(project, &deployment.name).ok()?;
        entity.revision_mut(revision.number)?.release = Some(record);
        if let Some((run, stage)) = stage
            && revision.number > deployment.removed_up_to
        {
            self.record_required_approval(run, stage, &deployment.name).ok()?;
        }
        Some(())
    }

    /// Returns whether the revision before `revision`, which is already migrated, is a staging one.
    fn follows_staging(&self, deployment: &Deployment, revision: &Revision) -> bool {
        let migrated = self.deployment(&deployment.project, &deployment.name);
        let previous = migrated.and_then(|deployment| {
            deployment.revisions.iter().rfind(|earlier| earlier.number < revision.number)
        });
        previous.is_some_and(Revision::is_staging)
    }

    /// Ends the releases of unsuccessful runs whose revisions have failed to start or were only on
    /// staging, so that no rollback returns an alias to them.
    fn mark_stopped_releases(&mut self) {
        let (mut deployed, mut in_production) = (BTreeSet::new(), BTreeSet::new());
        for deployment in self.deployments.values() {
            for revision in &deployment.revisions {
                let key = revision.release_key(&deployment.project);
                if !revision.is_staging() && revision.state != RevisionState::Failed {
                    in_production.extend(key.clone());
                }
                deployed.extend(key);
            }
        }

        for key in deployed.difference(&in_production) {
            let run = self.release(key).and_then(|release| self.run_of_release(release));
            let has_succeeded = run.is_some_and(|run| run.state == RunState::Succeeded);
            if let Some(release) = self.release_mut(key)
                && release.outcome == ReleaseOutcome::Released
                && !has_succeeded
            {
                release.outcome = ReleaseOutcome::Stopped("it did not reach production".to_owned());
            }
        }
    }

    /// Marks the rolled-back releases, and adds a rollback hold, which blocks their sources, for
    /// those after which no run has deployed.
    fn migrate_rollbacks(&mut self, deployment: &Deployment) {
        for bad in deployment.current_revisions() {
            if bad.state != RevisionState::RolledBack
                && deployment.rolling_back_from != Some(bad.number)
            {
                continue;
            }

            let key = (deployment.name.clone(), bad.number);
            let recorded = (self.blocking_rollbacks(&deployment.project, bad.spec.model_root))
                .find(|rollback| rollback.revision_ref() == key)
                .cloned();
            let was_allowed = recorded.is_none()
                && last_served_before(deployment, bad)
                    .is_none_or(|previous| previous.spec.model_root != bad.spec.model_root);
            let rollback = recorded.unwrap_or_else(|| {
                let age = self.clock.elapsed.0.saturating_sub(bad.state_since.0);
                let at = TimestampMs(self.clock.wall.0.saturating_sub(age));
                let (name, number) = key;
                ModelRollback::new(name, number, at, format!("({})", bad.reason))
            });

            let has_successor = deployment.current_revisions().iter().any(|later| {
                later.number > bad.number
                    && !deployment.is_restart(later)
                    && (later.state.has_served() || later.state.is_rolling())
                    && (later.state.wants_replicas() || later.state_since > bad.state_since)
            });
            if was_allowed || has_successor {
                self.mark_release_rolled_back(deployment, bad, Some(&rollback.cause));
            } else {
                self.add_rollback_hold(
                    deployment,
                    bad,
                    last_served_before(deployment, bad),
                    rollback,
                );
            }
        }
    }

    fn migrate_alias(
        &mut self,
        ctx: &mut ApplyContext,
        model: &Model,
        name: &AliasName,
    ) -> Option<()> {
        let key = (&model.project, &model.name, name);
        let alias = model.aliases.get(name)?;
        let mut targets = alias.targets();
        let target = targets.settled.as_mut()?;

        let reference = ModelRef { name: model.name.clone(), at: ModelAt::Alias(name.clone()) };
        let any_run = None;
        let release =
            self.existing_or_new_release(model, reference, target.version, target.at, any_run)?;
        if !target.by_hand {
            target.origin = self.origin_of_release(&release);
        }
        let (_, _, release_number) = self.store_release(release);
        target.release = Some(release_number);
        self.write_alias(
            ctx,
            key,
            AliasWrite {
                targets,
                moved_by: String::new(),
                // The write does not count as a move.
                is_explicit: false,
                causing_pipelines: None,
            },
        );

        let mut versions =
            model.version(alias.version).into_iter().chain(model.versions.iter().rev());
        let gate_run = versions.find_map(|version| version.gate.as_ref()?.run())?;
        alias.protected.then(|| self.protect_alias(key, &gate_run.pipeline))
    }

    /// Opens the releases of a run that is between a gate and production.
    fn migrate_run(&mut self, ctx: &mut ApplyContext, run: &Run) {
        self.releases.runs_asking_approval.insert_mut((run.project.clone(), run.name.clone()));

        for (stage, deploy) in
            run.deploy_stages().filter(|(stage, _)| !run.stage_state(stage).is_final())
        {
            let Ok(model) = self.stage_model(run, stage, &deploy.model) else { continue };
            let release = self.releases_of(&run.project, &deploy.model.name).find(|release| {
                release.belongs_to(run)
                    && release.model == deploy.model
                    && release.root == model.version.root
            });
            let is_under_way = model.gate.is_some() || run.stage_state(stage) == TaskState::Active;
            if !is_under_way {
                continue;
            }
            let Some(mut release) = release.cloned() else { continue };

            release.outcome = ReleaseOutcome::Open;
            release.deployments.insert(deploy.name.clone());
            self.make_move_pending(ctx, run, &release);
            self.releases.open.insert_mut(release.key());
            self.store_release(release);
        }
    }

    /// Opens the release of a gate that waits, with the rollback that its message has named.
    fn migrate_waiting_gate(&mut self, run: &Run, stage: &Stage) -> Option<()> {
        let StageKind::Gate(gate) = &stage.kind else { return None };
        let task =
            self.result_task(run, &stage.name).filter(|task| task.state == TaskState::Active)?;
        let key = task.key.clone();
        let summary = &task.gate.as_ref()?.summary;
        let root = self.gate_candidate(run, stage)?;
        let producer = self.result_task(run, &gate.promote.as_ref()?.stage)?;
        let candidate = self.unnumbered_model_version(&producer.key, root);

        let objections =
            Vec::from_iter(self.blocking_rollbacks(&run.project, root).filter_map(|rollback| {
                let message = self.describe_model_rollback(&run.project, rollback)?;
                let kind = ObjectionKind::RolledBack(rollback.revision_ref());
                summary.starts_with(&message).then_some(Objection { kind, message })
            }));

        self.task_mut(&key).ok()?.gate.as_mut()?.objections = objections;
        let sources = None;
        self.open_or_update_release(run, &promoted_alias(stage)?, Some(stage), &candidate, sources);
        Some(())
    }

    /// Turns the final move of an open release into a pending one, which returns to what production serves.
    fn make_move_pending(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        release: &Release,
    ) -> Option<()> {
        let (key, _) = release.alias_key().zip(release.gate.as_ref())?;
        let gate = None;
        let (_, production) = run.release_deploy_stages(&release.model, gate).pop()?;
        let production = self.deployment(&run.project, &production.name)?;
        // A revision that is being rolled back serves only until the restarted one is ready.
        let restarted = production.rolling_back_from.and(production.rolling_revision());
        let serving = restarted.or(production.serving_or_stopped_for_capacity())?;
        let mut targets = self.alias_targets(key);
        let release_target = targets
            .settled
            .take()
            .filter(|target| target.release == Some(release.number) && !target.by_hand)?;
        if serving.spec.model != release.model.name {
            return None;
        }

        targets.settled = Some(AliasTarget::of_revision(serving, serving.created_at));
        targets.pending.push(release_target);
        self.write_alias(
            ctx,
            key,
            AliasWrite {
                targets,
                moved_by: String::new(),
                is_explicit: false,
                causing_pipelines: None,
            },
        );
        Some(())
    }
}
