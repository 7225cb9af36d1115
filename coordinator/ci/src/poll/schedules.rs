//! Starts the runs of the schedules in the default branch's pipeline files.
//!
//! A *firing* is one time at which a schedule is due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_leader::triggers::{Firing, latest_firing, schedule_name};
use runyard_pipeline::Schedule;
use runyard_state::PollUpdate;
use runyard_state::entity::{RunTrigger, TriggerEvent};
use runyard_support::{format_utc_minute, wall_ms};
use runyard_types::TimestampMs;

use super::files::{PipelineFile, ValidFile, commit_status_names};
use super::pass::{Failure, Poll, reason_of};
use super::submit::RunRequest;
use crate::repositories::problem::Problem;

impl Poll<'_> {
    pub(super) async fn handle_schedules(&mut self) -> Result<(), Problem> {
        self.flush_updates().await?;
        let files = self.default_branch_files().await?;
        let recorded = self.repository.schedules.clone();
        let paths = self.repository.settings.files.clone();

        let now_ms = wall_ms();
        let mut handled = BTreeMap::new();
        for (path, status_name) in commit_status_names(&paths, &[&files], " (schedule)") {
            let Some(PipelineFile::Valid(file)) = files.get(&path) else {
                // Keep the times of a missing or invalid file's schedules, so that their firings count
                // as missed when the file is valid again.
                let file_schedules =
                    recorded.iter().filter(|((file_path, _), _)| *file_path == path);
                handled.extend(
                    file_schedules.map(|(key, handled_until)| (key.clone(), *handled_until)),
                );
                continue;
            };

            for schedule in &file.parsed.pipeline.triggers.schedule {
                let key = (path.clone(), schedule_name(schedule));
                let mut handled_until = recorded.get(&key).copied().unwrap_or(TimestampMs(now_ms));
                if let Some(firing) = latest_firing(schedule, handled_until.0, now_ms) {
                    match self.fire(&path, &status_name, file, schedule, firing).await {
                        Ok(()) => handled_until = TimestampMs(now_ms),
                        Err(problem) => self.keep_problem(Err(problem)),
                    }
                }
                handled.insert(key, handled_until);
                let next_ms = schedule.next_after(now_ms);
                self.cache.next_firing_ms =
                    self.cache.next_firing_ms.into_iter().chain(next_ms).min();
            }
        }

        if handled == recorded { Ok(()) } else { self.record(PollUpdate::Schedules(handled)).await }
    }

    /// Starts the run of one firing, or records why there is none.
    async fn fire(
        &mut self,
        path: &str,
        status_name: &str,
        file: &Arc<ValidFile>,
        schedule: &Schedule,
        firing: Firing,
    ) -> Result<(), Problem> {
        let head_unavailable =
            || Problem::transient("the head of the default branch is no longer available");
        let (git_ref, head) = self.recorded_default_head().ok_or_else(head_unavailable)?;
        let commit = self.fetch_commit(&git_ref, &head).await?.ok_or_else(head_unavailable)?;

        let (Firing::Due(at_ms) | Firing::Missed(at_ms)) = firing;
        let fired_at = TimestampMs(at_ms);
        let trigger = RunTrigger {
            repository: self.repository.name.clone(),
            file: path.to_owned(),
            git_ref: git_ref.clone(),
            commit: head,
            event: TriggerEvent::Schedule { schedule: schedule_name(schedule), firing: fired_at },
            status_name: status_name.to_owned(),
            withheld_secrets: BTreeSet::new(),
            warnings: Vec::new(),
        };
        let branch = self.repository.default_branch.clone().unwrap_or_default();
        let params = &schedule.params;
        let request =
            RunRequest { trigger, commit: &commit, branch, file, params, trusted_commit: None };

        let started = match firing {
            Firing::Due(_) => self.submit(request).await,
            Firing::Missed(_) => Err(Failure::ignored("missed, and the file has `missed: skip`")),
        };
        match started {
            Ok(()) => Ok(()),
            Err(Failure::Retry(problem)) => Err(problem),
            Err(Failure::NoRun(no_run)) => {
                let reason =
                    format!("schedule at {}: {}", format_utc_minute(fired_at), reason_of(&no_run));
                self.record_no_run(&git_ref, (&commit).into(), path, &reason).await
            }
        }
    }
}
