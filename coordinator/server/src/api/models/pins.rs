//! The RPCs that set and remove pins, and the view of a pin.

use runyard_pipeline::{ModelAt, ModelRef};
use runyard_proto::v1;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{Deployment, Model, PinTarget, ReleasePin};
use runyard_state::{Command, CommandReply, ReleaseSubject, RollBackAlias, SetPin, State};
use runyard_types::{AliasName, ProjectName};
use tonic::Status;

use crate::context::ServerContext;

pub(super) async fn pin(
    ctx: &ServerContext,
    principal: Principal,
    request: v1::PinRequest,
) -> Result<v1::Pins, Status> {
    let project = names::parse_project(&request.project)?;
    let before = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let target = find_target(&before.state, &project, &request.name)?;
    let command = SetPin {
        project: project.clone(),
        target: target.clone(),
        is_pinned: true,
        principal: principal.name,
        reason: request.reason,
    };
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::SetPin(command))
        .await?;

    let state = &ctx.replicated.local_view().state;
    let mut notes = vec![describe_pinned(&target)];
    for deployment in state.deployments.values().filter(|it| it.project == project) {
        if state.pins_on_deployment(deployment).any(|pin| pin.target == target)
            && let Some(rolling) = deployment.rolling_revision()
        {
            let effect = match rolling.progress.paused_by {
                Some(_) => "is paused with the traffic that it has",
                None => "goes on",
            };
            notes.push(format!(
                "the rollout of {} revision {} {effect}",
                deployment.name, rolling.number
            ));
        }
    }
    Ok(list(state, &project, notes))
}

pub(super) async fn unpin(
    ctx: &ServerContext,
    principal: Principal,
    request: v1::UnpinRequest,
) -> Result<v1::Pins, Status> {
    let project = names::parse_project(&request.project)?;
    let before = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let before = &before.state;
    // A pin outlives the removal of its deployment or alias.
    let named = before
        .pins_in(&project)
        .find(|pin| pin.target != PinTarget::Triggers && pin.target.to_string() == request.name);
    let target = match named {
        _ if request.restore => PinTarget::Triggers,
        Some(pin) => pin.target.clone(),
        None => find_target(before, &project, &request.name)?,
    };

    let (removed, kept): (Vec<_>, Vec<_>) =
        before.pins_in(&project).partition(|pin| pin.target == target);
    let verb = if request.dry_run { "would remove" } else { "removed" };
    let mut notes = Vec::from_iter(removed.iter().map(|pin| format!("{verb} the pin: {pin}")));
    let effects = before.describe_unpinning(&project, &target);
    match (removed.is_empty(), effects.is_empty()) {
        (true, _) => notes.push(format!("there is no pin on {target}")),
        (false, true) => {
            notes.push("no release is waiting; this pin will not hold the next one".to_owned())
        }
        (false, false) => notes.extend(effects),
    }
    notes.extend(kept.iter().map(|pin| format!("another pin stays: {pin}")));

    if !request.dry_run && !removed.is_empty() {
        let command = SetPin {
            project: project.clone(),
            target,
            is_pinned: false,
            principal: principal.name,
            reason: request.reason,
        };
        propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::SetPin(command))
            .await?;
    }
    Ok(list(&ctx.replicated.local_view().state, &project, notes))
}

pub(super) async fn roll_back_alias(
    ctx: &ServerContext,
    principal: Principal,
    request: v1::RollbackModelRequest,
) -> Result<v1::Pins, Status> {
    let project = names::parse_project(&request.project)?;
    let before = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let alias = find_alias(&before.state, &project, &request.name)?;
    let serving = before
        .state
        .deployments
        .values()
        .filter(|it| it.project == project && it.serves_alias(&alias));
    let serving = Vec::from_iter(serving.map(|it| it.name.as_str()));
    if let (Some(first), false) = (serving.first(), request.name.contains('@')) {
        return Err(Status::not_found(format!(
            "deployment `{}` not found, and {alias} is served by {}; run `runyard rollback {first}`, or \
             `runyard rollback {alias}` for the alias alone",
            alias.name,
            serving.join(" and ")
        )));
    }

    let command = RollBackAlias {
        project: project.clone(),
        alias: alias.clone(),
        to: (request.to_version > 0).then_some(request.to_version),
        principal: principal.name,
        reason: request.reason,
    };
    let reply = propose_idempotent(
        &ctx.replicated,
        principal.idempotency_key,
        Command::RollBackAlias(command),
    )
    .await?;

    let state = &ctx.replicated.local_view().state;
    let model = names::find_model(state, &project, &alias.name)?;
    let from_version = if let CommandReply::Version(from) = reply { from } else { 0 };
    let to_version = model.version_at(&alias.at).map_or(0, |version| version.number);
    let mut notes =
        vec![format!("rolled {alias} back from version {from_version} to {to_version}")];
    notes
        .extend(state.describe_remaining_deployments(&project, ReleaseSubject::Model(&alias.name)));
    notes.push(describe_pinned(&PinTarget::Alias(alias)));
    Ok(v1::Pins { from_version, to_version, ..list(state, &project, notes) })
}

pub(super) fn describe_pinned(target: &PinTarget) -> String {
    format!(
        "{target} is pinned: nothing goes live until an operator approves a release or runs `{}`",
        target.unpin_command()
    )
}

/// Returns the deployment `name` if there is one, and otherwise a model's alias.
fn find_target(state: &State, project: &ProjectName, name: &str) -> Result<PinTarget, Status> {
    match super::find_deployment(state, project.as_str(), name) {
        Ok(deployment) => Ok(PinTarget::Deployment(deployment.name.clone())),
        Err(_) => find_alias(state, project, name).map(PinTarget::Alias),
    }
}

/// Resolves `MODEL@ALIAS`, or a `MODEL` that has one alias, or one that a gate promotes to.
fn find_alias(state: &State, project: &ProjectName, text: &str) -> Result<ModelRef, Status> {
    let (name, wanted) =
        text.split_once('@').map_or((text, None), |(name, alias)| (name, Some(alias)));
    let model = state.model(project, &names::parse_model(name)?).ok_or_else(|| {
        Status::not_found(format!("deployment or model `{name}` not found; see `runyard deploy ls` and `runyard models ls`"))
    })?;
    let matching = model.aliases.iter().filter(|(alias, entity)| match wanted {
        Some(wanted) => alias.as_str() == wanted,
        None => entity.protected || model.aliases.len() == 1,
    });
    if let [(alias, _)] = Vec::from_iter(matching)[..] {
        return Ok(alias_of(model, alias));
    }

    let aliases = Vec::from_iter(model.aliases.keys().map(|alias| format!("{name}@{alias}")));
    Err(Status::not_found(if aliases.is_empty() {
        format!("model `{name}` has no alias; set one with `runyard models alias`")
    } else {
        format!("name one of the model's aliases: {}", aliases.join(", "))
    }))
}

fn alias_of(model: &Model, alias: &AliasName) -> ModelRef {
    ModelRef { name: model.name.clone(), at: ModelAt::Alias(alias.clone()) }
}

pub(super) fn list(state: &State, project: &ProjectName, notes: Vec<String>) -> v1::Pins {
    v1::Pins { items: state.pins_in(project).map(view).collect(), notes, ..Default::default() }
}

pub(super) fn of_deployment(state: &State, deployment: &Deployment) -> Vec<v1::ReleasePin> {
    let of_restore =
        state.pins_in(&deployment.project).filter(|pin| pin.target == PinTarget::Triggers);
    state.pins_on_deployment(deployment).chain(of_restore).map(view).collect()
}

pub(super) fn of_model(state: &State, model: &Model) -> Vec<v1::ReleasePin> {
    let applies = |pin: &&ReleasePin| {
        pin.target == PinTarget::Triggers
            || model.aliases.keys().any(|alias| state.is_pin_on_alias(pin, &alias_of(model, alias)))
    };
    state.pins_in(&model.project).filter(applies).map(view).collect()
}

fn view(pin: &ReleasePin) -> v1::ReleasePin {
    v1::ReleasePin {
        project: pin.project.to_string(),
        name: if pin.target == PinTarget::Triggers {
            String::new()
        } else {
            pin.target.to_string()
        },
        from_rollback: pin.is_from_rollback,
        created_ms: pin.at.0,
        message: pin.to_string(),
    }
}
