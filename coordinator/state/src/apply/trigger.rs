//! Runs that repositories trigger: one run per event, releases in commit order, and approvals.
//!
//! A *check* is the commit status of one pipeline file.

use runyard_types::RunName;

use crate::command::{ApproveGateChanges, ApproveRun, SubmitRun};
use crate::entity::{
    Approval, CheckOutcome, CommitCheck, PullRequestOrigin, Repository, Run, RunTrigger,
    TriggerDecision, TriggerEvent,
};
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
        let (Some(trigger), None) = (command.policy.automatic_trigger(), &command.resubmits) else {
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
        let records_push_runs = self.version_tracks_triggers();
        let Ok(repository) = self.repository_mut(&key) else { return };

        if run.policy.release_trigger().is_some() && !run.policy.was_superseded {
            let newest = (run.name.clone(), trigger.commit.clone());
            repository.newest_release_runs.insert(trigger.release_line(), newest);
        }

        // A user's run stands for no event: the commit's own run still starts, and keeps its check.
        if run.policy.manual.is_some() {
            return;
        }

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

        if records_push_runs
            && trigger.event == TriggerEvent::Push
            && trigger.git_ref.starts_with("refs/heads/")
        {
            // Retrying an archived run must not take the branch back to an older commit.
            let last_run = repository.last_push_run(&trigger.git_ref, &trigger.file);
            if run.resubmits.is_none() || run.resubmits.as_ref() == last_run.map(|(name, _)| name) {
                let runs = repository.last_push_runs.get(&trigger.git_ref);
                let mut runs = runs.cloned().unwrap_or_default();
                runs.insert(trigger.file.clone(), (run.name.clone(), trigger.commit.clone()));
                repository.last_push_runs.insert_mut(trigger.git_ref.clone(), runs);
            }
        }

        if let Some(origin) = run.policy.pull_request().filter(|origin| !origin.is_merge_queue) {
            repository.record_pull_request_run(run, trigger, origin);
        }

        let reason = match (&run.resubmits, &trigger.event) {
            (Some(archived), _) => format!("retry of {archived}"),
            (None, TriggerEvent::Push) => TriggerDecision::PUSH_REASON.to_owned(),
            (None, TriggerEvent::PullRequest(pull)) => pull.describe(),
            (None, TriggerEvent::Schedule { .. }) => "schedule".to_owned(),
            (None, TriggerEvent::Data(firing)) => firing.to_string(),
            (None, TriggerEvent::Manual) => trigger.event.kind().to_owned(),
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

impl Repository {
    /// Makes the check of a pull request's head follow its new run.
    fn record_pull_request_run(
        &mut self,
        run: &Run,
        trigger: &RunTrigger,
        origin: &PullRequestOrigin,
    ) {
        let mut pull = self.pull_requests.get(&origin.number).cloned().unwrap_or_default();
        let previous = pull.checks.get(&trigger.file);
        let followed = previous.and_then(CommitCheck::run);
        // Retrying an archived run moves the check only if it still follows that run.
        if run.resubmits.is_some() && run.resubmits.as_ref() != followed {
            return;
        }
        let Some(mut check) = CommitCheck::for_run(run) else { return };

        if let Some(rerun) = &origin.rerun {
            // An operator has approved the changes of this head, not those of one run.
            if let Some(CheckOutcome::Run { run: earlier, gate_approver }) =
                previous.map(|check| &check.outcome)
                && *earlier == rerun.replaces
            {
                check.outcome = CheckOutcome::Run {
                    run: run.name.clone(),
                    gate_approver: gate_approver.clone(),
                };
            }

            // The key of the head's first run names its newest, which the next rerun replaces.
            let first =
                TriggerEvent::PullRequest(PullRequestOrigin { rerun: None, ..origin.clone() });
            let key = first.dedup_key(&trigger.file, &trigger.git_ref, &trigger.commit);
            if let Some(newest) = self.started.get_mut(&key) {
                newest.clone_from(&run.name);
            }
        }

        pull.checks.insert(trigger.file.clone(), check);
        self.pull_requests.insert_mut(origin.number, pull);
    }
}

impl CommitCheck {
    /// Returns a check that follows a triggered run. Only that of a merge queue has an approval of its
    /// gates, because the pull requests in the queue have had theirs.
    pub(super) fn for_run(run: &Run) -> Option<Self> {
        let trigger = run.policy.automatic_trigger()?;
        let is_merge_queue = run.policy.pull_request().is_some_and(|pull| pull.is_merge_queue);
        let gate_approver = is_merge_queue.then(|| "the merge queue".to_owned());
        Some(Self {
            file: trigger.file.clone(),
            status_name: trigger.status_name.clone(),
            commit: trigger.commit.clone(),
            outcome: CheckOutcome::Run { run: run.name.clone(), gate_approver },
        })
    }
}
