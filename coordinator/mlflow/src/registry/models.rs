//! The calls on registered models.
//!
//! A model's *details* are its MLflow name, description, tags and times, which the tracking store
//! keeps as a *document*.

use axum::extract::State;
use runyard_state::entity::{DraftChange, ModelNotes};
use runyard_support::wall_ms;
use runyard_tracking::TrackingError;
use runyard_types::escape_invisible;

use super::catalog::{ModelCatalog, model_id};
use super::details::{self, ModelDetails};
use super::drafts::apply_notes;
use super::query::{RegistryQuery, reply_after_change};
use super::stage_use::{begin_change, drafting_attempt, record_draft};
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::request::MlflowRequest;
use crate::response::empty_reply;

/// Limits the models that have no version yet. The state limits the others.
const MODELS_MAX: usize = 2_000;
/// The tag with which MLflow stores a prompt as a registered model.
pub(super) const PROMPT_TAG: &str = "mlflow.prompt.is_prompt";

pub(super) async fn create(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let name = fields.text("name")?;
    let tags = fields.tags("tags")?;
    if tags.get(PROMPT_TAG).is_some_and(|value| value == "true") {
        return Err(MlflowError::not_served("Runyard does not serve MLflow's prompt registry"));
    }

    let id = model_id(name)?;
    let exists_message =
        format!("Registered Model (name={}) already exists.", escape_invisible(name, 250));
    match catalog.by_id(id.clone()) {
        Some(model) if model.has_name(name) => {
            return Err(MlflowError::already_exists(exists_message));
        }
        Some(conflicting) => {
            return Err(MlflowError::invalid(format!(
                "the name would be `{id}` in Runyard, which the model '{}' has; use that \
                 spelling, or another name",
                escape_invisible(&conflicting.details.name, 250)
            )));
        }
        None if details::model_names(&catalog.tracking).count() >= MODELS_MAX => {
            return Err(MlflowError::exhausted(format!(
                "the project has {MODELS_MAX} registered models; delete those without versions"
            )));
        }
        None => {}
    }

    let description = fields.non_empty_text("description")?.unwrap_or_default().to_owned();
    let created = RegistryQuery::Model { name: name.to_owned() };
    if let Some(attempt) = drafting_attempt(&caller) {
        let tags = tags.into_iter().map(|(key, value)| (key, Some(value))).collect();
        let notes = ModelNotes { description: Some(description), tags };
        record_draft(&ctx, attempt, &id, DraftChange::Model { name: name.to_owned(), notes })
            .await?;
        return reply_after_change(&ctx, &caller, created).await;
    }

    begin_change(&ctx, &catalog.state, &caller, &id).await?;
    let now = wall_ms();
    let new_details =
        ModelDetails { name: name.to_owned(), description, tags, created_ms: now, updated_ms: now };
    let tracking = ctx.tracking.project(&caller.project);
    let document = details::model_document(&id);
    details::update(&tracking, &document, |old| match old {
        Some(_) => Err(TrackingError::AlreadyExists(exists_message)),
        None => Ok(Some(new_details)),
    })
    .await?;

    reply_after_change(&ctx, &caller, created).await
}

/// Changes the description or the tags of the model that the request names.
async fn change_notes(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    request: &MlflowRequest,
    notes: ModelNotes,
) -> Result<(), MlflowError> {
    let catalog = ModelCatalog::load(ctx, caller).await?;
    let model = catalog.model(request.fields().text("name")?)?;
    if let Some(attempt) = drafting_attempt(caller) {
        let change = DraftChange::Model { name: model.details.name.clone(), notes };
        return record_draft(ctx, attempt, &model.id, change).await;
    }

    begin_change(ctx, &catalog.state, caller, &model.id).await?;
    let document = details::model_document(&model.id);
    let current = model.details;
    let change = move |old: Option<ModelDetails>| {
        let mut details = ModelDetails { updated_ms: wall_ms(), ..old.unwrap_or(current) };
        apply_notes(&notes, &mut details.description, &mut details.tags);
        Ok(Some(details))
    };
    Ok(details::update(&ctx.tracking.project(&caller.project), &document, change).await?)
}

pub(super) async fn update(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let description = Some(fields.optional_string("description")?.unwrap_or_default());
    change_notes(&ctx, &caller, &request, ModelNotes { description, ..Default::default() }).await?;

    let name = fields.text("name")?.to_owned();
    reply_after_change(&ctx, &caller, RegistryQuery::Model { name }).await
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

/// Deletes a model that has no versions.
pub(super) async fn delete(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let model = catalog.model(request.fields().text("name")?)?;
    if model.versions().next().is_some() {
        return Err(MlflowError::invalid(format!(
            "the model '{}' still has versions; delete each of them first",
            model.id
        )));
    }

    let tracking = ctx.tracking.project(&caller.project);
    let document = details::model_document(&model.id);
    // Returning `None` deletes the document.
    details::update::<ModelDetails>(&tracking, &document, |_| Ok(None)).await?;
    empty_reply()
}

pub(super) async fn refuse_rename() -> MlflowResult {
    Err(MlflowError::invalid(
        "Runyard never renames a model, because gates, deployments and lineage refer to it; register \
         its versions under another name",
    ))
}
