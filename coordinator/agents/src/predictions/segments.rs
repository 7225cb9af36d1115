//! Gives each prediction its revision, applies the capture's settings, and stores the segments.

use std::collections::BTreeSet;

use runyard_blobs::BlobStore;
use runyard_capture::record::{DropFields, Record, append_record};
use runyard_capture::{Coverage, Prediction, PredictionReader, RowHasher, Schema, TableTraits};
use runyard_proto::v1::{AddPredictionsRequest, AddPredictionsResponse};
use runyard_requests::grpc_status::shared_store_status;
use runyard_state::AddPredictions;
use runyard_state::entity::{Capture, Deployment, Fingerprint, PendingSegment, Revision};
use runyard_types::states::RevisionState;
use runyard_types::{Digest, DurationMs, TimestampMs, encode, format_utc_minute};
use tonic::Status;

use super::earlier_rows::EarlierRows;
use super::repeats::TableRepeats;

/// The size from which a segment is full.
const SEGMENT_BYTES: usize = 2 << 20;
const SEGMENTS_MAX: usize = 512;
/// Rows that are this much older than the last labels have missed some. A nightly job's are younger.
const BACKFILL_AGE: DurationMs = DurationMs(2 * 86_400_000);

/// The model for rows without a `model_version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DefaultModel {
    Serving,
    Version(u64),
    Unknown,
}

/// How much of its sender's rows a request has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TableScope {
    Whole,
    /// The rows of one of a stage's tasks, which say nothing about the rows that they lack. If the
    /// stage prunes, the table is recorded under `name`, even if it is empty.
    OneTask {
        name: Option<Fingerprint>,
    },
    /// The tables that a stage's tasks have added before, of which `missing` have yet to begin.
    AllTasks {
        missing: usize,
    },
}

/// Where a table goes, and how.
pub(super) struct TableTarget {
    pub(super) deployment: Deployment,
    pub(super) capture: Capture,
    pub(super) default_model: DefaultModel,
    pub(super) replaces: bool,
    /// Whether a replacement also removes the rows that would remain.
    pub(super) prunes: bool,
    pub(super) scope: TableScope,
}

pub(super) struct SegmentBuilder {
    deployment: Deployment,
    pub(super) capture: Capture,
    default_model: DefaultModel,
    replaces: bool,
    prunes: bool,
    scope: TableScope,
    schema: Schema,
    coverage: Coverage,
    /// The earlier rows that a replacement leaves, or prunes, in the time that it covers.
    remaining_rows: u64,
    /// Those that it leaves at other times of its dates.
    uncovered_rows: u64,
    reader: PredictionReader,
    announced_rows: u64,
    now: TimestampMs,
    /// A hash of the table so far.
    content: Digest,
    /// The start of the request IDs for the rows of this message that have none.
    id_prefix: String,
    rows: u64,
    expired_rows: u64,
    /// Whether a row was given to the serving model, although it is older than that model's release.
    has_rows_before_release: bool,
    models: BTreeSet<String>,
    matched_drop: BTreeSet<String>,
    hasher: RowHasher,
    repeats: TableRepeats,
    open: OpenSegment,
    stored: Vec<PendingSegment>,
}

#[derive(Default)]
struct OpenSegment {
    frames: Vec<u8>,
    records: u64,
    newest: TimestampMs,
}

impl OpenSegment {
    fn append(&mut self, record: &Record) {
        append_record(&mut self.frames, record);
        self.records += 1;
        self.newest = self.newest.max(record.time());
    }
}

impl SegmentBuilder {
    pub(super) fn new(
        target: TableTarget,
        schema: Schema,
        first: &AddPredictionsRequest,
        now: TimestampMs,
    ) -> Self {
        let TableTarget { deployment, capture, default_model, replaces, prunes, scope } = target;
        Self {
            reader: table_reader(&capture, &schema, first),
            repeats: TableRepeats::new(replaces, capture.settings.key.as_deref()),
            deployment,
            capture,
            default_model,
            replaces,
            prunes,
            scope,
            schema,
            coverage: if first.whole_dates { Coverage::WholeDates } else { Coverage::FirstToLast },
            remaining_rows: 0,
            uncovered_rows: 0,
            announced_rows: if matches!(scope, TableScope::AllTasks { .. }) {
                0
            } else {
                first.total
            },
            now,
            content: Digest::of(b""),
            id_prefix: String::new(),
            rows: 0,
            expired_rows: 0,
            has_rows_before_release: false,
            models: BTreeSet::new(),
            matched_drop: BTreeSet::new(),
            hasher: RowHasher::default(),
            open: OpenSegment::default(),
            stored: Vec::new(),
        }
    }

    /// Adds the rows of a message. This blocks.
    pub(super) fn add(
        &mut self,
        store: &BlobStore,
        message: &AddPredictionsRequest,
    ) -> Result<(), Status> {
        if let TableScope::AllTasks { missing } = &mut self.scope
            && message.prune
        {
            // Each table is read as it was on its own, or its rows could get other times and be pruned.
            self.reader = table_reader(&self.capture, &self.schema, message);
            self.announced_rows = self.announced_rows.saturating_add(message.total);
            *missing = missing.saturating_sub(1);
        }
        if message.rows.is_empty() {
            return Ok(());
        }
        self.content = Digest::of(&encode(&(self.content, &message.columns, &message.rows)));
        self.id_prefix = format!("{}-{}-", self.now.0, self.content.short());
        self.reader.set_header(&message.columns).map_err(Status::invalid_argument)?;
        let dropped = DropFields::new(self.capture.dropped_fields());

        for line in message.rows.lines() {
            self.rows += 1;
            let added =
                self.reader.read_row(line, self.now).and_then(|it| self.add_row(it, &dropped));
            added.map_err(|why| Status::invalid_argument(format!("row {}: {why}", self.rows)))?;

            self.store_if_due(store, self.rows == self.announced_rows)?;
        }
        Ok(())
    }

    /// Compares the whole table with the earlier rows, and withdraws those that it prunes. This blocks.
    pub(super) fn compare(
        &mut self,
        store: &BlobStore,
        earlier: &EarlierRows<'_>,
    ) -> Result<(), Status> {
        self.repeats.look_up(earlier)?;
        if matches!(self.scope, TableScope::OneTask { .. }) {
            return Ok(());
        }
        let Some(remaining) = self.repeats.find_remaining(earlier)? else { return Ok(()) };
        self.remaining_rows = remaining.count(self.coverage);
        self.uncovered_rows = remaining.count(Coverage::WholeDates) - self.remaining_rows;
        if !self.prunes {
            return Ok(());
        }

        // The job may get the table in parts, so only the leader can tell which rows it lacks.
        let mut withdrawals = remaining.into_withdrawals(self.coverage).into_iter().peekable();
        while let Some(withdrawal) = withdrawals.next() {
            self.open.append(&Record::Request(withdrawal));
            self.store_if_due(store, withdrawals.peek().is_none())?;
        }
        Ok(())
    }

    /// Stores the open segment if it is full, or has the last record.
    fn store_if_due(&mut self, store: &BlobStore, is_last: bool) -> Result<(), Status> {
        if is_last && self.open.records > 0 || self.open.frames.len() >= SEGMENT_BYTES {
            let OpenSegment { frames, records, newest } = std::mem::take(&mut self.open);
            let (bytes, received_at) = (frames.len() as u64, DurationMs(0));
            let blob =
                store.put_blob(&self.capture.project, frames).map_err(shared_store_status)?;
            self.stored.push(PendingSegment {
                blob,
                bytes,
                records,
                newest,
                received_at,
                replaces: self.replaces,
                prunes: self.prunes,
            });
        }
        Ok(())
    }

    fn add_row(&mut self, prediction: Prediction, dropped: &DropFields) -> Result<(), String> {
        let Prediction { mut record, model_version, has_time } = prediction;
        if self.stored.len() >= SEGMENTS_MAX {
            return Err("the table's records exceed 1 GiB; split or sample it".to_owned());
        }
        if self.replaces && !has_time {
            return Err("rows are replaced by their key and time; add the column `time`".to_owned());
        }
        if record.time < self.capture.expired_before
            || self.now.0.saturating_sub(record.time.0) > self.capture.settings.keep.0
        {
            self.expired_rows += 1;
            return Ok(());
        }

        let model = model_version.map_or(self.default_model, DefaultModel::Version);
        let revision = find_revision(&self.deployment, model)?;
        self.has_rows_before_release |=
            model == DefaultModel::Serving && record.time < revision.created_at;
        record.revision = revision.number;
        record.model = format!("{}@{}", revision.spec.model, revision.spec.model_version);
        if !self.models.contains(&record.model) {
            self.models.insert(record.model.clone());
        }

        let record = dropped.apply(Record::Request(record), &mut self.matched_drop);
        let Some(Record::Request(mut record)) = record else {
            return Err("`drop` cannot be applied to its nested values; flatten them".to_owned());
        };

        // Without a time or a request ID, an identical row may be another day's prediction.
        if has_time || !record.request_id.is_empty() {
            // The fingerprint omits values that depend on when the table is sent.
            let model =
                (has_time || model != DefaultModel::Serving).then_some(record.model.as_str());
            let key = self.capture.settings.key.as_deref();
            let fingerprint = self.hasher.fingerprint(&record, has_time, model, key);
            if self.replaces && fingerprint.identity == fingerprint.hash {
                return Err("to replace a row, it needs a key or a `request_id`".to_owned());
            }
            record.fingerprint = Some(fingerprint);
        }
        if record.request_id.is_empty() {
            record.request_id = [self.id_prefix.as_str(), self.rows.to_string().as_str()].concat();
        }
        self.repeats.add(self.rows, &record)?;

        if !matches!(self.scope, TableScope::AllTasks { .. }) {
            self.open.append(&Record::Request(record));
        }
        Ok(())
    }

    /// Returns the command, unless there is nothing to add, and the response for its success.
    pub(super) fn finish(self) -> Result<(Option<AddPredictions>, AddPredictionsResponse), String> {
        let Self { deployment, capture, rows, announced_rows, expired_rows, .. } = self;
        // A stream that its client has cancelled can look like one that has ended.
        if rows != announced_rows {
            return Err(format!("{rows} of {announced_rows} rows arrived; send the table again"));
        }
        let (name, counts_expired) = match self.scope {
            TableScope::Whole => (None, true),
            TableScope::OneTask { name } => (name, true),
            TableScope::AllTasks { missing: 0 } => (None, false),
            TableScope::AllTasks { missing } => {
                return Err(format!(
                    "{missing} of the tasks' tables did not arrive; retry the run"
                ));
            }
        };

        // A table that was sent before may be sent again to replace rows, also as another model's.
        let table = if let Some(name) = name {
            name
        } else if self.prunes {
            Fingerprint::of(&(self.content, &self.models, self.coverage == Coverage::WholeDates))
        } else if self.replaces {
            Fingerprint::of(&(self.content, &self.models))
        } else {
            Fingerprint::of(&self.content)
        };
        let is_duplicate = capture.has_table(table, self.replaces);
        let dataset = capture.settings.to.clone();
        let (counts, oldest_new) = self.repeats.count();
        let mut response =
            AddPredictionsResponse { dataset: dataset.to_string(), is_duplicate, ..counts };
        response.uncovered = self.uncovered_rows;
        if self.prunes {
            response.removed = Some(self.remaining_rows);
        } else {
            response.remaining = self.remaining_rows;
        }
        response.awaits_other_tasks = name.is_some();
        if response.is_duplicate || rows == 0 && name.is_none() {
            response.replaced = self.replaces.then_some(0);
            return Ok((None, response));
        }

        if rows > 0 && expired_rows == rows {
            let is_cut_short = self.now.since(capture.expired_before).0 < capture.settings.keep.0;
            let remedy = if is_cut_short {
                "capture to a new dataset, because an earlier removal or a lower `keep` has closed \
                 this one to older rows"
            } else {
                "raise `keep`"
            };
            return Err(format!("every row has expired already; correct `time`, or {remedy}"));
        }
        let roots = deployment.current_revisions().iter().map(|it| it.spec.model_root);
        if self.has_rows_before_release && BTreeSet::from_iter(roots).len() > 1 {
            return Err(
                "some rows are older than the live release, so another model may have made \
                        them; use `--model-version`, or add the column `model_version`"
                    .to_owned(),
            );
        }

        let repeated = response.duplicates + response.changed + response.replaced.unwrap_or(0);
        response.added = rows - expired_rows - repeated;
        response.warnings = self.reader.warnings();
        response.warnings.extend(oldest_new.and_then(|time| missed_labels_warning(&capture, time)));
        response.expired = expired_rows;
        response.models = Vec::from_iter(self.models);
        let command = AddPredictions {
            project: deployment.project,
            deployment: deployment.name,
            dataset,
            table,
            segments: self.stored,
            expired_rows: if counts_expired { expired_rows } else { 0 },
            matched_drop: Vec::from_iter(self.matched_drop),
        };
        Ok((Some(command), response))
    }
}

/// Returns a reader for the table that begins with the message `first`.
fn table_reader(
    capture: &Capture,
    schema: &Schema,
    first: &AddPredictionsRequest,
) -> PredictionReader {
    let code_columns = first.code_columns.iter().cloned().collect();
    let traits = TableTraits { code_columns, is_day_first: first.is_day_first };
    PredictionReader::new(capture.settings.clone(), schema.clone(), traits)
}

/// Warns if new rows would get the default label because their outcomes were sent before them.
fn missed_labels_warning(capture: &Capture, oldest: TimestampMs) -> Option<String> {
    let default = capture.settings.labels.as_ref()?.default.as_ref()?;
    if capture.label_delivery.as_ref()?.at.since(oldest) < BACKFILL_AGE {
        return None;
    }
    Some(format!(
        "new rows do not get labels that were sent earlier, and would count as {default}; include \
         all outcomes since {} in the next `runyard deploy labels {}`",
        format_utc_minute(oldest),
        capture.deployment
    ))
}

/// Returns the serving revision if it has the model, and otherwise the newest revision with that
/// model. Failed revisions come last.
fn find_revision(deployment: &Deployment, model: DefaultModel) -> Result<&Revision, String> {
    let (name, serving) = (&deployment.name, deployment.serving_revision());
    match model {
        DefaultModel::Serving => {
            serving.ok_or_else(|| format!("{name} has no live release; use `--model-version`"))
        }
        DefaultModel::Version(version) => {
            let newest_first = deployment.current_revisions().iter().rev();
            let found = (serving.into_iter().chain(newest_first))
                .filter(|it| it.spec.model_version == version)
                .min_by_key(|it| it.state == RevisionState::Failed);
            found.ok_or_else(|| {
                format!(
                    "{name} has never had version {version} of its model; `runyard deploy get \
                     {name}` shows its versions, and a release that waits"
                )
            })
        }
        DefaultModel::Unknown => Err(format!(
            "its model is unknown; give the stage one version of the model of {name} as an input, \
             or add the column `model_version`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use runyard_capture::record::read_segment;
    use runyard_state::entity::LabelDelivery;
    use runyard_test_state::deployments::serving_fixture;
    use runyard_types::{CaptureSettings, LabelSettings};

    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    /// Starts a table for a deployment whose second model was released a second ago.
    fn start(default_model: DefaultModel, replaces: bool, total: u64) -> SegmentBuilder {
        let state = serving_fixture().state;
        let mut deployment = Deployment::clone(state.deployments.first().expect("one").1);
        deployment.revisions.truncate(1);
        let mut second = deployment.revisions[0].clone();
        (second.number, second.created_at) = (2, TimestampMs(NOW - 1_000));
        (second.spec.model_version, second.spec.model_root) = (9, Digest::of(b"second"));
        deployment.revisions.push(second);
        deployment.serving = Some(2);

        let mut settings = CaptureSettings::new("traffic".parse().expect("a name"));
        settings.key = Some("id".to_owned());
        let capture = Capture::new(deployment.project.clone(), deployment.name.clone(), settings);
        let target = TableTarget {
            deployment,
            capture,
            default_model,
            replaces,
            prunes: false,
            scope: TableScope::Whole,
        };
        let first = AddPredictionsRequest { total, ..Default::default() };
        SegmentBuilder::new(target, Schema::default(), &first, TimestampMs(NOW))
    }

    fn build(model: DefaultModel, times: &[u64]) -> Result<SegmentBuilder, String> {
        let mut builder = start(model, false, 2);
        builder.reader.set_header(&["request_id", "prediction", "time"].map(str::to_owned))?;
        for time in times {
            builder.rows += 1;
            let row = builder.reader.read_row(&format!("[1,1,{time}]"), builder.now)?;
            builder.add_row(row, &DropFields::default())?;
        }
        Ok(builder)
    }

    fn add(model: DefaultModel, times: &[u64]) -> Result<AddPredictionsResponse, String> {
        Ok(build(model, times)?.finish()?.1)
    }

    #[test]
    fn only_a_backfill_under_a_default_label_asks_for_earlier_outcomes() {
        for (days, default, warns) in
            [(9, Some("0"), true), (1, Some("0"), false), (9, None, false)]
        {
            let times = [NOW, NOW - days * 86_400_000];
            let mut builder = build(DefaultModel::Version(9), &times).expect("added");
            let default = default.map(str::to_owned);
            builder.capture.settings.labels =
                Some(LabelSettings { delay: DurationMs(0), default, within: None });
            builder.capture.label_delivery =
                Some(LabelDelivery { at: TimestampMs(NOW), ..Default::default() });

            let warnings = builder.finish().expect("added").1.warnings;
            assert_eq!(warnings.concat().contains("outcomes since"), warns, "{warnings:?}");
        }
    }

    #[test]
    fn equal_rows_share_a_fingerprint_only_across_tables() {
        let [first, second] = [[NOW, NOW], [NOW - 1, NOW]].map(|times| {
            let frames = build(DefaultModel::Serving, &times).expect("added").open.frames;
            Vec::from_iter(read_segment(&frames).flatten().filter_map(|record| match record {
                Record::Request(request) => request.fingerprint,
                Record::Label(_) => None,
            }))
        });
        assert_eq!(first[0], second[1]);
        assert!(first[0] != first[1] && !first.contains(&second[0]));
    }

    #[test]
    fn response_counts_the_rows_that_a_pending_table_has() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let table = |replaces: bool, rows: &[(&str, u64)]| {
            let mut builder = start(DefaultModel::Serving, replaces, rows.len() as u64);
            let lines = rows.iter().map(|(id, class)| format!("[{id},{class},{NOW}]"));
            let message = AddPredictionsRequest {
                columns: ["id", "prediction", "time"].map(str::to_owned).into(),
                rows: Vec::from_iter(lines).join("\n"),
                ..Default::default()
            };
            builder.add(&store, &message).expect("added");
            builder
        };
        let first = table(false, &[("1", 0), ("2", 0), ("null", 0)]);
        let capture = Capture { pending: first.stored, due_segments: 1, ..first.capture };

        let mut second = table(false, &[("1", 0), ("2", 1), ("1", 1), ("3", 0), ("null", 1)]);
        let earlier = EarlierRows::open(&store, &capture, None).expect("readable");
        second.compare(&store, &earlier).expect("readable");
        let response = second.finish().expect("added").1;
        assert_eq!((response.added, response.duplicates, response.changed), (3, 1, 1));
        assert!(response.describe_changed().expect("a warning").contains("row 2"));

        let mut third = table(true, &[("1", 0), ("2.0", 1), ("3", 0)]);
        third.compare(&store, &earlier).expect("readable");
        let response = third.finish().expect("added").1;
        assert_eq!((response.added, response.replaced, response.changed), (1, Some(2), 0));
        assert_eq!((response.remaining, response.removed), (1, None));

        let mut pruning = SegmentBuilder { prunes: true, ..table(true, &[("1", 1)]) };
        pruning.compare(&store, &earlier).expect("readable");
        let (command, response) = pruning.finish().expect("added");
        assert_eq!((response.remaining, response.removed), (0, Some(2)));

        let pending = [capture.pending.clone(), command.expect("rows").segments].concat();
        let capture = Capture { due_segments: pending.len(), pending, ..capture.clone() };
        let mut last = table(true, &[("1", 0)]);
        let earlier = EarlierRows::open(&store, &capture, None).expect("readable");
        last.compare(&store, &earlier).expect("readable");
        assert_eq!(last.finish().expect("added").1.remaining, 0);
    }

    #[test]
    fn tasks_withdraw_only_the_rows_that_all_of_their_tables_lack() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let mut capture = start(DefaultModel::Serving, true, 0).capture;
        let mut send = |scope: TableScope, tables: &[&[u64]]| {
            let prunes = matches!(scope, TableScope::AllTasks { .. });
            let total = if prunes { 0 } else { tables[0].len() as u64 };
            let mut builder =
                SegmentBuilder { scope, prunes, ..start(DefaultModel::Serving, true, total) };
            // The generated request IDs must differ from those of the first sending.
            builder.now = TimestampMs(NOW + u64::from(prunes));
            for ids in tables {
                let lines: Vec<_> = ids.iter().map(|id| format!("[{id},1,{NOW}]")).collect();
                let message = AddPredictionsRequest {
                    prune: prunes,
                    total: ids.len() as u64,
                    columns: ["id", "prediction", "time"].map(str::to_owned).into(),
                    rows: lines.join("\n"),
                    ..Default::default()
                };
                builder.add(&store, &message).expect("added");
            }
            let earlier = EarlierRows::open(&store, &capture, None).expect("readable");
            builder.compare(&store, &earlier).expect("readable");
            let (command, response) = builder.finish().ok()?;
            let segments = command.expect("recorded").segments;
            let records: u64 = segments.iter().map(|it| it.records).sum();
            capture.pending.extend(segments);
            capture.due_segments = capture.pending.len();
            Some((records, response.remaining, response.removed))
        };

        assert_eq!(send(TableScope::Whole, &[&[1, 2, 3]]), Some((3, 0, None)));
        let one = TableScope::OneTask { name: Some(Fingerprint::of(&1_u64)) };
        assert_eq!(send(one, &[&[1]]), Some((1, 0, None)));
        assert_eq!(send(one, &[&[]]), Some((0, 0, None)));
        assert_eq!(send(one, &[&[2]]), Some((1, 0, None)));
        let all = TableScope::AllTasks { missing: 3 };
        assert_eq!(send(all, &[&[1], &[]]), None);
        assert_eq!(send(all, &[&[1], &[], &[2]]), Some((1, 0, Some(1))));
    }

    #[test]
    fn replacement_needs_one_row_for_each_key_and_time() {
        for (time, id, problem) in [
            ("at", "1", "`time`"),
            ("time", "null", "needs a key"),
            ("time", "1", "its own `time`"),
        ] {
            let mut builder = start(DefaultModel::Serving, true, 2);
            builder.reader.set_header(&["id", "y_pred", time].map(str::to_owned)).expect("valid");
            let added = (1..=2).try_for_each(|number| {
                builder.rows = number;
                let row = builder.reader.read_row(&format!("[{id},1,{NOW}]"), builder.now)?;
                builder.add_row(row, &DropFields::default())
            });
            assert!(added.expect_err("refused").contains(problem), "{problem}");
        }
    }

    #[test]
    fn rows_are_added_only_if_all_arrive_and_their_model_is_known() {
        let (earlier, expired) = (NOW - 2_000, 1_700_000_000_000);
        let response = add(DefaultModel::Serving, &[NOW, expired]).expect("added");
        assert_eq!((response.added, response.expired), (1, 1));
        assert!(add(DefaultModel::Version(9), &[NOW, earlier]).is_ok());

        for (model, times, problem) in [
            (DefaultModel::Serving, vec![NOW], "1 of 2 rows"),
            (DefaultModel::Serving, vec![NOW, earlier], "older than the live release"),
            (DefaultModel::Serving, vec![expired, expired], "has expired"),
            (DefaultModel::Version(8), vec![NOW, NOW], "never had version 8"),
            (DefaultModel::Unknown, vec![NOW, NOW], "model is unknown"),
        ] {
            let error = add(model, &times).expect_err("refused");
            assert!(error.contains(problem), "{error}");
        }
    }
}
