//! The calls on model versions.

use axum::extract::State;
use runyard_requests::new_version::NewVersion;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::Role;
use runyard_state::{AddModelVersion, Command, ModelNotes, UpdateModelVersion};
use serde_json::json;

use super::catalog::ModelCatalog;
use super::details::{self, VersionDetails};
use super::{authorize_if_pipeline_stage, source};
use crate::artifact_path::version_uri;
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::request::MlflowRequest;
use crate::response::{empty_reply, reply};

/// Registers the files at `source`. As with `runyard models add`, files that equal the latest version's return that version,
/// so a client's retry adds nothing.
pub(super) async fn create(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    authorize_if_pipeline_stage(&catalog.state, &caller, Role::Submitter)?;

    let name = fields.text("name")?;
    let uri = fields.text("source")?;
    let id = catalog.model(name)?.id;
    let tracking = ctx.tracking.project(&caller.project);
    let (root, source_run) = source::resolve(&tracking, &catalog, uri).await?;

    let new_details = VersionDetails {
        source: uri.to_owned(),
        run_id: fields
            .non_empty_text("run_id")?
            .map(str::to_owned)
            .or(source_run)
            .unwrap_or_default(),
        run_link: fields.non_empty_text("run_link")?.unwrap_or_default().to_owned(),
        is_archived: false,
    };
    let notes = ModelNotes {
        description: fields.non_empty_text("description")?.map(str::to_owned),
        tags: fields.tags("tags")?.into_iter().map(|(key, value)| (key, Some(value))).collect(),
    };

    let command = |content| {
        Command::AddModelVersion(Box::new(AddModelVersion {
            project: caller.project.clone(),
            model: id.clone(),
            content,
            source: uri.to_owned(),
            notes,
            alias: None,
            principal: caller.user_name().to_owned(),
            task: caller.as_pipeline_stage().map(|(attempt, _)| attempt.task.clone()),
        }))
    };
    let project = &caller.project;
    let root = &root.to_string();
    let new_version = NewVersion {
        project,
        root,
        in_place_location: None,
        check_only: false,
        idempotency_key: None,
    };
    let added = new_version.add(&ctx.replicated, &ctx.store, Box::new(command)).await?;
    let (number, _) = added.ok_or_else(|| MlflowError::internal("no version was added"))?;
    caller.audit.set_subject(format!("{id}@{number}"));

    let document = details::version_document(&id, number);
    details::update(&tracking, &document, |old| Ok(old.or(Some(new_details)))).await?;

    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    reply(json!({ "model_version": catalog.model(name)?.version(number)?.to_json() }))
}

pub(super) async fn get(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let model = catalog.model(fields.text("name")?)?;
    reply(json!({ "model_version": model.requested_version(fields)?.to_json() }))
}

pub(super) async fn download_uri(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let model = catalog.model(fields.text("name")?)?;
    let number = model.requested_version(fields)?.stored.number;
    reply(json!({ "artifact_uri": version_uri(&model.id, number) }))
}

/// Changes the notes of the version that the request names. Removing a tag that it lacks is no error.
async fn change_notes(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    request: &MlflowRequest,
    mut notes: ModelNotes,
) -> Result<(), MlflowError> {
    let fields = request.fields();
    let catalog = ModelCatalog::load(ctx, caller).await?;
    authorize_if_pipeline_stage(&catalog.state, caller, Role::Submitter)?;
    let model = catalog.model(fields.text("name")?)?;
    let stored = model.requested_version(fields)?.stored;
    caller.audit.set_subject(format!("{}@{}", model.id, stored.number));

    notes.tags.retain(|key, value| value.is_some() || stored.tags.contains_key(key));
    let command = Command::UpdateModelVersion(UpdateModelVersion {
        project: caller.project.clone(),
        model: model.id.clone(),
        version: stored.number,
        notes,
        principal: caller.user_name().to_owned(),
    });
    let idempotency_key = None;
    propose_idempotent(&ctx.replicated, idempotency_key, command).await?;
    Ok(())
}

pub(super) async fn update(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let description = request.fields().text_if_present("description")?.map(str::to_owned);
    change_notes(&ctx, &caller, &request, ModelNotes { description, ..Default::default() }).await?;
    get(State(ctx), caller, request).await
}

pub(super) async fn set_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let (key, value) = request.fields().key_value()?;
    let notes = ModelNotes { description: None, tags: [(key, Some(value))].into() };
    change_notes(&ctx, &caller, &request, notes).await?;
    empty_reply()
}

pub(super) async fn delete_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let key = request.fields().text("key")?.to_owned();
    let notes = ModelNotes { description: None, tags: [(key, None)].into() };
    change_notes(&ctx, &caller, &request, notes).await?;
    empty_reply()
}
