//! Applies the worker progress that nodes report. A worker's phase only moves forward.
//!
//! A *wedged* worker cannot be killed. A prefetched attempt is placed in advance, and inherits the
//! allocation of its *predecessor* when that is released.

use runyard_types::{Cause, NodeName, Outcome, WorkerKey};

use crate::command::{ReportWorkers, WorkerStep};
use crate::entity::{Worker, WorkerPhase};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn report_workers(
        &mut self,
        ctx: &mut ApplyContext,
        command: ReportWorkers,
    ) -> CommandReply {
        let node = command.node;
        let items =
            command.items.into_iter().map(|(key, step)| self.report_worker(ctx, &node, &key, step));
        CommandReply::Items(items.collect())
    }

    fn report_worker(
        &mut self,
        ctx: &mut ApplyContext,
        node: &NodeName,
        key: &WorkerKey,
        step: WorkerStep,
    ) -> Result<(), CommandError> {
        let (attempt, worker) =
            self.worker(key).ok_or_else(|| CommandError::not_found("worker", key))?;
        if worker.node != *node {
            return Err(CommandError::Denied {
                what: format!("worker {key} is not on node {node}"),
            });
        }

        let phase = worker.phase;
        let has_ended = attempt.outcome.is_some();
        let may_start = attempt.may_start;
        let was_wedged = worker.wedged.is_some();
        let was_idle = worker.idle.is_some();
        let records_wedged = self.version_records_wedged_workers();

        match step {
            WorkerStep::Prepared { port } => {
                self.advance_phase(key, phase, WorkerPhase::Prepared, port, has_ended)?
            }
            WorkerStep::Running { .. } if !may_start => {
                let reason = match &attempt.predecessor {
                    Some(predecessor) => format!("{predecessor} has not been released"),
                    None => "its gang is not prepared".to_owned(),
                };
                return Err(CommandError::precondition(format!(
                    "worker {key} cannot run yet: {reason}"
                )));
            }
            WorkerStep::Running { port } => {
                self.advance_phase(key, phase, WorkerPhase::Running, port, has_ended)?
            }
            WorkerStep::Finished => {
                // A worker may finish even after its attempt has ended.
                let (no_port, is_too_late) = (0, false);
                self.advance_phase(key, phase, WorkerPhase::Finished, no_port, is_too_late)?
            }
            WorkerStep::Released => self.release_worker(key, phase)?,
            WorkerStep::Wedged { reason } => {
                // Each report carries the full status, so the same step arrives repeatedly. Only
                // its reason may change.
                let has_changed =
                    !was_wedged || records_wedged && worker.wedged.as_ref() != Some(&reason);
                if phase == WorkerPhase::Released || !has_changed {
                    return Err(already_past_error(key, phase));
                }

                self.update_worker(key, |worker| worker.wedged = Some(reason.clone()))?;
                if was_wedged {
                    return Ok(());
                }

                if records_wedged {
                    let now = self.clock.wall;
                    self.node_mut(node)?.wedged.insert(key.clone(), now);
                }
                self.requeue_prefetched_successors(
                    ctx,
                    node,
                    &key.attempt,
                    &format!("{key} can't be killed"),
                );
                self.emit(
                    ctx,
                    Some(&key.attempt.task.project),
                    EventKind::WorkerWedged {
                        worker: key.to_string(),
                        task: key.attempt.task.clone(),
                        reason,
                    },
                );
            }
            WorkerStep::Idle { reason } => {
                // Reports repeat the idle status too, so accept only a transition. An empty reason
                // means that the worker uses its devices again.
                if phase != WorkerPhase::Running || has_ended || was_idle != reason.is_empty() {
                    return Err(already_past_error(key, phase));
                }

                let idle_reason = Some(reason.clone()).filter(|reason| !reason.is_empty());
                self.update_worker(key, |worker| worker.idle = idle_reason)?;
                let kind = EventKind::WorkerIdle {
                    worker: key.to_string(),
                    task: key.attempt.task.clone(),
                    reason,
                };
                self.emit(ctx, Some(&key.attempt.task.project), kind);
                return Ok(());
            }
        }

        self.update_attempt_after_step(ctx, key)
    }

    fn advance_phase(
        &mut self,
        key: &WorkerKey,
        from: WorkerPhase,
        to: WorkerPhase,
        port: u16,
        is_too_late: bool,
    ) -> Result<(), CommandError> {
        // Once its attempt has ended, a gang's worker may not start. It may only finish and be
        // released.
        if from >= to || is_too_late {
            return Err(already_past_error(key, from));
        }

        self.update_worker(key, |worker| {
            worker.phase = to;
            if port != 0 {
                worker.port = port;
            }
        })
    }

    pub(super) fn release_worker(
        &mut self,
        key: &WorkerKey,
        from: WorkerPhase,
    ) -> Result<(), CommandError> {
        if from == WorkerPhase::Released {
            return Err(already_past_error(key, from));
        }

        let resources = self.task_mut(&key.attempt.task)?.resources.clone();
        let is_freed = self.attempt(&key.attempt).is_some_and(|(_, attempt)| attempt.is_freed());
        let mut node_name = None;
        self.update_worker(key, |worker| {
            worker.phase = WorkerPhase::Released;
            worker.wedged = None;
            worker.idle = None;
            node_name = Some(worker.node.clone());
        })?;

        if let Some(node_name) = node_name {
            let node = self.node_mut(&node_name)?;
            node.wedged.remove(key);
            if node.workers.remove(key) && !is_freed {
                node.used.release_devices(key);
                if !self.pass_allocation_to_successor(&node_name, &key.attempt) {
                    let node = self.node_mut(&node_name)?;
                    node.used.cpu.0 -= resources.cpu.0;
                    node.used.memory.0 -= resources.memory.0;
                }
            }
        }

        self.mark_settled_if_done(&key.attempt);
        Ok(())
    }

    /// Updates the attempt as a whole after one of its workers has advanced.
    fn update_attempt_after_step(
        &mut self,
        ctx: &mut ApplyContext,
        key: &WorkerKey,
    ) -> Result<(), CommandError> {
        let wall = self.clock.wall;
        let task = self.task_mut(&key.attempt.task)?;
        let Some(attempt) = task.attempt_mut(key.attempt.number) else { return Ok(()) };
        if attempt.outcome.is_some() {
            return Ok(());
        }

        // Require exactly `Prepared`: a worker that has already finished leaves the gang
        // incomplete.
        let is_prepared = |worker: &Worker| worker.phase == WorkerPhase::Prepared;
        if !attempt.may_start
            && attempt.predecessor.is_none()
            && attempt.stop.is_none()
            && attempt.workers.iter().all(is_prepared)
        {
            attempt.may_start = true;
        }

        let is_running = attempt.workers.iter().any(|worker| worker.phase == WorkerPhase::Running);
        if is_running && attempt.started_at.is_none() {
            attempt.started_at = Some(wall);
            let kind = EventKind::AttemptStarted {
                attempt: key.attempt.to_string(),
                task: key.attempt.task.clone(),
            };
            self.emit(ctx, Some(&key.attempt.task.project), kind);
            return Ok(());
        }

        // If all workers were released without a result, for example because they never started,
        // the attempt ends.
        if attempt.is_released() {
            let outcome = match &attempt.stop {
                Some(stop) => Outcome::Ended { cause: stop.cause, reason: stop.reason.clone() },
                None => Outcome::Ended {
                    cause: Cause::Error,
                    reason: "its workers were released without a result".to_owned(),
                },
            };
            let exit_report = None;
            return self.end_attempt(ctx, &key.attempt, outcome, exit_report);
        }

        // A gang runs whole or not at all, so stop the other workers once one is gone.
        if attempt.workers.iter().any(|worker| worker.phase == WorkerPhase::Released) {
            let reason = format!("worker {key} was released before the gang's end");
            self.request_stop(ctx, &key.attempt, Cause::Error, &reason);
        }
        Ok(())
    }

    pub(super) fn update_worker(
        &mut self,
        key: &WorkerKey,
        change: impl FnOnce(&mut Worker),
    ) -> Result<(), CommandError> {
        let task = self.task_mut(&key.attempt.task)?;
        let worker = task
            .attempt_mut(key.attempt.number)
            .and_then(|attempt| attempt.workers.get_mut(key.rank as usize))
            .ok_or_else(|| CommandError::not_found("worker", key))?;
        change(worker);
        Ok(())
    }

    /// Removes the attempt from `unsettled_attempts` once it has ended, its workers are released and
    /// their logs are complete.
    pub(super) fn mark_settled_if_done(&mut self, key: &runyard_types::AttemptKey) {
        let is_settled = self.attempt(key).is_none_or(|(_, attempt)| {
            attempt.outcome.is_some()
                && attempt.is_released()
                && attempt.workers.iter().all(|worker| worker.log.complete)
        });

        if is_settled && self.unsettled_attempts.remove_mut(key) {
            let wall = self.clock.wall;
            let elapsed = self.elapsed_if_version_records_it();
            let Ok(task) = self.task_mut(&key.task) else { return };
            if let Some(attempt) = task.attempt_mut(key.number) {
                attempt.settled_at = Some(wall);
                attempt.settled_at_elapsed = elapsed;
            }
        }
    }
}

fn already_past_error(key: &WorkerKey, phase: WorkerPhase) -> CommandError {
    CommandError::precondition(format!("worker {key} is already past that step ({phase:?})"))
}
