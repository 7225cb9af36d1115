//! Sets retention periods, expires data, and keeps a reopened run from using what has expired.
//!
//! Data expires by the *expiry clock*, which follows the wall clock at a limited speed, so that a
//! jump cannot expire everything at once. The *elapsed clock* is the state's monotonic clock.

use runyard_types::{DurationMs, ProjectName, TaskKey, TimestampMs};

use super::checkpoint::{discard_checkpoints, newest_checkpoint};
use crate::command::{ExpireData, SetRetention};
use crate::entity::{ExpiryClock, ExpiryMark, RetainedData, RetentionPeriod, Run, TaskState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};
use crate::version::V4;

const PERIOD_MIN: DurationMs = DurationMs(1_000);
/// How many times faster than the elapsed clock the expiry clock may catch up with the wall clock:
/// a day per hour.
const CATCH_UP_SPEED: u64 = 24;

impl State {
    /// Returns whether retention can be set and data can expire.
    pub(crate) fn supports_retention(&self) -> bool {
        self.version >= V4
    }

    /// Returns the kinds of data that have a retention under the state's version.
    pub fn retained_data(&self) -> impl Iterator<Item = RetainedData> + use<> {
        let has_partial = self.version_keeps_files();
        RetainedData::ALL
            .into_iter()
            .filter(move |data| has_partial || *data != RetainedData::Partial)
    }

    /// Starts the expiry clock when the state version is raised. Only a cluster without history gets
    /// default periods: the users of an upgraded one were promised that nothing expires. That promise
    /// does not cover partial outputs, which earlier versions deleted at once.
    pub(super) fn start_retention(&mut self) {
        if self.version_keeps_files() {
            let partial = RetainedData::Partial;
            self.retention.defaults.entry(partial).or_insert(partial.initial_period());
        }
        if !self.supports_retention() || self.retention.clock.is_some() {
            return;
        }

        self.retention.clock =
            Some(ExpiryClock { wall: self.clock.unadjusted_wall, elapsed: self.clock.elapsed });
        if self.events.is_empty() && self.tokens.is_empty() && self.run_numbers.is_empty() {
            self.retention.defaults =
                self.retained_data().map(|data| (data, data.initial_period())).collect();
        }
    }

    pub(crate) fn set_retention(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetRetention,
    ) -> Result<CommandReply, CommandError> {
        let SetRetention { project, periods, principal } = command;
        let invalid = |message: String| Err(CommandError::Invalid { what: message });
        for (data, period) in &periods {
            match period {
                Some(RetentionPeriod::For(duration)) if *duration < PERIOD_MIN => {
                    return invalid(format!(
                        "the retention for {} must be at least {PERIOD_MIN}; write `never` to keep \
                         data without a limit",
                        data.as_str()
                    ));
                }
                None if project.is_none() => {
                    return invalid(
                        "`default` applies to a single project; for all projects, give a duration \
                         or `never`"
                            .to_owned(),
                    );
                }
                Some(_) | None => {}
            }
        }

        let mut project_retention = project
            .as_ref()
            .map(|project| self.retention.projects.get(project).cloned().unwrap_or_default());
        let stored =
            project_retention.as_mut().map_or(&mut self.retention.defaults, |project_retention| {
                &mut project_retention.periods
            });
        let mut changes = Vec::new();
        for (data, period) in periods {
            let previous = match period {
                Some(period) => stored.insert(data, period),
                None => stored.remove(&data),
            };
            if previous != period {
                let period = period.map_or("default".to_owned(), |period| period.to_string());
                changes.push(format!("{} {period}", data.as_str()));
            }
        }
        if changes.is_empty() {
            return Ok(CommandReply::Done);
        }

        if let (Some(project), Some(project_retention)) = (&project, project_retention) {
            self.retention.projects.insert_mut(project.clone(), project_retention);
        }
        let kind = EventKind::RetentionSet { changes: changes.join(", "), principal };
        self.emit(ctx, project.as_ref(), kind);
        Ok(CommandReply::Done)
    }

    pub(crate) fn expire_data(&mut self, command: &ExpireData) -> CommandReply {
        self.advance_expiry(&command.project, self.clock.unadjusted_wall, self.clock.elapsed);
        CommandReply::Done
    }

    /// Returns the state as it would be after `ExpireData` at this time, for a dry run.
    pub fn with_due_data_expired(
        &self,
        project: &ProjectName,
        wall: TimestampMs,
        elapsed: DurationMs,
    ) -> Self {
        let mut state = self.clone();
        state.advance_expiry(project, wall, elapsed);
        state
    }

    /// Returns the time to which the expiry clock may advance.
    pub(super) fn expiry_time(&self, wall: TimestampMs, elapsed: DurationMs) -> TimestampMs {
        self.retention.clock.map_or(wall, |last| {
            let max_advance_ms =
                elapsed.0.saturating_sub(last.elapsed.0).saturating_mul(CATCH_UP_SPEED);
            wall.min(TimestampMs(last.wall.0.saturating_add(max_advance_ms)))
        })
    }

    pub(super) fn advance_expiry_clock(
        &mut self,
        wall: TimestampMs,
        elapsed: DurationMs,
    ) -> TimestampMs {
        let now = self.expiry_time(wall, elapsed);
        self.retention.clock = Some(ExpiryClock { wall: now, elapsed });
        now
    }

    fn advance_expiry(&mut self, project: &ProjectName, wall: TimestampMs, elapsed: DurationMs) {
        let now = self.advance_expiry_clock(wall, elapsed);
        self.expire_captured_rows(project, now, wall.max(self.clock.wall));

        let mut project_retention =
            self.retention.projects.get(project).cloned().unwrap_or_default();
        for data in RetainedData::ALL {
            let Some(period) = self.retention.period(project, data).duration() else { continue };
            let cutoff = TimestampMs(now.0.saturating_sub(period.0));
            if project_retention.expired.get(&data).map_or(TimestampMs(0), |mark| mark.before)
                < cutoff
            {
                project_retention.expired.insert(data, ExpiryMark { before: cutoff, period });
            }
        }

        if project_retention != Default::default() {
            self.retention.projects.insert_mut(project.clone(), project_retention);
        }
    }

    /// Checks that a finished run still has the code, inputs and outputs that it needs to continue.
    pub(super) fn check_outputs_retained(&self, run: &Run) -> Result<(), CommandError> {
        if !self.is_past_retention(run, RetainedData::Outputs) {
            return Ok(());
        }
        Err(CommandError::precondition(format!(
            "run {} cannot continue: its files have {}; start a new run with `runyard run`",
            run.name,
            self.retention.describe_expiry(&run.project, RetainedData::Outputs)
        )))
    }

    /// Returns the unsuccessful tasks of a finished run whose checkpoints have expired, and which
    /// therefore start from the beginning if they run again.
    pub fn tasks_with_expired_checkpoints(&self, run: &Run) -> Vec<TaskKey> {
        if !self.is_past_retention(run, RetainedData::Checkpoints) {
            return Vec::new();
        }
        let tasks = self.tasks_of(run).filter(|task| task.state != TaskState::Succeeded);
        tasks
            .filter(|task| newest_checkpoint(task).is_some())
            .map(|task| task.key.clone())
            .collect()
    }

    /// Drops the references to the expired checkpoints, partial outputs and logs of a finished run
    /// that is about to be reopened. An unfinished run keeps all that it references, and these may be
    /// gone.
    pub(super) fn forget_expired_data(&mut self, ctx: &mut ApplyContext, run: &Run) {
        if self.is_past_retention(run, RetainedData::Logs)
            && let Ok(entity) = self.run_mut(&run.project, &run.name)
        {
            entity.logs_expired_until = run.ended_at;
        }

        if self.is_past_retention(run, RetainedData::Partial) {
            self.discard_partial_outputs(run);
        }

        if !self.is_past_retention(run, RetainedData::Checkpoints) {
            return;
        }
        if !self.tasks_with_expired_checkpoints(run).is_empty() {
            let reason = self.retention.describe_expiry(&run.project, RetainedData::Checkpoints);
            let kind = EventKind::CheckpointsExpired { run: run.name.clone(), reason };
            self.emit(ctx, Some(&run.project), kind);
        }

        let with_checkpoints = self
            .tasks_of(run)
            .filter(|task| task.attempts.iter().any(|attempt| attempt.checkpoints.is_some()));
        for key in with_checkpoints.map(|task| task.key.clone()).collect::<Vec<_>>() {
            if let Ok(task) = self.task_mut(&key) {
                discard_checkpoints(task);
            }
        }
    }
}
