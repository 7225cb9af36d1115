//! Metrics of the blob store's garbage collection.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use runyard_blobs::store::CollectReport;
use runyard_support::wall_ms;
use runyard_telemetry::PrometheusEncoder;
use runyard_types::ProjectName;

/// What this coordinator's collections have done, by project.
#[derive(Debug, Default)]
pub struct CollectionMetrics(Mutex<BTreeMap<ProjectName, ProjectCollections>>);

#[derive(Debug, Default)]
struct ProjectCollections {
    succeeded: u64,
    failed: u64,
    freed_bytes: u64,
    copied_bytes: u64,
    succeeded_at_ms: u64,
}

impl CollectionMetrics {
    /// Counts a collection. It has no `report` if it failed.
    pub fn record(&self, project: &ProjectName, report: Option<&CollectReport>) {
        let mut projects = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let totals = projects.entry(project.clone()).or_default();
        let Some(report) = report else {
            totals.failed += 1;
            return;
        };

        totals.succeeded += 1;
        totals.freed_bytes += report.freed_bytes;
        totals.copied_bytes += report.copied_bytes;
        totals.succeeded_at_ms = wall_ms();
    }

    /// Writes the metric families to `encoder`.
    pub fn write_families(&self, encoder: &mut PrometheusEncoder) {
        let projects = self.0.lock().unwrap_or_else(PoisonError::into_inner);

        let help = "Collections of the blob store that this coordinator ran, by result.";
        let mut family = encoder.counter("runyard_collections_total", help);
        for (project, totals) in projects.iter() {
            for (result, count) in [("succeeded", totals.succeeded), ("failed", totals.failed)] {
                family.sample(&[("project", project.as_str()), ("result", result)], count as f64);
            }
        }

        let help = "Bytes that collections freed in the blob store.";
        let mut family = encoder.counter("runyard_collection_freed_bytes_total", help);
        for (project, totals) in projects.iter() {
            family.sample(&[("project", project.as_str())], totals.freed_bytes as f64);
        }

        let help = "Bytes that collections wrote to compact packs.";
        let mut family = encoder.counter("runyard_collection_copied_bytes_total", help);
        for (project, totals) in projects.iter() {
            family.sample(&[("project", project.as_str())], totals.copied_bytes as f64);
        }

        let help = "When this coordinator last completed a collection of the project.";
        let mut family = encoder.gauge("runyard_collection_success_timestamp_seconds", help);
        for (project, totals) in projects.iter().filter(|(_, totals)| totals.succeeded > 0) {
            let seconds = totals.succeeded_at_ms as f64 / 1_000.0;
            family.sample(&[("project", project.as_str())], seconds);
        }
    }
}
