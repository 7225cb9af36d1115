//! Sets what deployments capture, receives their segments, and commits the versions made from them.

use std::sync::Arc;

use runyard_pipeline_model::{Deploy, StageKind};
use runyard_types::{DatasetName, DeploymentName, ProjectName, TaskKey, TimestampMs};

use crate::command::{AddCaptureSegment, AddPredictions, CommitCapture, NewCapturedVersion};
use crate::entity::{
    Capture, CaptureSkips, CapturedVersion, Dataset, DatasetVersion, PendingSegment, SpoolCursor,
};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// The most spools whose cursors a dataset remembers. Each start of a gateway makes a new one.
const SPOOLS_MAX: usize = 1_024;
/// Maximum number of tables of predictions that a dataset remembers for deduplication.
const TABLES_MAX: usize = 10_000;
/// The most reasons for which skips are counted. Gateways choose the names.
const SKIP_REASONS_MAX: usize = 32;
/// The reason for a record that became older than `keep` before it became a row.
const EXPIRED: &str = "expired";

impl State {
    pub(crate) fn capture_mut(
        &mut self,
        project: &ProjectName,
        dataset: &DatasetName,
    ) -> Option<&mut Capture> {
        self.captures.get_mut(&(project.clone(), dataset.clone())).map(Arc::make_mut)
    }

    /// Returns whether the deployment already captures just what `deploy` asks for.
    pub(super) fn keeps_capture(&self, project: &ProjectName, deploy: &Deploy) -> bool {
        let current = self.recording_capture(project, &deploy.name);
        current.map(|capture| &capture.settings) == deploy.capture.as_deref()
    }

    /// Gives the deployment the `capture:` of the deploy stage `task`, and describes the change, if
    /// there is one. The caller has checked [`State::check_capture_target`].
    pub(super) fn set_capture(&mut self, ctx: &mut ApplyContext, task: &TaskKey) -> Option<String> {
        let Some(StageKind::Deploy(deploy)) = self.stage_kind_of(task) else { return None };
        let project = &task.project;
        if self.keeps_capture(project, deploy) {
            return None;
        }

        let (deployment, settings) = (deploy.name.clone(), deploy.capture.as_deref().cloned());
        let now = self.clock.unadjusted_wall;
        self.change_captures_of(project, &deployment, |earlier| {
            if std::mem::take(&mut earlier.is_recording) {
                earlier.ended_at = Some(now);
            }
            if let Some(settings) = &settings {
                earlier.later_drop.clone_from(&settings.drop);
            }
        });

        let dataset = settings.as_ref().map(|settings| settings.to.clone());
        if let Some(settings) = settings {
            let key = (project.clone(), settings.to.clone());
            let mut capture = match self.captures.get(&key) {
                Some(earlier) => Capture {
                    deployment: deployment.clone(),
                    settings,
                    is_recording: true,
                    ended_at: None,
                    later_drop: Vec::new(),
                    has_traffic_since_change: false,
                    ..Capture::clone(earlier)
                },
                None => Capture::new(project.clone(), deployment.clone(), settings),
            };
            capture.matched_drop.retain(|field| capture.settings.drop.contains(field));
            self.captures.insert_mut(key, Arc::new(capture));
        }

        let change = dataset.map_or_else(
            || "no longer captures its traffic".to_owned(),
            |dataset| format!("captures to dataset {dataset} with new settings"),
        );
        let run = task.run().map(ToString::to_string).unwrap_or_default();
        let event = EventKind::CaptureChanged { deployment, change: change.clone(), run };
        self.emit(ctx, Some(project), event);
        Some(change)
    }

    /// Ends the recording and the uploads of a removed deployment. Pending segments still become rows.
    pub(super) fn stop_capture(&mut self, project: &ProjectName, deployment: &DeploymentName) {
        self.change_captures_of(project, deployment, |capture| {
            (capture.is_recording, capture.ended_at) = (false, None);
        });
    }

    fn change_captures_of(
        &mut self,
        project: &ProjectName,
        deployment: &DeploymentName,
        change: impl Fn(&mut Capture),
    ) {
        for capture in self.captures.clone().values() {
            if capture.project == *project
                && capture.deployment == *deployment
                && let Some(capture) = self.capture_mut(project, &capture.settings.to)
            {
                change(capture);
            }
        }
    }

    pub(crate) fn add_capture_segment(
        &mut self,
        command: AddCaptureSegment,
    ) -> Result<CommandReply, CommandError> {
        let AddCaptureSegment { project, deployment, dataset, spool, sequence, .. } = command;
        let received_at = self.clock.elapsed;
        let capture = self
            .capture_mut(&project, &dataset)
            .filter(|capture| capture.takes_uploads() && capture.deployment == deployment)
            .ok_or_else(|| CommandError::not_found("captured dataset", &dataset))?;

        if capture.has_received(&spool, sequence) {
            return Ok(CommandReply::Done);
        }
        if command.blob.is_some() {
            capture.check_not_full()?;
            capture.has_traffic_since_change = true;
        }

        let (bytes, records, newest) = (command.bytes, command.records, command.newest);
        match command.blob {
            // The rows were removed after the proposer had checked the records.
            Some(_) if newest < capture.removal.before => {
                add_skips(&mut capture.skipped, [(EXPIRED.to_owned(), records)].into());
            }
            Some(blob) => {
                capture.pending.push(PendingSegment {
                    blob,
                    bytes,
                    records,
                    newest,
                    received_at,
                    replaces: false,
                    prunes: false,
                });
            }
            None => {}
        }
        expire_pending(capture);
        add_skips(&mut capture.skipped, command.skipped);
        let matched = command.matched_drop.into_iter();
        capture.matched_drop.extend(matched.filter(|field| capture.settings.drop.contains(field)));

        if !capture.spools.contains_key(&spool) && capture.spools.len() >= SPOOLS_MAX {
            let idlest = capture.spools.iter().min_by_key(|(_, cursor)| cursor.received_at);
            if let Some(idlest) = idlest.map(|(id, _)| id.clone()) {
                capture.spools.remove(&idlest);
            }
        }
        capture.spools.insert(spool, SpoolCursor { sequence, received_at });
        Ok(CommandReply::Done)
    }

    pub(crate) fn add_predictions(
        &mut self,
        command: AddPredictions,
    ) -> Result<CommandReply, CommandError> {
        let AddPredictions { project, deployment, dataset, table, segments, .. } = command;
        let received_at = self.clock.elapsed;
        let capture = self
            .capture_mut(&project, &dataset)
            .filter(|capture| capture.is_recording && capture.deployment == deployment)
            .ok_or_else(|| CommandError::not_found("captured dataset", &dataset))?;
        if capture.has_table(table, segments.iter().any(|segment| segment.replaces)) {
            return Ok(CommandReply::Done);
        }
        capture.check_not_full()?;

        capture.tables.push(table);
        if capture.tables.len() > TABLES_MAX {
            capture.tables.remove(0);
        }
        capture.pending.extend(segments.into_iter().map(|it| PendingSegment { received_at, ..it }));
        expire_pending(capture);
        capture.due_segments = capture.pending.len();

        capture.has_traffic_since_change = true;
        add_skips(&mut capture.skipped, [(EXPIRED.to_owned(), command.expired_rows)].into());
        let matched = command.matched_drop.into_iter();
        capture.matched_drop.extend(matched.filter(|field| capture.settings.drop.contains(field)));
        Ok(CommandReply::Done)
    }

    pub(crate) fn commit_capture(
        &mut self,
        ctx: &mut ApplyContext,
        command: CommitCapture,
    ) -> Result<CommandReply, CommandError> {
        let mut capture = self.capture_to_commit(&command)?.clone();
        let CommitCapture { project, dataset, base, consumed, version, .. } = command;
        let key = (project, dataset);
        if command.label_delivery.is_some() && self.version_records_label_deliveries() {
            capture.label_delivery = command.label_delivery;
        }

        let mut latest = base;
        if let Some(new) = version {
            capture.rows_added = capture.rows_added.saturating_add(new.new_rows);
            capture.labels_added = capture.labels_added.saturating_add(new.new_labels);
            let version = self.captured_version(&capture, new);
            let causing_pipelines = &[];
            (latest, _) =
                self.push_dataset_version(ctx, key.clone(), version, causing_pipelines)?;
        } else if let Some(delivery) = &capture.label_delivery {
            self.confirm_labels(&key, base, delivery.at);
        }

        capture.commits += 1;
        capture.pending.drain(..consumed.len());
        capture.due_segments = capture.due_segments.saturating_sub(consumed.len());
        capture.waiting_labels = command.waiting_labels;
        add_skips(&mut capture.skipped, command.skipped);
        self.captures.insert_mut(key, Arc::new(capture));
        Ok(CommandReply::Version(latest))
    }

    /// Records labels that changed no row, such as a file with only a header. They show that the
    /// version `number` lacked none at that time.
    fn confirm_labels(&mut self, key: &(ProjectName, DatasetName), number: u64, at: TimestampMs) {
        if let Some(dataset) = self.datasets.get_mut(key).map(Arc::make_mut)
            && let Some(position) = dataset.versions.iter().position(|it| it.number == number)
            && let Some(captured) =
                dataset.versions.get_mut(position).and_then(|it| it.captured.as_mut())
        {
            captured.labels_sent_at = Some(at);
        }
    }

    /// Returns the capture, unless something that the proposer relied on has changed.
    fn capture_to_commit(&self, command: &CommitCapture) -> Result<&Capture, CommandError> {
        let CommitCapture { project, dataset, consumed, .. } = command;
        let capture = self
            .capture(project, dataset)
            .ok_or_else(|| CommandError::not_found("captured dataset", dataset))?;
        let latest = self.dataset(project, dataset).and_then(Dataset::latest);
        let first_pending = capture.pending.iter().take(consumed.len());

        let is_current = capture.commits == command.commits
            && latest.map_or(0, |latest| latest.number) == command.base
            && first_pending.map(|segment| &segment.blob).eq(consumed)
            && capture.dropped_fields().all(|field| command.dropped_fields.contains(field));
        if is_current {
            return Ok(capture);
        }
        Err(CommandError::conflict(format!(
            "dataset `{dataset}` changed while its next version was made; try again"
        )))
    }

    /// Returns the version, still without a number. `capture` already counts what it adds.
    fn captured_version(&self, capture: &Capture, new: NewCapturedVersion) -> DatasetVersion {
        let NewCapturedVersion { content, current, new_rows, new_labels, principal } = new;
        let captured = CapturedVersion {
            current,
            rows_added: capture.rows_added,
            labels_added: capture.labels_added,
            adds_nothing: new_rows == 0 && new_labels == 0,
            labels_sent_at: capture.label_delivery.as_ref().map(|delivery| delivery.at),
        };
        let message = format!("new rows: {new_rows}, new labels: {new_labels}");
        let principal = principal.unwrap_or_else(|| format!("deployment {}", capture.deployment));

        DatasetVersion {
            message,
            captured: Some(captured),
            ..DatasetVersion::new(
                content.root,
                content.bytes,
                content.files,
                self.clock.wall,
                principal,
            )
        }
    }
}

/// Drops and counts the segments and waiting labels that have only expired records. This reads no
/// blob, so it also happens while no version can be made.
pub(super) fn expire_pending(capture: &mut Capture) {
    let cutoff = capture.expired_before;
    let segments = capture.pending.extract_if(.., |segment| segment.newest < cutoff);
    let labels = capture.waiting_labels.take_if(|waiting| waiting.newest < cutoff);
    let counts = segments.map(|it| it.records).chain(labels.map(|it| it.unmatched));

    if let Some(count) = counts.reduce(u64::saturating_add) {
        add_skips(&mut capture.skipped, [(EXPIRED.to_owned(), count)].into());
        // A version that is being made would count them again.
        capture.commits += 1;
    }
}

fn add_skips(totals: &mut CaptureSkips, skipped: CaptureSkips) {
    for (reason, count) in skipped.into_iter().filter(|(_, count)| *count > 0) {
        let has_space = totals.len() < SKIP_REASONS_MAX || totals.contains_key(&reason);
        let total = totals.entry(if has_space { reason } else { "other".to_owned() }).or_default();
        *total = total.saturating_add(count);
    }
}
