//! The drift step of a look: finds or stores the training data's summary, and runs the comparison.

use std::collections::BTreeSet;

use prost::Message as _;
use runyard_blobs::TreeListing;
use runyard_blobs::chunk::CHUNK_BYTES_MAX;
use runyard_capture::{SCHEMA_FILE, Schema};
use runyard_evaluation::gate::share_of_look;
use runyard_history::lookup::load_model_origin;
use runyard_proto::v1;
use runyard_state::entity::Fingerprint;
use runyard_types::{Digest, decode, encode};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{CLOCK_SKEW_MS, Look, LookMemory, Remembered};
use crate::gate::live::answers::input_fields;
use crate::gate::live::child::LiveJob;
use crate::gate::live::drift::{DriftAnswer, DriftJob, DriftSpan, DriftTask};
use crate::gate::live::files::job_file;
use crate::gate::live::training::{SharedTables, TrainingJob, TrainingSummary, folded};
use crate::gate::live::training_inputs::{TrainingFiles, list_tables, training_inputs};
use crate::gate::rows::read_store;

/// The most inputs that the name of the training data lists.
const LISTED_INPUTS_MAX: usize = 5;

pub(super) struct DriftOutcome {
    /// `None` if drift is not watched.
    pub(super) view: Option<v1::LiveDrift>,
    pub(super) can_alarm: bool,
    pub(super) used_fields: BTreeSet<Fingerprint>,
    /// Set if this look has stored a summary of the training data.
    pub(super) training_summary: Option<Digest>,
}

impl Look<'_> {
    pub(super) async fn look_for_drift(
        &self,
        tree: &TreeListing,
        schema: &Schema,
        memory: &mut LookMemory,
    ) -> Result<DriftOutcome, Status> {
        let used_fields = self.used_fields();
        let mut outcome =
            DriftOutcome { view: None, can_alarm: false, used_fields, training_summary: None };
        let task = self.drift_task(schema, memory, &mut outcome.training_summary).await?;
        let answer = match task {
            Some(Ok(task)) => self.run_drift_job(tree, task).await?,
            Some(Err(reason)) => Err(reason),
            None => return Ok(outcome),
        };

        outcome.view = match answer {
            Ok(DriftAnswer { view, can_alarm, used_fields }) => {
                (outcome.can_alarm, outcome.used_fields) = (can_alarm, used_fields);
                v1::LiveDrift::decode(&view[..]).ok()
            }
            Err(unavailable_reason) => {
                Some(v1::LiveDrift { unavailable_reason, ..Default::default() })
            }
        };
        Ok(outcome)
    }

    async fn run_drift_job(
        &self,
        tree: &TreeListing,
        task: DriftTask,
    ) -> Result<Result<DriftAnswer, String>, Status> {
        let Some(schema) = tree.files.iter().find(|file| file.path.as_str() == SCHEMA_FILE) else {
            return Ok(Err(format!("the dataset has no {SCHEMA_FILE}")));
        };
        let window = self.revision.spec.options.watch.drift_window();
        let revisions = self.state.watched_revisions(self.deployment, self.revision);
        let created_ms = revisions.iter().map(|revision| revision.created_at.0).min();
        // A table of predictions can have any times.
        let reads_older_rows = window.is_some() || self.revision.spec.is_published();
        let created_ms = created_ms.filter(|_| !reads_older_rows).unwrap_or(0);
        let since_ms = created_ms.saturating_sub(CLOCK_SKEW_MS).max(self.capture.expired_before.0);

        let job = LiveJob::Drift(Box::new(DriftJob {
            schema: job_file(schema),
            span: DriftSpan::new(tree.files.iter().map(job_file).collect(), since_ms, window),
            revisions: revisions.iter().map(|revision| revision.number.into()).collect(),
            used_fields: self.used_fields(),
            false_alarm_rate: self.signal_rate()
                * share_of_look(self.deployment.next_look_number()),
            task,
        }));
        let answer = job.run::<DriftAnswer>(self.ctx, &self.deployment.project).await?;
        Ok(answer.map_err(|failure| format!("failed to read the captured rows: {failure}")))
    }

    /// Returns `None` if drift is not watched. Sets `new_summary` if it stores one.
    async fn drift_task(
        &self,
        schema: &Schema,
        memory: &mut LookMemory,
        new_summary: &mut Option<Digest>,
    ) -> Result<Option<Result<DriftTask, String>>, Status> {
        let Some(watch) = &self.revision.spec.options.watch.drift else { return Ok(None) };
        let fields = input_fields(schema, &self.capture.settings, &watch.ignore);
        let wanted: BTreeSet<String> = fields.iter().map(|field| folded(field)).collect();
        let task = |training| DriftTask {
            training,
            fields,
            tolerance: f64::from(watch.tolerance_permille) / 1000.0,
        };

        if self.basis.is_training_data_erased {
            return Ok(Some(
                Err("the model's training data was erased; train it again".to_owned()),
            ));
        }
        if wanted.is_empty() {
            let reason =
                "the requests have no fields to compare; send JSON objects of named values";
            return Ok(Some(Err(reason.to_owned())));
        }

        let (project, digest) =
            (self.deployment.project.clone(), self.deployment.training_summary(self.revision));
        let stored: Option<TrainingSummary> = read_store(&self.ctx.store, move |store| {
            decode("a training summary", &store.get_blob(&project, &digest?).ok()?).ok()
        })
        .await?;
        let stored = match stored {
            Some(stored) if wanted.is_subset(&stored.fields) => return Ok(Some(Ok(task(stored)))),
            other => other,
        };

        let key = (self.revision.number, wanted);
        let reason = match memory.training.as_ref().and_then(|it| it.get(&key)?.err()) {
            Some(reason) => reason,
            None => match self.summarize_training(&key.1).await? {
                Ok((summary, bytes)) => {
                    *new_summary = Some(self.put_blob(bytes).await?);
                    return Ok(Some(Ok(task(summary))));
                }
                Err(reason) => {
                    let outcome = Err(reason.clone());
                    memory.training = Some(Remembered { key, at: Instant::now(), outcome });
                    reason
                }
            },
        };
        // The data may have expired since the requests had fewer fields.
        Ok(Some(stored.map(task).ok_or(reason)))
    }

    /// Returns the summary of the tables that have the most of `fields`, and its encoding.
    async fn summarize_training(
        &self,
        fields: &BTreeSet<String>,
    ) -> Result<Result<(TrainingSummary, Vec<u8>), String>, Status> {
        let (project, spec) = (&self.deployment.project, &self.revision.spec);
        let (history, number) = (self.ctx.history_context(), spec.model_version.to_string());
        let view = match load_model_origin(&history, project.as_str(), spec.model.as_str(), &number)
            .await
        {
            Ok(with_run) => with_run.local_view(),
            Err(lost) if matches!(lost.code(), Code::DataLoss | Code::NotFound) => {
                self.ctx.replicated.local_view()
            }
            Err(status) => return Err(status),
        };
        let version = self.model_version(&view.state);
        let groups =
            version.map(|it| training_inputs(&view.state, project, it)).unwrap_or_default();

        let mut best: Option<(String, SharedTables)> = None;
        let mut first_error = None;
        for inputs in groups {
            let owner = project.clone();
            let listed =
                read_store(&self.ctx.store, move |store| list_tables(store, &owner, &inputs));
            let mut listed = match listed.await? {
                Ok(listed) if listed.files.is_empty() => continue,
                Ok(listed) => listed,
                Err(_) if best.is_some() => break,
                Err(reason) => return Ok(Err(reason)),
            };

            let job =
                TrainingJob { files: std::mem::take(&mut listed.files), fields: fields.clone() };
            let shared: SharedTables = match LiveJob::Training(job).run(self.ctx, project).await? {
                Ok(shared) => shared,
                Err(_) if best.is_some() => break,
                Err(failure) => {
                    return Ok(Err(format!("failed to read the training data: {failure}")));
                }
            };

            first_error = first_error.or_else(|| shared.errors.first().cloned());
            let has_all = shared.shared_fields == fields.len();
            if shared.shared_fields > best.as_ref().map_or(0, |(_, best)| best.shared_fields) {
                best = Some((describe_tables(&listed, &shared), shared));
            }
            if has_all {
                break;
            }
        }

        let Some((reference, SharedTables { table, .. })) = best else {
            let unreadable = first_error.map(|error| format!(" ({error})")).unwrap_or_default();
            return Ok(Err(format!(
                "no stored table in the lineage of {}@{} has a column that is named like a field of the \
                 requests{unreadable}; give the training its data as an input, or set `watch: {{ drift: \
                 false }}`",
                spec.model, spec.model_version
            )));
        };
        let summary = TrainingSummary { reference, fields: fields.clone(), table };
        let bytes = encode(&summary);
        Ok((bytes.len() <= CHUNK_BYTES_MAX).then_some((summary, bytes)).ok_or_else(|| {
            let mebibytes = CHUNK_BYTES_MAX >> 20;
            format!(
                "the summary of the training data exceeds {mebibytes} MiB; `ignore` some fields"
            )
        }))
    }
}

fn describe_tables(listed: &TrainingFiles, shared: &SharedTables) -> String {
    let labels = shared.files.iter().filter_map(|name| listed.labels.get(name));
    let labels: BTreeSet<&str> = labels.map(String::as_str).collect();
    let mut text = Vec::from_iter(labels.iter().copied().take(LISTED_INPUTS_MAX)).join(", ");
    if labels.len() > LISTED_INPUTS_MAX {
        text += ", …";
    }
    if listed.is_sample {
        text += " (a sample of the files)";
    }
    if let Some(error) = shared.errors.first() {
        text += &format!(" (without unreadable files such as {error})");
    }
    text
}
