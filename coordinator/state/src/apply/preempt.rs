//! Applies preemption, which stops attempts in favour of a waiting task. The leader chooses the
//! victims; this module checks that they may be preempted.

use std::collections::BTreeSet;

use runyard_pipeline_model::Priority;
use runyard_types::{AttemptKey, Cause, Parent, TaskKey};

use crate::command::{LendReservation, Preempt};
use crate::entity::{Attempt, Deployment, PreemptionReservation, Revision, Task};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// The distance between the priority classes of the pipeline file. The priority that a submission
/// adds stays within a class.
const PRIORITY_CLASS_WIDTH: i32 = 1_000_000;
/// By how many classes a replica's place in the queue exceeds its priority class.
const REPLICA_CLASSES_AHEAD: i32 = 2;

/// Why a task may preempt an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PreemptionGround {
    LowerClass,
    /// The attempt was placed on resources that are reserved for the task.
    Borrower,
    /// The attempt is another user's trial. Only the leader knows the users' shares.
    Trial,
    /// The task is a replica that stays loaded, and the attempt can resume. Only the leader knows
    /// whether requests wait.
    Checkpoint,
}

impl Attempt {
    /// Returns whether the attempt has saved a complete checkpoint.
    pub fn has_saved_checkpoint(&self) -> bool {
        self.checkpoints.as_ref().is_some_and(|it| it.newest_complete.is_some())
    }
}

impl Task {
    /// Returns whether any attempt has saved a complete checkpoint.
    pub fn has_saved_checkpoint(&self) -> bool {
        self.attempts.iter().any(Attempt::has_saved_checkpoint)
    }

    /// Returns the task's rank in the queue: its priority class, or more than any for a replica that
    /// is not of the low class.
    pub fn queue_class(&self) -> i32 {
        self.priority.saturating_add(PRIORITY_CLASS_WIDTH / 2).div_euclid(PRIORITY_CLASS_WIDTH)
    }

    /// Returns the task's priority class. A task never preempts one of a higher class.
    ///
    /// Replicas have the normal class unless their stage names another, so they preempt only
    /// low-priority work: deploying a model is no reason to stop training.
    pub fn priority_class(&self) -> i32 {
        match self.key.parent {
            Parent::Revision { .. } if self.priority > 0 => {
                self.queue_class() - REPLICA_CLASSES_AHEAD
            }
            Parent::Stage { .. } | Parent::Revision { .. } => self.queue_class(),
        }
    }
}

/// Returns [`Task::priority`] for the replicas of a deployment that has this `priority`.
pub(super) fn replica_priority(priority: Option<Priority>) -> i32 {
    let queue_class = match priority.unwrap_or_default() {
        Priority::Low => -1,
        Priority::Normal => REPLICA_CLASSES_AHEAD,
        Priority::High => REPLICA_CLASSES_AHEAD + 1,
    };
    queue_class * PRIORITY_CLASS_WIDTH
}

impl State {
    /// Returns the deployment and the revision of a task that is a replica.
    pub fn revision_of_replica(&self, key: &TaskKey) -> Option<(&Deployment, &Revision)> {
        let Parent::Revision { deployment, revision } = &key.parent else { return None };
        let deployment: &Deployment = self.deployment(&key.project, deployment)?;
        Some((deployment, deployment.revision(*revision)?))
    }

    /// Returns whether the task is a replica with `scale-down-after: never`, which needs state version 9.
    pub fn is_replica_that_stays_loaded(&self, key: &TaskKey) -> bool {
        let rule = self.revision_of_replica(key).and_then(|(_, revision)| revision.autoscale());
        rule.is_some_and(|rule| rule.stays_loaded())
    }

    pub(crate) fn preempt(
        &mut self,
        ctx: &mut ApplyContext,
        command: Preempt,
    ) -> Result<CommandReply, CommandError> {
        let Preempt { task: key, nodes, victims } = command;
        let task = if self.queued_tasks.contains(&key) { self.tasks.get(&key) } else { None };
        let task = task.ok_or_else(|| CommandError::not_found("queued task", &key))?;
        let grounds = victims.iter().map(|victim| self.check_victim(victim, task));
        let grounds = grounds.collect::<Result<Vec<_>, _>>()?;

        // The texts depend on the state version.
        let wording = self.wording();
        for (victim, ground) in victims.iter().zip(grounds) {
            let preemptor = if victim.task.project == key.project {
                key.to_string()
            } else {
                wording.preemptor_in_other_project()
            };
            let ground = match ground {
                PreemptionGround::LowerClass => None,
                PreemptionGround::Borrower => Some("whose reserved resources it borrowed"),
                PreemptionGround::Checkpoint => Some("for which requests wait"),
                PreemptionGround::Trial => Some(
                    "whose owner is below their fair share, while this trial is beyond its owner's",
                ),
            };
            let reason =
                wording.preempted(&preemptor, ground.unwrap_or(&wording.higher_priority_ground()));
            let ground = ground.unwrap_or_default().to_owned();

            let is_requeued = true;
            self.record_stop_request(ctx, victim, Cause::Error, &reason, is_requeued);
            let attempt = self.task_mut(&victim.task)?.attempt_mut(victim.number);
            if let Some(stop) = attempt.and_then(|attempt| attempt.stop.as_mut()) {
                stop.preempted = true;
            }

            let event = EventKind::AttemptPreempted {
                attempt: victim.to_string(),
                task: victim.task.clone(),
                by: preemptor,
                ground,
            };
            self.emit(ctx, Some(&victim.task.project), event);
        }

        let borrowers = self
            .preemption_reservations
            .get(&key)
            .map(|reservation| reservation.borrowers.clone())
            .unwrap_or_default();
        self.preemption_reservations
            .insert_mut(key, PreemptionReservation { nodes, victims, borrowers });
        Ok(CommandReply::Done)
    }

    pub(crate) fn lend_reservation(
        &mut self,
        command: LendReservation,
    ) -> Result<CommandReply, CommandError> {
        let LendReservation { task, borrowers } = command;
        if !self.queued_tasks.contains(&task) {
            return Err(CommandError::not_found("queued task", &task));
        }

        let mut reservation = self.preemption_reservations.get(&task).cloned().unwrap_or_default();
        reservation.borrowers.extend(borrowers);
        // This drops the borrowers whose placement was rejected, and bounds the set.
        reservation
            .borrowers
            .retain(|key| self.attempt(key).is_some_and(|(_, attempt)| !attempt.is_released()));
        self.preemption_reservations.insert_mut(task, reservation);
        Ok(CommandReply::Done)
    }

    fn preemption_ground(
        &self,
        key: &AttemptKey,
        victim: &Task,
        preemptor: &Task,
    ) -> Option<PreemptionGround> {
        if victim.priority_class() < preemptor.priority_class() {
            return Some(PreemptionGround::LowerClass);
        }
        if victim.priority_class() == preemptor.priority_class()
            && victim.has_saved_checkpoint()
            && self.is_replica_that_stays_loaded(&preemptor.key)
        {
            return Some(PreemptionGround::Checkpoint);
        }
        if !self.version_preempts_within_class()
            || victim.priority_class() > preemptor.priority_class()
            || preemptor.key.run().is_none()
        {
            return None;
        }
        if self
            .preemption_reservations
            .get(&preemptor.key)
            .is_some_and(|reservation| reservation.borrowers.contains(key))
        {
            return Some(PreemptionGround::Borrower);
        }

        let is_other_user = self.usage_account(&victim.key) != self.usage_account(&preemptor.key);
        (crate::is_trial(self, victim) && is_other_user).then_some(PreemptionGround::Trial)
    }

    fn check_victim(
        &self,
        key: &AttemptKey,
        preemptor: &Task,
    ) -> Result<PreemptionGround, CommandError> {
        self.check_current_attempt(key)?;
        let Some((task, attempt)) = self.attempt(key) else {
            return Err(CommandError::not_found("attempt", key));
        };

        let reason = if attempt.stop.is_some() {
            "it is already stopping"
        } else if key.task.run().is_none() {
            "it is a deployment replica"
        } else if self.exclusive_lease_of(&key.task).is_some() {
            "its stage is exclusive"
        } else if let Some(ground) = self.preemption_ground(key, task, preemptor) {
            return Ok(ground);
        } else {
            "its priority class is not lower"
        };
        Err(CommandError::precondition(format!("cannot preempt attempt {key}: {reason}")))
    }

    /// Names the kind of work that is being preempted for a queued task, as the subject of a sentence.
    pub fn describe_victims(&self, key: &TaskKey) -> String {
        let victims = self
            .preemption_reservations
            .get(key)
            .into_iter()
            .flat_map(|reservation| &reservation.victims);
        let grounds: BTreeSet<PreemptionGround> = victims
            .filter_map(|victim| {
                self.preemption_ground(victim, self.tasks.get(&victim.task)?, self.tasks.get(key)?)
            })
            .collect();

        let describe = |ground: &PreemptionGround| match ground {
            PreemptionGround::LowerClass => "lower-priority work",
            PreemptionGround::Borrower => "work that borrowed its reserved resources",
            PreemptionGround::Trial => "sweep work beyond its owner's share",
            PreemptionGround::Checkpoint => "work that has saved a checkpoint",
        };
        match grounds.iter().map(describe).collect::<Vec<_>>()[..] {
            [] => "other work".to_owned(),
            [only] => only.to_owned(),
            ref kinds => format!("other work ({})", kinds.join("; ")),
        }
    }

    /// Returns whether any victim of the preemption still holds resources.
    pub fn is_preemption_in_progress(&self, reservation: &PreemptionReservation) -> bool {
        let holds_resources = |victim: &AttemptKey| {
            let attempt = self.attempt(victim).map(|(_, attempt)| attempt);
            attempt.is_some_and(|attempt| {
                !attempt.is_freed()
                    && attempt.workers.iter().any(|worker| self.holds_resources(worker))
            })
        };
        reservation.victims.iter().any(holds_resources)
    }
}
