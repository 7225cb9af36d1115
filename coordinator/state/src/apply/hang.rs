//! Records that an attempt hangs, and that it makes progress again.

use runyard_types::AttemptKey;

use crate::command::RecordHang;
use crate::entity::{Attempt, HangRecord, HangStatus};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn record_hang(
        &mut self,
        ctx: &mut ApplyContext,
        command: RecordHang,
    ) -> Result<CommandReply, CommandError> {
        let RecordHang { attempt: key, diagnosis, stop: stop_cause } = command;
        let detected_at = self.clock.wall;
        let attempt = self.running_attempt_mut(&key)?;
        if attempt.ongoing_hang().is_some() {
            return Err(CommandError::precondition(format!("attempt {key} is known to hang")));
        }

        let reason = diagnosis.summary.clone();
        let stop_reason = format!("it hung: {reason}");
        let status = if stop_cause.is_some() { HangStatus::Stopped } else { HangStatus::Warned };
        attempt.hang = Some(Box::new(HangRecord { detected_at, status, diagnosis }));

        let kind =
            EventKind::AttemptHung { attempt: key.to_string(), task: key.task.clone(), reason };
        self.emit(ctx, Some(&key.task.project), kind);
        if let Some(cause) = stop_cause {
            self.request_stop(ctx, &key, cause, &stop_reason);
        }
        Ok(CommandReply::Done)
    }

    pub(crate) fn clear_hang(
        &mut self,
        ctx: &mut ApplyContext,
        key: &AttemptKey,
    ) -> Result<CommandReply, CommandError> {
        let hang = self.running_attempt_mut(key)?.hang.as_mut();
        let Some(hang) = hang.filter(|hang| hang.status == HangStatus::Warned) else {
            return Err(CommandError::precondition(format!("attempt {key} does not hang")));
        };

        hang.status = HangStatus::Resumed;
        let kind =
            EventKind::AttemptProgressing { attempt: key.to_string(), task: key.task.clone() };
        self.emit(ctx, Some(&key.task.project), kind);
        Ok(CommandReply::Done)
    }

    fn running_attempt_mut(&mut self, key: &AttemptKey) -> Result<&mut Attempt, CommandError> {
        self.check_current_attempt(key)?;
        let attempt = self.task_mut(&key.task)?.attempt_mut(key.number);
        attempt
            .filter(|attempt| attempt.started_at.is_some() && attempt.stop.is_none())
            .ok_or_else(|| CommandError::precondition(format!("attempt {key} is not running")))
    }
}
