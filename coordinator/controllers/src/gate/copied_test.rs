//! Asks if far more of a test's files or rows are in what the training read than chance explains.
//!
//! Files are compared by their listings, and rows in the child process, because tables are untrusted.
//! Data on a host is compared there, in the same child process.

mod ask_nodes;
mod host_search;

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};

use runyard_blobs::BlobStore;
use runyard_blobs::tree::FileEntry;
use runyard_checks::{CopiedRows, Copies, TestColumns, find_copied_rows};
use runyard_evaluation::gate::{DecisionRecord, Remark};
use runyard_pipeline::{ExampleId, ExampleLayout, Risk, Stage};
use runyard_requests::grpc_status::store_unavailable;
use runyard_tables::{TableFormat, first_five};
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use self::ask_nodes::copies_on_host;
pub(super) use self::host_search::search_host;
use super::child_process::find_copies_in_child;
use super::earlier_runs::LoadedRun;
use super::job::{job_header, read_exactly, read_job};
use super::rows::{read_store, stream_files};
use super::setup::SetupQuestion;
use crate::context::ControllerContext;
use crate::leaks::{LocatedFiles, ReadFiles, read_files};

/// Maximum size of the tables that are compared on each side, in bytes.
const TABLE_BYTES_MAX: u64 = 128 << 20;
const ARCHIVE_ENDINGS: &str = ".7z .rar .tar .tar.bz2 .tar.gz .tar.xz .tar.zst .tgz .zip";

/// The path and size of each table, how many of them are the test's, and its columns.
type CopiesJob = (Vec<(String, u64)>, usize, TestColumns);

/// Returns the question about the test of `evaluation`. Notes in `record` what was not compared.
pub(super) async fn find(
    ctx: &ControllerContext,
    current: &LoadedRun,
    evaluation: &Stage,
    record: &mut DecisionRecord,
) -> Result<Option<SetupQuestion>, Status> {
    let (loaded, stage) = (current.clone(), evaluation.clone());
    let list = move |store: &BlobStore| {
        let files = read_files(store, (&*loaded.state, &*loaded.run), &stage);
        let test = contents(&files.test);
        (files.training.iter().find_map(|read| copied_files(&test, read)), files)
    };
    let (mut found, ReadFiles { test, training, on_hosts, mut unlisted }) =
        read_store(&ctx.store, list).await?;
    if test.is_empty() && evaluation.examples.is_none() {
        return Ok(None);
    }
    for read in &training {
        name_archives(read, &mut unlisted);
        if found.is_none() {
            let (project, columns) = (&current.run.project, test_columns(evaluation));
            found = copied_rows(ctx, project, (&test, read), columns, &mut unlisted).await?;
        }
    }
    for data in &on_hosts {
        if found.is_none() && !test.is_empty() {
            let columns = test_columns(evaluation);
            let search = copies_on_host(ctx, current, (&test, data), columns, &mut unlisted);
            found = Box::pin(search).await;
        }
    }

    if !unlisted.is_empty() {
        let names = first_five(&unlisted, str::to_owned);
        let text = format!("The search for the test in the training data left out {names}.");
        record.remarks.push(Remark::note(text));
    }
    Ok(found.map(|(Copies { copied, total, .. }, noun, location)| {
        let what = match total {
            1 => format!("a copy of the test, {location}"),
            _ => format!("{copied} of the test's {total} {noun}, as in {location}"),
        };
        let text = format!(
            "The model is tested on its training data: the training has read {what}. \
             Test it on data that the training does not read."
        );
        let warning = Remark::warning("tested on its training data", text);
        SetupQuestion::new(Risk::TestInTraining, warning, &(location, &record.candidate.set_digest))
    }))
}

/// The counts, what they count, and the location of a training file with a copy.
type Finding = (Copies, String, String);

fn contents(files: &LocatedFiles) -> Vec<Digest> {
    files.keys().map(|(_, id)| *id).collect()
}

fn name_archives(files: &LocatedFiles, unlisted: &mut BTreeSet<String>) {
    for (location, _) in files.keys() {
        let name = location.to_ascii_lowercase();
        if ARCHIVE_ENDINGS.split(' ').any(|ending| name.ends_with(ending)) {
            unlisted.insert(format!("{location} (an archive)"));
        }
    }
}

fn copied_files(test: &[Digest], training: &LocatedFiles) -> Option<Finding> {
    let trained_on: Vec<_> = contents(training).into_iter().zip(0..).collect();
    let copies = Copies::count(test, &trained_on)?;
    let (location, _) = training.keys().nth(copies.first_file)?;

    // A whole test may be one file.
    let is_leak = copies.copied == copies.total || copies.exceed_chance();
    is_leak.then(|| (copies, "files".to_owned(), location.clone()))
}

async fn copied_rows(
    ctx: &ControllerContext,
    project: &ProjectName,
    (test, training): (&LocatedFiles, &LocatedFiles),
    columns: TestColumns,
    unlisted: &mut BTreeSet<String>,
) -> Result<Option<Finding>, Status> {
    let mut tables = tables_within_limit(test, unlisted);
    let test_count = tables.len();
    if test_count > 0 {
        tables.extend(tables_within_limit(training, unlisted));
    }
    if tables.len() == test_count {
        return Ok(None);
    }

    let sizes = tables.iter().map(|(_, file)| (file.path.to_string(), file.size)).collect();
    let job: CopiesJob = (sizes, test_count, columns);
    let contents = tables.iter().map(|(_, file)| file.chunks).collect();
    let awaits_store = AtomicBool::new(false);
    let input =
        stream_files(&ctx.store, project, job_header(&job, tables.len()), contents, &awaits_store);
    let found = match find_copies_in_child(&ctx.identity.executable, input).await {
        Ok(found) => found,
        Err(_) if awaits_store.load(Ordering::Relaxed) => return Err(store_unavailable()),
        Err(reason) => {
            tracing::warn!(%project, reason, "failed to compare the rows of a test and a training");
            unlisted.insert("all rows (the coordinator's log has the cause)".to_owned());
            return Ok(None);
        }
    };

    let locations: Vec<_> = tables.iter().map(|(location, _)| *location).collect();
    Ok(row_finding(&found, &locations, unlisted))
}

fn row_finding(
    found: &CopiedRows,
    locations: &[&str],
    unlisted: &mut BTreeSet<String>,
) -> Option<Finding> {
    let location = |index: usize| locations.get(index).map(|location| (*location).to_owned());
    let unreadable = found.unreadable_files.iter().filter_map(|index| location(*index));
    unlisted.extend(unreadable.map(|location| format!("the rows of {location} (unreadable)")));
    found.copies.and_then(|copies| Some((copies, "rows".to_owned(), location(copies.first_file)?)))
}

/// Returns the tables among `files` with their locations, and adds those beyond the limit to `unlisted`.
fn tables_within_limit<'a>(
    files: &'a LocatedFiles,
    unlisted: &mut BTreeSet<String>,
) -> Vec<(&'a str, &'a FileEntry)> {
    let (mut tables, mut bytes_left) = (Vec::new(), TABLE_BYTES_MAX);
    for ((location, _), file) in files {
        if TableFormat::of_path(file.path.as_str()).is_none() {
            continue;
        }
        if file.size > bytes_left {
            unlisted.insert(format!("the rows of {location} (too large)"));
        } else {
            bytes_left -= file.size;
            tables.push((location.as_str(), file));
        }
    }
    tables
}

fn test_columns(evaluation: &Stage) -> TestColumns {
    let Some(ExampleLayout::Rows(columns)) = evaluation.examples.as_ref().map(|it| &it.layout)
    else {
        return TestColumns::default();
    };
    let id = if let ExampleId::Column(name) = &columns.id { Some(name.clone()) } else { None };
    TestColumns { id, filter: columns.filter.clone() }
}

/// Reads a job and its tables from `input`, and compares their rows.
pub(super) fn find_job_copies(mut input: impl Read) -> Result<CopiedRows, String> {
    let (sizes, test_count, columns): CopiesJob = read_job(&mut input)?;
    let mut files = Vec::new();
    for (path, size) in sizes {
        files.push((path, read_exactly(&mut input, size as usize)?));
    }
    Ok(find_copied_rows(&files, test_count, &columns))
}
