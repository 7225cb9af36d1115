//! Reports the triggers that cannot start their runs: as a commit status, and in the state, which
//! notifies and shows them in `repos get` and `doctor`.
//!
//! A trigger is *refused* if its commit or firing is given up, and *delayed* if the next poll tries
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_pipeline::Notify;
use runyard_state::entity::{
    BlockKind, BlockedTrigger, CheckOutcome, RepositoryRef, TriggerDeclaration, TriggerSource,
};
use runyard_state::{Command, PollUpdate, RecordPoll};
use runyard_support::wall_ms;
use runyard_types::TimestampMs;

use super::delays::{Delay, Delays, StatusTarget};
use super::files::{PipelineFile, PipelineFiles};
use super::pass::{Poll, summarize_reason};
use crate::context::CiContext;
use crate::repositories::problem::Problem;

impl Poll<'_> {
    /// Reports a commit or firing that is given up.
    pub(super) async fn refuse_trigger(
        &mut self,
        source: TriggerSource,
        status: StatusTarget,
        reason: &str,
    ) -> Result<(), Problem> {
        let blocked = BlockedTrigger {
            kind: BlockKind::Refused,
            commit: status.commit.clone(),
            reason: summarize_reason(reason),
            affects_releases: self.source_affects_releases(&source),
            since: TimestampMs(wall_ms()),
        };

        self.record(status.with(CheckOutcome::Failed(reason.to_owned()))).await?;
        self.record(PollUpdate::Blocked(source, blocked)).await?;
        Ok(())
    }

    /// Notes that the next poll must try the trigger again.
    pub(super) fn delay_trigger(
        &mut self,
        source: TriggerSource,
        status: Option<StatusTarget>,
        problem: &Problem,
    ) {
        let affects_releases = self.source_affects_releases(&source);
        let problem = problem.clone().for_repository(&self.repository);
        self.cache.delays.add(source, Delay { affects_releases, status, ..delay(&problem) });
    }

    /// Keeps the error of a step that all triggers depend on.
    pub(super) fn keep_poll_problem(&mut self, result: Result<(), Problem>) {
        if let Err(problem) = &result {
            self.delay_trigger(TriggerSource::Poll, None, problem);
        }
        self.keep_problem(result);
    }

    /// Forgets the blocked triggers that `is_resolved` selects.
    pub(super) async fn unblock_triggers(
        &mut self,
        is_resolved: impl Fn(&TriggerSource, &BlockedTrigger) -> bool,
    ) -> Result<(), Problem> {
        let blocked = self.repository.blocked.iter();
        let resolved = blocked.filter(|(source, blocked)| is_resolved(source, blocked));
        let resolved: Vec<TriggerSource> = resolved.map(|(source, _)| source.clone()).collect();
        for source in resolved {
            self.record(PollUpdate::Unblocked(source)).await?;
        }
        Ok(())
    }

    /// Forgets what a new run of `commit` on `git_ref` has overcome: the block of its own `source`,
    /// those of the file's schedules and data triggers on earlier commits, and those of other
    /// release tags.
    pub(super) async fn unblock_after_run(
        &mut self,
        source: &TriggerSource,
        git_ref: &str,
        commit: &str,
    ) -> Result<(), Problem> {
        let is_default_branch = self.is_default_branch(git_ref);
        let is_release_tag = git_ref.starts_with("refs/tags/") && self.is_release_ref(git_ref);
        self.unblock_triggers(|other, blocked| {
            let is_overcome = match other {
                TriggerSource::Push { git_ref: other_ref, .. } => {
                    is_release_tag
                        && other_ref.starts_with("refs/tags/")
                        && blocked.affects_releases
                }
                _ => is_default_branch && blocked.commit != commit,
            };
            other == source || (other.file() == source.file() && is_overcome)
        })
        .await
    }

    /// Forgets the blocked triggers whose file, ref or declaration no longer exists.
    pub(super) async fn unblock_removed_triggers(
        &mut self,
        default_files: &PipelineFiles,
    ) -> Result<(), Problem> {
        let repository = Arc::clone(&self.repository);
        self.unblock_triggers(|source, blocked| {
            let Some(file) = source.file() else { return false };
            let pipeline = default_files.get(file).and_then(PipelineFile::pipeline);
            let is_removed = match source {
                // A delayed ref may have no recorded head yet.
                TriggerSource::Push { git_ref, .. } => {
                    blocked.kind == BlockKind::Refused && !repository.heads.contains_key(git_ref)
                }
                TriggerSource::Schedule { .. } => {
                    pipeline.is_some_and(|pipeline| pipeline.triggers.schedule.is_empty())
                }
                TriggerSource::Data { .. } => pipeline
                    .is_some_and(|pipeline| TriggerDeclaration::from_pipeline(pipeline).is_none()),
                TriggerSource::Poll | TriggerSource::Reports => false,
            };
            is_removed || !repository.settings.files.iter().any(|path| path == file)
        })
        .await
    }

    /// Records the `notify:` of the default branch's files. A missing or invalid file keeps that of
    /// its last valid version, so that its own fault can be reported.
    pub(super) async fn record_webhooks(&mut self, files: &PipelineFiles) -> Result<(), Problem> {
        if files.is_empty() {
            return Ok(());
        }

        let recorded = &self.repository.webhooks;
        let webhooks = files.iter().filter_map(|(path, file)| {
            let declared = file.pipeline().map(|pipeline| &pipeline.notify);
            let known = declared.or_else(|| recorded.get(path)).cloned();
            Some((path.clone(), known.or_else(|| self.webhooks_of_last_run(path))?))
        });
        let webhooks: BTreeMap<_, _> = webhooks.collect();

        if webhooks == *recorded {
            Ok(())
        } else {
            self.record(PollUpdate::Webhooks(webhooks)).await
        }
    }

    /// Returns the `notify:` of the default branch's last run of a file that was already invalid when
    /// the state began to record webhooks. `None` if that run is archived.
    fn webhooks_of_last_run(&self, path: &str) -> Option<Vec<Notify>> {
        let (git_ref, _) = self.recorded_default_head()?;
        let (run, _) = self.repository.last_push_run(&git_ref, path)?;
        let view = self.ctx.replicated.local_view();
        Some(view.state.run(&self.repository.project, run)?.pipeline.notify.clone())
    }

    fn source_affects_releases(&self, source: &TriggerSource) -> bool {
        match source {
            TriggerSource::Push { git_ref, .. } => self.affects_releases(git_ref),
            _ => true,
        }
    }
}

/// Returns the delay that `problem` causes for the whole repository.
pub(super) fn delay(problem: &Problem) -> Delay {
    let Problem { error, remedy, needs_action } = problem;
    let reason = format!("{}; {remedy}", summarize_reason(error));
    Delay { reason, needs_action: *needs_action, affects_releases: true, status: None }
}

/// Ends a poll: records the delays that have lasted, and those that are over. Needs no mirror, which a
/// missing credential keeps from being opened.
pub(super) async fn report_delays(
    ctx: &CiContext,
    key: &RepositoryRef,
    delays: &mut Delays,
) -> Result<(), Problem> {
    if let Some(problem) = ctx.repositories.status(key).delivery_problem
        && problem.needs_action
    {
        delays.add(TriggerSource::Reports, delay(&problem));
    }

    let updates = {
        let view = ctx.replicated.local_view();
        let has_undelivered =
            view.state.ci.outbox.keys().any(|item| item.repository() == Some(key));
        let Some(repository) = view.state.ci.repositories.get(key) else { return Ok(()) };
        delays.finish_poll(&repository.blocked, has_undelivered, wall_ms())
    };

    if !updates.is_empty() {
        let command = RecordPoll { repository: key.clone(), updates };
        ctx.replicated.propose(Command::RecordPoll(command)).await?;
    }
    Ok(())
}
