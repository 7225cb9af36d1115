//! Starts and ends the replay of captured requests, which comes before a rollout's first step.

use runyard_types::{Digest, ProjectName};

use crate::apply::release::rollbacks::RollbackDetails;
use crate::entity::{Deployment, Replay, ReplayOutcome, Revision};
use crate::error::CommandError;
use crate::state::{ApplyContext, State};

impl State {
    /// Returns the blob of a replay's failures and changed answers, unless a request has expired.
    pub fn replay_details(&self, project: &ProjectName, revision: &Revision) -> Option<Digest> {
        let details = revision.progress.replay.as_ref()?.details.as_ref()?;
        let cutoff = self.requests_gone_before(project, &details.dataset);
        (details.oldest_request >= cutoff).then_some(details.digest)
    }

    pub(super) fn start_replay(
        &mut self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> Result<(), CommandError> {
        let progress = &revision.progress;
        let is_due = deployment.awaits_replay(revision)
            && progress.replay.is_none()
            && progress.paused_by.is_none();
        let Some(old_revision) = deployment.serving.filter(|_| is_due) else {
            return Err(CommandError::precondition("no replay is due"));
        };

        let replay = Replay::new(ReplayOutcome::Running, old_revision);
        self.revision_progress_mut(deployment, revision)?.replay = Some(Box::new(replay));
        self.describe_rollout_on_task(deployment, revision);
        Ok(())
    }

    pub(super) fn finish_replay(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        replay: Box<Replay>,
    ) -> Result<(), CommandError> {
        let (outcome, summary) = (replay.outcome, replay.summary());
        let has_note = !replay.note.is_empty();
        let ends_running_replay = outcome != ReplayOutcome::Running
            && deployment.running_replay().is_some_and(|it| it.number == revision.number);
        let Some(serving) = deployment.serving.filter(|_| ends_running_replay) else {
            return Err(CommandError::precondition("the replay or its rollout has ended"));
        };

        self.revision_progress_mut(deployment, revision)?.replay = Some(replay);

        let Deployment { project, name, .. } = deployment;
        let number = revision.number;
        match outcome {
            ReplayOutcome::Failed => {
                let reason = format!("{summary}; see `runyard deploy get {name}`");
                let details =
                    RollbackDetails { by: "the gateway", reason: &reason, affected_requests: 0 };
                return self.roll_back_to_running(ctx, (project, name), number, serving, details);
            }
            ReplayOutcome::Interrupted => {
                let occasion = "interrupted replay";
                return self.fail_starting_revision(
                    ctx,
                    (project, name),
                    number,
                    occasion,
                    &summary,
                );
            }
            ReplayOutcome::Passed | ReplayOutcome::Running if !has_note => {}
            // The note of a pass says why it has tested less than was asked for.
            _ => {
                let notifies = outcome == ReplayOutcome::Inconclusive;
                self.warn_about_revision(ctx, deployment, revision, summary, notifies);
            }
        }

        self.describe_rollout_on_task(deployment, revision);
        Ok(())
    }
}
