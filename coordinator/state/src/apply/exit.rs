//! Frees the allocation of an attempt whose processes have exited, while it uploads its result.
//!
//! Its workers stay on their nodes until they are released. So a lost node or a failed upload ends the
//! attempt as usual, and a retry of its task waits for them.

use runyard_types::WorkerKey;

use crate::command::RecordExit;
use crate::entity::{Attempt, Worker, WorkerPhase};
use crate::error::CommandError;
use crate::state::{CommandReply, State};

impl Attempt {
    /// Returns whether the attempt is in a state that accepts [`RecordExit`].
    ///
    /// A worker whose start is not recorded could still be started. One without GPUs may have a
    /// prefetched successor, which inherits its allocation instead.
    pub fn accepts_exit(&self) -> bool {
        let is_running_on_gpus = |worker: &Worker| {
            worker.phase == WorkerPhase::Running
                && worker.wedged.is_none()
                && !worker.devices.is_empty()
        };
        self.outcome.is_none() && !self.is_freed() && self.workers.iter().all(is_running_on_gpus)
    }
}

impl State {
    pub(crate) fn record_exit(
        &mut self,
        command: &RecordExit,
    ) -> Result<CommandReply, CommandError> {
        let key = &command.attempt;
        self.check_current_attempt(key)?;
        let clock = self.clock;
        let task = self.task_mut(&key.task)?;
        let (cpu, memory) = (task.resources.cpu, task.resources.memory);
        let Some(attempt) = task.attempt_mut(key.number).filter(|it| it.accepts_exit()) else {
            return Err(CommandError::precondition(format!(
                "attempt {key} is not running on GPUs"
            )));
        };

        attempt.exited_at.get_or_insert(clock.wall);
        attempt.workers.iter_mut().for_each(|worker| worker.idle = None);
        if !command.frees_allocation {
            return Ok(CommandReply::Done);
        }

        attempt.freed_at = Some(clock.wall);
        attempt.freed_at_elapsed = Some(clock.elapsed);
        let nodes: Vec<_> = attempt.workers.iter().map(|worker| worker.node.clone()).collect();
        for (rank, name) in (0..).zip(nodes) {
            let used = &mut self.node_mut(&name)?.used;
            used.release_devices(&WorkerKey { attempt: key.clone(), rank });
            used.cpu.0 -= cpu.0;
            used.memory.0 -= memory.0;
        }
        Ok(CommandReply::Done)
    }
}
