//! Applies preemption, which stops attempts in favour of a higher-priority task. The leader chooses
//! the victims; this module checks that they may be preempted.

use runyard_types::{AttemptKey, Cause, Parent};

use crate::command::Preempt;
use crate::entity::{PreemptionReservation, Task};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// The distance between the priority classes of the pipeline file. The priority that a submission
/// adds stays within a class.
const CLASS: i32 = 1_000_000;

impl Task {
    /// Returns the task's priority class. A task can preempt only tasks of a lower class.
    ///
    /// Replicas come first in the queue but have the normal class, so they preempt only
    /// low-priority work: deploying a model is no reason to stop training.
    pub fn class(&self) -> i32 {
        match self.key.parent {
            Parent::Stage { .. } => (self.priority + CLASS / 2).div_euclid(CLASS),
            Parent::Revision { .. } => 0,
        }
    }
}

impl State {
    pub(crate) fn preempt(
        &mut self,
        ctx: &mut ApplyContext,
        command: Preempt,
    ) -> Result<CommandReply, CommandError> {
        let Preempt { task: key, nodes, victims } = command;
        let task = self.tasks.get(&key).filter(|_| self.queued.contains(&key));
        let class = task.ok_or_else(|| CommandError::not_found("queued task", &key))?.class();
        for victim in &victims {
            self.check_victim(victim, class)?;
        }
        for victim in &victims {
            let by = match victim.task.project == key.project {
                true => key.to_string(),
                false => "work of another project".to_owned(),
            };
            let reason = format!("gives its place to {by}, which goes first");
            self.record_stop_request(ctx, victim, Cause::Error, &reason, true);
            let stop = self.task_mut(&victim.task)?.attempt_mut(victim.number);
            if let Some(stop) = stop.and_then(|attempt| attempt.stop.as_mut()) {
                stop.preempted = true;
            }
            let (attempt, task) = (victim.to_string(), victim.task.clone());
            self.emit(
                ctx,
                Some(&victim.task.project),
                EventKind::AttemptPreempted { attempt, task, by },
            );
        }
        self.rooms.insert_mut(key, PreemptionReservation { nodes, victims });
        Ok(CommandReply::Done)
    }

    fn check_victim(&self, key: &AttemptKey, class: i32) -> Result<(), CommandError> {
        self.check_current(key)?;
        let Some((task, attempt)) = self.attempt(key) else {
            return Err(CommandError::not_found("attempt", key));
        };
        let why = if attempt.stop.is_some() {
            "it is already stopping"
        } else if key.task.run().is_none() {
            "it is a deployment replica"
        } else if self.lease_of(&key.task).is_some() {
            "its stage is exclusive"
        } else if task.class() >= class {
            "its priority class is not lower"
        } else {
            return Ok(());
        };
        Err(CommandError::precondition(format!("cannot preempt attempt {key}: {why}")))
    }

    /// Returns whether any victim of the preemption still holds resources.
    pub fn is_preemption_in_progress(&self, room: &PreemptionReservation) -> bool {
        let holds = |victim: &AttemptKey| {
            let attempt = self.attempt(victim).map(|(_, attempt)| attempt);
            attempt.is_some_and(|attempt| attempt.workers.iter().any(|worker| self.holds(worker)))
        };
        room.victims.iter().any(holds)
    }
}
