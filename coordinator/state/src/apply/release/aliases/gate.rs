//! Applies gate verdicts and approvals.
//!
//! The *verdict* is the result of a gate's checks, and the *decision* is what follows from it. The
//! checks *reject* a model, and an approver *refuses* it. An *objection* is a reason why the
//! release policy asks for an approval. A verdict's `record` is the digest of its stored evidence.

use runyard_pipeline_model::{Inconclusive, Stage, StageKind};
use runyard_types::FrozenText::GateWaitsAsInconclusive;
use runyard_types::{Outcome, TaskKey};

use crate::apply::release::policy::{AliasCause, AliasChange, Ruling};
use crate::command::{ApproveGate, DecideGate, FailTask, Promotion};
use crate::entity::{
    AnswerKind, GateDecision, GateOutcome, GateOverride, GateVerdict, Objection, ObjectionKind,
    Precedent, ReleaseKey, ReleaseSources, Run, Task, TaskState, promoted_alias,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn decide_gate(
        &mut self,
        ctx: &mut ApplyContext,
        command: DecideGate,
    ) -> Result<CommandReply, CommandError> {
        let DecideGate {
            task: key,
            verdict,
            record,
            summary,
            inconclusive,
            promote,
            champion,
            sources,
            changed_test,
            evaluation,
            champion_evaluation,
            champion_drop,
            basis,
            served,
            test_use,
        } = command;
        self.check_undecided(&key)?;
        self.check_served_verdicts(&key, served.as_deref(), "the gate will be re-evaluated")?;
        self.check_champion(
            &key,
            [champion, champion_evaluation],
            "the gate will be re-evaluated",
        )?;
        if let Some(promotion) = &promote {
            self.check_promotion(&key, promotion)?;
        }
        let run = self.run_of(&key)?.clone();

        let mut outcome = GateOutcome {
            verdict,
            decision: decision_by_checks(verdict, inconclusive),
            record,
            summary,
            approver: None,
            reason: String::new(),
            champion,
            objections: Vec::new(),
            not_promoted: None,
            stays_on_staging: false,
            evaluation,
            champion_evaluation,
            overridden: None,
            basis,
            precedent: None,
            served,
        };
        outcome.objections =
            self.all_objections(&run, &key, &outcome, champion_drop, sources.as_ref());
        self.follow_precedent(&run, &key, &mut outcome, sources.as_ref());

        let is_rejected = outcome.decision == GateDecision::Rejected;
        let blocker = match &promote {
            Some(promotion) if !self.version_has_release_policy() && !is_rejected => self
                .describe_blocking_rollback(
                    &key.project,
                    promotion.root,
                    &promotion.changed_servers,
                ),
            _ if outcome.objections.is_empty() => None,
            _ => Some(Objection::describe_all(&outcome.objections)),
        };
        let checks = outcome.summary.clone();
        if let Some(blocker) = &blocker {
            outcome.decision = GateDecision::Waiting;
            outcome.summary = format!("{blocker}\n{checks}");
        }

        self.remember_verdict(&run, &key, &outcome);
        self.task_mut(&key)?.gate = Some(Box::new(outcome.clone()));
        let GateOutcome { decision, summary, reason, precedent, .. } = outcome;
        let promoted = None;
        self.record_judged_data(&run, &key, promoted);
        self.record_changed_test(&run, &key, changed_test);
        self.record_test_use(&key, test_use);

        let event = EventKind::GateDecided {
            task: key.clone(),
            verdict: verdict.as_str().to_owned(),
            decision: describe_decision(decision).to_owned(),
            summary: summary.clone(),
        };
        self.emit(ctx, Some(&key.project), event);

        let release = promote
            .as_ref()
            .and_then(|promotion| self.open_gate_release(&run, &key, promotion, sources));

        if let Some(Precedent::Answer(answer)) = &precedent
            && answer.kind != AnswerKind::Refusal
        {
            self.add_approver(release.clone(), &answer.principal);
        }

        match decision {
            GateDecision::Passed => {
                self.pass_gate(ctx, &run, &key, promote.as_ref(), release, &summary)
            }
            GateDecision::Approved => {
                let reason = format!("approved: {reason}");
                self.pass_gate(ctx, &run, &key, promote.as_ref(), release, &reason);
            }
            GateDecision::Refused => {
                self.transition_task(ctx, &key, TaskState::Failed, &format!("refused: {reason}"));
            }
            // The run succeeds, but the model does not reach the stages after the gate.
            GateDecision::Rejected if precedent.is_some() => {
                self.transition_task(ctx, &key, TaskState::Skipped, &reason);
            }
            GateDecision::Rejected => self.transition_task(ctx, &key, TaskState::Failed, &summary),
            GateDecision::Waiting => {
                self.record_run_asking_approval(&key);
                self.task_mut(&key)?.reason =
                    self.describe_gate_wait(&key, blocker.as_deref(), &checks);
            }
        }
        Ok(CommandReply::Done)
    }

    /// Returns the reason of a waiting gate's task. `checks` summarizes the verdict.
    fn describe_gate_wait(&self, key: &TaskKey, blocker: Option<&str>, checks: &str) -> String {
        let approve = self.wording().approve_gate(key);
        let wait = format!("waits for `{approve} --reason TEXT`");
        match (blocker, self.version_keeps_guarantees()) {
            (Some(blocker), true) => format!("{blocker}; {wait}: {checks}"),
            (None, true) => format!("inconclusive, {wait}: {checks}"),
            (Some(blocker), false) if self.version_has_release_policy() => {
                format!("{blocker}; {wait}")
            }
            (Some(blocker), false) => format!(
                "{blocker}; {wait}; if the server was at fault, change it and start a new run instead"
            ),
            (None, false) => {
                format!("{GateWaitsAsInconclusive} for `{approve}`: {checks}")
            }
        }
    }

    /// Returns the objections to a new verdict: first those about its scores, then the policy's.
    fn all_objections(
        &self,
        run: &Run,
        key: &TaskKey,
        outcome: &GateOutcome,
        champion_drop: Option<String>,
        sources: Option<&ReleaseSources>,
    ) -> Vec<Objection> {
        let evaluation = outcome.evaluation.as_ref().map(|evaluation| evaluation.key);
        let is_rejected = outcome.decision == GateDecision::Rejected;
        let mut objections = Vec::from_iter(if is_rejected {
            evaluation
                .and_then(|evaluation| self.evaluation_restore_objection(run, key, evaluation))
        } else {
            champion_drop
                .map(|message| Objection { kind: ObjectionKind::ChampionScoresWorse, message })
        });

        let is_rejected = is_rejected && objections.is_empty();
        objections.extend(self.gate_objections(key, outcome.verdict, is_rejected, sources));
        if let Some(evaluation) = evaluation
            && !is_rejected
            && objections.iter().all(|it| it.pin().is_none())
        {
            objections.extend(
                self.new_evaluation_pin_objections(run, key, evaluation).into_iter().flatten(),
            );
        }
        objections
    }

    /// Settles a verdict that would need a person, if it has a precedent. The objections of the release
    /// policy remain, unless the model is turned down.
    fn follow_precedent(
        &self,
        run: &Run,
        key: &TaskKey,
        outcome: &mut GateOutcome,
        sources: Option<&ReleaseSources>,
    ) -> Option<()> {
        let basis = outcome.basis.as_ref()?;
        if !outcome.asks_about_verdict(run.stage_of(key)?) {
            return None;
        }

        let is_rejected =
            outcome.decision == GateDecision::Rejected && outcome.objections.is_empty();
        let question = (basis, &outcome.questioned_weights());
        let Some(answer) = self.earlier_answer(run, key, question, is_rejected) else {
            let (base, same) = match self.base_stopped_by_holdout(run, key) {
                Some(base) => (base, "weights, which its holdout has stopped"),
                None => (
                    self.base_with_same_model(run, key, basis)?,
                    "weights, scores, checks and server",
                ),
            };
            if outcome.objections.iter().all(Objection::is_about_verdict) {
                outcome.turn_down(GateDecision::Rejected);
                outcome.reason = format!(
                    "the pull request does not fail, because {base} of its base branch has the same {same}"
                );
                outcome.precedent = Some(Precedent::Base(base.clone()));
            }
            return Some(());
        };

        let (principal, reason) = (answer.principal.clone(), answer.carried_reason());
        if answer.kind == AnswerKind::Refusal {
            outcome.turn_down(GateDecision::Refused);
        } else {
            outcome.decision = GateDecision::Approved;
            let champion_drop = None;
            outcome.objections = self.all_objections(run, key, outcome, champion_drop, sources);
        }
        if answer.kind == AnswerKind::Override {
            outcome.overridden =
                Some(GateOverride { principal: principal.clone(), reason: reason.clone() });
        }
        if outcome.objections.is_empty() {
            (outcome.approver, outcome.reason) = (Some(principal), reason);
        } else {
            outcome.summary.push_str(&format!("\nthe verdict is accepted: {reason}"));
        }
        outcome.precedent = Some(Precedent::Answer(answer.clone()));
        Some(())
    }

    pub(crate) fn approve_gate(
        &mut self,
        ctx: &mut ApplyContext,
        command: ApproveGate,
    ) -> Result<CommandReply, CommandError> {
        self.check_gate_approval(&command)?;
        let ApproveGate { task: key, approve, principal, reason, promote } = command;
        let run = self.run_of(&key)?.clone();

        let kind = if approve { AnswerKind::Approval } else { AnswerKind::Refusal };
        self.remember_answer(&run, &key, kind, (&principal, &reason));
        if let Some(gate) = &mut self.task_mut(&key)?.gate {
            gate.decision = if approve { GateDecision::Approved } else { GateDecision::Refused };
            gate.approver = Some(principal.clone());
            gate.reason.clone_from(&reason);
        }

        let event = EventKind::GateApproved {
            task: key.clone(),
            principal: principal.clone(),
            approve,
            reason: reason.clone(),
        };
        self.emit(ctx, Some(&key.project), event);

        if !approve {
            self.transition_task(ctx, &key, TaskState::Failed, &format!("refused: {reason}"));
            return Ok(CommandReply::Done);
        }

        if let Some(promotion) = &promote
            && !self.version_has_release_policy()
        {
            self.allow_rolled_back_model(&key.project, promotion.root);
        }
        let new_sources = None;
        let release = promote
            .as_ref()
            .and_then(|promotion| self.open_gate_release(&run, &key, promotion, new_sources));
        self.add_approver(release.clone(), &principal);
        self.pass_gate(ctx, &run, &key, promote.as_ref(), release, &format!("approved: {reason}"));
        Ok(CommandReply::Done)
    }

    fn check_gate_approval(&self, command: &ApproveGate) -> Result<(), CommandError> {
        let key = &command.task;
        let task = self.tasks.get(key).ok_or_else(|| CommandError::not_found("task", key))?;
        let Some(gate) = task.gate.as_ref().filter(|gate| gate.decision == GateDecision::Waiting)
        else {
            return Err(CommandError::precondition(format!(
                "gate {key} is not waiting for approval"
            )));
        };
        if task.state != TaskState::Active {
            let state = task.state.as_str();
            return Err(CommandError::precondition(format!(
                "gate {key} is no longer active ({state}); `runyard retry` starts its run again"
            )));
        }
        if command.reason.trim().is_empty() {
            let message = "an approval needs a reason, which is recorded".to_owned();
            return Err(CommandError::Invalid { what: message });
        }
        if !command.approve {
            return Ok(());
        }

        let remedy = "the gate will be re-evaluated; check the result with `runyard gate show`";
        self.check_champion(key, gate.compared_with(), remedy)?;
        self.check_served_verdicts(key, gate.served.as_deref(), remedy)?;
        if let Some(Objection { message, .. }) = self.unshown_objection(key, gate) {
            return Err(CommandError::precondition(format!("{message}; {remedy}")));
        }
        if let Some(promotion) = &command.promote {
            self.check_promotion(key, promotion)?;
        }
        Ok(())
    }

    pub(super) fn pass_gate(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        key: &TaskKey,
        promotion: Option<&Promotion>,
        release: Option<ReleaseKey>,
        summary: &str,
    ) {
        let suffix = promotion
            .and_then(|promotion| self.promote(ctx, run, key, promotion, release.as_ref()));
        let suffix = suffix.or_else(|| self.promotion_skipped_suffix(key)).unwrap_or_default();
        self.transition_task(ctx, key, TaskState::Succeeded, &format!("{summary}{suffix}"));
    }

    pub(super) fn open_gate_release(
        &mut self,
        run: &Run,
        key: &TaskKey,
        promotion: &Promotion,
        sources: Option<ReleaseSources>,
    ) -> Option<ReleaseKey> {
        if !self.version_has_release_policy() {
            return None;
        }

        let stage = run.stage_of(key)?;
        let candidate = self.unnumbered_model_version(&promotion.from, promotion.root);
        Some(self.open_or_update_release(
            run,
            &promoted_alias(stage)?,
            Some(stage),
            &candidate,
            sources,
        ))
    }

    /// Returns what the release policy wants a person to approve. For a model that its checks
    /// reject, there is something only if it restores an earlier release. A holdout asks nothing else.
    pub(super) fn gate_objections(
        &self,
        key: &TaskKey,
        verdict: GateVerdict,
        is_rejected: bool,
        sources: Option<&ReleaseSources>,
    ) -> Vec<Objection> {
        let Ok(run) = self.run_of(key) else { return Vec::new() };
        let Some(own) = run.stage_of(key) else { return Vec::new() };
        let stage = run.pipeline.promoting_gate(own);
        let StageKind::Gate(gate) = &stage.kind else { return Vec::new() };
        let Some(promote) = &gate.promote else { return Vec::new() };
        if !self.version_has_release_policy() {
            return Vec::new();
        }

        let root = self.gate_candidate(run, stage);
        let change = AliasChange {
            project: &key.project,
            model: &promote.model,
            alias: &promote.alias,
            root,
        };

        let mut objections = Vec::new();
        if is_rejected {
            match sources.and_then(|sources| self.restore_objection(run, change, sources)) {
                Some(objection) => objections.push(objection),
                None => return objections,
            }
        }

        if own.holdout().is_some() {
            return objections;
        }

        objections.extend(self.outdated_holdout_objections(run, stage));
        // An older release passes, and `add_pending_alias_move` leaves the alias with the newer one.
        if run.policy.no_promote.is_none()
            && let Ruling::Ask(alias_objections) =
                self.may_move_alias(change, AliasCause::Gate { run, gate, verdict, sources })
        {
            objections.extend(alias_objections);
        }
        objections
    }

    /// Objects to each holdout of `gate` whose champion was replaced by other weights after its verdict.
    fn outdated_holdout_objections(&self, run: &Run, gate: &Stage) -> Vec<Objection> {
        let objection = |(holdout, _): (&Stage, _)| {
            let task = self.result_task(run, &holdout.name)?;
            let champion = self.champion_of(&task.key)?;
            let known = [task.gate.as_ref()?.champion, self.gate_candidate(run, gate)];
            let message = format!(
                "another model became the champion after `{}` had judged this one, and only a new run \
                 compares the two on that test",
                holdout.name
            );
            let kind = ObjectionKind::HoldoutOutdated(champion);
            (!known.contains(&Some(champion))).then_some(Objection { kind, message })
        };
        run.pipeline.holdouts_of(gate).filter_map(objection).collect()
    }

    /// Returns an objection that has arisen since the gate began to wait.
    fn unshown_objection(&self, key: &TaskKey, outcome: &GateOutcome) -> Option<Objection> {
        let run = self.run_of(key).ok()?;
        let stage = run.stage_of(key)?;
        let release = self.find_open_release(run, &promoted_alias(stage)?, Some(&stage.name));
        let sources = release.and_then(|release| release.sources.as_deref());

        let is_rejected = false;
        let mut current =
            self.gate_objections(key, outcome.verdict, is_rejected, sources).into_iter();
        current
            .find(|objection| outcome.objections.iter().all(|shown| shown.kind != objection.kind))
    }

    /// Applies `FailTask`: ends a gate or deploy task that has no attempts and that the leader
    /// could not execute.
    pub(crate) fn fail_task(
        &mut self,
        ctx: &mut ApplyContext,
        command: &FailTask,
    ) -> Result<CommandReply, CommandError> {
        let key = &command.task;
        let task = self.tasks.get(key).ok_or_else(|| CommandError::not_found("task", key))?;
        if task.state != TaskState::Active || !task.attempts.is_empty() || task.revision.is_some() {
            return Err(CommandError::precondition(format!(
                "{key} is not currently being executed by the leader"
            )));
        }

        let outcome = Outcome::Ended { cause: command.cause, reason: command.reason.clone() };
        self.transition_task(ctx, key, TaskState::from_outcome(&outcome), &command.reason);
        Ok(CommandReply::Done)
    }

    fn check_undecided(&self, key: &TaskKey) -> Result<(), CommandError> {
        let task = self.tasks.get(key).ok_or_else(|| CommandError::not_found("task", key))?;
        let is_gate = matches!(self.stage_kind_of(key), Some(StageKind::Gate(_)));
        if !is_gate || task.state != TaskState::Active || !self.needs_verdict(task) {
            return Err(CommandError::precondition(format!(
                "{key} is not a gate waiting for a verdict"
            )));
        }
        Ok(())
    }

    /// Returns whether the gate needs a verdict: it has none, or it awaits approval of a verdict
    /// that a new champion, a change in production, a new objection or the end of a pin has outdated.
    pub fn needs_verdict(&self, gate: &Task) -> bool {
        gate.gate.as_ref().is_none_or(|outcome| {
            outcome.decision == GateDecision::Waiting
                && (outcome.compared_with() != self.current_champion(&gate.key)
                    || self.has_production_changed(&gate.key, outcome.served.as_deref())
                    || self.unshown_objection(&gate.key, outcome).is_some()
                    || self.waits_for_removed_pin(outcome))
        })
    }

    /// A gate that an admin overrode directly keeps waiting, because a new verdict may reject its model.
    fn waits_for_removed_pin(&self, outcome: &GateOutcome) -> bool {
        let mut pins = outcome.objections.iter().filter_map(Objection::pin);
        (outcome.overridden.is_none() || outcome.precedent.is_some())
            && pins.any(|pin| !self.releases.pins.contains_key(&pin))
    }
}

impl GateOutcome {
    /// Returns whether the verdict of the gate `stage` needs no person.
    pub(in crate::apply::release) fn passes_by_checks(&self, stage: &Stage) -> bool {
        let StageKind::Gate(gate) = &stage.kind else { return false };
        let is_accepted = matches!(&self.precedent, Some(Precedent::Answer(answer)) if answer.kind != AnswerKind::Refusal);
        is_accepted || decision_by_checks(self.verdict, gate.inconclusive) == GateDecision::Passed
    }

    /// Returns whether the verdict itself needs a person, whatever the release policy asks.
    pub(in crate::apply) fn asks_about_verdict(&self, stage: &Stage) -> bool {
        self.overridden.is_none()
            && (!self.passes_by_checks(stage)
                || self.objections.iter().any(Objection::is_about_verdict))
    }

    /// Ends the gate without a wait. The summary keeps what it would have asked about the verdict.
    fn turn_down(&mut self, decision: GateDecision) {
        self.decision = decision;
        if let Some(question) = self.objections.drain(..).find(Objection::is_about_verdict) {
            self.summary = format!("{}\n{}", question.message, self.summary);
        }
    }
}

fn decision_by_checks(verdict: GateVerdict, inconclusive: Inconclusive) -> GateDecision {
    match (verdict, inconclusive) {
        (GateVerdict::Pass, _) | (GateVerdict::Inconclusive, Inconclusive::Allow) => {
            GateDecision::Passed
        }
        (GateVerdict::Inconclusive, Inconclusive::Ask) => GateDecision::Waiting,
        (GateVerdict::Fail | GateVerdict::CannotTest, _)
        | (GateVerdict::Inconclusive, Inconclusive::Block) => GateDecision::Rejected,
    }
}

fn describe_decision(decision: GateDecision) -> &'static str {
    match decision {
        GateDecision::Waiting => "waits for an approver",
        GateDecision::Passed
        | GateDecision::Rejected
        | GateDecision::Approved
        | GateDecision::Refused => decision.status().as_str(),
    }
}
