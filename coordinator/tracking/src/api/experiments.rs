//! Creates and changes experiments.

use std::sync::Arc;

use super::ProjectTracking;
use crate::entity::{Experiment, LoggedModel, TrackedRun, now_ms};
use crate::error::{TrackingError, escape_for_message};
use crate::limits;
use crate::snapshot::TrackingSnapshot;

impl ProjectTracking {
    /// Creates an experiment. Fails if another has that name, even a deleted one.
    pub async fn create_experiment(
        &self,
        name: &str,
        artifact_location: Option<String>,
        tags: Vec<(String, String)>,
    ) -> Result<Arc<Experiment>, TrackingError> {
        limits::check_experiment_name(name)?;
        tags.iter().try_for_each(|(key, value)| limits::check_experiment_tag(key, value))?;
        let location = artifact_location.filter(|location| !location.is_empty());
        limits::check_optional_length("artifact location", &location, limits::LOCATION_CHARS_MAX)?;

        let name = name.to_owned();
        self.commit_within_quota(move |draft| {
            check_name_is_free(&draft.data, &name)?;
            let mut experiment = Experiment::new(draft.data.next_experiment_id(), name, now_ms());
            experiment.artifact_location = location.unwrap_or(experiment.artifact_location);
            experiment.tags.extend(tags);
            limits::check_experiment(&experiment)?;
            Ok(draft.data.put_experiment(experiment))
        })
        .await
    }

    pub async fn rename_experiment(&self, id: &str, name: &str) -> Result<(), TrackingError> {
        limits::check_experiment_name(name)?;

        let (id, name) = (id.to_owned(), name.to_owned());
        self.commit_without_quota(move |draft| {
            let experiment = Experiment::clone(draft.data.active_experiment(&id)?);
            if experiment.name != name {
                check_name_is_free(&draft.data, &name)?;
            }
            draft.data.put_experiment(Experiment { name, updated_ms: now_ms(), ..experiment });
            Ok(())
        })
        .await
    }

    pub async fn set_experiment_tag(
        &self,
        id: &str,
        key: &str,
        value: &str,
    ) -> Result<(), TrackingError> {
        limits::check_experiment_tag(key, value)?;

        let (id, key, value) = (id.to_owned(), key.to_owned(), value.to_owned());
        self.commit_within_quota(move |draft| {
            let mut experiment = Experiment::clone(draft.data.active_experiment(&id)?);
            experiment.tags.insert(key, value);
            limits::check_experiment(&experiment)?;
            draft.data.put_experiment(experiment);
            Ok(())
        })
        .await
    }

    pub async fn delete_experiment_tag(&self, id: &str, key: &str) -> Result<(), TrackingError> {
        let (id, key) = (id.to_owned(), key.to_owned());
        self.commit_without_quota(move |draft| {
            let mut experiment = Experiment::clone(draft.data.active_experiment(&id)?);
            experiment.tags.remove(&key).ok_or_else(|| {
                let key = escape_for_message(&key);
                TrackingError::NotFound(format!(
                    "No tag with name: {key} in experiment with id {id}"
                ))
            })?;
            draft.data.put_experiment(experiment);
            Ok(())
        })
        .await
    }

    /// Marks an experiment as deleted, with its runs and logged models.
    pub async fn delete_experiment(&self, id: &str) -> Result<(), TrackingError> {
        if id == Experiment::DEFAULT_ID {
            let message = "the experiment Default cannot be deleted; delete its runs instead";
            return Err(TrackingError::Invalid(message.to_owned()));
        }

        let id = id.to_owned();
        let is_deleted = true;
        self.commit_without_quota(move |draft| set_deleted(&mut draft.data, &id, is_deleted)).await
    }

    /// Restores a deleted experiment, all its runs, and the logged models deleted with it.
    pub async fn restore_experiment(&self, id: &str) -> Result<(), TrackingError> {
        let id = id.to_owned();
        let is_deleted = false;
        self.commit_without_quota(move |draft| set_deleted(&mut draft.data, &id, is_deleted)).await
    }
}

fn check_name_is_free(data: &TrackingSnapshot, name: &str) -> Result<(), TrackingError> {
    let Some(experiment_with_name) = data.experiment_named(name) else { return Ok(()) };
    let remedy = if experiment_with_name.is_deleted() {
        " It is deleted; restore it, or choose another name."
    } else {
        ""
    };
    let name = escape_for_message(name);
    Err(TrackingError::AlreadyExists(format!("Experiment(name={name}) already exists.{remedy}")))
}

fn set_deleted(
    data: &mut TrackingSnapshot,
    id: &str,
    is_deleted: bool,
) -> Result<(), TrackingError> {
    let experiment = Experiment::clone(data.experiment(id)?);
    if experiment.is_deleted() == is_deleted {
        let stage = if is_deleted { "active" } else { "deleted" };
        return Err(TrackingError::NotFound(format!("No {stage} Experiment with id={id} exists")));
    }

    let old_data = data.clone();
    let updated_ms = now_ms();
    let deleted_ms = is_deleted.then_some(updated_ms);

    // MLflow restores all runs, but only the models that were deleted with the experiment.
    for run in
        old_data.runs().filter(|run| run.experiment_id == id && run.is_deleted() != is_deleted)
    {
        data.put_run(TrackedRun { deleted_ms, ..TrackedRun::clone(run) });
    }
    for model in old_data.models().filter(|model| model.experiment_id == id) {
        if model.deleted_ms == experiment.deleted_ms {
            data.put_model(LoggedModel { deleted_ms, updated_ms, ..LoggedModel::clone(model) });
        }
    }

    data.put_experiment(Experiment { deleted_ms, updated_ms, ..experiment });
    Ok(())
}
