//! Downloads and reads the tables of two versions, within a limit, and compares their columns.

use std::path::Path;

use runyard_checks::{
    FileSummary, TableComparison, TableDistribution, TableSummary, compare_tables, summarize,
};
use runyard_client::Client;
use runyard_errors::{CliErrorKind, Result};
use runyard_output::{Progress, count};
use runyard_pipeline::DriftCheck;
use runyard_remote::RemoteManifest;
use runyard_tables::{FileKind, LeftOutReason};

use crate::commands::data::datasets::changes::{FileChange, ListedFile, VersionListing};
use crate::commands::data::remote::{fetch_remote_files, temporary_dir};

/// Pairs are `[old, new]`, as in a `FileChange`.
pub(super) struct TableReader<'a> {
    client: &'a Client,
    /// Each version's name and files.
    versions: [(&'a str, &'a VersionListing); 2],
    bytes_left: u64,
    progress: &'a Progress,
    /// The rows that were read so far. A file that is unreadable on one side counts on neither.
    distributions: [TableDistribution; 2],
}

impl<'a> TableReader<'a> {
    pub(super) fn new(
        client: &'a Client,
        versions: [(&'a str, &'a VersionListing); 2],
        bytes_max: u64,
        progress: &'a Progress,
    ) -> Self {
        Self {
            client,
            versions,
            bytes_left: bytes_max,
            progress,
            distributions: Default::default(),
        }
    }

    /// Fills in the summaries and notes of `changes`. Returns the number of tables over the limit.
    pub(super) async fn read_changed(&mut self, changes: &mut [FileChange<'_>]) -> Result<u64> {
        let mut candidates = table_candidates(changes);
        // Files without an extension are rarely tables, so they get what the others leave.
        candidates.sort_by_key(|change| FileKind::of_path(change.path) == FileKind::NoExtension);

        let (mut tables, mut skipped) = (Vec::new(), 0);
        for change in candidates {
            if let Some(remaining) = self.bytes_left.checked_sub(download_size(change)) {
                self.bytes_left = remaining;
                tables.push(change);
            } else {
                change.skip_reason = "not read: over --max-download".to_owned();
                skipped += 1;
            }
        }

        self.distributions = self.read(&mut tables).await?;
        Ok(skipped)
    }

    /// Compares all tables of one version with all of the other, unless no changed table was read. The
    /// notes say which tables that leaves out.
    pub(super) async fn compare(
        mut self,
        changes: &[FileChange<'_>],
        unchanged: &mut [FileChange<'_>],
    ) -> Result<(Option<TableComparison>, Vec<String>)> {
        if self.distributions.iter().all(|side| side.rows() == 0) {
            return Ok((None, Vec::new()));
        }

        let mut notes = Vec::new();
        let mut tables = table_candidates(unchanged);
        let size = tables.iter().map(|table| download_size(table)).fold(0, u64::saturating_add);
        if size <= self.bytes_left {
            let [_, shared] = self.read(&mut tables).await?;
            if self.distributions[0].rows() == 0 && shared.rows() > 0 {
                notes.extend(appended_note([&shared, &self.distributions[1]]));
            }
            self.distributions.iter_mut().for_each(|side| side.merge(&shared));
        } else {
            let files = count(tables.len() as u64, "unchanged file");
            notes.push(format!("the ranking leaves out {files}: over --max-download"));
        }

        let files = || changes.iter().chain(&*unchanged);
        notes.extend(files_note(files().filter_map(|file| {
            let reason = Some(&file.skip_reason).filter(|reason| !reason.is_empty())?;
            Some(format!("the ranking leaves out {}: {reason}", file.path))
        })));
        notes.extend(files_note(unchanged.iter().filter_map(|file| {
            Some(format!("unchanged {}: {}", file.path, file.remarks.first()?))
        })));
        if self.distributions.iter().any(TableDistribution::has_omitted_columns) {
            let limit = TableDistribution::COLUMNS_MAX;
            notes.push(format!("the ranking covers only the first {limit} columns"));
        }

        let has_rows = self.distributions.iter().all(|side| side.rows() > 0);
        let compare =
            || compare_tables(self.distributions.each_ref(), DriftCheck::DEFAULT_TOLERANCE);
        Ok((has_rows.then(compare), notes))
    }

    async fn read(&self, tables: &mut [&mut FileChange<'_>]) -> Result<[TableDistribution; 2]> {
        let dirs = [temporary_dir()?, temporary_dir()?];
        for (side, dir) in dirs.iter().enumerate() {
            self.download(tables, side, dir.path()).await?;
        }

        let mut totals: [TableDistribution; 2] = Default::default();
        for change in tables.iter_mut() {
            let distributions = [0, 1].map(|side| {
                tokio::task::block_in_place(|| self.read_side(change, side, dirs[side].path()))
            });
            if change.skip_reason.is_empty() {
                totals.iter_mut().zip(&distributions).for_each(|(total, file)| total.merge(file));
            }
        }
        Ok(totals)
    }

    async fn download(
        &self,
        tables: &mut [&mut FileChange<'_>],
        side: usize,
        dir: &Path,
    ) -> Result<()> {
        if let VersionListing::InPlace(manifest) = self.versions[side].1 {
            fetch_in_place(manifest, tables, side, dir, self.progress).await;
            return Ok(());
        }

        let files = tables.iter().filter_map(|change| match change.files[side] {
            Some(ListedFile::Stored(file)) => Some(file.clone()),
            _ => None,
        });
        self.client.fetch_files(&files.collect::<Vec<_>>(), dir, self.progress).await
    }

    /// Reads one side of a downloaded file, and records its summary or why there is none.
    fn read_side(&self, change: &mut FileChange<'_>, side: usize, dir: &Path) -> TableDistribution {
        if change.files[side].is_none() || !change.skip_reason.is_empty() {
            return TableDistribution::default();
        }

        let version = self.versions[side].0;
        match summarize(dir, change.path) {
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

/// Copies the old or new `side` of `tables` from the bucket or mount of an in-place version. A failure
/// only skips the table, because the data of an old version has usually been overwritten.
async fn fetch_in_place(
    manifest: &RemoteManifest,
    tables: &mut [&mut FileChange<'_>],
    side: usize,
    dir: &Path,
    progress: &Progress,
) {
    // A failure that every further file would have too, such as missing credentials.
    let mut common_failure = None::<String>;
    for change in tables.iter_mut().filter(|change| change.skip_reason.is_empty()) {
        let Some(ListedFile::InPlace(file)) = change.files[side] else { continue };
        if let Some(note) = &common_failure {
            change.skip_reason.clone_from(note);
            continue;
        }

        let (source, is_file) = (manifest.source.clone(), manifest.is_file);
        let single_file =
            RemoteManifest { source, is_file, revision: None, files: vec![file.clone()] };
        if let Err(error) = fetch_remote_files(&single_file, dir, progress).await {
            change.skip_reason = format!("not read: {}", error.message());
            let is_common = !matches!(error.kind, CliErrorKind::Conflict | CliErrorKind::NotFound);
            common_failure = is_common.then(|| change.skip_reason.clone());
        }
    }
}
