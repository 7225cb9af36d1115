//! Rule 3: older never replaces newer, in a deployment, an alias or a `register:` target.

use runyard_state::State;
use runyard_state::entity::TaskState;
use runyard_types::{Digest, ProjectName, RunName};

use super::champion::{ChampionCheck, pending};
use super::ledger::Ledger;
use super::observation::{Observation, champion_in};
use crate::releases::{REGISTERED_MODEL, name};
use crate::summary::ReleaseCounts;

pub(super) fn check(
    seen: &Observation<'_>,
    ledger: &Ledger,
    champion: &ChampionCheck,
    counts: &mut ReleaseCounts,
) -> Result<(), String> {
    if let Some(change) = seen.deployed()
        && let Some(run) = change.run()
        && let Some(holder) = change.old_deployment.and_then(|old| ledger.holder_of(old))
        && ledger.is_older(seen, run, holder) == Some(true)
    {
        if !ledger.was_asked_for(run, holder) {
            return Err(format!("{run} created {change} over the newer release of {holder}"));
        }
        counts.count("older release asked for");
    }

    if let Some((run, _)) = ledger.just_passed() {
        let mut claims = [champion.finals.clone(), pending(seen.before, ledger)].concat();
        claims.retain(|claim| claim.weights == champion_in(seen.before));
        if claims.iter().all(|claim| claim.yields_to(seen, ledger, run) == Some(false)) {
            if seen.has_champion_changed() && champion_in(seen.after) == ledger.runs[run].weights {
                return Err(format!("the gate of {run} took the alias from the newer {claims:?}"));
            }
            counts.count("older gate left the alias");
        }
    }

    check_latest(seen, ledger, counts)
}

/// Checks that a run does not replace the latest version if only newer runs have made that.
fn check_latest(
    seen: &Observation<'_>,
    ledger: &Ledger,
    counts: &mut ReleaseCounts,
) -> Result<(), String> {
    let mut trained = (seen.finished())
        .filter(|(_, stage, task)| *stage == "train" && task.state == TaskState::Succeeded);
    // With several in one command, the versions in between cannot be seen.
    let (Some((run, ..)), None) = (trained.next(), trained.next()) else { return Ok(()) };
    let Some((weights, maker)) = latest(seen.before) else { return Ok(()) };

    let mut makers = ledger.runs.iter().filter(|(_, other)| other.weights == Some(weights));
    if makers.all(|(other, _)| ledger.is_older(seen, run, other) == Some(true)) {
        if latest(seen.after) != Some((weights, maker)) {
            return Err(format!("{run} replaced the latest version, which the newer {maker} made"));
        }
        counts.count("older version not latest");
    }
    Ok(())
}

fn latest(state: &State) -> Option<(Digest, &RunName)> {
    let version =
        state.model(&ProjectName::default_project(), &name(REGISTERED_MODEL))?.latest()?;
    Some((version.root, version.task.as_ref()?.run()?))
}
