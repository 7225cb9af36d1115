//! Rule 1: only what passed goes live, and no path goes round an approval.

use runyard_pipeline::{ModelAt, StageKind};
use runyard_state::entity::{GateDecision, GateVerdict, Revision, RevisionState, Role, TaskState};
use runyard_state::{Command, EventKind, RolloutAction};
use runyard_types::{PipelineName, ProjectName, RunName};

use super::champion::ChampionCheck;
use super::ledger::Ledger;
use super::observation::{Observation, RevisionChange, champion_in};
use crate::admin_actions::has_role;
use crate::releases::pipelines::RIVAL;
use crate::releases::{DEVELOPER, PRODUCTION};
use crate::summary::ReleaseCounts;

#[derive(Debug, Clone, Default)]
pub(super) struct PassedCheck {
    /// Whether a gate has promoted to the alias since it was created.
    is_protected: bool,
    /// The pipeline of the first such gate, unless that was before the upgrade.
    owner: Option<PipelineName>,
    /// The last run whose stage with `approval:` has deployed to production since that was created.
    approved_deployer: Option<RunName>,
    /// Whether that approval binds the other causes.
    needs_approval: bool,
    /// Whether a person has allowed production to follow the last move of the alias.
    may_follow: bool,
}

impl PassedCheck {
    pub(super) fn check(
        &mut self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        champion: &ChampionCheck,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        self.check_gate(seen, ledger, counts)?;
        check_override(seen, counts)?;
        self.check_alias_request(seen, ledger, counts)?;
        check_rollout_approvals(seen, counts)?;

        if let Some((run, _, revision)) = seen.confirmed() {
            check_model(seen, ledger, champion, run, revision)?;
        }
        if let Some(change) = seen.deployed() {
            if let Some(run) = change.run() {
                check_model(seen, ledger, champion, run, change.new)?;
                self.check_stage(seen, ledger, run, change)?;
                counts.count("deployed by a stage");
            } else {
                self.check_follow(seen, champion, change, counts)?;
            }
        }

        self.record(seen);
        Ok(())
    }

    fn record(&mut self, seen: &Observation<'_>) {
        if champion_in(seen.after).is_none() {
            (self.is_protected, self.owner) = (false, None);
        }
        // A gate that passed before the alias was removed can still move it, when its run deploys.
        let gate_run = |event: &&EventKind| {
            let EventKind::AliasMoved { by, .. } = event else { return None };
            by.strip_prefix("gate ")?.split('/').next()?.parse::<RunName>().ok()
        };
        if !self.is_protected
            && seen.has_champion_changed()
            && let Some(run) = seen.events.iter().find_map(gate_run)
        {
            (self.is_protected, self.owner) = (true, seen.has_rules().then_some(run.pipeline));
        }

        // The upgrade cannot read an archived run's `approval:`. The next run that asks restores it.
        if let Some(deployer) = &self.approved_deployer {
            let is_current =
                |run: &RunName| run.pipeline == deployer.pipeline && run.number >= deployer.number;
            if seen.starts_rules() {
                self.needs_approval = seen
                    .after
                    .runs
                    .values()
                    .any(|run| is_current(&run.name) && run.policy.no_promote.is_none());
            }
            self.needs_approval |= seen.events.iter().any(|event| matches!(event, EventKind::StageApprovalRequested { run, reason, .. } if is_current(run) && reason.is_empty()));
        }

        match seen.command {
            Command::RemoveDeployment(removal) if removal.deployment.as_str() == PRODUCTION => {
                (self.needs_approval, self.approved_deployer) = (false, None);
            }
            Command::ControlRollout(control) if control.deployment.as_str() == PRODUCTION => {
                self.may_follow |= control.action == RolloutAction::Promote
                    && control.expected_revision_and_step.is_none();
            }
            _ => {}
        }
    }

    fn check_gate(
        &mut self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        let Some((run, record)) = ledger.just_passed() else { return Ok(()) };
        let is_foreign = self.owner.as_ref().is_some_and(|owner| *owner != run.pipeline);
        match seen.command {
            Command::ApproveGate(answer) if answer.approve => counts.count("gate approved"),
            Command::DecideGate(gate) if gate.verdict == GateVerdict::Pass => {
                if gate.champion_drop.is_some() {
                    return Err(format!(
                        "{run} passed unasked against a champion that scores worse"
                    ));
                }
                let evaluation = gate.evaluation.as_ref().map(|evaluation| evaluation.key);
                if gate.champion == record.weights && gate.champion_evaluation != evaluation {
                    counts.count("same weights, another evaluation");
                }

                let compares = run.pipeline.as_str() != RIVAL;
                if compares && gate.champion != champion_in(seen.before) {
                    return Err(format!("{run} passed against a former champion"));
                }
                if !compares && is_foreign && seen.has_champion_changed() {
                    return Err(format!(
                        "{run} took the alias without a comparison or an approval"
                    ));
                }
            }
            Command::OverrideGate(_) if is_foreign && seen.has_champion_changed() => {
                return Err(format!("{run} took another pipeline's alias without an approval"));
            }
            Command::OverrideGate(_) => counts.count("gate overridden"),
            _ => return Err(format!("the gate of {run} succeeded without a pass or an approval")),
        }

        if !self.is_protected {
            self.is_protected = true;
            self.owner = seen.has_rules().then(|| run.pipeline.clone());
        }
        Ok(())
    }

    fn check_alias_request(
        &mut self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        let Some(request) = seen.alias_request() else { return Ok(()) };
        let Some(run) = request.run else {
            if self.is_protected && !request.is_override {
                return Err("a person moved the protected alias without a reason".to_owned());
            }
            self.may_follow &= !seen.has_champion_changed();
            return Ok(());
        };

        if self.is_protected || ledger.runs.get(run).is_some_and(|run| run.has_gate) {
            if seen.has_champion_changed() {
                return Err(format!("a stage of {run} moved the alias of a gate"));
            }
            counts.count("stage's move not made");
        }
        Ok(())
    }

    fn check_stage(
        &mut self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        name: &RunName,
        change: RevisionChange<'_>,
    ) -> Result<(), String> {
        let run = &ledger.runs[name];
        if change.new.spec.code_root != run.commit.map(|at| seen.repository.commits[at].root) {
            return Err(format!("{change} does not have the code of {name}"));
        }

        // Before the upgrade, only the leader checks the role, on a state that may be outdated.
        let owner = seen.before.run(&change.deployment.project, name).map(|run| run.owner());
        if seen.has_rules()
            && owner == Some(DEVELOPER)
            && !has_role(seen.before, DEVELOPER, Role::Operator)
        {
            return Err(format!("{name} deployed for a user who is no operator"));
        }

        if change.deployment.name.as_str() == PRODUCTION {
            let has_approval = run.has_gate && seen.repository.habits.has_approval;
            if has_approval {
                (self.needs_approval, self.approved_deployer) = (true, Some(name.clone()));
            }
            if (has_approval || self.needs_approval && seen.has_rules())
                && !run.approved.contains("production")
            {
                return Err(format!("{name} created {change} without an approval"));
            }
        }
        Ok(())
    }

    fn check_follow(
        &self,
        seen: &Observation<'_>,
        champion: &ChampionCheck,
        change: RevisionChange<'_>,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        // Before the upgrade, the leader's proposal may arrive after the next move.
        let relevant = if seen.has_rules() { 1 } else { usize::MAX };
        let mut moves = champion.manual_moves.iter().rev().take(relevant);
        if !moves.any(|(_, weights)| *weights == Some(change.new.spec.model_root)) {
            return Err(format!("{change} follows a move that no person made"));
        }
        counts.count("alias followed");

        if seen.has_rules() && self.needs_approval && change.deployment.name.as_str() == PRODUCTION
        {
            if !self.may_follow {
                return Err(format!("{change} follows the alias without an approval"));
            }
            counts.count("alias followed after an approval");
        }
        Ok(())
    }
}

/// Checks that an override sets aside a current rejection, and resumes just the skipped stages. It is
/// no approval, so the other rules treat it like a pass.
fn check_override(seen: &Observation<'_>, counts: &mut ReleaseCounts) -> Result<(), String> {
    let Command::OverrideGate(command) = seen.command else { return Ok(()) };
    let key = &command.task;
    let outcomes = [seen.before, seen.after].map(|state| state.tasks[key].gate.as_ref());
    let [Some(old), Some(new)] = outcomes else {
        return Err(format!("{key} was overridden without a verdict"));
    };
    if old.decision != GateDecision::Rejected
        || (old.verdict, old.record) != (new.verdict, new.record)
    {
        return Err(format!("the override of {key} turned {old:?} into {new:?}"));
    }
    let compares = key.run().is_some_and(|run| run.pipeline.as_str() != RIVAL);
    if compares && old.champion != champion_in(seen.before) {
        return Err(format!("{key} was overridden against a former champion"));
    }

    for task in seen.after.tasks.values().filter(|task| task.key.run() == key.run()) {
        let had_succeeded = seen.before.tasks[&task.key].state == TaskState::Succeeded;
        if task.state == TaskState::Skipped || had_succeeded && task.state != TaskState::Succeeded {
            return Err(format!("{} is {} after the override", task.key, task.state.as_str()));
        }
    }
    if new.decision == GateDecision::Waiting {
        counts.count("overridden gate waited");
    }
    Ok(())
}

/// Checks that a deploy stage of the run `name` may serve the model of `revision`.
fn check_model(
    seen: &Observation<'_>,
    ledger: &Ledger,
    champion: &ChampionCheck,
    name: &RunName,
    revision: &Revision,
) -> Result<(), String> {
    let (run, spec) = (&ledger.runs[name], &revision.spec);
    let (is_right, expected) = if run.has_gate {
        (run.passed_at.is_some() && run.weights == Some(spec.model_root), "its gate passed")
    } else if let Some(number) = fixed_version(seen, name) {
        let model = seen.after.model(&ProjectName::default_project(), &spec.model);
        let version = model.and_then(|model| model.version(number));
        (version.is_some_and(|version| version.root == spec.model_root), "it names")
    } else {
        let is_final = champion.finals.iter().any(|claim| claim.weights == Some(spec.model_root));
        (is_final || !seen.has_rules(), "the last final move chose")
    };

    let version = spec.model_version;
    is_right
        .then_some(())
        .ok_or_else(|| format!("{name} serves version {version}, not the model that {expected}"))
}

fn fixed_version(seen: &Observation<'_>, run: &RunName) -> Option<u64> {
    let run = seen.after.run(&ProjectName::default_project(), run)?;
    let StageKind::Deploy(deploy) = &run.pipeline.stage("production")?.kind else { return None };
    let ModelAt::Version(number) = deploy.model.at else { return None };
    Some(number)
}

/// Checks that only a person completes a rollout whose last step has `approval:`.
fn check_rollout_approvals(
    seen: &Observation<'_>,
    counts: &mut ReleaseCounts,
) -> Result<(), String> {
    for change in &seen.revisions {
        if change.old.is_some_and(|old| old.step().is_some())
            && (change.new.state == RevisionState::Serving || change.new.is_past_last_step())
            && change.new.spec.options.steps.last().is_some_and(|step| step.approval.is_some())
        {
            if !matches!(seen.command, Command::ControlRollout(_)) {
                return Err(format!("{change} left its last step without an approval"));
            }
            counts.count("rollout step approved");
        }
    }
    Ok(())
}
