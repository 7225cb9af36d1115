//! The files of a captured dataset's next version, while it is being made. All of this blocks.

use std::collections::BTreeSet;

use runyard_capture::record::{DropFields, RequestRecord, filter_segment};
use runyard_capture::{
    Join, JoinReport, Labels, PeriodFile, RECENT_FILE, RepeatFilter, Replacement, RowCounts,
    SCHEMA_FILE, Schema, TableFile, WantedIds, columns, count_rows, file_span, fingerprint_index,
    index_name, indexed_file, update_recent, upload_time_ms, write_index,
};
use runyard_tables::quote_cell;
use tonic::Status;

use crate::job::{CaptureJob, StoredRows};
use crate::stored_files::{ChunkStore, StoredFiles, capture_status, is_loss, unless_lost};

/// The number of indexes that are read with one request.
const INDEXES_PER_READ: usize = 64;
/// Maximum number of a version's uploaded files. Each job and each look at the traffic lists them.
const UPLOADS_MAX: usize = 200_000;

/// What a join does with a file of rows that is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDamage {
    Fail,
    /// Leave it as it is, so that new rows keep arriving.
    Skip,
}

pub(crate) struct VersionFiles<'a> {
    job: &'a CaptureJob,
    files: StoredFiles<'a>,
    pub(crate) schema: Schema,
    rows: u64,
    labelled: u64,
    pub(crate) new_rows: u64,
    pub(crate) new_labels: u64,
    has_expired_files: bool,
    /// A file can change without a new label, if it loses rows or only the time of a label changes.
    has_rewritten_files: bool,
}

impl<'a> VersionFiles<'a> {
    /// Starts from the files of the job's base.
    pub(crate) fn open(store: &'a dyn ChunkStore, job: &'a CaptureJob) -> Result<Self, Status> {
        let mut files = StoredFiles::open(store, job.base.map(|base| base.root))?;
        let schema = if files.entries.contains_key(SCHEMA_FILE) {
            Schema::read(TableFile::Memory(&files.read(SCHEMA_FILE)?)).map_err(capture_status)?
        } else {
            Schema::default()
        };

        let (rows, labelled) = job.base.map_or((0, 0), |base| (base.rows, base.labelled));
        Ok(Self {
            job,
            files,
            schema,
            rows,
            labelled,
            new_rows: 0,
            new_labels: 0,
            has_expired_files: false,
            has_rewritten_files: false,
        })
    }

    /// Leaves out the files whose newest row has expired, and their indexes.
    pub(crate) fn remove_expired(&mut self) -> Result<(), Status> {
        let cutoff_ms = self.job.expired_before.0;
        let is_expired = |name: &str| file_span(name).is_some_and(|span| span.last_ms < cutoff_ms);
        let (expired, kept): (Vec<String>, _) =
            self.row_files().into_iter().partition(|name| is_expired(name));
        self.has_expired_files = !expired.is_empty();

        let counts = self.count_readable(&expired)?;
        (self.rows, self.labelled) = if counts.len() == expired.len() {
            let (rows, labelled) = sum_counts(counts);
            (self.rows.saturating_sub(rows), self.labelled.saturating_sub(labelled))
        } else {
            // A damaged file must expire too.
            sum_counts(self.count_readable(&kept)?)
        };

        self.files
            .entries
            .retain(|name, _| !is_expired(indexed_file(name).as_ref().unwrap_or(name)));
        Ok(())
    }

    /// Removes the uploaded files whose rows have expired, and then the oldest beyond the limits. Returns the
    /// number of the latter.
    pub(crate) fn limit_uploads(&mut self) -> u64 {
        let spans: Vec<_> = self.row_files().iter().filter_map(|name| file_span(name)).collect();
        let oldest_ms = spans.iter().map(|span| span.first_ms).min().unwrap_or(u64::MAX);
        // Files stay until they expire if the key is removed, as fields do that are dropped later.
        let bytes_max = self.job.settings.files.map_or(u64::MAX, |files| files.max_size.0);

        let (mut bytes, mut count, mut evicted) = (0_u64, 0, 0);
        let mut removed = Vec::new();
        for (path, content) in self.files.entries.iter().rev() {
            let Some(time_ms) = upload_time_ms(path) else { continue };
            (bytes, count) = (bytes.saturating_add(content.size), count + 1);
            if time_ms < oldest_ms || bytes > bytes_max || count > UPLOADS_MAX {
                evicted += u64::from(time_ms >= oldest_ms);
                removed.push(path.clone());
            }
        }
        self.has_rewritten_files |= !removed.is_empty();
        removed.iter().for_each(|path| _ = self.files.entries.remove(path));
        evicted
    }

    /// Returns a filter that knows which of `requests` the files have.
    pub(crate) fn repeat_filter(
        &mut self,
        requests: &[RequestRecord],
    ) -> Result<RepeatFilter, Status> {
        let mut filter = RepeatFilter::default();
        for request in requests {
            filter.announce(request);
        }
        for name in self.row_files() {
            if let Some(index) = filter.index_of(&name) {
                filter.add_index(&unless_lost(self.files.read(&index))?.unwrap_or_default());
            }
        }
        Ok(filter)
    }

    /// Takes the replaced rows out of their files. A damaged file stays, so that new rows keep arriving.
    pub(crate) fn remove_replaced(&mut self, replacement: &mut Replacement) -> Result<(), Status> {
        let mut matched = Vec::new();
        for name in self.row_files() {
            if replacement.may_change(&name)
                && let Some(bytes) = unless_lost(self.files.read(&name))?
                && replacement.match_file(TableFile::Memory(&bytes)).unwrap_or(false)
            {
                matched.push(name);
            }
        }

        for name in matched {
            let bytes = self.files.read(&name)?;
            let (rest, removed) = replacement
                .remove_from(TableFile::Memory(&bytes), &self.schema)
                .map_err(capture_status)?;
            self.has_rewritten_files |= removed.rows > 0;
            self.rows = self.rows.saturating_sub(removed.rows);
            self.labelled = self.labelled.saturating_sub(removed.labelled);
            match rest {
                Some(rest) => self.files.write(&name, rest)?,
                None => self
                    .files
                    .entries
                    .retain(|path, _| *indexed_file(path).as_ref().unwrap_or(path) != name),
            }
        }
        Ok(())
    }

    pub(crate) fn add_period(
        &mut self,
        mut period: PeriodFile,
        requests: &[RequestRecord],
        replacement: &Replacement,
    ) -> Result<(), Status> {
        // The name contains a hash of the rows, so an existing file already has them, perhaps with
        // labels.
        if self.files.entries.contains_key(&period.name) {
            return Ok(());
        }

        let key_column = self.job.settings.key.as_deref().map(columns::of_request_field);
        for column in key_column.as_deref().into_iter().chain([columns::REQUEST_ID]) {
            self.add_index(&period.name, &period.bytes, column)?;
        }
        if let Some((path, index)) = fingerprint_index(&period.name, requests) {
            self.files.write(&path, index)?;
        }
        for request in requests {
            for file in &request.files {
                self.files.write(&request.file_path(file), file.bytes.to_vec())?;
            }
        }
        self.labelled +=
            replacement.pass_on_labels(&mut period.bytes, &self.schema).map_err(capture_status)?;
        self.files.write(&period.name, period.bytes)?;
        self.rows += period.rows;
        self.new_rows += period.rows;
        Ok(())
    }

    /// Joins labels with the files that can match, and stores those that change.
    pub(crate) fn join(
        &mut self,
        labels: Labels,
        on_damage: OnDamage,
    ) -> Result<JoinReport, Status> {
        let mut schema = self.schema.clone();
        let mut join = Join::new(labels, &mut schema, self.job.now.0).map_err(capture_status)?;
        if let Some(settings) = &self.job.settings.labels {
            join.configure(settings).map_err(capture_status)?;
        }

        let (mut has_changed, mut damage) = (false, None);
        let wanted = join.wanted_ids();
        for name in &self.files_that_may_match(&wanted)? {
            let name = name.as_str();
            match self.join_file(&mut join, name, &wanted) {
                Ok(Some(bytes)) => {
                    self.files.write(name, bytes)?;
                    has_changed = true;
                }
                Ok(None) => {}
                Err(error) if !is_loss(&error) => return Err(error),
                Err(_) if on_damage == OnDamage::Skip => {
                    damage = Some(format!(
                        "the rows of {name} got no labels, because it cannot be read; run \
                         `runyard storage check`"
                    ));
                }
                Err(error) => {
                    let error = error.message();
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
        self.labelled = (self.labelled + report.rows_labelled).saturating_sub(report.rows_cleared);
        self.new_labels += report.rows_labelled + report.rows_corrected;
        Ok(report)
    }

    /// Returns the files of rows that no index rules out.
    fn files_that_may_match(&mut self, wanted: &[WantedIds]) -> Result<BTreeSet<String>, Status> {
        let mut matching = BTreeSet::new();
        for ids in wanted {
            let index_of = |name: &String| index_name(name, &ids.column);
            let has_index = |name: &String| self.files.entries.contains_key(&index_of(name));
            let (indexed, others): (Vec<String>, _) =
                self.row_files().into_iter().partition(has_index);
            matching.extend(others);

            for names in indexed.chunks(INDEXES_PER_READ) {
                let paths = Vec::from_iter(names.iter().map(index_of));
                let indexes = unless_lost(self.files.read_many(&paths))?;
                for (position, name) in names.iter().enumerate() {
                    if indexes.as_ref().is_none_or(|indexes| ids.may_be_in(&indexes[position])) {
                        matching.insert(name.clone());
                    }
                }
            }
        }
        Ok(matching)
    }

    /// Returns the file with its new labels, if any. A file from an older release, or from before a
    /// change of `key`, gets its index here.
    fn join_file(
        &mut self,
        join: &mut Join,
        name: &str,
        wanted: &[WantedIds],
    ) -> Result<Option<Vec<u8>>, Status> {
        let bytes = self.files.read(name)?;
        wanted.iter().try_for_each(|ids| self.add_index(name, &bytes, &ids.column))?;
        join.apply(TableFile::Memory(&bytes)).map_err(capture_status)
    }

    fn add_index(&mut self, name: &str, rows: &[u8], column: &str) -> Result<(), Status> {
        let path = index_name(name, column);
        if self.files.entries.contains_key(&path) {
            return Ok(());
        }
        let index = write_index(TableFile::Memory(rows), column).map_err(capture_status)?;
        self.files.write(&path, index)
    }

    /// Returns the cause and the remedy if there are rows, and none has had the field `key`.
    pub(crate) fn describe_missing_key(&self, key: &str) -> Option<String> {
        let fields = || self.schema.columns().filter_map(|(name, _)| columns::request_field(name));
        if self.rows == 0 || fields().any(|field| field == key) {
            return None;
        }

        let letters = |name: &str| name.to_lowercase().replace(['_', '-', ' '], "");
        let remedy = match fields().find(|field| letters(field) == letters(key)) {
            Some(field) => format!("change it to {}", quote_cell(field)),
            None => "set it to a field of the requests that has a column".to_owned(),
        };
        Some(format!(
            "`key` names `{key}`, but no captured row has that field, so no label by key can \
             match; {remedy}"
        ))
    }

    /// Adds `requests` to the recent ones, and takes out what has expired or is now dropped.
    pub(crate) fn update_recent(&mut self, requests: &[RequestRecord]) -> Result<(), Status> {
        if self.new_rows == 0 && !self.has_expired_files {
            return Ok(());
        }

        // They only serve replays, so they start afresh if they are damaged.
        let previous = unless_lost(self.files.read(RECENT_FILE))?.unwrap_or_default();
        let dropped = DropFields::new(&self.job.settings.drop);
        let cutoff = self.job.expired_before;
        let previous = filter_segment(&previous, &dropped, cutoff, &mut BTreeSet::new());

        let recent = update_recent(&previous, requests, cutoff.0).map_err(capture_status)?;
        self.files.write(RECENT_FILE, recent)
    }

    /// Stores the tree. Returns `None` if no row or label has changed.
    pub(crate) fn finish(&mut self) -> Result<Option<StoredRows>, Status> {
        if self.new_rows == 0 && !self.has_rewritten_files && !self.has_expired_files {
            return Ok(None);
        }
        self.files.write(SCHEMA_FILE, self.schema.to_file().map_err(capture_status)?)?;
        Ok(Some(StoredRows {
            root: self.files.finish()?,
            rows: self.rows,
            labelled: self.labelled,
        }))
    }

    fn row_files(&self) -> Vec<String> {
        self.files.entries.keys().filter(|name| file_span(name).is_some()).cloned().collect()
    }

    fn count_readable(&mut self, names: &[String]) -> Result<Vec<RowCounts>, Status> {
        let mut counts = Vec::new();
        for name in names {
            let bytes = unless_lost(self.files.read(name))?;
            counts.extend(bytes.and_then(|bytes| count_rows(TableFile::Memory(&bytes)).ok()));
        }
        Ok(counts)
    }
}

/// Returns the numbers of rows and of labelled rows.
fn sum_counts(counts: Vec<RowCounts>) -> (u64, u64) {
    counts.iter().fold((0, 0), |(rows, labelled), it| (rows + it.rows, labelled + it.labelled))
}
