//! Creates MLflow runs, and changes all but their parameters and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ProjectTracking;
use crate::commit::CommitDraft;
use crate::entity::{
    DatasetInput, MODEL_HISTORY_TAG, ModelOutput, RUN_NAME_TAG, TrackedRun, TrackedRunStatus,
    now_ms,
};
use crate::error::{TrackingError, escape_for_message};
use crate::limits;

/// The arguments of [`ProjectTracking::create_run`].
#[derive(Debug, Clone, Default)]
pub struct NewRun {
    pub experiment_id: String,
    /// If empty, the tag `mlflow.runName`, or else a generated name.
    pub name: String,
    pub user: String,
    /// Now by default.
    pub start_ms: Option<i64>,
    pub tags: Vec<(String, String)>,
}

/// The arguments of [`ProjectTracking::update_run`]. `None` changes nothing.
#[derive(Debug, Clone, Default)]
pub struct RunUpdate {
    pub status: Option<TrackedRunStatus>,
    pub end_ms: Option<i64>,
    pub name: Option<String>,
}

impl ProjectTracking {
    pub async fn create_run(&self, new_run: NewRun) -> Result<Arc<TrackedRun>, TrackingError> {
        new_run.tags.iter().try_for_each(|(key, value)| limits::check_tag(key, value))?;
        limits::check_length("user ID", &new_run.user, limits::USER_CHARS_MAX)?;

        let id = format!("{:032x}", rand::random::<u128>());
        // The stage's attempt that makes this call, or `None` for a user.
        let origin = self.origin.clone();
        let mut tags: BTreeMap<String, String> = new_run.tags.into_iter().collect();
        let name = match (new_run.name, tags.remove(RUN_NAME_TAG).filter(|tag| !tag.is_empty())) {
            (name, Some(tag)) if name.is_empty() || name == tag => tag,
            (name, Some(tag)) => {
                return Err(TrackingError::Invalid(format!(
                    "Both 'run_name' argument and 'mlflow.runName' tag are specified, but with \
                     different values (run_name='{}', mlflow.runName='{}').",
                    escape_for_message(&name),
                    escape_for_message(&tag)
                )));
            }
            (name, None) if !name.is_empty() => name,
            (_, None) => format!("run-{}", &id[..8]),
        };
        limits::check_tag(RUN_NAME_TAG, &name)?;
        tags.insert(RUN_NAME_TAG.to_owned(), name.clone());

        let NewRun { experiment_id, user, start_ms, .. } = new_run;
        self.commit_within_quota(move |draft| {
            let experiment = draft.data.active_experiment(&experiment_id)?;
            let run = TrackedRun {
                experiment_id: experiment.id.clone(),
                artifact_uri: experiment.artifact_uri(&id),
                id,
                name,
                user,
                running_in: origin.as_ref().map(|origin| origin.attempt.clone()),
                continued_by: Vec::new(),
                model_dirs: BTreeMap::new(),
                origin,
                status: TrackedRunStatus::Running,
                start_ms: start_ms.unwrap_or_else(now_ms),
                end_ms: None,
                deleted_ms: None,
                params: BTreeMap::new(),
                tags,
                metrics: BTreeMap::new(),
                dataset_inputs: Vec::new(),
                model_inputs: Vec::new(),
                model_outputs: Vec::new(),
            };

            limits::check_run(&run)?;
            if let Some(attempt) = &run.running_in {
                draft.data.confirm_finished_runs(attempt);
            }
            Ok(draft.data.put_run(run))
        })
        .await
    }

    /// Creates the run `copy_id` with the values, points and artifacts of the run `id`, unless it
    /// exists. The copy belongs to this writer and to `user`, and `retag` changes its tags. No file
    /// is stored twice.
    pub async fn copy_run(
        &self,
        id: &str,
        copy_id: &str,
        user: &str,
        retag: impl FnOnce(&mut BTreeMap<String, String>) + Send + 'static,
    ) -> Result<(), TrackingError> {
        let (id, copy_id, user) = (id.to_owned(), copy_id.to_owned(), user.to_owned());
        let origin = self.origin.clone();
        self.commit_within_quota(move |draft| {
            if draft.data.run(&copy_id).is_ok() {
                return Ok(());
            }

            let original = draft.data.active_run(&id)?;
            let mut copy = TrackedRun {
                artifact_uri: draft
                    .data
                    .experiment(&original.experiment_id)?
                    .artifact_uri(&copy_id),
                id: copy_id.clone(),
                user,
                origin,
                running_in: None,
                continued_by: Vec::new(),
                model_dirs: BTreeMap::new(),
                ..TrackedRun::clone(original)
            };
            retag(&mut copy.tags);
            draft.data.put_run(copy);

            let (from, to) = (draft.data.run_dir(&id)?, draft.data.run_dir(&copy_id)?);
            draft.tree.copy_directory(draft.data.root(), &from, &to)
        })
        .await
    }

    /// Changes a run's status, end time or name. All points logged before are committed with it.
    pub async fn update_run(
        &self,
        id: &str,
        update: RunUpdate,
    ) -> Result<Arc<TrackedRun>, TrackingError> {
        limits::check_tag(RUN_NAME_TAG, update.name.as_deref().unwrap_or_default())?;

        let id = id.to_owned();
        let attempt = self.origin.clone().map(|origin| origin.attempt);
        self.commit_without_quota(move |draft| {
            let mut run = TrackedRun::clone(draft.data.active_run(&id)?);
            if let Some(status) = update.status {
                match (status, attempt) {
                    (TrackedRunStatus::Running, Some(attempt)) => {
                        draft.data.confirm_finished_runs(&attempt);
                        run.record_continuation(&attempt);
                        run.running_in = Some(attempt);
                    }
                    // MLflow's client sends the status even if a user only renames the run.
                    (TrackedRunStatus::Running, None) => {}
                    // The client may have sent this on its way out of a crash.
                    (TrackedRunStatus::Finished, Some(attempt)) if run.running_in.is_some() => {
                        run.running_in = Some(attempt);
                    }
                    _ => run.running_in = None,
                }
                run.status = status;
            }

            run.end_ms = update.end_ms.or(run.end_ms);
            // An empty name leaves the run's name unchanged.
            run.set_tag(RUN_NAME_TAG.to_owned(), update.name.unwrap_or_default());
            Ok(draft.data.put_run(run))
        })
        .await
    }

    /// Marks a run as deleted. [`Self::purge`] frees its data later.
    pub async fn delete_run(&self, id: &str) -> Result<(), TrackingError> {
        let id = id.to_owned();
        self.commit_without_quota(move |draft| {
            let run = TrackedRun::clone(draft.data.run(&id)?);
            let deleted_ms = run.deleted_ms.or_else(|| Some(now_ms()));
            draft.data.put_run(TrackedRun { deleted_ms, ..run });
            Ok(())
        })
        .await
    }

    /// Restores a deleted run. Its experiment must be active.
    pub async fn restore_run(&self, id: &str) -> Result<(), TrackingError> {
        let id = id.to_owned();
        self.commit_without_quota(move |draft| {
            let run = TrackedRun::clone(draft.data.run(&id)?);
            draft.data.active_experiment(&run.experiment_id)?;
            draft.data.put_run(TrackedRun { deleted_ms: None, ..run });
            Ok(())
        })
        .await
    }

    pub async fn delete_run_tag(&self, id: &str, key: &str) -> Result<(), TrackingError> {
        let (id, key) = (id.to_owned(), key.to_owned());
        self.commit_without_quota(move |draft| {
            let mut run = TrackedRun::clone(draft.data.active_run(&id)?);
            run.tags.remove(&key).ok_or_else(|| {
                let key = escape_for_message(&key);
                TrackingError::NotFound(format!("No tag with name: {key} in run with id {id}"))
            })?;
            draft.data.put_run(run);
            Ok(())
        })
        .await
    }

    /// Records the datasets and logged models that a run used. Repeated ones are kept once.
    pub async fn log_inputs(
        &self,
        id: &str,
        datasets: Vec<DatasetInput>,
        model_ids: Vec<String>,
    ) -> Result<(), TrackingError> {
        limits::check_count("inputs", datasets.len() + model_ids.len(), limits::BATCH_ITEMS_MAX)?;
        datasets.iter().try_for_each(limits::check_dataset)?;
        model_ids.iter().try_for_each(|id| limits::check_id("model ID", id))?;

        let id = id.to_owned();
        self.commit_within_quota(move |draft| {
            extend_run(draft, &id, |run| {
                for dataset in datasets {
                    let mut inputs = run.dataset_inputs.iter();
                    if !inputs
                        .any(|input| input.name == dataset.name && input.digest == dataset.digest)
                    {
                        run.dataset_inputs.push(dataset);
                    }
                }
                push_missing(&mut run.model_inputs, model_ids);
                Ok(())
            })
        })
        .await
    }

    /// Records the logged models that a run produced. Repeated ones are kept once.
    pub async fn log_outputs(
        &self,
        id: &str,
        models: Vec<ModelOutput>,
    ) -> Result<(), TrackingError> {
        limits::check_count("outputs", models.len(), limits::BATCH_ITEMS_MAX)?;
        models.iter().try_for_each(|model| limits::check_id("model ID", &model.model_id))?;

        let id = id.to_owned();
        self.commit_within_quota(move |draft| {
            extend_run(draft, &id, |run| {
                push_missing(&mut run.model_outputs, models);
                Ok(())
            })
        })
        .await
    }

    /// Appends `model` to the list in the tag `mlflow.log-model.history`, for MLflow 2's
    /// `runs/log-model`. The tag may outgrow the limit on tag values.
    pub async fn append_model_history(
        &self,
        id: &str,
        model: serde_json::Value,
    ) -> Result<(), TrackingError> {
        let id = id.to_owned();
        let dir = model["artifact_path"].as_str().map(|path| path.trim_matches('/').to_owned());
        let dir = dir.filter(|dir| limits::parse_artifact_path(dir).is_ok());
        let attempt = self.origin.clone().map(|origin| origin.attempt);
        self.commit_within_quota(move |draft| {
            extend_run(draft, &id, |run| {
                run.model_dirs.extend(dir.zip(attempt));

                let history_json = run.tags.get(MODEL_HISTORY_TAG).map_or("[]", String::as_str);
                let mut history: Vec<serde_json::Value> = serde_json::from_str(history_json)
                    .map_err(|_| {
                        let message =
                            format!("the tag {MODEL_HISTORY_TAG} is not a JSON list; delete it");
                        TrackingError::Invalid(message)
                    })?;

                push_missing(&mut history, vec![model]);
                run.set_tag(
                    MODEL_HISTORY_TAG.to_owned(),
                    serde_json::Value::from(history).to_string(),
                );
                Ok(())
            })
        })
        .await
    }
}

/// Changes an active run, unless it would then exceed a limit.
pub(super) fn extend_run(
    draft: &mut CommitDraft,
    id: &str,
    change: impl FnOnce(&mut TrackedRun) -> Result<(), TrackingError>,
) -> Result<(), TrackingError> {
    let mut run = TrackedRun::clone(draft.data.active_run(id)?);
    change(&mut run)?;
    limits::check_run(&run)?;
    draft.data.put_run(run);
    Ok(())
}

fn push_missing<T: PartialEq>(list: &mut Vec<T>, items: Vec<T>) {
    for item in items {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}
