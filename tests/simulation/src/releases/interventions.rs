//! Interferes with releases: rollbacks, alias moves, rollout control, scaling, restarts,
//! cancellation and removal.

use runyard_state::entity::{Deployment, PinTarget};
use runyard_state::{
    AddModelVersion, CancelRun, Command, ControlDeployment, DeploymentAction, RemoveDeployment,
    RollBackAlias, Rollback, RolloutAction, SetAlias, SetPin, State,
};
use runyard_types::{AliasName, ProjectName};

use super::approvers::control_rollout;
use super::developers::upload;
use super::{ADMIN, CHAMPION, MODEL, PRODUCTION, name};
use crate::random::SimRng;

/// Builds a random intervention, which the state may well refuse.
pub(crate) fn intervene(state: &State, now: u64, random: &mut SimRng) -> Option<Command> {
    let deployment = random.pick(&Vec::from_iter(state.deployments.values())).copied();
    match random.below(115) {
        0..30 => Some(roll_back(deployment?, random)),
        30..42 => move_alias(state, random).map(Command::SetAlias),
        42..62 => move_alias_from_stage(state, random),
        62..65 => Some(import_model(now, random)),
        65..90 => {
            use RolloutAction::{Pause, Promote, PromoteFully, Resume};
            let action = *random.pick(&[Pause, Pause, Promote, PromoteFully, Resume])?;
            Some(control_rollout(deployment?, action))
        }
        90..99 => {
            let unfinished =
                Vec::from_iter(state.runs.values().filter(|run| !run.state.is_final()));
            let run = random.pick(&unfinished)?;
            Some(Command::CancelRun(CancelRun {
                project: run.project.clone(),
                run: run.name.clone(),
                reason: String::new(),
                principal: ADMIN.to_owned(),
            }))
        }
        99..114 => Some(scale_or_restart(deployment?, random)),
        _ => Some(remove(deployment?)),
    }
}

/// Builds a pin, its removal, or a rollback of the champion alone.
pub(crate) fn use_pins(random: &mut SimRng) -> Option<Command> {
    let (project, principal, reason) =
        (ProjectName::default_project(), ADMIN.to_owned(), "complaints".to_owned());
    let alias = format!("{MODEL}@{CHAMPION}").parse().ok()?;
    let target = match random.below(6) {
        0..2 => {
            let to = random.chance(300).then(|| 1 + random.below(4));
            return Some(Command::RollBackAlias(RollBackAlias {
                project,
                alias,
                to,
                principal,
                reason,
            }));
        }
        2 => PinTarget::Alias(alias),
        3 => PinTarget::Deployment(name("staging")),
        _ => PinTarget::Deployment(name(PRODUCTION)),
    };
    Some(Command::SetPin(SetPin {
        project,
        target,
        is_pinned: random.chance(500),
        principal,
        reason,
    }))
}

fn scale_or_restart(deployment: &Deployment, random: &mut SimRng) -> Command {
    let action = if random.chance(500) {
        DeploymentAction::Scale(random.below(4) as u32)
    } else {
        DeploymentAction::Restart
    };
    Command::ControlDeployment(ControlDeployment {
        project: deployment.project.clone(),
        deployment: deployment.name.clone(),
        action,
        principal: ADMIN.to_owned(),
    })
}

/// Builds a rollback to the last release or to any recent revision, regardless of its state.
fn roll_back(deployment: &Deployment, random: &mut SimRng) -> Command {
    let recent = Vec::from_iter(deployment.revisions.iter().rev().take(6));
    let to = if random.chance(400) { random.pick(&recent) } else { None };
    Command::Rollback(Rollback {
        project: deployment.project.clone(),
        deployment: deployment.name.clone(),
        to: to.map(|revision| revision.number),
        principal: ADMIN.to_owned(),
        reason: if random.chance(300) { "complaints" } else { "" }.to_owned(),
    })
}

/// Builds a person's move or removal of the champion, with a valid, blank or missing override reason.
pub(crate) fn move_alias(state: &State, random: &mut SimRng) -> Option<SetAlias> {
    let model = state.model(&ProjectName::default_project(), &name(MODEL))?;
    let alias: AliasName = name(CHAMPION);
    let revision = model.aliases.get(&alias).map_or(0, |alias| alias.revision);
    let reason = *random.pick(&[None, Some(" "), Some("it is urgent"), Some("it is better")])?;
    Some(SetAlias {
        project: model.project.clone(),
        model: model.name.clone(),
        alias,
        version: random.chance(900).then(|| 1 + random.below(model.versions.len() as u64)),
        principal: ADMIN.to_owned(),
        override_reason: reason.map(str::to_owned),
        expected_revision: random.chance(500).then_some(revision),
        task: None,
    })
}

/// Builds the MLflow call of a running stage, for the champion or for an alias without a gate.
fn move_alias_from_stage(state: &State, random: &mut SimRng) -> Option<Command> {
    let running = state.tasks.values().filter(|task| {
        task.key.run().is_some() && !task.attempts.is_empty() && !task.state.is_final()
    });
    let running = Vec::from_iter(running);
    Some(Command::SetAlias(SetAlias {
        task: Some(random.pick(&running)?.key.clone()),
        alias: name(if random.chance(800) { CHAMPION } else { "candidate" }),
        override_reason: None,
        expected_revision: None,
        ..move_alias(state, random)?
    }))
}

fn import_model(now: u64, random: &mut SimRng) -> Command {
    Command::AddModelVersion(Box::new(AddModelVersion {
        project: ProjectName::default_project(),
        model: name(MODEL),
        content: upload(now),
        source: "weights/".to_owned(),
        notes: Default::default(),
        alias: random.chance(400).then(|| name(CHAMPION)),
        principal: ADMIN.to_owned(),
        task: None,
    }))
}

pub(crate) fn remove(deployment: &Deployment) -> Command {
    Command::RemoveDeployment(RemoveDeployment {
        project: deployment.project.clone(),
        deployment: deployment.name.clone(),
        principal: ADMIN.to_owned(),
    })
}
