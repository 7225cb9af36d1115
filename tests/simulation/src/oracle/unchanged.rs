//! Rule 6: a deploy stage creates a revision if and only if it changes something.

use runyard_state::Command;
use runyard_state::entity::{RevisionSpec, WorkerPhase};

use super::ledger::Ledger;
use super::observation::{Observation, incumbent};
use super::sources;
use crate::releases::repository::SimRepository;
use crate::summary::ReleaseCounts;

pub(super) fn check(
    seen: &Observation<'_>,
    ledger: &Ledger,
    counts: &mut ReleaseCounts,
) -> Result<(), String> {
    let Command::Deploy(deploy) = seen.command else { return Ok(()) };
    if let Some((run, _, revision)) = seen.confirmed() {
        if !is_same(&revision.spec, &deploy.spec, seen.repository) {
            return Err(format!("{run} changes {}, and got no revision", deploy.deployment));
        }
        counts.count("no change");
        check_waiver(seen, counts)?;
    }

    if let Some(change) = seen.deployed()
        && let Some((run, old)) = change.run().zip(change.old_deployment)
        && let Some(serving) = incumbent(old)
        && deploy.sources.is_some()
        && !ledger.revision(old, serving).predates_rules
        && is_same(&serving.spec, &deploy.spec, seen.repository)
    {
        // Deploying again is the way to replace a revision whose replicas are all down.
        let replicas = seen.before.replicas(&old.project, &old.name, serving.number);
        let is_running = (replicas.flat_map(|replica| &replica.attempts))
            .filter(|attempt| attempt.outcome.is_none())
            .flat_map(|attempt| &attempt.workers)
            .any(|worker| worker.phase == WorkerPhase::Running);
        if is_running {
            return Err(format!("{run} created {change}, the same as revision {}", serving.number));
        }
    }
    Ok(())
}

/// Checks that a deploy stage that has passed its `approval:` unasked made no move of an alias final.
fn check_waiver(seen: &Observation<'_>, counts: &mut ReleaseCounts) -> Result<(), String> {
    let Command::Deploy(deploy) = seen.command else { return Ok(()) };
    let Some(key) = &deploy.task else { return Ok(()) };
    let run = key.run().and_then(|run| seen.after.run(&key.project, run));
    let is_unasked = run.is_some_and(|run| {
        let stage = run.stage_of(key);
        stage.is_some_and(|it| it.approval.is_some() && !run.approvals.contains_key(&it.name))
    });
    if !is_unasked {
        return Ok(());
    }

    let settled = [seen.before, seen.after].map(|state| {
        let model = state.model(&key.project, &deploy.spec.model)?;
        Some(model.aliases.get(deploy.spec.alias.as_ref()?)?.targets().settled?.version)
    });
    if settled[0] != settled[1] {
        return Err(format!("{key} moved its alias without its approval"));
    }
    counts.count("approval waived");
    Ok(())
}

fn is_same(old: &RevisionSpec, new: &RevisionSpec, repository: &SimRepository) -> bool {
    (old.model_root, &old.alias) == (new.model_root, &new.alias)
        && sources::of_server(old, repository) == sources::of_server(new, repository)
        && (repository.habits.lists_server_code || old.code_root == new.code_root)
}
