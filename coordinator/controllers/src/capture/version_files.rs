//! The files of a captured dataset's next version, while it is being made. All of this blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_blobs::chunk::split_into_chunks;
use runyard_blobs::tree::{ContentRef, TreeBuilder};
use runyard_blobs::{BlobStore, Chunk, FileEntry, RelPath};
use runyard_capture::record::{DropFields, RequestRecord, filter_segment};
use runyard_capture::{
    CaptureError, Join, JoinReport, Labels, PeriodFile, RECENT_FILE, RowCounts, SCHEMA_FILE,
    Schema, TableFile, columns, count_rows, file_span, update_recent,
};
use runyard_requests::grpc_status::{
    internal, shared_store_status, store_status, with_available_store,
};
use runyard_state::VersionContent;
use runyard_state::entity::{Capture, CapturedRows, DatasetVersion};
use runyard_tables::quote_cell;
use runyard_types::TimestampMs;
use tonic::Status;

use crate::captured_files::{self, CapturedFiles};

/// What a join does with a file of rows that is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDamage {
    Fail,
    /// Leave it as it is, so that new rows keep arriving.
    Skip,
}

pub(super) struct VersionFiles<'a> {
    store: &'a Arc<BlobStore>,
    capture: &'a Capture,
    base: Option<CapturedFiles>,
    files: BTreeMap<String, FileEntry>,
    pub(super) schema: Schema,
    rows: u64,
    labelled: u64,
    pub(super) new_rows: u64,
    pub(super) new_labels: u64,
    has_expired_files: bool,
    /// A file can change without a new label, if only the time of one does.
    has_rewritten_files: bool,
}

impl<'a> VersionFiles<'a> {
    /// Starts from the files of `latest`.
    pub(super) fn open(
        store: &'a Arc<BlobStore>,
        capture: &'a Capture,
        latest: Option<&DatasetVersion>,
    ) -> Result<Self, Status> {
        let open =
            |latest: &DatasetVersion| CapturedFiles::open(store, &capture.project, latest.root);
        let base = latest.map(open).transpose().map_err(store_status)?;
        let files = base.iter().flat_map(|base| &base.tree.files);
        let files = files.map(|file| (file.path.to_string(), file.clone())).collect();
        let current = latest.and_then(|latest| latest.captured).map(|captured| captured.current);
        let CapturedRows { rows, labelled, .. } = current.unwrap_or_default();

        let mut version = Self {
            store,
            capture,
            base,
            files,
            schema: Schema::default(),
            rows,
            labelled,
            new_rows: 0,
            new_labels: 0,
            has_expired_files: false,
            has_rewritten_files: false,
        };
        if let Some(bytes) = version.read_base_file(SCHEMA_FILE)? {
            version.schema = Schema::read(TableFile::Memory(&bytes)).map_err(capture_status)?;
        }
        Ok(version)
    }

    /// Leaves out the files whose newest row has expired.
    pub(super) fn remove_expired(&mut self) -> Result<(), Status> {
        let cutoff_ms = self.capture.expired_before.0;
        let is_expired = |name: &str| file_span(name).is_some_and(|span| span.last_ms < cutoff_ms);
        let (expired, kept): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.files).into_iter().partition(|(name, _)| is_expired(name));
        self.files = kept;
        self.has_expired_files = !expired.is_empty();

        let count = |file: &FileEntry| count_rows(self.table(file)).ok();
        let (rows, labelled) = with_available_store(|| {
            match expired.values().map(count).collect::<Option<Vec<_>>>().map(sum_counts) {
                Some((rows, labelled)) => {
                    (self.rows.saturating_sub(rows), self.labelled.saturating_sub(labelled))
                }
                // A damaged file must expire too.
                None => sum_counts(self.row_files().iter().filter_map(count).collect()),
            }
        })?;
        (self.rows, self.labelled) = (rows, labelled);
        Ok(())
    }

    pub(super) fn add_period(&mut self, period: PeriodFile) -> Result<(), Status> {
        // The name has a hash of the rows, so these are in the dataset, perhaps with labels.
        if self.files.contains_key(&period.name) {
            return Ok(());
        }

        self.put(&period.name, period.bytes)?;
        self.rows += period.rows;
        self.new_rows += period.rows;
        Ok(())
    }

    /// Joins labels with the rows of all files, and stores the files that change.
    pub(super) fn join(
        &mut self,
        labels: Labels,
        now: TimestampMs,
        on_damage: OnDamage,
    ) -> Result<JoinReport, Status> {
        let mut schema = self.schema.clone();
        let mut join = Join::new(labels, &mut schema, now.0).map_err(capture_status)?;

        let (mut has_changed, mut damage) = (false, None);
        for file in self.row_files() {
            let name = file.path.as_str();
            match with_available_store(|| join.apply(self.table(&file)))? {
                Ok(Some(bytes)) => {
                    self.put(name, bytes)?;
                    has_changed = true;
                }
                Ok(None) => {}
                Err(error) if on_damage == OnDamage::Skip => {
                    tracing::error!(file = name, %error, "failed to add labels to captured rows");
                    damage = Some(format!(
                        "the rows of {name} got no labels, because it cannot be read; run \
                         `runyard storage check`"
                    ));
                }
                Err(error) if error.is_bad_input() => return Err(capture_status(error)),
                Err(error) => {
                    return Err(Status::data_loss(format!(
                        "no label was added, because {name} cannot be read: {error}; run `runyard \
                         storage check`"
                    )));
                }
            }
        }

        let mut report = join.finish();
        let warnings = damage.into_iter().chain(report.warning.take());
        report.warning = warnings.reduce(|first, second| format!("{first}; {second}"));
        // Labels that change nothing must not decide the type of the column.
        if has_changed {
            self.has_rewritten_files = true;
            self.schema = schema;
        }
        self.labelled += report.rows_labelled;
        self.new_labels += report.rows_labelled + report.rows_corrected;
        Ok(report)
    }

    /// Returns the cause and the remedy if there are rows, and none has had the field `key`.
    pub(super) fn describe_missing_key(&self, key: &str) -> Option<String> {
        let fields = || self.schema.columns().filter_map(|(name, _)| columns::request_field(name));
        if self.rows == 0 || fields().any(|field| field == key) {
            return None;
        }

        let letters = |name: &str| name.to_lowercase().replace(['_', '-', ' '], "");
        let remedy = match fields().find(|field| letters(field) == letters(key)) {
            Some(field) => format!("change it to {}", quote_cell(field)),
            None => "set it to a field at the top level of the requests".to_owned(),
        };
        Some(format!(
            "`key` names `{key}`, but no captured row has that field, so no label by key can \
             match; {remedy}"
        ))
    }

    /// Adds `requests` to the recent ones, and takes out what has expired or is now dropped.
    pub(super) fn update_recent(&mut self, requests: &[RequestRecord]) -> Result<(), Status> {
        if self.new_rows == 0 && !self.has_expired_files {
            return Ok(());
        }

        // They only serve replays, so they start afresh if they are damaged.
        let previous = with_available_store(|| self.read_base_file(RECENT_FILE))?;
        let previous = previous.ok().flatten().unwrap_or_default();
        let dropped = DropFields::new(self.capture.dropped_fields());
        let cutoff = self.capture.expired_before;
        let previous = filter_segment(&previous, &dropped, cutoff, &mut BTreeSet::new());

        let recent = update_recent(&previous, requests, cutoff.0).map_err(capture_status)?;
        self.put(RECENT_FILE, recent)
    }

    /// Stores the tree. Returns `None` if no row or label has changed.
    pub(super) fn finish(&mut self) -> Result<Option<(VersionContent, CapturedRows)>, Status> {
        if self.new_rows == 0 && !self.has_rewritten_files && !self.has_expired_files {
            return Ok(None);
        }
        self.put(SCHEMA_FILE, self.schema.to_file().map_err(capture_status)?)?;

        let mut builder = TreeBuilder::new();
        for file in self.files.values() {
            builder
                .add_content(&file.path, file.executable, file.chunks)
                .map_err(|error| internal(&error))?;
        }
        let tree = builder.finish().map_err(|error| internal(&error))?;
        self.store.put_chunks(&self.capture.project, tree.chunks).map_err(shared_store_status)?;

        let bytes = self.files.values().map(|file| file.size).sum();
        let content = VersionContent { root: tree.root, bytes, files: self.files.len() as u64 };
        let spans = || self.files.keys().filter_map(|name| file_span(name));
        let current = CapturedRows {
            rows: self.rows,
            labelled: self.labelled,
            oldest: spans().map(|span| TimestampMs(span.first_ms)).min(),
            newest: spans().map(|span| TimestampMs(span.last_ms)).max(),
            first_file_end: spans().map(|span| TimestampMs(span.last_ms)).min(),
        };
        Ok(Some((content, current)))
    }

    fn row_files(&self) -> Vec<FileEntry> {
        let files = self.files.values();
        files.filter(|file| file_span(file.path.as_str()).is_some()).cloned().collect()
    }

    fn table(&self, file: &FileEntry) -> TableFile<'static> {
        captured_files::table(self.store, &self.capture.project, file)
    }

    fn read_base_file(&self, name: &str) -> Result<Option<Vec<u8>>, Status> {
        self.base.as_ref().map_or(Ok(None), |base| base.read(name)).map_err(store_status)
    }

    fn put(&mut self, name: &str, bytes: Vec<u8>) -> Result<(), Status> {
        let path = RelPath::parse(name).map_err(|error| internal(&error))?;
        let size = bytes.len() as u64;
        let mut chunks = split_into_chunks(bytes.into());
        let references = Vec::from_iter(chunks.iter().map(Chunk::reference));
        let content =
            ContentRef::from_chunks(&references, &mut chunks).map_err(|error| internal(&error))?;
        self.store.put_chunks(&self.capture.project, chunks).map_err(shared_store_status)?;

        let file = FileEntry { path, executable: false, size, chunks: content };
        self.files.insert(name.to_owned(), file);
        Ok(())
    }
}

/// Returns the numbers of rows and of labelled rows.
fn sum_counts(counts: Vec<RowCounts>) -> (u64, u64) {
    counts.iter().fold((0, 0), |(rows, labelled), it| (rows + it.rows, labelled + it.labelled))
}

pub(super) fn capture_status(error: CaptureError) -> Status {
    if error.is_bad_input() {
        Status::invalid_argument(error.to_string())
    } else {
        Status::data_loss(error.to_string())
    }
}
