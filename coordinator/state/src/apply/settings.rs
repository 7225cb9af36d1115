//! Applies cluster settings and records the results of scheduled backups.

use runyard_types::{DurationMs, NodeName};

use crate::command::{RecordBackup, SetSettings};
use crate::entity::{BackupSchedule, BackupStatus, ClusterSettings};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

/// Minimum and maximum interval between scheduled backups.
const BACKUP_INTERVAL_RANGE: (DurationMs, DurationMs) =
    (DurationMs(1_000), DurationMs(366 * 86_400_000));
/// Maximum number of backups that a schedule may retain.
const BACKUPS_KEPT_MAX: u32 = 10_000;

fn check_backup_schedule(schedule: &BackupSchedule) -> Result<(), CommandError> {
    let refuse = |message: String| Err(CommandError::Invalid { what: message });
    let (shortest, longest) = BACKUP_INTERVAL_RANGE;
    match schedule {
        BackupSchedule { every: Some(interval), .. }
            if !(shortest..=longest).contains(interval) =>
        {
            refuse(format!(
                "invalid backup interval {interval}: must be between {shortest} and {longest}"
            ))
        }
        BackupSchedule { keep, .. } if !(1..=BACKUPS_KEPT_MAX).contains(keep) => refuse(format!(
            "cannot keep {keep} backups: the number must be between 1 and {BACKUPS_KEPT_MAX}"
        )),
        _ => Ok(()),
    }
}

impl State {
    pub(crate) fn set_settings(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetSettings,
    ) -> Result<CommandReply, CommandError> {
        // `oldest_agent` is the minimum agent version.
        let SetSettings { backups, oldest_agent, allows_two_voters, expected_revision, principal } =
            command;
        let revision = self.settings.revision;
        if expected_revision != revision {
            return Err(CommandError::conflict(format!(
                "the cluster's settings were changed concurrently: they are at revision {revision}, not \
                 {expected_revision}; check them and try again"
            )));
        }
        check_backup_schedule(&backups)?;

        let settings = ClusterSettings { revision, backups, oldest_agent, allows_two_voters };
        if settings == self.settings {
            return Ok(CommandReply::Done);
        }
        let previous = std::mem::replace(&mut self.settings, settings);
        self.settings.revision += 1;

        if backups != previous.backups {
            let BackupSchedule { every, keep } = backups;
            let principal = principal.clone();
            self.emit(ctx, NO_PROJECT, EventKind::BackupsScheduled { every, keep, principal });
        }
        if oldest_agent != previous.oldest_agent {
            self.emit(
                ctx,
                NO_PROJECT,
                EventKind::OldestAgentSet { oldest: oldest_agent, principal },
            );
            let nodes: Vec<NodeName> = self.nodes.keys().cloned().collect();
            nodes.iter().for_each(|node| self.enforce_minimum_agent_version(ctx, node));
        }
        Ok(CommandReply::Done)
    }

    /// Applies `RecordBackup`. Duplicates emit no event, since a leader may repeat its
    /// predecessor's report or report late.
    pub(crate) fn apply_record_backup(
        &mut self,
        ctx: &mut ApplyContext,
        command: RecordBackup,
    ) -> CommandReply {
        match command {
            RecordBackup::Made(backup) => {
                if self.backups.last_completed.as_ref() == Some(&backup) {
                    return CommandReply::Done;
                }
                let event =
                    EventKind::BackupMade { file: backup.file.clone(), bytes: backup.bytes };
                self.backups = BackupStatus { last_completed: Some(backup), failure: None };
                self.emit(ctx, NO_PROJECT, event);
            }
            RecordBackup::Failed { reason } => {
                if self.backups.failure.as_ref() == Some(&reason) {
                    return CommandReply::Done;
                }
                self.backups.failure = Some(reason.clone());
                self.emit(ctx, NO_PROJECT, EventKind::BackupFailed { reason });
            }
        }
        CommandReply::Done
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::{TimestampMs, decode, encode};

    use super::*;
    use crate::clock::EntryTimestamp;
    use crate::command::Command;
    use crate::entity::CompletedBackup;
    use crate::version::STATE_VERSION;

    #[derive(Default)]
    struct SettingsFixture {
        state: State,
        index: u64,
    }

    impl SettingsFixture {
        /// Applies `command` and returns its reply and the number of events that it emitted.
        fn apply(&mut self, command: Command) -> (Result<CommandReply, String>, usize) {
            self.index += 1;
            let at = EntryTimestamp { wall: TimestampMs(self.index), delta: DurationMs(1) };
            let applied = self.state.apply(self.index, at, command);
            (applied.outcome.map_err(|refusal| refusal.to_string()), applied.events.len())
        }

        fn set(
            &mut self,
            every: Option<u64>,
            keep: u32,
            expected_revision: u64,
        ) -> Result<CommandReply, String> {
            let backups = BackupSchedule { every: every.map(DurationMs), keep };
            let principal = "ada".to_owned();
            let (oldest_agent, allows_two) = (None, false);
            let command = SetSettings {
                backups,
                oldest_agent,
                allows_two_voters: allows_two,
                expected_revision,
                principal,
            };
            self.apply(Command::SetSettings(command)).0
        }
    }

    #[test]
    fn backup_schedule_change_checks_bounds_and_expected_revision() {
        let mut env = SettingsFixture::default();
        let old = encode(&env.state);
        assert!(!old.windows(8).any(|part| part == b"settings"), "an older program reads it");
        assert!(env.set(None, 1, 0).expect_err("too early").contains("cluster finalize"));
        env.state.version = STATE_VERSION;
        let default = env.state.settings.backups;
        assert_eq!((default.every, default.keep), (Some(DurationMs(21_600_000)), 28));
        for (every, keep) in [(Some(999), 1), (Some(0), 1), (Some(u64::MAX), 1), (None, 0)] {
            let refused = env.set(every, keep, 0).expect_err("out of bounds");
            assert!(refused.contains("must be between 1"), "{refused}");
        }
        env.set(Some(60_000), 3, 0).expect("set");
        assert!(env.set(None, 3, 0).expect_err("another was first").contains("revision 1, not 0"));
        env.set(None, 3, 1).expect("set");
        let settings = env.state.settings;
        assert_eq!((settings.revision, settings.backups.every), (2, None));
        let again: State = decode("a state", &encode(&env.state)).expect("it can be read");
        assert_eq!(again.settings, settings);
    }

    #[test]
    fn repeated_backup_outcome_emits_one_event() {
        let mut env = SettingsFixture::default();
        env.state.version = STATE_VERSION;
        let mut note = |note| {
            let (outcome, events) = env.apply(Command::NoteBackup(note));
            assert_eq!(outcome, Ok(CommandReply::Done));
            (events, env.state.backups.clone())
        };
        let failed = |reason: &str| RecordBackup::Failed { reason: reason.to_owned() };
        let at = TimestampMs(7);
        let completed = CompletedBackup { due: at, saved: at, file: "one".into(), bytes: 9 };
        assert_eq!(note(RecordBackup::Made(completed.clone())).0, 1);
        assert_eq!(note(RecordBackup::Made(completed.clone())).0, 0, "by the next leader");
        assert_eq!(note(failed("full")).0, 1);
        assert_eq!(note(failed("full")).0, 0);
        let (events, known) = note(failed("read-only"));
        assert_eq!(
            (events, known.last_completed.as_ref()),
            (1, Some(&completed)),
            "the newest is known still"
        );
        let next = CompletedBackup { due: TimestampMs(8), ..completed };
        assert_eq!(note(RecordBackup::Made(next)).1.failure, None);
    }
}
