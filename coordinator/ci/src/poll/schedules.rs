//! Starts the runs of the schedules in the default branch's pipeline files.
//!
//! A *firing* is one time at which a schedule is due.

use std::collections::BTreeMap;

use runyard_leader::triggers::{
    Firing, latest_firing, missed_days_warning, missed_firings, schedule_name,
};
use runyard_pipeline::{Schedule, day_of_firing, next_firing_after};
use runyard_state::PollUpdate;
use runyard_state::entity::{TriggerEvent, TriggerSource};
use runyard_support::{VERSION, wall_ms};
use runyard_types::{TimestampMs, format_utc_minute};

use super::delays::{Delay, StatusTarget};
use super::files::PipelineFile;
use super::firing::FiringRequest;
use super::pass::{CommitName, Poll, summarize_reason};
use crate::repositories::problem::Problem;

impl Poll<'_> {
    pub(super) async fn handle_schedules(&mut self) -> Result<(), Problem> {
        self.flush_updates().await?;
        let files = self.default_branch_files().await?;
        let recorded = self.repository.schedules.clone();

        let now_ms = wall_ms();
        // An entry without a file has the time since which this release has handled the schedules
        // without a restore. A person, or the lost cluster, may have run the days before it.
        let restores = self.ctx.replicated.local_view().state.restore_mark();
        let era = (String::new(), format!("{VERSION} {restores}"));
        let era_start = recorded.get(&era).copied().unwrap_or(TimestampMs(now_ms));

        let mut handled = BTreeMap::new();
        for (path, status_name) in self.status_names(&[&files], " (schedule)") {
            let file = files.get(&path);
            let Some((file, pipeline)) = file.zip(file.and_then(PipelineFile::pipeline)) else {
                // Keep the times of a missing or invalid file's schedules, so that their firings count
                // as missed when the file is valid again.
                let mut kept = recorded.clone();
                kept.retain(|(file_path, _), _| *file_path == path);
                if let Some(file) = file.filter(|_| !kept.is_empty()) {
                    self.report_unreadable_schedules(path, status_name, file);
                }
                handled.extend(kept);
                continue;
            };

            for schedule in &pipeline.triggers.schedule {
                let key = (path.clone(), schedule_name(schedule));
                let mut handled_until = recorded.get(&key).copied().unwrap_or(TimestampMs(now_ms));
                if let Some(firing) = latest_firing(schedule, handled_until.0, now_ms) {
                    match self
                        .fire_schedule(
                            &path,
                            &status_name,
                            file,
                            schedule,
                            firing,
                            (handled_until, era_start),
                        )
                        .await
                    {
                        Ok(()) => handled_until = TimestampMs(now_ms),
                        Err(problem) => self.keep_problem(Err(problem)),
                    }
                }
                handled.insert(key, handled_until);
                if let Some(next_ms) = next_firing_after(schedule, now_ms) {
                    self.poll_by(next_ms);
                }
            }
        }

        if !handled.is_empty() {
            handled.insert(era, era_start);
        }
        if handled == recorded { Ok(()) } else { self.record(PollUpdate::Schedules(handled)).await }
    }

    /// Reports the schedules of a missing or invalid file at once, because their times are unknown.
    fn report_unreadable_schedules(
        &mut self,
        path: String,
        status_name: String,
        file: &PipelineFile,
    ) {
        let (Err(reason), Some((_, commit))) = (file.valid(&path), self.recorded_default_head())
        else {
            return;
        };

        let source = TriggerSource::Schedule { file: path.clone() };
        let status = Some(StatusTarget { file: path, status_name, commit });
        // The push of that commit has the same reason, so only one of them notifies.
        let reason = summarize_reason(&reason);
        let delay = Delay { reason, needs_action: true, affects_releases: true, status };
        self.cache.delays.add(source, delay);
    }

    /// Starts the run of one firing after those of the missed days, or records why there is none.
    async fn fire_schedule(
        &mut self,
        path: &str,
        status_name: &str,
        file: &PipelineFile,
        schedule: &Schedule,
        firing: Firing,
        (handled_until, era_start): (TimestampMs, TimestampMs),
    ) -> Result<(), Problem> {
        let (Firing::Due(due_ms) | Firing::Missed(due_ms)) = firing;
        let label = |at_ms: u64| format!("schedule at {}", format_utc_minute(TimestampMs(at_ms)));

        if let Firing::Missed(_) = firing {
            let (git_ref, head) = self.recorded_default_head().unwrap_or_default();
            let reason = format!("{}: missed, and the file has `missed: skip`", label(due_ms));
            return self.record_no_run(&git_ref, CommitName::unfetched(&head), path, &reason).await;
        }

        let mut firings = missed_firings(schedule, handled_until.max(era_start).0, due_ms);
        let catches_up = !firings.is_empty();
        firings.push(due_ms);
        let warning = missed_days_warning(path, schedule, handled_until.0, firings[0]);

        // After a failure, the next poll repeats all of them. The state starts one run for each.
        for at_ms in firings {
            let mut params = schedule.params.clone();
            let date = schedule.date.as_ref().zip(day_of_firing(schedule, at_ms));
            params.extend(date.map(|(date, day)| (date.param.to_string(), day.to_string())));
            let (schedule, firing) = (schedule_name(schedule), TimestampMs(at_ms));
            let request = FiringRequest {
                source: TriggerSource::Schedule { file: path.to_owned() },
                event: TriggerEvent::Schedule { schedule, firing },
                label: label(at_ms),
                path,
                status_name,
                file,
                params: &params,
                warning: if at_ms == due_ms { warning.clone() } else { None },
                catches_up,
            };
            self.fire(&request).await?;
        }
        Ok(())
    }
}
