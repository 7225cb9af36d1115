//! Records what the gateways have, or have not, seen of a revision.

use crate::entity::{Deployment, MissingEvidence, Revision, RevisionState};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

impl State {
    pub(super) fn await_evidence(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        step: u32,
        missing: MissingEvidence,
    ) -> Result<(), CommandError> {
        let progress = &revision.progress;
        let needs_evidence = match revision.state {
            RevisionState::Canary => progress.step == step && !progress.awaits_approval,
            RevisionState::Serving => progress.is_unproven,
            _ => false,
        };
        if !needs_evidence || !revision.should_record(&missing) {
            return Err(CommandError::precondition("the revision has moved on, or already waits"));
        }

        // A shortage of requests is what the user asked to wait for, so it notifies nobody.
        let notifies = missing.is_blind;
        if let Some(step) = revision.describe_step() {
            let kind = EventKind::RolloutHeld {
                deployment: deployment.name.clone(),
                revision: revision.number,
                step,
                reason: deployment.describe_hold(&missing),
                notifies,
            };
            self.emit(ctx, Some(&deployment.project), kind);
        } else {
            let message = self.wording().revision_lacks_evidence(&missing.reason);
            self.warn_about_revision(ctx, deployment, revision, message, notifies);
        }

        self.revision_progress_mut(deployment, revision)?.missing_evidence = Some(missing);
        self.describe_rollout_on_task(deployment, revision);
        Ok(())
    }

    pub(super) fn prove(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
    ) -> Result<(), CommandError> {
        if revision.state != RevisionState::Serving || !revision.progress.is_unproven {
            return Err(CommandError::precondition("the revision is proven, or does not serve"));
        }

        let progress = self.revision_progress_mut(deployment, revision)?;
        progress.is_unproven = false;
        progress.missing_evidence = None;

        let name = deployment.name.clone();
        let kind = EventKind::RevisionProven { deployment: name, revision: revision.number };
        self.emit(ctx, Some(&deployment.project), kind);
        Ok(())
    }
}

impl Revision {
    /// Returns whether `missing` should be recorded: nothing is yet, or only too few requests.
    pub fn should_record(&self, missing: &MissingEvidence) -> bool {
        let recorded = self.progress.missing_evidence.as_ref();
        recorded.is_none_or(|recorded| missing.is_blind && !recorded.is_blind)
    }
}
