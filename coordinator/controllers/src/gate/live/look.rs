//! Takes one look at a deployment: runs the jobs on its captured rows, and stores the report.

mod drift_task;
mod quality_task;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message as _;
use runyard_capture::{SCHEMA_FILE, Schema, TableFile};
use runyard_evaluation::gate::PromotedMetric;
use runyard_proto::v1;
use runyard_requests::grpc_status::{shared_store_status, store_status, task_failed};
use runyard_state::entity::{
    Capture, Deployment, Fingerprint, LiveBasis, LiveFinding, LiveLook, ModelVersion, Revision,
};
use runyard_state::{RecordLook, State};
use runyard_support::{truncate_with_ellipsis, wall_ms};
use runyard_transport::task::blocking;
use runyard_types::{Digest, TimestampMs};
use tokio::time::Instant;
use tonic::Status;

use super::table_wait::TableWait;
use crate::captured_files;
use crate::context::ControllerContext;

/// For how long a failure to read a gate's results or the training data is not tried again.
const FAILURE_MEMORY: Duration = Duration::from_secs(3600);
/// How far a gateway's clock may be behind the coordinator's.
const CLOCK_SKEW_MS: u64 = 86_400_000;
const REASON_BYTES_MAX: usize = 1_000;

type MarginAndRate = (Option<f64>, f64);

/// What the leader keeps between its looks at one deployment.
#[derive(Debug, Default)]
pub(super) struct LookMemory {
    /// By decision record.
    metrics: BTreeMap<Digest, Remembered<MarginAndRate, Vec<PromotedMetric>>>,
    /// By revision and fields. It holds only failures, because a summary is stored.
    training: Option<Remembered<(u32, BTreeSet<String>), ()>>,
    pub(super) table_wait: TableWait,
}

#[derive(Debug)]
struct Remembered<Key, T> {
    key: Key,
    at: Instant,
    outcome: Result<T, String>,
}

impl<Key: PartialEq, T: Clone> Remembered<Key, T> {
    fn get(&self, key: &Key) -> Option<Result<T, String>> {
        let is_fresh = self.outcome.is_ok() || self.at.elapsed() < FAILURE_MEMORY;
        (self.key == *key && is_fresh).then(|| self.outcome.clone())
    }
}

/// A look that is due. In the results of its steps, the outer error is transient, and the inner one is
/// for the report.
pub(super) struct Look<'a> {
    ctx: &'a ControllerContext,
    state: &'a State,
    deployment: &'a Deployment,
    revision: &'a Revision,
    capture: &'a Capture,
    basis: LiveBasis,
    root: Digest,
    /// The time up to which the dataset's version has all labels that were sent.
    version_at: TimestampMs,
}

impl<'a> Look<'a> {
    pub(super) fn of(
        ctx: &'a ControllerContext,
        state: &'a State,
        deployment: &'a Deployment,
    ) -> Option<Self> {
        let basis = state.live_basis(deployment)?;
        let revision = deployment.revision(basis.revision)?;
        let capture = state.capture(&deployment.project, &basis.dataset)?;
        let version = state.dataset(&deployment.project, &basis.dataset)?.version(basis.version)?;
        let root = version.root;
        let version_at = version.created_at.max(basis.labels_sent_at.unwrap_or(TimestampMs(0)));
        Some(Self { ctx, state, deployment, revision, capture, basis, root, version_at })
    }

    pub(super) async fn take(self, memory: &mut LookMemory) -> Result<RecordLook, Status> {
        let Self { ctx, deployment, revision, .. } = self;
        let (project, spec) = (&deployment.project, &revision.spec);
        let files = captured_files::open(&ctx.store, project, self.root).await?;
        let (schema, tree) = blocking(move || (files.read(SCHEMA_FILE), files.tree))
            .await
            .map_err(task_failed("read the captured schema"))?;
        let schema = schema.map_err(store_status)?.unwrap_or_default();
        let schema = Schema::read(TableFile::Memory(&schema)).unwrap_or_default();

        let quality = self.look_at_quality(&tree, &schema, memory).await?;
        let drift = self.look_for_drift(&tree, &schema, memory).await?;

        let report = v1::LiveReport {
            computed_ms: wall_ms(),
            dataset: self.basis.dataset.to_string(),
            dataset_version: self.basis.version,
            model: spec.model.to_string(),
            model_version: spec.model_version,
            false_alarm_rate: self.false_alarm_rate(),
            quality: quality.view,
            drift: drift.view,
        };
        let look = LiveLook {
            number: deployment.next_look_number(),
            report: self.put_blob(report.encode_to_vec()).await?,
            earlier_looks: self.state.earlier_looks(deployment),
            labelled_until: quality.labelled_until,
            used_fields: drift.used_fields,
            rows_added: self.capture.rows_added,
            labels_added: self.capture.labels_added,
            findings: findings(&report, drift.can_alarm),
            replaced_fall: quality.replaced_fall,
            basis: self.basis,
        };
        Ok(RecordLook { look, training_summary: drift.training_summary })
    }

    /// Returns the fields that earlier looks have found in use. A new model has the same clients.
    fn used_fields(&self) -> BTreeSet<Fingerprint> {
        let previous = self.deployment.live.as_deref();
        let previous = previous.filter(|look| look.basis.dataset == self.basis.dataset);
        previous.map(|look| look.used_fields.clone()).unwrap_or_default()
    }

    fn false_alarm_rate(&self) -> f64 {
        f64::from(self.revision.spec.options.watch.false_alarm_permille) / 1000.0
    }

    /// Quality and drift each get half of the rate.
    fn signal_rate(&self) -> f64 {
        self.false_alarm_rate() / 2.0
    }

    fn model_version<'s>(&self, state: &'s State) -> Option<&'s ModelVersion> {
        let spec = &self.revision.spec;
        state.model(&self.deployment.project, &spec.model)?.recorded_version(spec.model_version)
    }

    async fn put_blob(&self, bytes: Vec<u8>) -> Result<Digest, Status> {
        let (store, project) = (self.ctx.store.clone(), self.deployment.project.clone());
        blocking(move || store.put_blob(&project, bytes))
            .await
            .map_err(task_failed("store the live report"))?
            .map_err(shared_store_status)
    }
}

/// Returns what in `report` raises an alarm, the gravest first.
fn findings(report: &v1::LiveReport, has_rows_for_drift_alarm: bool) -> Vec<LiveFinding> {
    let mut metrics = report.quality.iter().flat_map(|quality| &quality.metrics);
    let fall = metrics.find(|metric| metric.has_fallen).map(|metric| LiveFinding {
        is_drift: false,
        reason: truncate_with_ellipsis(&metric.detail, REASON_BYTES_MAX),
        metric: Some(metric.name.clone()),
    });

    let drift = report.drift.as_ref().filter(|drift| drift.has_drifted && has_rows_for_drift_alarm);
    let drift = drift.map(|drift| LiveFinding {
        is_drift: true,
        reason: truncate_with_ellipsis(&drift.detail, REASON_BYTES_MAX),
        metric: None,
    });
    fall.into_iter().chain(drift).collect()
}
