//! Adds models that no run produced, changes descriptions and tags, and removes versions.

use runyard_proto::v1::{
    self, AddModelRequest, AddModelResponse, RemoveModelRequest, RemoveModelResponse,
    UpdateModelRequest,
};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::{proposal_status, unexpected_reply};
use runyard_requests::names;
use runyard_requests::new_version::NewVersion;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::{
    AddModelVersion, Command, CommandReply, ModelNotes, RemoveModelVersion, UpdateModelVersion,
};
use runyard_types::{AliasName, ModelName, ProjectName};
use tonic::Status;

use super::view;
use crate::context::ServerContext;

fn version_response(
    ctx: &ServerContext,
    project: &ProjectName,
    name: &ModelName,
    number: u64,
) -> Result<v1::ModelVersion, Status> {
    let view = ctx.replicated.local_view();
    let model = names::find_model(&view.state, project, name)?;
    Ok(view::version(&view.state, model, names::select_version(model, &number.to_string())?))
}

pub(super) async fn add(
    ctx: &ServerContext,
    principal: Principal,
    request: AddModelRequest,
) -> Result<AddModelResponse, Status> {
    let AddModelRequest { project, name, root, source, description, tags, alias, check_only } =
        request;
    let project = names::parse_project(&project)?;
    let name = names::parse_model(&name)?;
    let alias = (!alias.is_empty()).then(|| AliasName::new(&alias)).transpose();
    let alias = alias.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let notes = ModelNotes {
        description: (!description.is_empty()).then_some(description),
        tags: tags.into_iter().map(|(key, value)| (key, Some(value))).collect(),
    };

    let new_version = NewVersion {
        project: &project,
        root: &root,
        in_place_location: None,
        check_only,
        idempotency_key: principal.idempotency_key,
    };
    let command = |content| {
        Command::AddModelVersion(Box::new(AddModelVersion {
            project: project.clone(),
            model: name.clone(),
            content,
            source,
            notes,
            alias,
            principal: principal.name.clone(),
            task: None,
        }))
    };
    let Some((number, existed)) =
        new_version.add(&ctx.replicated, &ctx.store, Box::new(command)).await?
    else {
        // With `check_only`, nothing is added.
        return Ok(AddModelResponse::default());
    };

    principal.audit_details.set_subject(format!("{name}@{number}"));
    Ok(AddModelResponse { version: Some(version_response(ctx, &project, &name, number)?), existed })
}

pub(super) async fn update(
    ctx: &ServerContext,
    principal: Principal,
    request: UpdateModelRequest,
) -> Result<v1::ModelVersion, Status> {
    let UpdateModelRequest { project, name, selector, description, tags, remove_tags } = request;
    let project = names::parse_project(&project)?;
    let name = names::parse_model(&name)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let version =
        names::select_version(names::find_model(&view.state, &project, &name)?, &selector)?.number;

    let removed = remove_tags.into_iter().map(|key| (key, None));
    let tags = removed.chain(tags.into_iter().map(|(key, value)| (key, Some(value)))).collect();
    let command = Command::UpdateModelVersion(UpdateModelVersion {
        project: project.clone(),
        model: name.clone(),
        version,
        notes: ModelNotes { description, tags },
        principal: principal.name,
    });
    propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await?;
    version_response(ctx, &project, &name, version)
}

pub(super) async fn remove(
    ctx: &ServerContext,
    principal: Principal,
    request: RemoveModelRequest,
) -> Result<RemoveModelResponse, Status> {
    let command = Command::RemoveModelVersion(RemoveModelVersion {
        project: names::parse_project(&request.project)?,
        model: names::parse_model(&request.name)?,
        version: request.version,
        principal: principal.name,
    });

    match propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await? {
        CommandReply::Version(removed) => Ok(RemoveModelResponse { removed }),
        reply => Err(unexpected_reply("remove the model version", &reply)),
    }
}
