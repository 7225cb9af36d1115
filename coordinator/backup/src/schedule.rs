//! Decides when the next scheduled backup is due and which old backups to prune. This module reads
//! no clocks or files.
//!
//! Backups are due at multiples of the schedule's interval since the Unix epoch, so every leader
//! computes the same times. The state records the due time of the last backup.

use std::time::Duration;

use runyard_state::entity::BackupSchedule;
use runyard_types::TimestampMs;

/// The backup scheduler's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupAction {
    /// Create the backup that was due at this time.
    Create(TimestampMs),
    /// Wait this long for the next backup.
    Wait(Duration),
    Never,
}

/// Returns what the leader should do at `now`. `last_due` is the due time of the last backup.
pub fn next_backup_action(
    schedule: &BackupSchedule,
    last_due: Option<TimestampMs>,
    now: TimestampMs,
) -> BackupAction {
    let Some(interval) = schedule.every.filter(|interval| interval.0 > 0) else {
        return BackupAction::Never;
    };

    let due = now.0 - now.0 % interval.0;
    let following = due.saturating_add(interval.0);
    match last_due {
        // If the previous leader's clock was slightly ahead, do not create a second backup. A
        // backup dated far in the future is ignored.
        Some(last_due) if (due..=following).contains(&last_due.0) => {
            BackupAction::Wait(Duration::from_millis(following - now.0))
        }
        _ => BackupAction::Create(TimestampMs(due)),
    }
}

/// Returns the backups to prune. Retains `keep` backups (at least one), counting from the newest
/// intact one, and any damaged ones that are newer.
pub(crate) fn backups_to_prune<T>(
    newest_first: &[T],
    keep: u32,
    is_intact: impl FnMut(&T) -> bool,
) -> &[T] {
    let Some(newest_intact) = newest_first.iter().position(is_intact) else { return &[] };
    let retained = newest_intact.saturating_add(keep.max(1) as usize);
    newest_first.get(retained..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use runyard_types::DurationMs;

    use super::*;

    const HOUR: u64 = 3_600_000;

    fn every(hours: u64) -> BackupSchedule {
        BackupSchedule { every: Some(DurationMs(hours * HOUR)), keep: 3 }
    }

    /// Simulates a leader that polls every `step` from `from` until `to` and creates due backups.
    /// Returns each backup's creation time and due time.
    fn lead(
        schedule: &BackupSchedule,
        made: &mut Option<TimestampMs>,
        from: u64,
        to: u64,
        step: usize,
    ) -> Vec<(u64, u64)> {
        let mut all = Vec::new();
        for now in (from..to).step_by(step) {
            if let BackupAction::Create(due) = next_backup_action(schedule, *made, TimestampMs(now))
            {
                *made = Some(due);
                all.push((now, due.0));
            }
        }
        all
    }

    #[test]
    fn scheduled_backup_runs_once_across_leaders_and_catches_up_if_missed() {
        let (schedule, mut made) = (every(6), None);
        let mut lead = |from, to| lead(&schedule, &mut made, from, to, 60_000);
        assert_eq!(lead(0, 13 * HOUR), [(0, 0), (6 * HOUR, 6 * HOUR), (12 * HOUR, 12 * HOUR)]);
        // The leader changes just as a backup is due, and the new leader's clock is three seconds
        // behind.
        assert_eq!(lead(18 * HOUR, 18 * HOUR + 1), [(18 * HOUR, 18 * HOUR)]);
        assert_eq!(lead(18 * HOUR - 3_000, 24 * HOUR), []);
        // There is no leader for two days.
        assert_eq!(lead(75 * HOUR, 78 * HOUR), [(75 * HOUR, 72 * HOUR)]);
        // A clock that was a year ahead is corrected.
        let ahead = 9_000 * HOUR;
        assert_eq!(lead(ahead, ahead + 1), [(ahead, ahead)]);
        assert_eq!(lead(80 * HOUR, 84 * HOUR), [(80 * HOUR, 78 * HOUR)]);
    }

    #[test]
    fn backup_schedule_change_applies_immediately_and_off_disables_backups() {
        let at = |hours| TimestampMs(hours * HOUR);
        let last_backup = Some(at(24));
        assert_eq!(
            next_backup_action(&every(24), last_backup, at(31)),
            BackupAction::Wait(Duration::from_secs(17 * 3_600))
        );
        assert_eq!(
            next_backup_action(&every(1), last_backup, at(31)),
            BackupAction::Create(at(31))
        );
        assert_eq!(
            next_backup_action(&every(48), last_backup, at(31)),
            BackupAction::Wait(Duration::from_secs(17 * 3_600))
        );
        let off = BackupSchedule { every: None, ..every(1) };
        assert_eq!(next_backup_action(&off, None, at(31)), BackupAction::Never);
    }

    #[test]
    fn backup_retention_keeps_newest_intact_and_does_not_count_damaged() {
        let all = [9, 8, 7, 6, 5];
        assert_eq!(backups_to_prune(&all, 2, |_| true), [7, 6, 5]);
        assert_eq!(
            backups_to_prune(&all, 2, |backup| *backup < 8),
            [5],
            "two are damaged and don't count"
        );
        assert_eq!(backups_to_prune(&all, 0, |_| true), [8, 7, 6, 5]);
        assert!(backups_to_prune(&all, 2, |_| false).is_empty());
        assert!(backups_to_prune(&all, 9, |_| true).is_empty());
    }
}
