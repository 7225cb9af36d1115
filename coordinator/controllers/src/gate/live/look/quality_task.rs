//! Lists a deployment's models with the metrics of their gates, and runs the job on their rows.

use std::collections::BTreeSet;

use prost::Message as _;
use runyard_blobs::TreeListing;
use runyard_capture::{KnownLabels, SCHEMA_FILE, Schema, file_span};
use runyard_evaluation::gate::PromotedMetric;
use runyard_proto::v1;
use runyard_state::entity::{ReplacedFall, Revision, RevisionState};
use runyard_types::{Digest, TimestampMs};
use tokio::time::Instant;
use tonic::Status;

use super::{Look, LookMemory, Remembered};
use crate::gate::live::answers::AnswerColumns;
use crate::gate::live::child::LiveJob;
use crate::gate::live::files::{TRAFFIC_BUDGET, choose_traffic, job_file};
use crate::gate::live::promotion::PromotionJob;
use crate::gate::live::quality::{QualityTest, WatchedModel};
use crate::gate::live::traffic::{TrafficAnswer, TrafficJob};
use crate::gate::rows::read_store;

/// Maximum number of replaced models whose gate results a look reads.
const TESTED_MODELS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct QualityOutcome {
    /// `None` if quality is not watched.
    pub(super) view: Option<v1::LiveQuality>,
    pub(super) replaced_fall: Option<ReplacedFall>,
    pub(super) labelled_until: Option<TimestampMs>,
}

impl QualityOutcome {
    fn unavailable(unavailable_reason: String) -> Self {
        let view = Some(v1::LiveQuality { unavailable_reason, ..Default::default() });
        Self { view, ..Self::default() }
    }
}

impl Look<'_> {
    pub(super) async fn look_at_quality(
        &self,
        tree: &TreeListing,
        schema: &Schema,
        memory: &mut LookMemory,
    ) -> Result<QualityOutcome, Status> {
        if self.revision.spec.options.watch.quality.is_none() {
            return Ok(QualityOutcome::default());
        }
        let models = self.watched_models(tree, memory).await?;
        let (job, note) = match models.and_then(|models| self.traffic_job(tree, schema, models)) {
            Ok(job) => job,
            Err(reason) => return Ok(QualityOutcome::unavailable(reason)),
        };

        let job = LiveJob::Traffic(Box::new(job));
        Ok(match job.run::<TrafficAnswer>(self.ctx, &self.deployment.project).await? {
            Ok(answer) => {
                let mut view = v1::LiveQuality::decode(&answer.quality[..]).unwrap_or_default();
                view.notes.extend(note.into_iter().chain(self.rollback_note(tree)));
                QualityOutcome {
                    view: Some(view),
                    replaced_fall: answer.replaced_fall,
                    labelled_until: answer.labelled_until_ms.map(TimestampMs),
                }
            }
            Err(failure) => {
                QualityOutcome::unavailable(format!("failed to read the captured rows: {failure}"))
            }
        })
    }

    /// Returns the job, with a note if it leaves out files.
    fn traffic_job(
        &self,
        tree: &TreeListing,
        schema: &Schema,
        models: Vec<WatchedModel>,
    ) -> Result<(TrafficJob, Option<String>), String> {
        let schema_file = tree.files.iter().find(|file| file.path.as_str() == SCHEMA_FILE);
        let schema_file = schema_file.ok_or_else(|| format!("the dataset has no {SCHEMA_FILE}"))?;
        let known = KnownLabels::new(self.basis.labels.as_ref(), self.version_at.0, schema)
            .map_err(|error| error.to_string())?;

        let since_ms = self.capture.expired_before.0;
        let files = Vec::from_iter(tree.files.iter().filter_map(|file| {
            let span = file_span(file.path.as_str())?;
            let counts = span.last_ms >= since_ms && known.is_due(span.first_ms);
            counts.then(|| (span.last_ms, job_file(file)))
        }));
        let total = files.len();
        let files = choose_traffic(files, self.labelled_until().0, TRAFFIC_BUDGET);
        let note = (files.len() < total)
            .then(|| format!("the counts and values are from {} of {total} files", files.len()));

        let earlier_looks = self.state.earlier_looks(self.deployment);
        let look = earlier_looks.saturating_add(self.deployment.next_look_number());
        let rows_wait = self.capture.settings.has_default_label();
        let job = TrafficJob {
            schema: job_file(schema_file),
            files,
            since_ms,
            version_ms: self.version_at.0,
            key: self.basis.key.clone(),
            labels: self.basis.labels.clone(),
            delivery: rows_wait.then(|| self.capture.label_delivery.clone().unwrap_or_default()),
            answers: AnswerColumns::of(schema, &self.basis.columns)?,
            test: QualityTest { models, look, false_alarm_rate: self.signal_rate() },
        };
        Ok((job, note))
    }

    fn rollback_note(&self, tree: &TreeListing) -> Option<String> {
        let since = oldest_row(tree);
        let mut revisions = self.deployment.current_revisions().iter();
        let has_gap =
            revisions.any(|it| it.state == RevisionState::RolledBack && it.created_at >= since);
        has_gap.then(|| "the rows of revisions that were rolled back are left out".to_owned())
    }

    /// Returns the time around which the newest labelled rows are expected.
    fn labelled_until(&self) -> TimestampMs {
        let previous = self.deployment.latest_look().and_then(|look| look.labelled_until);
        previous.unwrap_or(self.revision.created_at)
    }

    /// Returns the serving model, and those that it replaced while `tree` was captured.
    async fn watched_models(
        &self,
        tree: &TreeListing,
        memory: &mut LookMemory,
    ) -> Result<Result<Vec<WatchedModel>, String>, Status> {
        let Some(record) = self.gate_record(self.revision) else {
            return Ok(Err(format!(
                "no gate promoted {}, so it has no metrics; deploy a model that a gate promotes, or \
                 set `watch: {{ quality: false }}`",
                model_name(self.revision)
            )));
        };
        let mut models = match self.gate_metrics(record, memory).await? {
            Ok(metrics) => vec![self.watched_model(self.revision, Ok(metrics))],
            Err(reason) => return Ok(Err(reason)),
        };

        let replaced = self.deployment.replaced_models(self.revision, oldest_row(tree));
        // If there are too many, those around the newest labels are tested.
        let unlabelled = replaced.partition_point(|it| it.created_at > self.labelled_until());
        let last_start = replaced.len().saturating_sub(TESTED_MODELS_MAX);
        let start = unlabelled.saturating_sub(TESTED_MODELS_MAX / 2).min(last_start);

        let mut records = BTreeSet::from([record]);
        for (index, revision) in replaced.into_iter().enumerate() {
            let metrics = if revision.progress.past_live_alarms.has_any_fall() {
                Err("their fall has already raised an alarm".to_owned())
            } else if !(start..start + TESTED_MODELS_MAX).contains(&index) {
                Err(format!("the limit is {TESTED_MODELS_MAX} replaced models"))
            } else if let Some(record) = self.gate_record(revision) {
                records.insert(record);
                let metrics = self.gate_metrics(record, memory).await?;
                metrics.map_err(|_| "the results of their gate cannot be read".to_owned())
            } else {
                Err("there is no gate to compare them with".to_owned())
            };
            models.push(self.watched_model(revision, metrics));
        }
        memory.metrics.retain(|record, _| records.contains(record));
        Ok(Ok(models))
    }

    fn watched_model(
        &self,
        revision: &Revision,
        metrics: Result<Vec<PromotedMetric>, String>,
    ) -> WatchedModel {
        let revisions = self.state.watched_revisions(self.deployment, revision);
        let revisions = revisions.iter().map(|revision| revision.number).collect();
        WatchedModel { name: model_name(revision), revisions, metrics }
    }

    fn gate_record(&self, revision: &Revision) -> Option<Digest> {
        let (project, spec) = (&self.deployment.project, &revision.spec);
        let release = self.state.release_of(project, revision);
        release.and_then(|release| Some(release.evaluation.as_ref()?.record)).or_else(|| {
            self.state
                .model(project, &spec.model)?
                .recorded_version(spec.model_version)?
                .gate_record
        })
    }

    /// The serving revision's `watch` applies to every model.
    async fn gate_metrics(
        &self,
        record: Digest,
        memory: &mut LookMemory,
    ) -> Result<Result<Vec<PromotedMetric>, String>, Status> {
        let margin = self.revision.spec.options.watch.quality.and_then(|watch| watch.margin);
        let rate = self.signal_rate();
        let key = (margin, rate);
        if let Some(known) = memory.metrics.get(&record).and_then(|it| it.get(&key)) {
            return Ok(known);
        }

        let project = self.deployment.project.clone();
        let list = move |store: &_| PromotionJob::of(store, &project, record, margin, rate);
        let outcome = match read_store(&self.ctx.store, list).await? {
            Ok(job) => {
                LiveJob::Promotion(Box::new(job)).run(self.ctx, &self.deployment.project).await?
            }
            Err(reason) => Err(reason),
        };
        let remembered = Remembered { key, at: Instant::now(), outcome: outcome.clone() };
        memory.metrics.insert(record, remembered);
        Ok(outcome)
    }
}

fn model_name(revision: &Revision) -> String {
    format!("{}@{}", revision.spec.model, revision.spec.model_version)
}

fn oldest_row(tree: &TreeListing) -> TimestampMs {
    let spans = tree.files.iter().filter_map(|file| file_span(file.path.as_str()));
    TimestampMs(spans.map(|span| span.first_ms).min().unwrap_or(u64::MAX))
}
