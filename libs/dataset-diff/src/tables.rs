//! Selects the tables of two versions that fit in a limit, and compares their columns.

use runyard_checks::{FileSummary, TableDistribution, TableSummary, compare_tables};
use runyard_pipeline::DriftCheck;
use runyard_tables::{FileKind, LeftOutReason};

use crate::changes::{FileChange, ListedFile, VersionListing, changes, unchanged_files};
use crate::report::{DatasetDiff, count};

/// Files that are fetched and read together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileGroup {
    Changed,
    Unchanged,
}

impl FileGroup {
    /// The unchanged tables come last, because they matter only if a changed one has rows.
    pub const IN_ORDER: [Self; 2] = [Self::Changed, Self::Unchanged];
}

/// A comparison under way. For each [`FileGroup`], call [`Self::select`], fetch those files, and call
/// [`Self::read`].
#[derive(Debug)]
pub struct DiffBuilder<'l> {
    diff: DatasetDiff<'l>,
    unchanged: Vec<FileChange<'l>>,
    bytes_left: u64,
    /// The rows that were read so far. A file that is unreadable on one side counts on neither.
    distributions: [TableDistribution; 2],
}

impl<'l> DiffBuilder<'l> {
    /// Finds the included files that differ. At most `bytes_max` of tables will be selected.
    pub fn new(
        names: [String; 2],
        [old, new]: [&'l VersionListing; 2],
        is_included: impl Fn(&str) -> bool,
        bytes_max: u64,
    ) -> Self {
        let mut changes = changes(old, new);
        changes.retain(|change| is_included(change.path));
        let mut unchanged = unchanged_files(new, &changes);
        unchanged.retain(|file| is_included(file.path));

        let diff = DatasetDiff {
            names,
            changes,
            comparison: None,
            comparison_notes: Vec::new(),
            bytes_max,
            tables_over_limit: 0,
        };
        Self { diff, unchanged, bytes_left: bytes_max, distributions: Default::default() }
    }

    /// Returns the tables to fetch. The caller sets the `skip_reason` of one that it cannot get.
    pub fn select(&mut self, group: FileGroup) -> Vec<&mut FileChange<'l>> {
        let mut tables = Vec::new();
        match group {
            FileGroup::Changed => {
                let mut candidates = table_candidates(&mut self.diff.changes);
                // Files without an extension are rarely tables, so they get what the others leave.
                candidates.sort_by_key(|it| FileKind::of_path(it.path) == FileKind::NoExtension);
                for change in candidates {
                    if let Some(remaining) = self.bytes_left.checked_sub(download_size(change)) {
                        self.bytes_left = remaining;
                        tables.push(change);
                    } else {
                        change.skip_reason = "not read: over --max-download".to_owned();
                        self.diff.tables_over_limit += 1;
                    }
                }
            }
            FileGroup::Unchanged if self.distributions.iter().all(|side| side.rows() == 0) => {}
            FileGroup::Unchanged => {
                let candidates = table_candidates(&mut self.unchanged);
                let sizes = candidates.iter().map(|table| download_size(table));
                if sizes.fold(0, u64::saturating_add) <= self.bytes_left {
                    tables = candidates;
                } else {
                    let files = count(candidates.len() as u64, "unchanged file");
                    let note = format!("the ranking leaves out {files}: over --max-download");
                    self.diff.comparison_notes.push(note);
                }
            }
        }

        for table in &mut tables {
            table.is_selected = true;
        }
        tables
    }

    /// Reads the selected tables with `summarize`, which gets the side and the file.
    pub fn read(
        &mut self,
        group: FileGroup,
        summarize: impl Fn(usize, &FileChange<'_>) -> Result<FileSummary, String>,
    ) {
        let files = match group {
            FileGroup::Changed => &mut self.diff.changes,
            FileGroup::Unchanged => &mut self.unchanged,
        };
        let mut totals: [TableDistribution; 2] = Default::default();
        for change in files.iter_mut().filter(|change| change.is_selected) {
            let distributions =
                [0, 1].map(|side| read_side(change, side, &self.diff.names[side], &summarize));
            if change.skip_reason.is_empty() {
                totals.iter_mut().zip(&distributions).for_each(|(total, file)| total.merge(file));
            }
        }

        match group {
            FileGroup::Changed => self.distributions = totals,
            FileGroup::Unchanged => {
                let [_, shared] = totals;
                if self.distributions[0].rows() == 0 && shared.rows() > 0 {
                    let note = appended_note([&shared, &self.distributions[1]]);
                    self.diff.comparison_notes.extend(note);
                }
                self.distributions.iter_mut().for_each(|side| side.merge(&shared));
            }
        }
    }

    /// Compares all tables of one version with all of the other, unless no changed table was read. The
    /// notes say which tables that leaves out.
    pub fn finish(self) -> DatasetDiff<'l> {
        let Self { mut diff, unchanged, distributions, .. } = self;
        if distributions.iter().all(|side| side.rows() == 0) {
            return diff;
        }

        let notes = &mut diff.comparison_notes;
        let skipped = diff.changes.iter().chain(&unchanged).filter(|it| !it.skip_reason.is_empty());
        notes
            .extend(files_note(skipped.map(|file| {
                format!("the ranking leaves out {}: {}", file.path, file.skip_reason)
            })));
        notes.extend(files_note(unchanged.iter().filter_map(|file| {
            Some(format!("unchanged {}: {}", file.path, file.remarks.first()?))
        })));
        if distributions.iter().any(TableDistribution::has_omitted_columns) {
            let limit = TableDistribution::COLUMNS_MAX;
            notes.push(format!("the ranking covers only the first {limit} columns"));
        }

        if distributions.iter().all(|side| side.rows() > 0) {
            let tolerance = DriftCheck::DEFAULT_TOLERANCE;
            diff.comparison = Some(compare_tables(distributions.each_ref(), tolerance));
        }
        diff
    }
}

/// Reads one side of a file, and records its summary or why there is none.
fn read_side(
    change: &mut FileChange<'_>,
    side: usize,
    version: &str,
    summarize: &impl Fn(usize, &FileChange<'_>) -> Result<FileSummary, String>,
) -> TableDistribution {
    if change.files[side].is_none() || !change.skip_reason.is_empty() {
        return TableDistribution::default();
    }

    match summarize(side, change) {
        Ok(FileSummary::Table(summary, distribution)) => {
            let in_version = |note| format!("in {version}, {note}");
            change.remarks.extend(summary.notes.iter().map(in_version));
            change.table_summaries[side] = Some(summary);
            return distribution;
        }
        Ok(FileSummary::LeftOut(LeftOutReason::Auxiliary)) => {}
        Ok(FileSummary::LeftOut(reason)) => {
            change.remarks.push(format!("not read in {version}: {reason}"));
            let is_empty_table = reason == LeftOutReason::Empty
                && matches!(FileKind::of_path(change.path), FileKind::Table(_));
            change.table_summaries[side] = is_empty_table.then(TableSummary::default);
        }
        Err(error) => change.skip_reason = format!("unreadable in {version}: {error}"),
    }
    TableDistribution::default()
}

/// Returns the files that may be tables, and remarks on those that hold data in another form.
fn table_candidates<'c, 'l>(files: &'c mut [FileChange<'l>]) -> Vec<&'c mut FileChange<'l>> {
    let mut candidates = Vec::new();
    for change in files {
        let is_link = change.files.iter().flatten().any(|file| matches!(file, ListedFile::Link(_)));
        match FileKind::of_path(change.path) {
            FileKind::LeftOut(reason) => change.remarks.push(format!("not read: {reason}")),
            FileKind::Table(_) if is_link => {
                change.remarks.push("not read: it is a link".to_owned())
            }
            kind if kind.may_be_table() && !is_link => candidates.push(change),
            _ => {}
        }
    }
    candidates
}

/// Compares appended tables on their own, because the unchanged ones can outweigh them.
fn appended_note(sides: [&TableDistribution; 2]) -> Option<String> {
    let comparison = compare_tables(sides, DriftCheck::DEFAULT_TOLERANCE);
    let drifted = comparison.columns.iter().filter(|column| column.is_drifted).take(5);
    let drifted: Vec<_> =
        drifted.map(|column| format!("{} ({})", column.name, column.changes.join("; "))).collect();
    (!drifted.is_empty())
        .then(|| format!("on their own, the new tables differ in {}", drifted.join(", ")))
}

fn download_size(change: &FileChange<'_>) -> u64 {
    change.files.iter().flatten().map(|file| file.size()).fold(0, u64::saturating_add)
}

/// Returns the first of the notes, each of which is about one file, and counts the others.
fn files_note(mut notes: impl Iterator<Item = String>) -> Option<String> {
    let first = notes.next()?;
    Some(match notes.count() as u64 {
        0 => first,
        others => format!("{first} (and {})", count(others, "more file")),
    })
}
