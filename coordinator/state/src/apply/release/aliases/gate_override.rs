//! Applies `OverrideGate`: an admin passes one gate that rejected its candidate.
//!
//! An override sets aside only the result of the checks. The gate then goes on as if they had passed,
//! so it waits for an approval if the release policy objects. Its verdict and record stay.

use std::collections::BTreeSet;

use runyard_pipeline_model::{ModelAt, Stage};
use runyard_types::TaskKey;

use crate::command::OverrideGate;
use crate::entity::{
    AnswerKind, GateDecision, GateOutcome, GateOverride, Objection, Run, TaskState, promoted_alias,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};
use crate::version::V6;

const REASON_BYTES_MAX: usize = 1_000;

impl State {
    pub(crate) fn override_gate(
        &mut self,
        ctx: &mut ApplyContext,
        command: OverrideGate,
    ) -> Result<CommandReply, CommandError> {
        let OverrideGate { task: key, principal, reason, promote, sources } = command;
        if reason.trim().is_empty() || reason.len() > REASON_BYTES_MAX {
            let message = format!(
                "an override needs a reason of at most {REASON_BYTES_MAX} bytes, which is recorded"
            );
            return Err(CommandError::Invalid { what: message });
        }
        let mut outcome = self.overridable_outcome(&key)?.clone();
        if let Some(promotion) = &promote {
            self.check_promotion(&key, promotion)?;
        }
        self.reopen_at_gate(ctx, &key, &principal)?;
        let run = self.run_of(&key)?.clone();

        self.remember_answer(&run, &key, AnswerKind::Override, (&principal, &reason));
        outcome.precedent = None;

        let is_rejected = false;
        outcome.objections =
            self.gate_objections(&key, outcome.verdict, is_rejected, sources.as_ref());
        let objections = Objection::describe_all(&outcome.objections);
        if objections.is_empty() {
            outcome.decision = GateDecision::Approved;
            outcome.approver = Some(principal.clone());
            outcome.reason.clone_from(&reason);
        } else {
            outcome.decision = GateDecision::Waiting;
            outcome.summary = format!("{objections}\n{}", outcome.summary);
        }
        outcome.overridden =
            Some(GateOverride { principal: principal.clone(), reason: reason.clone() });
        self.task_mut(&key)?.gate = Some(Box::new(outcome));

        let release = promote
            .as_ref()
            .and_then(|promotion| self.open_gate_release(&run, &key, promotion, sources));
        self.add_approver(release.clone(), &principal);

        let summary = format!("rejection overridden by {principal}: {reason}");
        let event = EventKind::GateOverridden {
            task: key.clone(),
            principal,
            reason,
            objections: objections.clone(),
        };
        self.emit(ctx, Some(&key.project), event);

        if objections.is_empty() {
            self.pass_gate(ctx, &run, &key, promote.as_ref(), release, &summary);
        } else {
            self.record_run_asking_approval(&key);
            let approve = self.wording().approve_gate(&key);
            self.task_mut(&key)?.reason =
                format!("{objections}; waits for `{approve} --reason TEXT`");
        }
        Ok(CommandReply::Done)
    }

    /// Makes the gate active again, and the tasks that were skipped after it wait. The stages that
    /// ran in spite of the rejection, such as one with `if: failure()`, keep their results.
    fn reopen_at_gate(
        &mut self,
        ctx: &mut ApplyContext,
        key: &TaskKey,
        principal: &str,
    ) -> Result<(), CommandError> {
        let run = self.run_of(key)?.clone();
        let mut skipped: BTreeSet<TaskKey> = stages_after(&run, key)
            .flat_map(|stage| self.stage_tasks(&run.project, &run.name, &stage.name))
            .filter(|task| task.state == TaskState::Skipped && task.trial().is_none())
            .map(|task| task.key.clone())
            .collect();
        self.add_skipped_preparations(&run, &mut skipped);

        if run.state.is_final() {
            let tasks_with_gate = skipped.len() as u32 + 1;
            self.check_run_limits(&run.project, tasks_with_gate)?;
            self.mark_run_retried(ctx, &run, tasks_with_gate, principal)?;
        }
        let no_reason = "";
        self.transition_task(ctx, key, TaskState::Active, no_reason);
        self.reset_tasks(ctx, &run, &skipped)
    }

    /// Returns the gate's outcome if it is a rejection that an admin can override now.
    ///
    /// # Errors
    /// Returns the cause and the remedy.
    pub fn overridable_outcome(&self, key: &TaskKey) -> Result<&GateOutcome, CommandError> {
        if self.version < V6 {
            return Err(CommandError::precondition(
                "overriding a gate needs state version 6; when all coordinators are upgraded, \
                 `runyard cluster finalize` raises it",
            ));
        }
        if let Some(run) = key.run().filter(|run| self.is_archived(&key.project, run)) {
            return Err(self.missing_run_error(&key.project, run));
        }

        let run = self.run_of(key)?;
        let outcome = self.rejected_outcome(run, key)?;
        self.check_may_resume(run, key)?;
        self.check_verdicts_are_current(run, key, outcome)?;
        if run.policy.no_promote.is_none() {
            self.check_is_next_release(run, key).map_err(CommandError::precondition)?;
        }
        Ok(outcome)
    }

    fn rejected_outcome(&self, run: &Run, key: &TaskKey) -> Result<&GateOutcome, CommandError> {
        let task = self.tasks.get(key).ok_or_else(|| CommandError::not_found("task", key))?;
        let Some(outcome) = &task.gate else {
            return Err(CommandError::precondition(format!(
                "gate {key} has no verdict to override; `runyard why {key}` shows the cause"
            )));
        };

        let retry = format!("`runyard retry {}` asks again", run.name);
        let problem = match outcome.decision {
            GateDecision::Rejected => return Ok(outcome),
            GateDecision::Passed | GateDecision::Approved => "has already passed".to_owned(),
            GateDecision::Refused => format!("was refused by an approver; {retry}"),
            GateDecision::Waiting if task.state.is_final() => {
                format!("ended while it waited for approval; {retry}")
            }
            GateDecision::Waiting => format!(
                "is waiting for approval, and needs no override; use `{} --reason TEXT`",
                self.wording().approve_gate(key)
            ),
        };
        Err(CommandError::precondition(format!("gate {key} {problem}")))
    }

    /// Checks that the stages after the gate can still run.
    fn check_may_resume(&self, run: &Run, gate: &TaskKey) -> Result<(), CommandError> {
        let Run { project, name, .. } = run;
        if self.check_may_retry(project, name, &run.policy).is_err() {
            return Err(CommandError::precondition(format!(
                "a run for a newer commit has started since {name}, and an older commit is never \
                 released after a newer one; find that run with `runyard ps --all`, and override its \
                 gate if it rejects the model too"
            )));
        }
        self.check_outputs_retained(run)?;
        self.check_pins_remain(run)?;
        if run.cancelled.is_some() {
            return Err(CommandError::precondition(format!(
                "run {name} was cancelled; `runyard retry {name}` gives a new verdict to override"
            )));
        }

        // The leader may already have proposed to skip such a stage, which would outlast the override.
        let is_due = |stage: &&Stage| {
            self.resolvable_stages.contains(&(project.clone(), name.clone(), stage.name.clone()))
        };
        match stages_after(run, gate).find(is_due) {
            None => Ok(()),
            Some(stage) => Err(CommandError::precondition(format!(
                "stage {name}/{} is about to start or be skipped after the rejection; try again \
                 once it no longer waits",
                stage.name
            ))),
        }
    }

    /// Checks that the gate compared with today's champion. So must the run's other gates that have
    /// passed, unless their model has the alias: a resumed deploy stage moves it without asking them.
    fn check_verdicts_are_current(
        &self,
        run: &Run,
        key: &TaskKey,
        outcome: &GateOutcome,
    ) -> Result<(), CommandError> {
        let remedy = format!("`runyard retry {}` compares the model with that one", run.name);
        self.check_champion(key, outcome.compared_with(), &remedy)?;

        let needed = stages_after(run, key).flat_map(|stage| run.upstream(stage));
        for stage in needed.filter(|stage| run.stage_state(stage) == TaskState::Succeeded) {
            if let Some(alias) = promoted_alias(stage)
                && let Some(task) = self.result_task(run, &stage.name)
                && let Some(passed) = &task.gate
                && self.model_at(&run.project, &alias).map(|version| version.root)
                    != self.gate_candidate(run, stage)
            {
                self.check_champion(&task.key, passed.compared_with(), &remedy)?;
            }
        }
        Ok(())
    }

    /// Checks that a run that may promote would neither overtake its concurrency group nor leave the
    /// alias to a newer release.
    fn check_is_next_release(&self, run: &Run, gate: &TaskKey) -> Result<(), String> {
        for group in &run.policy.groups {
            let members =
                self.ci.concurrency_groups.get(&(run.project.clone(), group.name.clone()));
            if let Some(first) = members.and_then(|members| members.first())
                && *first != run.name
            {
                return Err(format!(
                    "{first} of the same concurrency group has not finished; wait for it, or stop it \
                     with `runyard cancel {first}`"
                ));
            }
        }

        let Some(model) = run.stage_of(gate).and_then(promoted_alias) else { return Ok(()) };
        let ModelAt::Alias(alias) = &model.at else { return Ok(()) };
        let targets = self.alias_targets((&run.project, &model.name, alias));
        for target in targets.settled.iter().chain(&targets.pending) {
            self.older_run_objections(run, &model.to_string(), target.origin.as_deref())
                .map_err(|newer| format!("{newer}; start a new run to replace it"))?;
        }

        // A finished run is reopened for the admin. An unfinished one keeps its owner.
        if run.state.is_final() { Ok(()) } else { self.check_may_release(run) }
    }
}

/// Returns the stages that need the gate, directly or not.
fn stages_after<'a>(run: &'a Run, gate: &'a TaskKey) -> impl Iterator<Item = &'a Stage> {
    let gate = run.stage_of(gate);
    let stages = run.pipeline.stages.iter();
    stages.filter(move |stage| gate.is_some_and(|gate| run.comes_after(stage, gate)))
}
