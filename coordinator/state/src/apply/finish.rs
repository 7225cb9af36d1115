//! Stops and ends attempts, and decides whether and when to retry them.
//!
//! A log is *sealed* up to the offset to which it is in the blob store. An attempt is *settled*
//! once it has ended, its workers are released and their logs are complete.

use std::cmp::Ordering;

use runyard_pipeline_model::RetryOn;
use runyard_planted::{Bug, planted};
use runyard_types::{AttemptKey, Cause, DurationMs, ExitReport, Outcome, Parent, WorkerKey};

use crate::command::{EvictAttempt, FinishAttempt, StopAttempt};
use crate::entity::{StopRequest, TaskState, WorkerPhase};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum backoff before a retry.
const BACKOFF_MS_MAX: u64 = 5 * 60_000;

/// The recorded end of an attempt.
pub(super) struct AttemptEnd {
    pub(super) outcome: Outcome,
    /// The reason as text. Empty if the attempt succeeded.
    pub(super) reason: String,
    /// Whether the attempt was requeued through no fault of its own, so that it does not count as a
    /// try.
    pub(super) is_requeued: bool,
}

impl State {
    pub(crate) fn finish_attempt(
        &mut self,
        ctx: &mut ApplyContext,
        mut command: FinishAttempt,
    ) -> Result<CommandReply, CommandError> {
        self.check_current_attempt(&command.attempt)?;
        command.result.keep_registry_use_of(&self.task_mut(&command.attempt.task)?.result);
        let key = command.attempt;
        let ranks = self.attempt(&key).map_or(0, |(_, attempt)| attempt.workers.len());
        if command.log_ends.len() > ranks {
            return Err(CommandError::precondition(format!(
                "attempt {key} has only {ranks} workers"
            )));
        }
        if let Some((_, attempt)) = self.attempt(&key)
            && command.outcome == Outcome::Succeeded
            && !attempt.may_start
        {
            // A prefetched attempt is placed early, and waits for another attempt's allocation.
            let reason = match &attempt.predecessor {
                Some(holder) => format!("{holder} has not been released"),
                None => "its gang was never prepared".to_owned(),
            };
            return Err(CommandError::precondition(format!(
                "attempt {key} cannot have succeeded: {reason}"
            )));
        }

        let keeps_known_ends = self.version_keeps_completed_logs();
        for (rank, end) in command.log_ends.iter().enumerate() {
            let worker_key = WorkerKey { attempt: key.clone(), rank: rank as u32 };
            self.update_worker(&worker_key, |worker| {
                worker.phase = worker.phase.max(WorkerPhase::Finished);
                // The log end in the result overrides one that was reported for an earlier start of
                // the worker.
                let log = &worker.log;
                worker.log.complete = match log.sealed_to.cmp(end) {
                    // If the shim was lost, the result has no log end (`u64::MAX`). Only a seal
                    // made after reading all the output knows it, so trust that.
                    Ordering::Less if *end == u64::MAX && log.sealed_to > 0 && keeps_known_ends => {
                        log.complete
                    }
                    Ordering::Less => false,
                    Ordering::Equal => true,
                    Ordering::Greater => log.complete,
                };
            })?;
        }

        if let Some(attempt) = self.task_mut(&key.task)?.attempts.last_mut() {
            attempt.device_usage = command.device_usage;
            attempt.decisive_rank = command.decisive_rank.filter(|rank| (*rank as usize) < ranks);
        }
        if command.outcome == Outcome::Succeeded {
            self.task_mut(&key.task)?.result = command.result.into();
        } else {
            // Keep metrics and values for diagnosis, but discard the outputs of a failed attempt.
            let task = self.task_mut(&key.task)?;
            task.result =
                crate::entity::TaskResult { outputs: Default::default(), ..command.result }.into();
        }

        if command.outcome != Outcome::Succeeded && self.version_summarizes_metrics() {
            self.task_mut(&key.task)?.add_result_to_newest_checkpoint();
        }

        self.end_attempt(ctx, &key, command.outcome, command.exit)?;
        self.mark_settled_if_done(&key);
        Ok(CommandReply::Done)
    }

    pub(crate) fn stop_attempt(
        &mut self,
        ctx: &mut ApplyContext,
        command: &StopAttempt,
    ) -> Result<CommandReply, CommandError> {
        self.check_current_attempt(&command.attempt)?;
        if !command.requeue {
            self.request_stop(ctx, &command.attempt, command.cause, &command.reason);
            return Ok(CommandReply::Done);
        }

        // The attempt may have inherited its allocation in the meantime. In that case it keeps
        // running.
        if !self.attempt(&command.attempt).is_some_and(|(_, attempt)| attempt.is_prefetched()) {
            return Err(CommandError::precondition(format!(
                "attempt {} is not waiting for another attempt's allocation",
                command.attempt
            )));
        }

        self.requeue_prefetched_attempt(ctx, &command.attempt, &command.reason);
        Ok(CommandReply::Done)
    }

    pub(crate) fn evict_attempt(
        &mut self,
        ctx: &mut ApplyContext,
        command: &EvictAttempt,
    ) -> Result<CommandReply, CommandError> {
        self.check_current_attempt(&command.attempt)?;
        self.warn_if_replica_is_unreplaced(ctx, &command.attempt, &command.reason);

        let is_requeued = true;
        self.record_stop_request(ctx, &command.attempt, Cause::Error, &command.reason, is_requeued);
        Ok(CommandReply::Done)
    }

    /// Checks that `key` is its task's current attempt and has not ended. No other attempt may
    /// change the task.
    pub(super) fn check_current_attempt(&self, key: &AttemptKey) -> Result<(), CommandError> {
        let (task, attempt) =
            self.attempt(key).ok_or_else(|| CommandError::not_found("attempt", key))?;

        let current = task.newest_attempt_number();
        if key.number != current {
            return Err(CommandError::Stale {
                attempt: key.to_string(),
                current: format!("{}.{current}", key.task),
            });
        }
        if attempt.outcome.is_some() {
            return Err(CommandError::precondition(format!("attempt {key} has ended")));
        }
        Ok(())
    }

    /// Records a request to stop an attempt. The first request wins, except that a cancellation
    /// overrides other causes.
    ///
    /// A replaceable attempt ends immediately, because its node is lost and cannot report the end.
    pub(super) fn request_stop(
        &mut self,
        ctx: &mut ApplyContext,
        key: &AttemptKey,
        cause: Cause,
        reason: &str,
    ) {
        let is_requeued = false;
        self.record_stop_request(ctx, key, cause, reason, is_requeued);
    }

    /// Records a stop request as `request_stop` does. If `is_requeued` is set, the task is not at
    /// fault: it is requeued and the attempt does not count as a try.
    pub(super) fn record_stop_request(
        &mut self,
        ctx: &mut ApplyContext,
        key: &AttemptKey,
        cause: Cause,
        reason: &str,
        is_requeued: bool,
    ) {
        let index = ctx.index;
        let Ok(task) = self.task_mut(&key.task) else { return };
        let Some(attempt) = task.attempt_mut(key.number) else {
            return;
        };

        // Cancellation overrides other causes, so that the task is not retried.
        let earlier_cause = attempt.stop.as_ref().map(|stop| stop.cause);
        if earlier_cause.is_some_and(|earlier_cause| {
            earlier_cause == Cause::Cancelled || cause != Cause::Cancelled
        }) {
            return;
        }

        attempt.stop = Some(StopRequest {
            cause,
            reason: reason.to_owned(),
            index,
            is_requeued,
            preempted: false,
        });
        self.emit(
            ctx,
            Some(&key.task.project),
            EventKind::AttemptStopping {
                attempt: key.to_string(),
                task: key.task.clone(),
                reason: reason.to_owned(),
            },
        );

        if self.replaceable_tasks.contains_key(&key.task) {
            let outcome = Outcome::Ended { cause, reason: reason.to_owned() };
            let exit_report = None;
            // Cannot fail: the attempt was just looked up.
            let _ = self.end_attempt(ctx, key, outcome, exit_report);
        }
    }

    /// Ends an attempt, then requeues its task if a retry is due or finishes it otherwise.
    pub(super) fn end_attempt(
        &mut self,
        ctx: &mut ApplyContext,
        key: &AttemptKey,
        outcome: Outcome,
        exit: Option<ExitReport>,
    ) -> Result<(), CommandError> {
        let AttemptEnd { outcome, mut reason, is_requeued } =
            self.record_attempt_end(ctx, key, outcome, exit)?;
        let uncounted_ends = 0;
        let mut backoff = if is_requeued {
            Some(DurationMs::ZERO)
        } else {
            self.retry_backoff(key, &outcome, uncounted_ends)
        };
        if backoff.is_some() && self.has_spoiled_checkpoints(key) {
            backoff = None;
            reason += "; it does not resume, because its checkpoints may come from a misread input; \
                       start a new run";
        }

        match backoff {
            Some(delay) => {
                let not_before = DurationMs(self.clock.elapsed.0.saturating_add(delay.0));
                let task = self.task_mut(&key.task)?;
                // The existing value can only be later if the cluster was re-bootstrapped from a saved
                // state, which delays exclusive tasks.
                task.not_before = task.not_before.max(not_before);
                self.transition_task(
                    ctx,
                    &key.task,
                    TaskState::Queued,
                    &self.wording().retrying(reason),
                );
            }
            None => {
                self.transition_task(ctx, &key.task, TaskState::from_outcome(&outcome), &reason);
                if matches!(outcome, Outcome::Ended { cause: Cause::Failure | Cause::Error, .. }) {
                    self.fail_fast(ctx, key);
                    self.warn_if_publish_failed(ctx, &key.task, &reason);
                }
            }
        }
        Ok(())
    }

    /// Returns whether a next attempt could build on data that this one has misread. Its result would
    /// look clean, and be cached.
    fn has_spoiled_checkpoints(&self, key: &AttemptKey) -> bool {
        let run = key.task.run().and_then(|run| self.run(&key.task.project, run));
        let Some((run, task)) = run.zip(self.tasks.get(&key.task)) else { return false };
        self.version_ends_misread_tasks()
            && task.result.has_misread_inputs
            && run.definition_of(task).is_some_and(|stage| stage.checkpoint.is_some())
            && !run.allows_misread_inputs(task)
    }

    /// Records how an attempt ended. The caller decides what happens to its task.
    pub(super) fn record_attempt_end(
        &mut self,
        ctx: &mut ApplyContext,
        key: &AttemptKey,
        outcome: Outcome,
        exit: Option<ExitReport>,
    ) -> Result<AttemptEnd, CommandError> {
        self.replaceable_tasks.remove_mut(&key.task);
        let clock = self.clock;
        let wall = clock.wall;
        let task = self.task_mut(&key.task)?;
        let Some(attempt) = task.attempt_mut(key.number) else {
            return Err(CommandError::not_found("attempt", key));
        };

        // If the attempt was cancelled, record any unsuccessful end as a cancellation, so that it
        // is not retried.
        let outcome = match (&attempt.stop, outcome) {
            (Some(stop), Outcome::Ended { .. })
                if stop.cause == Cause::Cancelled && !planted(Bug::CancelForgotten) =>
            {
                Outcome::Ended { cause: Cause::Cancelled, reason: stop.reason.clone() }
            }
            (_, outcome) => outcome,
        };

        // An attempt that was requeued before it started, or was evicted or preempted, does not
        // count as a try.
        let is_requeued = attempt.stop.as_ref().is_some_and(|stop| stop.is_requeued)
            && matches!(outcome, Outcome::Ended { cause: Cause::Error, .. });
        let was_prefetched = attempt.predecessor.is_some();
        let allocation_time = attempt.allocation_time(clock, clock.elapsed);

        attempt.outcome = Some(outcome.clone());
        attempt.ended_at = Some(wall);
        attempt.exit = exit;
        let usage = attempt.resource_usage(wall);

        let reason = match &outcome {
            Outcome::Succeeded => String::new(),
            Outcome::Ended { reason, .. } => reason.clone(),
        };
        // The other workers of a gang must be stopped.
        let has_unreleased_gang = attempt.workers.len() > 1 && !attempt.is_released();
        self.emit(
            ctx,
            Some(&key.task.project),
            EventKind::AttemptFinished {
                attempt: key.to_string(),
                task: key.task.clone(),
                outcome: outcome.kind().into(),
                reason: reason.clone(),
            },
        );
        if has_unreleased_gang && outcome != Outcome::Succeeded {
            self.request_stop(ctx, key, Cause::Error, "another worker of the gang ended");
        }

        let has_result =
            matches!(outcome, Outcome::Succeeded | Outcome::Ended { cause: Cause::Failure, .. });
        if let Some(progress) = self.stage_progress_mut(&key.task) {
            progress.spent += usage;
            if has_result && !was_prefetched {
                progress.record_duration(allocation_time.0);
            }
        }

        let counts_crashes = self.version_keeps_deployments_up()
            && key.task.run().is_none()
            && self.publish_limits_of(&key.task).is_none();
        if counts_crashes {
            self.forget_crashes_after_healthy_period(key);
        }
        if !is_requeued {
            let task = self.task_mut(&key.task)?;
            match &outcome {
                // A replica must serve until it is stopped.
                Outcome::Succeeded if counts_crashes => task.failures += 1,
                Outcome::Ended { cause: Cause::Failure, .. } => task.failures += 1,
                Outcome::Ended { cause: Cause::Error, .. } => task.errors += 1,
                Outcome::Succeeded | Outcome::Ended { cause: Cause::Cancelled, .. } => {}
            }
        }

        self.record_usage(key);
        self.record_lost_work(key, &outcome);
        self.mark_settled_if_done(key);
        Ok(AttemptEnd { outcome, reason, is_requeued })
    }

    /// Returns the backoff before the next attempt, or `None` if the outcome is not retried. `uncounted`
    /// is the number of ends with this cause that the task has not counted yet.
    pub(super) fn retry_backoff(
        &self,
        key: &AttemptKey,
        outcome: &Outcome,
        uncounted: u32,
    ) -> Option<DurationMs> {
        if let Parent::Revision { deployment, revision } = &key.task.parent {
            let revision = self.deployment(&key.task.project, deployment)?.revision(*revision)?;
            return self.replica_restart_backoff(revision, key, outcome, uncounted);
        }

        let run = self.run(&key.task.project, key.task.run()?)?;
        if run.cancelled.is_some() {
            return None;
        }

        let task = self.tasks.get(&key.task)?;
        let policy = &run.definition_of(task)?.retry;
        let (retry_on, counted) = match outcome {
            Outcome::Ended { cause: Cause::Failure, .. } => (RetryOn::Failure, task.failures),
            Outcome::Ended { cause: Cause::Error, .. } => (RetryOn::Error, task.errors),
            Outcome::Succeeded | Outcome::Ended { cause: Cause::Cancelled, .. } => return None,
        };

        let tries = counted.saturating_add(uncounted + u32::from(planted(Bug::UngatedChange)));
        let backoff_ms = policy.backoff.0.saturating_mul(1 << tries.saturating_sub(1).min(20));
        (policy.on.contains(&retry_on) && tries <= policy.max)
            .then_some(DurationMs(backoff_ms.min(BACKOFF_MS_MAX)))
    }

    /// Cancels the remaining tasks of a matrix stage that sets `fail_fast`.
    fn fail_fast(&mut self, ctx: &mut ApplyContext, key: &AttemptKey) {
        let Parent::Stage { run, stage } = &key.task.parent else { return };
        let has_fail_fast = self
            .run(&key.task.project, run)
            .and_then(|run| run.definition_of(self.tasks.get(&key.task)?))
            .and_then(|stage| stage.matrix.as_ref())
            .is_some_and(|matrix| matrix.fail_fast);

        if has_fail_fast {
            self.cancel_tasks(
                ctx,
                &key.task.project,
                run,
                Some(stage),
                &format!("{} did not succeed", key.task),
            );
        }
    }
}
