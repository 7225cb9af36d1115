//! Logs parameters, tags and metric points, and reads the points.

use std::collections::{BTreeMap, BTreeSet};

use super::ProjectTracking;
use super::runs::extend_run;
use crate::commit::PointBuffer;
use crate::entity::{LoggedMetric, MetricPoint};
use crate::error::{TrackingError, shown};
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
        let (params, tags) = (self.params.len(), self.tags.len());
        limits::check_count("params", params, limits::BATCH_PARAMS_MAX)?;
        limits::check_count("tags", tags, limits::BATCH_PARAMS_MAX)?;
        let all = self.metrics.len() + params + tags;
        limits::check_count("metrics, params, and tags", all, limits::BATCH_ITEMS_MAX)?;
        self.metrics.iter().try_for_each(limits::check_metric)?;
        self.tags.iter().try_for_each(|(key, value)| limits::check_tag(key, value))?;
        let mut seen = BTreeSet::new();
        for (key, value) in &self.params {
            limits::check_param(key, value)?;
            if !seen.insert(key) {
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
        self.admit_growth()?;
        let RunBatch { metrics, params, tags } = batch;
        if params.is_empty() && tags.is_empty() && self.cell.buffer(run_id, &metrics).await? {
            return Ok(());
        }
        let run_id = run_id.to_owned();
        self.cell
            .write(move |draft| {
                let points = PointBuffer::checked(&draft.data, &run_id, &metrics)?;
                if !params.is_empty() || !tags.is_empty() {
                    draft.data.check_has_room()?;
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
        let (run_id, keys) = (run_id.to_owned(), BTreeSet::from_iter(keys.iter().cloned()));
        let (own_id, own_keys) = (run_id.clone(), keys.clone());
        let buffered = move |buffer: &PointBuffer| buffer.points_of(&own_id, &own_keys);
        self.cell
            .read(buffered, move |blobs, data, buffered| {
                let mut all = read_run_points(blobs, data.root(), &data.run_dir(&run_id)?, &keys)?;
                for (key, points) in buffered.into_iter().flatten() {
                    all.entry(key).or_default().extend(points);
                }
                all.values_mut().for_each(normalize_points);
                Ok(all)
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
        let sorted = tokio::task::spawn_blocking(move || {
            points.sort_by(MetricPoint::cmp_by_time);
            points
        });
        Ok(sorted.await?)
    }
}

/// Adds parameters, unless one has another value already. `owner` names their run or model.
pub(super) fn add_params(
    known: &mut BTreeMap<String, String>,
    params: Vec<(String, String)>,
    owner: &str,
) -> Result<(), TrackingError> {
    for (key, value) in params {
        if let Some(old) = known.get(&key).filter(|old| **old != value) {
            return Err(TrackingError::Invalid(format!(
                "Changing param values is not allowed. Param with key='{key}' was already logged \
                 with value='{}' for {owner}. Attempted logging new value '{}'.",
                shown(old),
                shown(&value)
            )));
        }
        known.insert(key, value);
    }
    Ok(())
}
