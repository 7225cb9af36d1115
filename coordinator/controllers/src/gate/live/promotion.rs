//! Finds the metrics of the gate that promoted a model, and their values on the gate's test.

use std::io::Read;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{DecisionRecord, GateSpec, PromotedMetric, promoted_metrics};
use runyard_support::error_chain;
use runyard_types::{Digest, ProjectName};
use serde::{Deserialize, Serialize};

use crate::gate::examples_job::RecordedResults;

const PROMOTE_AGAIN: &str = "run the pipeline again, so that a gate promotes a model";

/// The job that reads the results with which a model was promoted.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PromotionJob {
    spec: GateSpec,
    pub(super) results: RecordedResults,
    margin: Option<f64>,
    false_alarm_rate: f64,
}

impl PromotionJob {
    /// Lists the results that the decision `record` names. Reading the store blocks.
    pub(super) fn of(
        store: &BlobStore,
        project: &ProjectName,
        record: Digest,
        margin: Option<f64>,
        false_alarm_rate: f64,
    ) -> Result<Self, String> {
        let unreadable = |error: &dyn std::error::Error| {
            format!("failed to read the gate's decision: {}; {PROMOTE_AGAIN}", error_chain(error))
        };
        let bytes = store.get_blob(project, &record).map_err(|error| unreadable(&error))?;
        let record = DecisionRecord::from_bytes(&bytes).map_err(|error| unreadable(&error))?;

        let results = record.sources.as_ref().and_then(|sources| {
            let candidate = (&sources.options, &sources.candidate[..]);
            RecordedResults::list(store, project, &record.candidate.model, candidate)
        });
        let results = results.ok_or_else(|| {
            format!("the results that the model's gate judged are not stored; {PROMOTE_AGAIN}")
        })?;
        Ok(Self { spec: record.spec, results, margin, false_alarm_rate })
    }

    pub(super) fn run(&self, input: &mut impl Read) -> Result<Vec<PromotedMetric>, String> {
        let results = self.results.read_whole(input)?.results.map_err(|reason| {
            format!("failed to read the results of the model's gate: {reason}; {PROMOTE_AGAIN}")
        })?;
        Ok(promoted_metrics(&self.spec, &results, self.margin, self.false_alarm_rate))
    }
}
