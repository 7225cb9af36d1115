//! The searches for registered models and model versions.

use axum::extract::State;
use runyard_requests::grpc_status::task_failed;
use runyard_tracking::search::{
    FieldKind, FieldValue, PageRequest, SearchField, SearchQuery, SearchSchema,
};
use runyard_transport::task::blocking;
use serde_json::{Value, json};

use super::catalog::{ModelCatalog, RegisteredModel, RegisteredVersion};
use super::models::PROMPT_TAG;
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::request::MlflowRequest;
use crate::response::reply;

const ASCENDING: bool = true;
const DESCENDING: bool = false;

const MODEL_SCHEMA: SearchSchema = SearchSchema {
    text_attributes: &["name"],
    number_attributes: &["creation_timestamp", "last_updated_timestamp"],
    aliases: &[("timestamp", "last_updated_timestamp")],
    kinds: &[FieldKind::Tag],
};

const VERSION_SCHEMA: SearchSchema = SearchSchema {
    text_attributes: &["name", "run_id", "source_path"],
    number_attributes: &["version_number", "creation_timestamp", "last_updated_timestamp"],
    aliases: &[],
    kinds: &[FieldKind::Tag],
};

/// Clients exclude prompts with `is_prompt != 'true'`, which a model without the tag must satisfy.
const NOT_A_PROMPT: FieldValue<'static> = FieldValue::Text("false");

fn model_field<'a>(model: &'a RegisteredModel<'_>, field: &SearchField) -> FieldValue<'a> {
    match (field.kind, field.key.as_str()) {
        (FieldKind::Tag, PROMPT_TAG) => NOT_A_PROMPT,
        (FieldKind::Tag, key) => FieldValue::text(model.details.tags.get(key)),
        (_, "name") => FieldValue::Text(&model.details.name),
        (_, "creation_timestamp") => FieldValue::Number(model.details.created_ms as f64),
        _ => FieldValue::Number(model.details.updated_ms as f64),
    }
}

/// Reads a field from the version in the replicated state (`stored`) or from its MLflow `details`.
fn version_field<'a>(version: &'a RegisteredVersion<'_>, field: &SearchField) -> FieldValue<'a> {
    match (field.kind, field.key.as_str()) {
        (FieldKind::Tag, PROMPT_TAG) => NOT_A_PROMPT,
        (FieldKind::Tag, key) => FieldValue::text(version.stored.tags.get(key)),
        (_, "name") => FieldValue::Text(&version.model.details.name),
        (_, "run_id") => FieldValue::Text(&version.details.run_id),
        (_, "source_path") => FieldValue::Text(&version.details.source),
        (_, "version_number") => FieldValue::Number(version.stored.number as f64),
        _ => FieldValue::Number(version.stored.created_at.0 as f64),
    }
}

/// Parses the request, and runs `search` on a blocking thread.
async fn run(
    catalog: ModelCatalog,
    request: &MlflowRequest,
    schema: &SearchSchema,
    search: fn(&ModelCatalog, SearchQuery, &PageRequest) -> Result<Value, MlflowError>,
) -> MlflowResult {
    let fields = request.fields();
    let order: Vec<String> = fields.texts("order_by")?.into_iter().map(str::to_owned).collect();
    let query = SearchQuery::parse(fields.non_empty_text("filter")?.unwrap_or(""), &order, schema)?;
    let token = fields.non_empty_text("page_token")?.unwrap_or_default().to_owned();
    let page = PageRequest { max_results: fields.integer("max_results")?, token };

    let result = blocking(move || search(&catalog, query, &page)).await;
    reply(result.map_err(task_failed("search the model registry"))??)
}

pub(super) async fn models(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    run(catalog, &request, &MODEL_SCHEMA, |catalog, query, page| {
        let mut models = catalog.models();
        models.retain(|model| query.matches(|field| model_field(model, field)));
        let page = page.select(query.then_by("name", ASCENDING).sort(&models, model_field))?;
        let items = Vec::from_iter(page.items.into_iter().map(RegisteredModel::to_json));
        Ok(json!({ "registered_models": items, "next_page_token": page.next_token }))
    })
    .await
}

pub(super) async fn versions(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    run(catalog, &request, &VERSION_SCHEMA, |catalog, mut query, page| {
        if query.order.is_empty() {
            query = query.then_by("last_updated_timestamp", DESCENDING);
        }

        let models = catalog.models();
        let versions = models.iter().flat_map(RegisteredModel::versions);
        let matching = Vec::from_iter(
            versions.filter(|version| query.matches(|field| version_field(version, field))),
        );
        let page = page.select(query.then_by("name", ASCENDING).sort(&matching, version_field))?;
        let items = Vec::from_iter(page.items.into_iter().map(RegisteredVersion::to_json));
        Ok(json!({ "model_versions": items, "next_page_token": page.next_token }))
    })
    .await
}
