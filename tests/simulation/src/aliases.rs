//! Simulates manual moves of the alias that gates promote to, and checks that a protected alias
//! moves only as docs/design/testing.md allows.

use runyard_state::entity::{Alias, GateVerdict, Model};
use runyard_state::{Command, DecideGate, SetAlias, State};
use runyard_types::{Digest, TaskKey};

use crate::deployments::{ServingEligibility, deployment, goes_back};
use crate::random::SimRng;

/// The user who moves the alias manually.
pub(crate) const PERSON: &str = "ops";

/// The model that the alias points to, and whether the alias is protected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ChampionAlias {
    root: Digest,
    is_protected: bool,
}

/// Returns the only model of the simulated pipelines and its only alias.
fn alias(state: &State) -> Option<(&Model, &Alias)> {
    let model = state.models.values().next()?;
    Some((model, model.aliases.values().next()?))
}

fn champion(state: &State) -> Option<ChampionAlias> {
    let (model, alias) = alias(state)?;
    Some(ChampionAlias { root: model.version(alias.version)?.root, is_protected: alias.protected })
}

/// Returns the alias's target if it was last set manually.
pub(crate) fn put_by_hand(state: &State) -> Option<Digest> {
    let is_by_hand = alias(state)?.1.moves.last()?.by.starts_with(PERSON);
    champion(state).filter(|_| is_by_hand).map(|champion| champion.root)
}

/// Builds a command that moves or removes the alias, with a valid, blank or missing override
/// reason.
pub(crate) fn by_hand(state: &State, random: &mut SimRng) -> Option<Command> {
    let (model, alias) = alias(state)?;
    let reason = random.pick(&[None, Some(" "), Some("it is urgent")]).copied()?;
    Some(Command::SetAlias(SetAlias {
        project: model.project.clone(),
        model: model.name.clone(),
        alias: model.aliases.keys().next()?.clone(),
        version: random.chance(900).then(|| 1 + random.below(model.versions.len() as u64)),
        principal: PERSON.to_owned(),
        override_reason: reason.map(str::to_owned),
        expected_revision: random.chance(500).then_some(alias.revision),
    }))
}

/// Returns whether the command is a gate decision or manual update, which may move the alias.
pub(crate) fn may_move(command: &Command) -> bool {
    matches!(command, Command::DecideGate(_) | Command::SetAlias(_))
}

/// Checks that, across one log entry, the alias moved exactly as the accepted commands (`taken`)
/// allow.
pub(crate) fn check_moves(
    before: &State,
    taken: &[Command],
    after: &State,
    rights: &ServingEligibility,
) -> Result<(), String> {
    let mut due = champion(before);
    for command in taken {
        match command {
            // A model that was rolled back waits for an approver instead.
            Command::DecideGate(gate) if is_rolled_back(gate, before) => {}
            Command::DecideGate(gate) if gate.verdict == GateVerdict::Pass => {
                due = Some(promoted(gate, due, after)?);
            }
            Command::SetAlias(set) => due = overridden(set, due, after)?,
            command if goes_back(command) && deployment(before) != deployment(after) => {
                due = gone_back(due, after, rights)
            }
            _ => {}
        }
    }
    match champion(after) {
        is if is == due => Ok(()),
        is => Err(format!(
            "the alias names {is:?}, and gates, overrides and rollbacks have it at {due:?}"
        )),
    }
}

fn is_rolled_back(gate: &DecideGate, state: &State) -> bool {
    let root = trained(&gate.task, state);
    root.is_some_and(|root| state.open_rollbacks(&gate.task.project, root).next().is_some())
}

/// Checks that a passing verdict was made against the current champion, and returns the new
/// champion: the model trained by the gate's own run.
fn promoted(
    gate: &DecideGate,
    was: Option<ChampionAlias>,
    state: &State,
) -> Result<ChampionAlias, String> {
    let key = &gate.task;
    if gate.champion != was.map(|was| was.root) {
        return Err(format!("{key} passed against {:?}, and {was:?} stands", gate.champion));
    }
    let root =
        trained(key, state).ok_or_else(|| format!("{key} passed, and its run has no model"))?;
    Ok(ChampionAlias { root, is_protected: true })
}

/// Returns the model trained by the gate's run.
pub(crate) fn trained(gate: &TaskKey, state: &State) -> Option<Digest> {
    let run = state.run(&gate.project, gate.run()?)?;
    state.tasks_of(run).find_map(|task| task.result.outputs.get("model")).map(|model| model.root)
}

/// Returns the expected alias after a rollback: either unchanged, or moved to a model that has
/// served before.
fn gone_back(
    was: Option<ChampionAlias>,
    state: &State,
    rights: &ServingEligibility,
) -> Option<ChampionAlias> {
    let served = champion(state).map(|is| is.root).filter(|root| rights.knows_served(*root));
    was.map(|was| ChampionAlias { root: served.unwrap_or(was.root), ..was })
}

fn overridden(
    set: &SetAlias,
    was: Option<ChampionAlias>,
    state: &State,
) -> Result<Option<ChampionAlias>, String> {
    let is_protected = was.is_some_and(|was| was.is_protected);
    if is_protected && set.override_reason.as_ref().is_none_or(|reason| reason.trim().is_empty()) {
        return Err(format!(
            "{}@{} is protected, and moved without a reason",
            set.model, set.alias
        ));
    }
    let model = state.model(&set.project, &set.model);
    let version = set.version.and_then(|number| model?.version(number));
    Ok(version.map(|version| ChampionAlias { root: version.root, is_protected }))
}
