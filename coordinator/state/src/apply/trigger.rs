//! Runs that repositories trigger: one run per event, releases in commit order, and approvals.
//!
//! A *check* is the commit status of one pipeline file.

use runyard_types::RunName;

use crate::command::{ApproveGateChanges, ApproveRun, SubmitRun};
use crate::entity::{Approval, CheckOutcome, CommitCheck, Run, TriggerDecision, TriggerEvent};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// Number of events' deduplication keys that a repository remembers in `started`. A key matters only
/// while its ref is being handled, or if the ref returns to that commit.
const KEYS_MAX: usize = 5_000;

impl State {
    /// Returns the run that the submission's trigger has already started, if any.
    ///
    /// # Errors
    /// Fails if the repository was removed or paused since the poll began.
    pub(super) fn earlier_triggered_run(
        &self,
        command: &SubmitRun,
    ) -> Result<Option<RunName>, CommandError> {
        let (Some(trigger), None) = (&command.policy.trigger, &command.resubmits) else {
            return Ok(None);
        };

        let name = &trigger.repository;
        let repository = self.repository(&command.project, name);
        let repository = repository.ok_or_else(|| CommandError::not_found("repository", name))?;
        if repository.paused {
            return Err(CommandError::precondition(format!("repository `{name}` is paused")));
        }
        Ok(repository.started.get(&trigger.dedup_key()).cloned())
    }

    /// Records a new run with the repository that triggered it.
    pub(super) fn record_triggered_run(&mut self, run: &Run) {
        let Some(trigger) = &run.policy.trigger else { return };
        let now = self.clock.wall;
        let key = (run.project.clone(), trigger.repository.clone());
        let Ok(repository) = self.repository_mut(&key) else { return };

        if !repository.started.contains_key(&trigger.dedup_key()) {
            repository.started_order.enqueue_mut(trigger.dedup_key());
        }
        repository.started.insert_mut(trigger.dedup_key(), run.name.clone());
        if repository.started_order.len() > KEYS_MAX
            && let Some(oldest) = repository.started_order.peek().copied()
        {
            repository.started_order.dequeue_mut();
            repository.started.remove_mut(&oldest);
        }

        if run.policy.release_trigger().is_some() && !run.policy.was_superseded {
            let newest = (run.name.clone(), trigger.commit.clone());
            repository.newest_release_runs.insert(trigger.release_line(), newest);
        }

        if let Some(origin) = run.policy.pull_request() {
            let existing = repository.pull_requests.get(&origin.number);
            // Retrying an archived run moves the check only if it still follows that run.
            let followed = existing.and_then(|pull| pull.checks.get(&trigger.file)?.run());
            if run.resubmits.is_none() || run.resubmits.as_ref() == followed {
                let mut pull = existing.cloned().unwrap_or_default();
                pull.checks
                    .extend(CommitCheck::for_run(run).map(|check| (check.file.clone(), check)));
                repository.pull_requests.insert_mut(origin.number, pull);
            }
        }

        let reason = match (&run.resubmits, &trigger.event) {
            (Some(archived), _) => format!("retry of {archived}"),
            (None, TriggerEvent::Push) => "push".to_owned(),
            (None, TriggerEvent::PullRequest(pull)) => format!("pull request #{}", pull.number),
            (None, TriggerEvent::Schedule { .. }) => "schedule".to_owned(),
            (None, TriggerEvent::Data(firing)) => firing.to_string(),
        };
        let decision = TriggerDecision {
            at: now,
            git_ref: trigger.git_ref.clone(),
            commit: trigger.commit.clone(),
            subject: run.git.subject.clone(),
            file: trigger.file.clone(),
            run: Some(run.name.clone()),
            reason,
        };
        repository.record_decision(now, decision);
    }

    pub(crate) fn approve_run(
        &mut self,
        ctx: &mut ApplyContext,
        command: ApproveRun,
    ) -> Result<CommandReply, CommandError> {
        let ApproveRun { project, run: name, principal } = command;
        let run = self.run_mut(&project, &name)?;
        let is_open = !run.state.is_final();
        match run.policy.trigger.as_mut().map(|trigger| &mut trigger.event) {
            Some(TriggerEvent::PullRequest(pull))
                if is_open && pull.approval == Approval::Pending =>
            {
                pull.approval = Approval::Given(principal.clone());
            }
            _ => {
                let message = format!("run {name} is not waiting for approval");
                return Err(CommandError::precondition(message));
            }
        }

        self.pin_models(&project, &name);
        self.emit(ctx, Some(&project), EventKind::RunApproved { run: name, principal });
        Ok(CommandReply::Done)
    }

    pub(crate) fn approve_gate_changes(
        &mut self,
        ctx: &mut ApplyContext,
        command: ApproveGateChanges,
    ) -> Result<CommandReply, CommandError> {
        let ApproveGateChanges { repository: key, pull_request: number, run, principal } = command;
        let pull = self.repository_mut(&key)?.pull_requests.get_mut(&number);
        let mut checks = pull.into_iter().flat_map(|pull| pull.checks.values_mut());
        let Some(check) = checks.find(|check| check.run() == Some(&run)) else {
            return Err(CommandError::precondition(format!(
                "run {run} is not for the current head of pull request #{number}; approve the run \
                 that its comment names"
            )));
        };

        let gate_approver = Some(principal.clone());
        check.outcome = CheckOutcome::Run { run: run.clone(), gate_approver };
        let check = check.clone();

        self.queue_commit_status(&key, check);
        self.queue_comment(&key, number);
        let (project, _) = &key;
        self.emit(ctx, Some(project), EventKind::GateChangesApproved { run, principal });
        Ok(CommandReply::Done)
    }
}

impl CommitCheck {
    /// Returns a check that follows a triggered run, without an approval of its gates.
    pub(super) fn for_run(run: &Run) -> Option<Self> {
        let trigger = run.policy.trigger.as_ref()?;
        Some(Self {
            file: trigger.file.clone(),
            status_name: trigger.status_name.clone(),
            commit: trigger.commit.clone(),
            outcome: CheckOutcome::Run { run: run.name.clone(), gate_approver: None },
        })
    }
}
