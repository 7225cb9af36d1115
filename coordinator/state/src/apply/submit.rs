//! Applies `SubmitRun`: checks the idempotency key and limits, and creates the run and its tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_pipeline_model::{Pipeline, Point, Stage, expand_matrix};
use runyard_planted::{Bug, planted};
use runyard_types::{
    DurationMs, Parent, ProjectName, RunName, StageName, TaskKey, TimestampMs, Uid,
};

use crate::command::{IdempotencyKey, SubmitRun};
use crate::entity::{Run, RunPolicy, RunState, StageProgress, Sweep, SweepRole, Task, TaskState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State, SubmissionRecord};

impl State {
    pub(crate) fn submit_run(
        &mut self,
        ctx: &mut ApplyContext,
        mut command: SubmitRun,
    ) -> Result<CommandReply, CommandError> {
        let IdempotencyKey { principal, key: uid, request } = command.idempotency.clone();
        if let Some(record) = self.submissions.get(&(principal.clone(), uid)) {
            if record.request != request {
                return Err(CommandError::conflict(format!(
                    "idempotency key {uid} was already used for a different request, which created {}; use a \
                     new key",
                    record.run
                )));
            }
            return Ok(CommandReply::Run { name: record.run.clone(), uid, existed: true });
        }
        if let Some(name) = self.earlier_triggered_run(&command)? {
            return Ok(CommandReply::Run { name, uid, existed: true });
        }

        self.check_data_trigger_change(&command)?;
        match &command.resubmits {
            Some(archived) => {
                self.check_may_retry(&command.project, archived, &command.policy)?;
            }
            None => self.check_concurrency_skip(&command.project, &command.policy)?,
        }
        self.check_key_age(uid)?;
        self.check_reused_data(&command)?;
        name_commit_images(&mut command.pipeline, &command.git.commit)?;
        let (task_count, points) = expand_pipeline(&command.pipeline, self.limits.open_tasks)?;
        let alias_moves = self.take_over_staged_releases(&mut command);
        let pinned = self.resolve_pins(&command.project, &command.pipeline, &command.pinned)?;
        self.check_run_limits(&command.project, task_count)?;

        self.expire_idempotency_keys();
        let name = self.assign_run_name(&command.project, &command.pipeline);
        self.remember_submission(&command.idempotency, &name);

        let mut pipeline = command.pipeline;
        // GPU shares are not isolated from each other, so untrusted code gets a device of its own.
        if command.policy.is_fork() {
            pipeline
                .stages
                .iter_mut()
                .for_each(|stage| stage.resources.gpu.widen_to_whole_device());
        }
        let pipeline = Arc::new(pipeline);
        let stages = self.create_tasks(
            &command.project,
            &name,
            &pipeline,
            points,
            command.priority,
            &command.policy,
        );

        let mut policy = command.policy;
        if self.version_has_release_policy() && command.resubmits.is_none() {
            self.releases.last_submission_number += 1;
            policy.submission_number = self.releases.last_submission_number;
        }
        let run = Run {
            project: command.project.clone(),
            name: name.clone(),
            uid,
            principal,
            created_at: self.clock.wall,
            started_at: None,
            ended_at: None,
            state: RunState::Queued,
            git: command.git,
            params: command.params,
            code_root: command.code_root,
            files: command.files,
            param_readers: command.param_readers,
            absent_models: Default::default(),
            pipeline,
            no_cache: command.no_cache,
            priority: command.priority,
            stages,
            cancelled: None,
            retries: 0,
            retried_by: None,
            logs_expired_until: None,
            resubmits: command.resubmits,
            policy,
            pinned,
            drift_references: BTreeMap::new(),
            released_stages: BTreeMap::new(),
            accepted_verdicts: Vec::new(),
            repeated_evaluations: Default::default(),
            registered: BTreeMap::new(),
            approvals: BTreeMap::new(),
            waived_approvals: Default::default(),
            alias_moves,
        };

        // A resubmitted archived run is a retry, and a retry cancels no other runs.
        if run.resubmits.is_none() {
            self.cancel_replaced_runs(ctx, &run);
        }
        self.join_concurrency_groups(&run);
        self.record_triggered_run(&run);
        self.reserve_notify_secrets(&run);
        self.inherit_run_labels(&run);

        let kind = EventKind::RunSubmitted { run: name.clone(), principal: run.principal.clone() };
        self.emit(ctx, Some(&command.project), kind);
        let is_opening = true;
        self.update_unfinished_run_count(&command.project, is_opening);
        if let Some(change) = command.data_trigger {
            self.change_data_trigger(ctx, &run, change);
        }

        self.runs.insert_mut((command.project.clone(), name.clone()), Arc::new(run));
        self.pin_models(&command.project, &name);
        self.finish_reused_tasks(ctx, &command.project, &name);
        Ok(CommandReply::Run { name, uid, existed: false })
    }

    /// Takes the pipeline's next run number.
    fn assign_run_name(&mut self, project: &ProjectName, pipeline: &Pipeline) -> RunName {
        let key = (project.clone(), pipeline.name.clone());
        // The floor is 0 unless the cluster has been re-bootstrapped.
        let number = self.run_numbers.get(&key).copied().unwrap_or(self.run_numbers_floor) + 1;
        self.run_numbers.insert_mut(key, number);
        RunName { pipeline: pipeline.name.clone(), number }
    }

    /// Records that the submission with this idempotency key has created `run`.
    fn remember_submission(&mut self, idempotency: &IdempotencyKey, run: &RunName) {
        let IdempotencyKey { principal, key, request } = idempotency.clone();
        let until =
            DurationMs(self.clock.elapsed.0.saturating_add(self.limits.idempotency_key_ttl.0));
        self.submission_expiries.insert_mut((until, principal.clone(), key));
        self.submissions
            .insert_mut((principal, key), SubmissionRecord { request, run: run.clone(), until });
    }

    /// Adds a new run's tasks, given the matrix points of each stage, and returns the stages' counters.
    fn create_tasks(
        &mut self,
        project: &ProjectName,
        run: &RunName,
        pipeline: &Pipeline,
        points_by_stage: Vec<Vec<Point>>,
        priority: i32,
        policy: &RunPolicy,
    ) -> BTreeMap<StageName, StageProgress> {
        let mut stages = BTreeMap::new();
        for (stage, points) in pipeline.stages.iter().zip(points_by_stage) {
            let mut waiting = 0;
            let tasks = match policy.reused_stage(&stage.name) {
                Some(reused) => reused.waiting_tasks(run, &stage.name),
                None => new_tasks(project, run, stage, points, priority).collect(),
            };
            for task in tasks {
                self.tasks.insert_mut(task.key.clone(), Arc::new(task));
                waiting += 1;
            }

            let finished = 0;
            self.update_unfinished_task_counts(project, waiting, finished);
            stages
                .insert(stage.name.clone(), StageProgress { waiting, ..StageProgress::default() });
            if stage.needs.is_empty() && waiting > 0 {
                self.resolvable_stages.insert_mut((
                    project.clone(),
                    run.clone(),
                    stage.name.clone(),
                ));
            }
        }
        stages
    }

    /// Returns whether a submission from `principal` with this idempotency key was accepted and is
    /// still remembered. A retry then gets the original reply.
    pub fn has_accepted_submission(&self, principal: &str, key: Uid) -> bool {
        self.submissions.contains_key(&(principal.to_owned(), key))
    }

    /// Checks the timestamp in an idempotency key. Keys are remembered for longer than they are
    /// accepted, so that no request runs twice, whatever the age of its key.
    ///
    /// The timestamp is compared with the newest entry's wall time, not with the highest ever seen.
    /// Otherwise a leader clock that jumped ahead and was corrected would lock out all clients
    /// until real time caught up. Because that time can go backwards, a key dated no later than a
    /// forgotten key is also rejected. A key dated far in the future is rejected because it would
    /// have to be remembered until then.
    fn check_key_age(&self, key: Uid) -> Result<(), CommandError> {
        let now = self.clock.unadjusted_wall.0;
        let key_time = key.timestamp_ms();
        let limit = self.limits.idempotency_key_age_max;

        let age = now.saturating_sub(key_time);
        if age > limit.0 {
            return Err(CommandError::precondition(format!(
                "idempotency key {key} is {} old, over the limit of {limit}; use a new key or, if this key \
                 is new, compare this machine's clock with the coordinator's",
                DurationMs(age)
            )));
        }

        let ahead_ms = key_time.saturating_sub(now);
        if ahead_ms > limit.0 {
            return Err(CommandError::precondition(format!(
                "idempotency key {key} is dated {} in the future, over the limit of {limit}; correct this \
                 machine's or the coordinator's clock, and use a new key: a ULID or a version 7 UUID",
                DurationMs(ahead_ms)
            )));
        }

        if key_time <= self.idempotency_keys_floor.0 {
            return Err(CommandError::precondition(format!(
                "cannot determine whether idempotency key {key} was already used: it is as old as keys that \
                 have expired; use a new key, and check the coordinator's clock, which went backwards"
            )));
        }
        Ok(())
    }

    /// Checks that the limits and the project's quota allow submitting or retrying a run with
    /// `count` tasks.
    pub(super) fn check_run_limits(
        &self,
        project: &ProjectName,
        count: u32,
    ) -> Result<(), CommandError> {
        let live = self.live_runs.get(project).copied().unwrap_or(0);
        if live >= self.limits.live_runs {
            return Err(CommandError::Exhausted {
                what: format!(
                    "project {project} has {live} live runs, and its limit is {}; wait for runs to finish, \
                     or cancel some",
                    self.limits.live_runs
                ),
            });
        }

        self.check_quota(project, count)?;
        if self.open_tasks.saturating_add(count) > self.limits.open_tasks {
            return Err(CommandError::Exhausted {
                what: format!(
                    "the cluster has {} open tasks, and {count} more would exceed its limit of {}; wait for \
                     runs to finish, or cancel some",
                    self.open_tasks, self.limits.open_tasks
                ),
            });
        }
        Ok(())
    }

    /// Increments the project's count of unfinished runs if `is_opening` is set, and decrements it
    /// otherwise.
    pub(super) fn update_unfinished_run_count(&mut self, project: &ProjectName, is_opening: bool) {
        let live = self.live_runs.get(project).copied().unwrap_or(0);
        match if is_opening { live + 1 } else { live.saturating_sub(1) } {
            0 => drop(self.live_runs.remove_mut(project)),
            live => self.live_runs.insert_mut(project.clone(), live),
        }
    }

    /// Expires idempotency keys by the elapsed clock, so that a wall clock jump cannot expire any
    /// early. A key that would still be accepted as new is kept for longer.
    fn expire_idempotency_keys(&mut self) {
        while let Some((until, principal, uid)) = self.submission_expiries.first().cloned() {
            if until > self.clock.elapsed {
                return;
            }

            self.submission_expiries.remove_mut(&(until, principal.clone(), uid));
            let key = (principal, uid);
            let key_time = uid.timestamp_ms();
            if planted(Bug::KeyForgotten) {
                self.submissions.remove_mut(&key);
                continue;
            }
            if key_time.saturating_add(self.limits.idempotency_key_age_max.0)
                < self.clock.unadjusted_wall.0
            {
                self.submissions.remove_mut(&key);
                self.idempotency_keys_floor =
                    self.idempotency_keys_floor.max(TimestampMs(key_time));
                continue;
            }

            let extension_ms = self.limits.idempotency_key_age_max.0.max(1);
            let until = DurationMs(self.clock.elapsed.0.saturating_add(extension_ms));
            if let Some(record) = self.submissions.get_mut(&key) {
                record.until = until;
                let (principal, uid) = key;
                self.submission_expiries.insert_mut((until, principal, uid));
            }
        }
    }
}

/// Puts `commit` into the images that have `${{ git.commit }}`.
fn name_commit_images(pipeline: &mut Pipeline, commit: &str) -> Result<(), CommandError> {
    pipeline.change_definitions(|Stage { name, image, commit_image, .. }| {
        let (Some(image), Some(template)) = (image, commit_image) else { return Ok(()) };
        let invalid = |reason| CommandError::Invalid { what: format!("stage {name}: {reason}") };
        if commit.is_empty() {
            return Err(invalid(format!(
                "image `{}` needs a commit, but the run has none; run it from a git repository with \
                 a commit, or name the tag with a parameter",
                template.0
            )));
        }

        let named = template.at(commit).map_err(|error| invalid(error.to_string()))?;
        // A reproduction keeps the digest that its original used.
        *image = image.digest().map(|digest| named.at(digest)).unwrap_or(named);
        Ok(())
    })
}

/// Returns the pipeline's task count and the matrix points of each stage. Fails for a pipeline that
/// could never finish.
///
/// Once the count exceeds `task_limit`, the run will be rejected, so further points are only counted.
fn expand_pipeline(
    pipeline: &Pipeline,
    task_limit: u32,
) -> Result<(u32, Vec<Vec<Point>>), CommandError> {
    let invalid = |message: String| CommandError::Invalid { what: message };
    let mut count = 0u32;
    let mut points_by_stage = Vec::new();
    for stage in &pipeline.stages {
        let points = expand_matrix(stage)
            .map_err(|error| invalid(format!("stage {}: {error}", stage.name)))?;
        count = count.saturating_add(points.len() as u32);
        if count <= task_limit {
            points_by_stage.push(points);
        }
        if let Some(need) = stage.needs.iter().find(|need| pipeline.stage(need.as_str()).is_none())
        {
            return Err(invalid(format!("stage {} needs unknown stage {need}", stage.name)));
        }
    }

    if count == 0 {
        return Err(invalid(format!("pipeline {} has no stages", pipeline.name)));
    }
    Ok((count, points_by_stage))
}

/// Creates the tasks of a stage, one for each point of its matrix. A sweep gets its sweep task.
pub(super) fn new_tasks<'a>(
    project: &'a runyard_types::ProjectName,
    run: &'a RunName,
    stage: &'a Stage,
    points: Vec<Point>,
    priority: i32,
) -> impl Iterator<Item = Task> + 'a {
    let parent = Parent::Stage { run: run.clone(), stage: stage.name.clone() };
    points.into_iter().map(move |point| Task {
        key: TaskKey {
            project: project.clone(),
            parent: parent.clone(),
            index: stage.fan_out().is_matrix_or_shards().then_some(point.index),
        },
        stage: Some(stage.name.clone()),
        label: point.label,
        param_values: point
            .values
            .into_iter()
            .map(|(axis, value)| (axis.to_string(), value))
            .collect(),
        state: TaskState::Waiting,
        resources: stage.resources.clone(),
        nodes: stage.nodes.max(1),
        network: stage.network.clone().into(),
        priority: priority.saturating_add(stage_priority(stage)),
        attempts: Vec::new(),
        failures: 0,
        errors: 0,
        not_before: DurationMs::ZERO,
        queued_at: None,
        ended_at: None,
        content_key: None,
        inputs: Vec::new(),
        env: Default::default(),
        variant: None,
        cached: false,
        cache_reason: Default::default(),
        result: Default::default(),
        reason: String::new(),
        gate: None,
        revision: None,
        archived_attempts: None,
        shard: None,
        sweep_role: (stage.tune.as_deref())
            .map(|tune| Box::new(SweepRole::Sweep(Box::new(Sweep::new(tune))))),
    })
}

/// Returns the offset for the stage's priority class, which outweighs any priority given at
/// submission.
fn stage_priority(stage: &Stage) -> i32 {
    match stage.priority {
        runyard_pipeline_model::Priority::Low => -1_000_000,
        runyard_pipeline_model::Priority::Normal => 0,
        runyard_pipeline_model::Priority::High => 1_000_000,
    }
}
