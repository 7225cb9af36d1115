//! Takes one look at a deployment's serving model: gathers what it is compared with, runs the job on the
//! captured rows, and stores the report.

mod drift_task;

use std::collections::BTreeSet;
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

use super::answers::AnswerColumns;
use super::child::LiveJob;
use super::files::{job_file, traffic_files};
use super::promotion::PromotionJob;
use super::traffic::{DriftTask, QualityTask, TrafficAnswer, TrafficJob};
use crate::captured_files;
use crate::context::ControllerContext;
use crate::gate::rows::read_store;

/// For how long a failure to read a gate's results or the training data is not tried again.
const FAILURE_MEMORY: Duration = Duration::from_secs(3600);
/// How far a gateway's clock may be behind the coordinator's.
const CLOCK_SKEW_MS: u64 = 86_400_000;
const REASON_BYTES_MAX: usize = 1_000;

/// What need not be computed again for each look at one deployment.
#[derive(Debug, Default)]
pub(super) struct LookMemory {
    /// By revision and decision record.
    metrics: Option<Remembered<(u32, Digest), Vec<PromotedMetric>>>,
    /// By revision and fields. It holds only failures, because a summary is stored.
    training: Option<Remembered<(u32, BTreeSet<String>), ()>>,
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
        let root = state.dataset(&deployment.project, &basis.dataset)?.version(basis.version)?.root;
        Some(Self { ctx, state, deployment, revision, capture, basis, root })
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

        let mut training_summary = None;
        let quality = self.quality_task(&schema, memory).await?;
        let drift = self.drift_task(&schema, memory, &mut training_summary).await?;
        let mut quality_reason = quality.as_ref().map(|task| task.as_ref().err().cloned());
        let mut drift_reason = drift.as_ref().map(|task| task.as_ref().err().cloned());
        let (quality, drift) = (quality.and_then(Result::ok), drift.and_then(Result::ok));

        let mut report = v1::LiveReport::default();
        let mut labelled_until = None;
        let mut has_rows_for_drift_alarm = false;
        let mut used_fields = self.used_fields();
        if quality.is_some() || drift.is_some() {
            match self.read_traffic(&tree, quality, drift).await? {
                Ok(answer) => {
                    report = v1::LiveReport::decode(&answer.report[..]).unwrap_or_default();
                    labelled_until = answer.labelled_until_ms.map(TimestampMs);
                    has_rows_for_drift_alarm = answer.has_rows_for_drift_alarm;
                    used_fields = answer.used_fields;
                }
                Err(failure) => {
                    for reason in quality_reason.iter_mut().chain(&mut drift_reason) {
                        reason
                            .get_or_insert(format!("failed to read the captured rows: {failure}"));
                    }
                }
            }
        }

        let report = v1::LiveReport {
            computed_ms: wall_ms(),
            dataset: self.basis.dataset.to_string(),
            dataset_version: self.basis.version,
            model: spec.model.to_string(),
            model_version: spec.model_version,
            false_alarm_rate: self.false_alarm_rate(),
            quality: (quality_reason.flatten())
                .map(|unavailable_reason| v1::LiveQuality {
                    unavailable_reason,
                    ..Default::default()
                })
                .or(report.quality),
            drift: (drift_reason.flatten())
                .map(|unavailable_reason| v1::LiveDrift {
                    unavailable_reason,
                    ..Default::default()
                })
                .or(report.drift),
        };
        let look = LiveLook {
            number: deployment.next_look_number(),
            report: self.put_blob(report.encode_to_vec()).await?,
            labelled_until,
            used_fields,
            rows_added: self.capture.rows_added,
            labels_added: self.capture.labels_added,
            findings: findings(&report, has_rows_for_drift_alarm),
            basis: self.basis,
        };
        Ok(RecordLook { look, training_summary })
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

    async fn read_traffic(
        &self,
        tree: &runyard_blobs::TreeListing,
        quality: Option<QualityTask>,
        drift: Option<DriftTask>,
    ) -> Result<Result<TrafficAnswer, String>, Status> {
        let Some(schema) = tree.files.iter().find(|file| file.path.as_str() == SCHEMA_FILE) else {
            return Ok(Err(format!("the dataset has no {SCHEMA_FILE}")));
        };

        let revisions = self.state.watched_revisions(self.deployment, self.revision);
        let created_ms = revisions.iter().map(|revision| revision.created_at.0).min().unwrap_or(0);
        let since_ms = created_ms.saturating_sub(CLOCK_SKEW_MS).max(self.capture.expired_before.0);
        let previous = self.deployment.look_at_serving_model().and_then(|look| look.labelled_until);

        let job = TrafficJob {
            schema: job_file(schema),
            files: traffic_files(tree, since_ms, previous.map_or(created_ms, |time| time.0)),
            revisions: revisions.iter().map(|revision| revision.number.into()).collect(),
            since_ms,
            key: self.basis.key.clone(),
            used_fields: self.used_fields(),
            look: self.deployment.next_look_number(),
            false_alarm_rate: self.signal_rate(),
            quality,
            drift,
        };
        LiveJob::Traffic(Box::new(job)).run(self.ctx, &self.deployment.project).await
    }

    /// Returns `None` if quality is not watched.
    async fn quality_task(
        &self,
        schema: &Schema,
        memory: &mut LookMemory,
    ) -> Result<Option<Result<QualityTask, String>>, Status> {
        let spec = &self.revision.spec;
        let Some(watch) = spec.options.watch.quality else { return Ok(None) };
        let release = self.state.release_of(&self.deployment.project, self.revision);
        let record = release.and_then(|release| Some(release.evaluation.as_ref()?.record));
        let Some(record) = record.or_else(|| self.model_version(self.state)?.gate_record) else {
            return Ok(Some(Err(format!(
                "no gate promoted {}@{}, so it has no metrics; deploy a model that a gate promotes, or \
                 set `watch: {{ quality: false }}`",
                spec.model, spec.model_version
            ))));
        };

        let key = (self.revision.number, record);
        let metrics = if let Some(known) = memory.metrics.as_ref().and_then(|it| it.get(&key)) {
            known
        } else {
            let (project, rate) = (self.deployment.project.clone(), self.signal_rate());
            let list =
                move |store: &_| PromotionJob::of(store, &project, record, watch.margin, rate);
            let outcome = match read_store(&self.ctx.store, list).await? {
                Ok(job) => {
                    LiveJob::Promotion(Box::new(job))
                        .run(self.ctx, &self.deployment.project)
                        .await?
                }
                Err(reason) => Err(reason),
            };
            memory.metrics = Some(Remembered { key, at: Instant::now(), outcome: outcome.clone() });
            outcome
        };

        Ok(Some(metrics.and_then(|metrics| {
            Ok(QualityTask { metrics, answers: AnswerColumns::of(schema, &self.basis.columns)? })
        })))
    }
}

/// Returns what in `report` raises an alarm, the gravest first.
pub(super) fn findings(
    report: &v1::LiveReport,
    has_rows_for_drift_alarm: bool,
) -> Vec<LiveFinding> {
    let mut metrics = report.quality.iter().flat_map(|quality| &quality.metrics);
    let fall = metrics.find(|metric| metric.has_fallen).map(|metric| (false, &metric.detail));
    let drift = report.drift.as_ref().filter(|drift| drift.has_drifted && has_rows_for_drift_alarm);

    let found = fall.into_iter().chain(drift.map(|drift| (true, &drift.detail)));
    found
        .map(|(is_drift, reason)| LiveFinding {
            is_drift,
            reason: truncate_with_ellipsis(reason, REASON_BYTES_MAX),
        })
        .collect()
}
