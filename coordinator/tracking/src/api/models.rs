//! Creates and changes logged models.
//!
//! A *logged model* is MLflow's record of a model in an experiment, not a registered version.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ProjectTracking;
use super::logging::add_params;
use crate::commit::CommitDraft;
use crate::entity::{LoggedModel, LoggedModelStatus, now_ms};
use crate::error::{TrackingError, escape_for_message};
use crate::limits;

/// The arguments of [`ProjectTracking::create_model`].
#[derive(Debug, Clone, Default)]
pub struct NewLoggedModel {
    pub experiment_id: String,
    /// A generated name if empty.
    pub name: String,
    pub model_type: Option<String>,
    pub source_run_id: Option<String>,
    pub params: Vec<(String, String)>,
    pub tags: Vec<(String, String)>,
}

impl ProjectTracking {
    /// Creates a logged model with the status `Pending`.
    pub async fn create_model(
        &self,
        new_model: NewLoggedModel,
    ) -> Result<Arc<LoggedModel>, TrackingError> {
        let NewLoggedModel { experiment_id, name, model_type, source_run_id, params, tags } =
            new_model;
        limits::check_model_name(&name)?;
        limits::check_optional_length("model type", &model_type, limits::NAME_CHARS_MAX)?;
        source_run_id.iter().try_for_each(|id| limits::check_id("run ID", id))?;
        params.iter().chain(&tags).try_for_each(limits::check_model_entry)?;

        let id = format!("m-{:032x}", rand::random::<u128>());
        // The stage that creates the model, or `None` for a user.
        let origin = self.origin.clone();
        self.commit_within_quota(move |draft| {
            let experiment = draft.data.active_experiment(&experiment_id)?;
            let at_ms = now_ms();
            let model = LoggedModel {
                experiment_id: experiment.id.clone(),
                artifact_uri: experiment.artifact_uri(&format!("models/{id}")),
                name: if name.is_empty() { format!("model-{}", &id[2..10]) } else { name },
                id,
                model_type,
                source_run_id,
                origin,
                status: LoggedModelStatus::Pending,
                created_ms: at_ms,
                updated_ms: at_ms,
                deleted_ms: None,
                params: BTreeMap::from_iter(params),
                tags: BTreeMap::from_iter(tags),
                metrics: Vec::new(),
            };

            limits::check_model(&model)?;
            Ok(draft.data.put_model(model))
        })
        .await
    }

    pub async fn finalize_model(
        &self,
        id: &str,
        status: LoggedModelStatus,
    ) -> Result<Arc<LoggedModel>, TrackingError> {
        let id = id.to_owned();
        self.commit_without_quota(move |draft| {
            let model = LoggedModel::clone(draft.data.active_model(&id)?);
            Ok(draft.data.put_model(LoggedModel { status, updated_ms: now_ms(), ..model }))
        })
        .await
    }

    /// Adds parameters. A parameter cannot change.
    pub async fn log_model_params(
        &self,
        id: &str,
        params: Vec<(String, String)>,
    ) -> Result<(), TrackingError> {
        params.iter().try_for_each(limits::check_model_entry)?;
        let id = id.to_owned();
        self.commit_within_quota(move |draft| {
            let owner = format!("model ID='{id}'");
            extend_model(draft, &id, |model| add_params(&mut model.params, params, &owner))
                .map(drop)
        })
        .await
    }

    pub async fn set_model_tags(
        &self,
        id: &str,
        tags: Vec<(String, String)>,
    ) -> Result<Arc<LoggedModel>, TrackingError> {
        tags.iter().try_for_each(limits::check_model_entry)?;
        let id = id.to_owned();
        self.commit_within_quota(move |draft| {
            extend_model(draft, &id, |model| {
                model.tags.extend(tags);
                Ok(())
            })
        })
        .await
    }

    pub async fn delete_model_tag(&self, id: &str, key: &str) -> Result<(), TrackingError> {
        let (id, key) = (id.to_owned(), key.to_owned());
        self.commit_without_quota(move |draft| {
            let mut model = LoggedModel::clone(draft.data.active_model(&id)?);
            model.tags.remove(&key).ok_or_else(|| {
                let message = format!(
                    "No tag with key '{}' found for model with ID '{id}'.",
                    escape_for_message(&key)
                );
                TrackingError::NotFound(message)
            })?;
            draft.data.put_model(model);
            Ok(())
        })
        .await
    }

    /// Marks a logged model as deleted. [`Self::purge`] frees its data later.
    pub async fn delete_model(&self, id: &str) -> Result<(), TrackingError> {
        let id = id.to_owned();
        self.commit_without_quota(move |draft| {
            let model = LoggedModel::clone(draft.data.model(&id)?);
            let updated_ms = now_ms();
            let deleted_ms = model.deleted_ms.or(Some(updated_ms));
            draft.data.put_model(LoggedModel { deleted_ms, updated_ms, ..model });
            Ok(())
        })
        .await
    }
}

fn extend_model(
    draft: &mut CommitDraft,
    id: &str,
    change: impl FnOnce(&mut LoggedModel) -> Result<(), TrackingError>,
) -> Result<Arc<LoggedModel>, TrackingError> {
    let mut model = LoggedModel::clone(draft.data.active_model(id)?);
    change(&mut model)?;
    limits::check_model(&model)?;
    Ok(draft.data.put_model(model))
}
