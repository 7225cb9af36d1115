//! Rule 5: a fix is never stuck behind a waiting release, a rollback or its own lower score.

use runyard_state::entity::{GateDecision, GateVerdict, RevisionState, TaskState};
use runyard_state::{Command, EventKind, State};
use runyard_types::{ProjectName, RunName};

use super::champion::{ChampionCheck, Claimant};
use super::holds::HoldCheck;
use super::ledger::Ledger;
use super::observation::{Observation, is_under_way, production_in};
use crate::summary::ReleaseCounts;

pub(super) fn check(
    seen: &Observation<'_>,
    ledger: &Ledger,
    champion: &ChampionCheck,
    holds: &HoldCheck,
    counts: &mut ReleaseCounts,
) -> Result<(), String> {
    check_superseded(seen, ledger)?;
    if seen.events.iter().any(|event| matches!(event, EventKind::RunSuperseded { .. })) {
        counts.count("superseded");
    }

    let Command::DecideGate(gate) = seen.command else { return Ok(()) };
    // A leader that had yet to see the upgrade sent no sources.
    let (Some(run), Some(_)) = (gate.task.run(), &gate.sources) else { return Ok(()) };
    if let Some((deployment, number)) = holds.needless_objection(seen, ledger, run) {
        return Err(format!("{run} waits for revision {number} of {deployment}, which it fixes"));
    }

    if gate.verdict == GateVerdict::Fail
        && let Some(earlier) = restored_release(seen, ledger, champion, holds, run)
    {
        if seen.after.tasks[&gate.task].state == TaskState::Failed {
            return Err(format!("{run} restores the release of {earlier}, and was rejected"));
        }
        counts.count("revert asked for approval");
    }
    Ok(())
}

/// Checks that no run waits for a person while a newer one queues behind it or has passed its gate.
fn check_superseded(seen: &Observation<'_>, ledger: &Ledger) -> Result<(), String> {
    let releasing = Vec::from_iter(ledger.runs.iter().filter(|(name, run)| {
        run.has_gate && run.deploys && !run.never_releases && is_under_way(seen.after, name)
    }));
    for (name, run) in releasing.iter().filter(|(name, _)| waits_for_person(seen.after, name)) {
        for (newer_name, newer) in &releasing {
            let is_queued = run.is_triggered && newer.is_triggered;
            let has_overtaken =
                newer.passed_at == Some(ledger.now) && !ledger.is_deliberate(name, newer_name);
            if (is_queued || has_overtaken) && ledger.is_older(seen, name, newer_name) == Some(true)
            {
                return Err(format!(
                    "{name} waits for a person, in the way of the newer {newer_name}"
                ));
            }
        }
    }
    Ok(())
}

/// The workload's stages form a chain, so a run with one such stage has nothing else to do.
fn waits_for_person(state: &State, run: &RunName) -> bool {
    let Some(run) = state.run(&ProjectName::default_project(), run) else { return false };
    state.tasks_of(run).filter(|task| !task.state.is_final()).any(|task| {
        let request = task.stage.as_ref().and_then(|stage| run.approvals.get(stage));
        let mut rollouts =
            state.deployments.values().filter_map(|deployment| deployment.rolling_revision());
        let rollout = rollouts.find(|revision| revision.task.as_ref() == Some(&task.key));

        request.is_some_and(|request| request.decision.is_none())
            || task.gate.as_ref().is_some_and(|gate| gate.decision == GateDecision::Waiting)
            || rollout.is_some_and(|revision| {
                let progress = &revision.progress;
                progress.awaits_approval
                    || progress.paused_by.is_some()
                    || progress.missing_evidence.is_some()
            })
    })
}

/// Returns the run of a formerly live release, to whose model `run` goes back from the champion.
fn restored_release<'a>(
    seen: &Observation<'a>,
    ledger: &Ledger,
    champion: &ChampionCheck,
    holds: &HoldCheck,
    run: &RunName,
) -> Option<&'a RunName> {
    let run = ledger.runs.get(run).filter(|run| !run.predates_rules)?;
    let recipe = ledger.recipe(run.weights?);
    let [current] = champion.finals.as_slice() else { return None };
    let Claimant::Run(holder) = &current.by else { return None };
    if !seen.repository.is_ancestor(ledger.runs[holder].commit?, run.commit?)
        || ledger.recipe(current.weights?) == recipe
        || holds.doubted.contains(&recipe)
    {
        return None;
    }

    let production = production_in(seen.before)?;
    (production.current_revisions().iter())
        .filter(|revision| matches!(revision.state, RevisionState::Warm | RevisionState::Retired))
        .filter(|revision| ledger.recipe(revision.spec.model_root) == recipe)
        .filter_map(|revision| revision.task.as_ref()?.run())
        .find(|earlier| ledger.runs[*earlier].has_gate && !ledger.runs[*earlier].predates_rules)
}
