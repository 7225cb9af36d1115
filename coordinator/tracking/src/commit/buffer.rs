//! Metric points that are not committed yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::entity::{LoggedMetric, MetricPoint, ModelMetric};
use crate::error::TrackingError;
use crate::limits;
use crate::snapshot::TrackingSnapshot;
use crate::storage::PointsByMetric;

/// Points by run, and the last values that they give logged models.
#[derive(Debug, Clone, Default)]
pub(crate) struct PointBuffer {
    pub(super) runs: BTreeMap<String, PointsByMetric>,
    models: BTreeMap<String, Vec<ModelMetric>>,
    /// The number of points.
    pub(super) count: usize,
}

impl PointBuffer {
    /// Returns a buffer with `metrics`, if the run and the models in `data` can take them.
    pub(crate) fn try_from_metrics(
        data: &TrackingSnapshot,
        run_id: &str,
        metrics: &[LoggedMetric],
    ) -> Result<Self, TrackingError> {
        let run = data.active_run(run_id)?;

        let mut buffer = Self { count: metrics.len(), ..Self::default() };
        for metric in metrics {
            // All NaNs are the same point.
            let value = if metric.point.value.is_nan() { f64::NAN } else { metric.point.value };
            let point = MetricPoint { value, ..metric.point };
            let run_points = buffer.runs.entry(run_id.to_owned()).or_default();
            run_points.entry(metric.key.clone()).or_default().push(point);
            if let Some(model_id) = metric.model_id.as_ref().filter(|id| !id.is_empty()) {
                let LoggedMetric { key, dataset_name, dataset_digest, .. } = metric.clone();
                let run_id = run_id.to_owned();
                let metric = ModelMetric { key, point, run_id, dataset_name, dataset_digest };
                ModelMetric::record(buffer.models.entry(model_id.clone()).or_default(), &metric);
            }
        }

        let keys = buffer.runs.values().flat_map(BTreeMap::keys);
        let new_names = keys.filter(|key| !run.metrics.contains_key(*key)).count();
        if new_names > 0 {
            data.check_memory_limit()?;
            limits::check_name_count("a run", "metric names", run.metrics.len() + new_names)?;
        }

        for (id, metrics) in &buffer.models {
            let model_metrics = &data.model(id)?.metrics;
            let new_names = metrics
                .iter()
                .filter(|metric| ModelMetric::find(model_metrics, metric).is_err())
                .count();
            if new_names > 0 {
                data.check_memory_limit()?;
                limits::check_name_count(
                    "a logged model",
                    "metrics",
                    model_metrics.len() + new_names,
                )?;
            }
        }
        Ok(buffer)
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.count += other.count;
        for (run_id, metrics) in other.runs {
            let run_points = self.runs.entry(run_id).or_default();
            metrics
                .into_iter()
                .for_each(|(key, points)| run_points.entry(key).or_default().extend(points));
        }
        for (model_id, metrics) in other.models {
            let model_metrics = self.models.entry(model_id).or_default();
            metrics.iter().for_each(|metric| ModelMetric::record(model_metrics, metric));
        }
    }

    /// Updates the last values in `data`. Idempotent.
    pub(super) fn apply_to(&self, data: &mut TrackingSnapshot) {
        for (run_id, metrics) in &self.runs {
            metrics.iter().for_each(|(key, points)| data.record_points(run_id, key, points));
        }
        for (model_id, metrics) in &self.models {
            metrics.iter().for_each(|metric| data.record_model_metric(model_id, metric));
        }
    }

    pub(crate) fn points_of(&self, run_id: &str, keys: &BTreeSet<String>) -> PointsByMetric {
        let run_points = self.runs.get(run_id).into_iter().flatten();
        let selected_points = run_points.filter(|(key, _)| keys.contains(*key));
        selected_points.map(|(key, points)| (key.clone(), points.clone())).collect()
    }
}

/// Whether a store may acknowledge points from memory.
#[derive(Debug, Default)]
pub(crate) struct BufferingSwitch {
    suspended_until: Mutex<Option<Instant>>,
    /// Whether buffering is off for good.
    is_closed: AtomicBool,
}

impl BufferingSwitch {
    pub(crate) fn suspend(&self, duration: Duration) {
        let mut until = self.suspended_until.lock().unwrap_or_else(PoisonError::into_inner);
        *until = (*until).max(Some(Instant::now() + duration));
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub(super) fn is_on(&self) -> bool {
        let until = *self.suspended_until.lock().unwrap_or_else(PoisonError::into_inner);
        !self.is_closed() && until.is_none_or(|until| until <= Instant::now())
    }
}
