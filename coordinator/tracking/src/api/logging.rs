//! Logs parameters, tags and metric points, and reads the points.

use std::collections::{BTreeMap, BTreeSet};

use runyard_transport::task::blocking;

use super::ProjectTracking;
use super::runs::extend_run;
use crate::commit::PointBuffer;
use crate::entity::{LoggedMetric, MetricPoint};
use crate::error::{TrackingError, escape_for_message};
use crate::limits;
use crate::storage::{normalize_points, read_run_points};

/// What one request logs to a run.
#[derive(Debug, Clone, Default)]
pub struct RunBatch {
    pub metrics: Vec<LoggedMetric>,
    pub params: Vec<(String, String)>,
    pub tags: Vec<(String, String)>,
}

impl RunBatch {
    fn check(&self) -> Result<(), TrackingError> {
        let (param_count, tag_count) = (self.params.len(), self.tags.len());
        limits::check_count("params", param_count, limits::BATCH_PARAMS_MAX)?;
        limits::check_count("tags", tag_count, limits::BATCH_PARAMS_MAX)?;
        let item_count = self.metrics.len() + param_count + tag_count;
        limits::check_count("metrics, params, and tags", item_count, limits::BATCH_ITEMS_MAX)?;

        self.metrics.iter().try_for_each(limits::check_metric)?;
        self.tags.iter().try_for_each(|(key, value)| limits::check_tag(key, value))?;

        let mut seen_keys = BTreeSet::new();
        for (key, value) in &self.params {
            limits::check_param(key, value)?;
            if !seen_keys.insert(key) {
                return Err(TrackingError::Invalid(format!(
                    "Duplicate parameter keys have been submitted: ['{key}']. Please ensure the \
                     request contains only one param value per param key."
                )));
            }
        }
        Ok(())
    }
}

impl ProjectTracking {
    /// Logs all of `batch`, or nothing. A parameter cannot change.
    ///
    /// A batch with only metrics is acknowledged from memory, and committed within seconds.
    pub async fn log_batch(&self, run_id: &str, batch: RunBatch) -> Result<(), TrackingError> {
        batch.check()?;
        self.check_may_add_data()?;

        let RunBatch { metrics, params, tags } = batch;
        // `cell` holds the project's snapshots, buffered points and waiting writes.
        if params.is_empty()
            && tags.is_empty()
            && self.cell.try_buffer_points(run_id, &metrics).await?
        {
            return Ok(());
        }

        let run_id = run_id.to_owned();
        self.cell
            .write(move |draft| {
                let points = PointBuffer::try_from_metrics(&draft.data, &run_id, &metrics)?;
                if !params.is_empty() || !tags.is_empty() {
                    draft.data.check_memory_limit()?;
                }

                extend_run(draft, &run_id, |run| {
                    add_params(&mut run.params, params, &format!("run ID='{run_id}'"))?;
                    tags.into_iter().for_each(|(key, value)| run.set_tag(key, value));
                    Ok(())
                })?;
                draft.add_points(points);
                Ok(())
            })
            .await
    }

    /// Returns the points of the metrics `keys`, each ordered by step, time and value. Metrics
    /// without points are left out. Reads only the parts of the run's files that hold these metrics.
    pub async fn points(
        &self,
        run_id: &str,
        keys: &[String],
    ) -> Result<BTreeMap<String, Vec<MetricPoint>>, TrackingError> {
        let run_id = run_id.to_owned();
        let keys = BTreeSet::from_iter(keys.iter().cloned());
        let collect_buffered = {
            let (run_id, keys) = (run_id.clone(), keys.clone());
            move |buffer: &PointBuffer| buffer.points_of(&run_id, &keys)
        };

        self.cell
            .read(collect_buffered, move |blobs, data, buffered_points| {
                let mut points_by_metric =
                    read_run_points(blobs, data.root(), &data.run_dir(&run_id)?, &keys)?;
                for (key, points) in buffered_points.into_iter().flatten() {
                    points_by_metric.entry(key).or_default().extend(points);
                }
                points_by_metric.values_mut().for_each(normalize_points);
                Ok(points_by_metric)
            })
            .await
    }

    /// Returns one metric's points, ordered by time, step and value as in MLflow.
    pub async fn metric_history(
        &self,
        run_id: &str,
        key: &str,
    ) -> Result<Vec<MetricPoint>, TrackingError> {
        let mut points =
            self.points(run_id, &[key.to_owned()]).await?.remove(key).unwrap_or_default();
        let sort_task = blocking(move || {
            points.sort_by(MetricPoint::cmp_by_time);
            points
        });
        Ok(sort_task.await?)
    }
}

/// Adds parameters, unless one has another value already. `owner` names their run or model.
pub(super) fn add_params(
    logged_params: &mut BTreeMap<String, String>,
    params: Vec<(String, String)>,
    owner: &str,
) -> Result<(), TrackingError> {
    for (key, value) in params {
        if let Some(old_value) = logged_params.get(&key).filter(|old_value| **old_value != value) {
            return Err(TrackingError::Invalid(format!(
                "Changing param values is not allowed. Param with key='{key}' was already logged \
                 with value='{}' for {owner}. Attempted logging new value '{}'.",
                escape_for_message(old_value),
                escape_for_message(&value)
            )));
        }
        logged_params.insert(key, value);
    }
    Ok(())
}
