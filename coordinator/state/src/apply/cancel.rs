//! Applies `CancelRun`: stops a run and its tasks.

use runyard_types::{AttemptKey, Cause, ProjectName, RunName, StageName, TaskKey};

use crate::command::CancelRun;
use crate::entity::TaskState;
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    /// Applies the command. If the run has a canary, a person has sent it: a repository cancels only
    /// runs that release nothing, and the state's own cancellations call [`Self::cancel_run`].
    pub(crate) fn cancel_run_on_request(
        &mut self,
        ctx: &mut ApplyContext,
        command: &CancelRun,
    ) -> Result<CommandReply, CommandError> {
        self.all_or_nothing(ctx, |state, ctx| {
            // This comes first, because the cancellation ends the canaries.
            state.keep_out_canaries(command);
            state.cancel_run(ctx, command)
        })
    }

    pub(crate) fn cancel_run(
        &mut self,
        ctx: &mut ApplyContext,
        command: &CancelRun,
    ) -> Result<CommandReply, CommandError> {
        let run = self
            .run(&command.project, &command.run)
            .ok_or_else(|| self.missing_run_error(&command.project, &command.run))?;
        if run.state.is_final() {
            return Err(CommandError::precondition(format!(
                "run {} has already finished ({})",
                command.run,
                run.state.as_str()
            )));
        }

        let reason = match command.reason.as_str() {
            "" => format!("{} by {}", self.cancelled_word(), command.principal),
            reason => format!("{} by {}: {reason}", self.cancelled_word(), command.principal),
        };
        let run = self.run_mut(&command.project, &command.run)?;
        run.cancelled.get_or_insert_with(|| reason.clone());
        self.emit(
            ctx,
            Some(&command.project),
            EventKind::RunCancelled {
                run: command.run.clone(),
                principal: command.principal.clone(),
                reason: command.reason.clone(),
            },
        );

        let only_stage = None;
        let stopped = self.cancel_tasks(ctx, &command.project, &command.run, only_stage, &reason);
        Ok(CommandReply::Tasks(stopped))
    }

    /// Cancels the run's unfinished tasks, or only those of `stage`. Tasks with a live attempt are
    /// asked to stop, and their keys are returned; the others are cancelled immediately.
    pub(super) fn cancel_tasks(
        &mut self,
        ctx: &mut ApplyContext,
        project: &ProjectName,
        run: &RunName,
        stage: Option<&StageName>,
        reason: &str,
    ) -> Vec<TaskKey> {
        let Some(stored_run) = self.run(project, run).cloned() else { return Vec::new() };

        let mut stopping = Vec::new();
        for name in
            stored_run.stages.keys().filter(|name| stage.is_none_or(|selected| selected == *name))
        {
            let open_tasks: Vec<_> = self
                .stage_tasks(project, run, name)
                .filter(|task| !task.state.is_final())
                .map(|task| {
                    let live_attempt =
                        task.attempts.last().filter(|attempt| attempt.outcome.is_none());
                    (task.key.clone(), task.state, live_attempt.map(|attempt| attempt.number))
                })
                .collect();

            for (key, state, live_attempt_number) in open_tasks {
                match (state, live_attempt_number) {
                    (TaskState::Active, Some(number)) => {
                        let attempt = AttemptKey { task: key.clone(), number };
                        self.request_stop(ctx, &attempt, Cause::Cancelled, reason);
                        stopping.push(key);
                    }
                    _ => {
                        self.transition_task(ctx, &key, TaskState::Cancelled, reason);
                        self.abort_cancelled_rollout(ctx, &key, reason);
                    }
                }
            }
        }

        stopping
    }
}
