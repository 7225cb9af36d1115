//! The searches for registered models and model versions.

use runyard_tracking::search::{
    FieldKind, FieldValue, PageRequest, SearchField, SearchQuery, SearchSchema,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::catalog::{ModelCatalog, RegisteredModel, RegisteredVersion};
use super::models::PROMPT_TAG;
use crate::error::MlflowError;
use crate::request::RequestFields;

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
        (_, "creation_timestamp") => FieldValue::Number(version.stored.created_at.0 as f64),
        _ => FieldValue::Number(version.updated_ms() as f64),
    }
}

/// The fields of a search request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RegistrySearch {
    filter: String,
    order: Vec<String>,
    max_results: Option<i64>,
    page_token: String,
}

impl RegistrySearch {
    pub(super) fn parse(fields: RequestFields<'_>) -> Result<Self, MlflowError> {
        Ok(Self {
            filter: fields.optional_string("filter")?.unwrap_or_default(),
            order: fields.strings("order_by")?,
            max_results: fields.integer("max_results")?,
            page_token: fields.optional_string("page_token")?.unwrap_or_default(),
        })
    }

    fn page(&self) -> PageRequest {
        PageRequest { max_results: self.max_results, token: self.page_token.clone() }
    }

    pub(super) fn models(&self, catalog: &ModelCatalog) -> Result<Value, MlflowError> {
        let query = SearchQuery::parse(&self.filter, &self.order, &MODEL_SCHEMA)?;
        let mut models = catalog.models();
        models.retain(|model| query.matches(|field| model_field(model, field)));

        let page =
            self.page().select(query.then_by("name", ASCENDING).sort(&models, model_field))?;
        let items = Vec::from_iter(page.items.into_iter().map(RegisteredModel::to_json));
        Ok(json!({ "registered_models": items, "next_page_token": page.next_token }))
    }

    pub(super) fn versions(&self, catalog: &ModelCatalog) -> Result<Value, MlflowError> {
        let mut query = SearchQuery::parse(&self.filter, &self.order, &VERSION_SCHEMA)?;
        if query.order.is_empty() {
            query = query.then_by("last_updated_timestamp", DESCENDING);
        }

        let models = catalog.models();
        let versions = models.iter().flat_map(RegisteredModel::versions);
        let matching = Vec::from_iter(
            versions.filter(|version| query.matches(|field| version_field(version, field))),
        );

        let sorted = query.then_by("name", ASCENDING).sort(&matching, version_field);
        let page = self.page().select(sorted)?;
        let items = Vec::from_iter(page.items.into_iter().map(RegisteredVersion::to_json));
        Ok(json!({ "model_versions": items, "next_page_token": page.next_token }))
    }
}
