//! Checks the life cycle of revisions: each has a cause, gains traffic only through its rollout or
//! because it has served, and keeps its files through collection.

use std::collections::BTreeSet;

use runyard_state::entity::{Deployment, Revision, RevisionState};
use runyard_state::{Command, RevisionStep, RevisionUpdate, Rollback, RolloutAction, State};

use super::ledger::Ledger;
use super::observation::{Observation, RevisionChange};
use crate::summary::ReleaseCounts;

pub(super) fn check(
    seen: &Observation<'_>,
    ledger: &Ledger,
    counts: &mut ReleaseCounts,
) -> Result<(), String> {
    for (key, old) in &seen.before.deployments {
        if seen
            .after
            .deployments
            .get(key)
            .is_none_or(|new| new.highest_rolled_back < old.highest_rolled_back)
        {
            return Err(format!(
                "the latch of {} went back from {}",
                old.name, old.highest_rolled_back
            ));
        }
    }
    for change in &seen.revisions {
        check_change(seen, ledger, *change, counts)?;
    }

    match seen.command {
        Command::Rollback(rollback) => {
            counts.count("rolled back by a person");
            check_named_target(seen, ledger, rollback)?;
        }
        Command::UpdateRevision(_) if seen.revisions.iter().any(|it| seen.is_rolled_back(*it)) => {
            counts.count("rolled back by an alarm");
        }
        Command::ExpireData(_) | Command::DeleteRun(_) | Command::CondemnPacks(_) => {
            check_roots(seen.after)?;
        }
        _ => {}
    }
    Ok(())
}

fn check_change(
    seen: &Observation<'_>,
    ledger: &Ledger,
    change: RevisionChange<'_>,
    counts: &mut ReleaseCounts,
) -> Result<(), String> {
    let RevisionChange { deployment, old, new, .. } = change;
    if old.is_some_and(|old| old.spec != new.spec) {
        return Err(format!("the spec of {change} has changed"));
    }
    if (new.state == RevisionState::Serving) != (deployment.serving == Some(new.number)) {
        return Err(format!("{change} is {:?}, and {:?} serves", new.state, deployment.serving));
    }
    if !change.has_new_state() {
        return Ok(());
    }

    let replaces_ended = seen.revisions.iter().any(|other| {
        let has_failed = other.has_new_state() && other.new.state == RevisionState::Failed;
        other.deployment.name == deployment.name && (has_failed || seen.is_rolled_back(*other))
    });
    let is_way_back = replaces_ended && has_served(ledger, deployment, new);
    let is_requested = seen.deployed().is_some_and(|asked| std::ptr::eq(asked.new, new));
    let was = old.map(|old| old.state);
    let is_allowed = match (was, new.state) {
        (None, state) if is_requested => !state.has_served() && state != RevisionState::Canary,
        (None, _) => {
            counts.count("revision restarted");
            is_way_back
        }
        (Some(RevisionState::Warm), RevisionState::Serving) => is_way_back,
        (Some(was), RevisionState::Canary | RevisionState::Serving) => {
            was.is_rolling()
                && new.number > deployment.highest_rolled_back
                && advances(seen.command, change)
        }
        (Some(_), _) => true,
    };
    is_allowed.then_some(()).ok_or_else(|| {
        format!("{change} went from {was:?} to {:?} by {:?}", new.state, seen.command)
    })
}

/// Returns whether the revision, or one that differs only in its rollout, has had all traffic.
fn has_served(ledger: &Ledger, deployment: &Deployment, revision: &Revision) -> bool {
    let spec = revision.spec.for_restart();
    (deployment.revisions.iter()).any(|other| {
        ledger.revision(deployment, other).has_served && other.spec.for_restart() == spec
    })
}

/// Returns whether the command asks for the next step of this revision's rollout.
fn advances(command: &Command, change: RevisionChange<'_>) -> bool {
    let key = (&change.deployment.name, change.new.number);
    match command {
        Command::AdvanceRevision(step) => {
            (&step.deployment, step.revision) == key
                && matches!(step.to, RevisionStep::Canary | RevisionStep::Serving)
        }
        Command::UpdateRevision(step) => {
            (&step.deployment, step.revision) == key
                && matches!(step.update, RevisionUpdate::FinishStep { .. })
        }
        Command::ControlRollout(control) => {
            control.deployment == change.deployment.name
                && matches!(control.action, RolloutAction::Promote | RolloutAction::PromoteFully)
        }
        _ => false,
    }
}

/// Checks that a rollback to a named revision gets exactly that one, and only if it has served.
fn check_named_target(
    seen: &Observation<'_>,
    ledger: &Ledger,
    rollback: &Rollback,
) -> Result<(), String> {
    let deployment = seen.after.deployment(&rollback.project, &rollback.deployment);
    let Some((to, deployment)) = rollback.to.zip(deployment) else { return Ok(()) };
    let wanted = deployment.revision(to).filter(|wanted| has_served(ledger, deployment, wanted));
    let wanted =
        wanted.ok_or_else(|| format!("rolled back to revision {to}, which never served"))?;

    match deployment.rolling_revision().or_else(|| deployment.revision(deployment.serving?)) {
        Some(next) if next.spec.for_restart() == wanted.spec.for_restart() => Ok(()),
        next => Err(format!("a rollback to revision {to} led to {next:?}")),
    }
}

/// Checks that collection spares the model and the code of each revision that runs or may run again.
fn check_roots(state: &State) -> Result<(), String> {
    let mut roots = BTreeSet::new();
    state.for_each_blob_ref(|blob| _ = roots.insert(blob.digest));

    for deployment in state.deployments.values() {
        for Revision { number, spec, state, .. } in deployment.current_revisions() {
            let mut needed = spec.code_root.iter().chain([&spec.model_root]);
            if (state.is_rolling() || state.has_served()) && needed.any(|it| !roots.contains(it)) {
                return Err(format!("revision {number} of {} may be collected", deployment.name));
            }
        }
    }
    Ok(())
}
