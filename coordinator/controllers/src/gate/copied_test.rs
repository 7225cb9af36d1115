//! Asks if far more of a test's files or rows are in what the training read than chance explains.
//!
//! Stored files are compared by their listings. Tables and archives are untrusted, so the child process
//! reads them. Data on a host is compared there, in the same child process.

mod archive;
mod ask_nodes;
mod search;
mod test_files;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use runyard_blobs::BlobStore;
use runyard_blobs::tree::ContentRef;
use runyard_checks::{Copies, CopyCounter, TestColumns};
use runyard_evaluation::gate::{DecisionRecord, Remark};
use runyard_pipeline::{ExampleId, ExampleLayout, Risk, Stage};
use runyard_requests::grpc_status::store_unavailable;
use runyard_tables::{TableFormat, first_five};
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use self::archive::archive_stem;
use self::ask_nodes::{copies_of_host_test, copies_on_host, send};
use self::search::SearchJob;
pub(super) use self::search::{SearchAnswer, search};
use self::test_files::TestFiles;
use super::child_process::find_copies_in_child;
use super::earlier_runs::LoadedRun;
use super::job::job_header;
use super::rows::{read_store, stream_files};
use super::setup::SetupQuestion;
use crate::context::ControllerContext;
use crate::leaks::{HostData, LocatedFiles, ReadFiles, read_files};

/// Maximum size of the test's tables, which the child keeps in memory.
const TEST_TABLE_BYTES_MAX: u64 = 1 << 30;

/// Returns the question about the test of `evaluation`. Notes in `record` what was not compared.
pub(super) async fn find(
    ctx: &ControllerContext,
    current: &LoadedRun,
    evaluation: &Stage,
    record: &mut DecisionRecord,
) -> Result<Option<SetupQuestion>, Status> {
    if evaluation.allowed.contains(&Risk::TestInTraining) {
        return Ok(None);
    }
    let (named, left_out) = Box::pin(named_files(ctx, current, evaluation)).await?;
    let (loaded, stage) = (current.clone(), evaluation.clone());
    let list = move |store: &BlobStore| {
        let mut files = read_files(store, (&*loaded.state, &*loaded.run), &stage, &named);
        let columns = test_columns(&stage);
        let test = TestFiles::of(&files.test, &columns);
        for read in &mut files.training {
            // The snapshot's opens are observed, and its files are located by their paths alone.
            read.retain(|(at, id), file| at == file.path.as_str() || !test.contains(at, *id));
        }
        let found = files.training.iter().find_map(|read| copied_files(&test, read.keys()));
        (found.or_else(|| copied_objects(&files, &columns)), files)
    };
    let (mut found, ReadFiles { test, training, on_hosts, test_host, mut unlisted, .. }) =
        read_store(&ctx.store, list).await?;
    unlisted.extend(left_out);
    let is_test_on_host = test_host.is_some();
    if found.is_none() && test.is_empty() && !is_test_on_host && evaluation.examples.is_none() {
        return Ok(None);
    }
    for read in &training {
        if found.is_none() && !test.is_empty() {
            let job = test_job(&test, evaluation, &mut unlisted);
            found = copies_in_store(ctx, &current.run.project, job, read, &mut unlisted).await?;
        }
        if let (None, Some(host)) = (&found, &test_host) {
            let (job, _) = test_job(&LocatedFiles::new(), evaluation, &mut unlisted);
            found =
                Box::pin(copies_of_host_test(ctx, current, job, host, read, &mut unlisted)).await?;
        }
    }
    for data in &on_hosts {
        if found.is_none() && (is_test_on_host || !test.is_empty()) {
            let job = test_job(&test, evaluation, &mut unlisted);
            found = Box::pin(copies_on_host(ctx, current, job, data, &mut unlisted)).await?;
        }
    }

    if !unlisted.is_empty() {
        let names = first_five(&unlisted, str::to_owned);
        let text = format!("The search for the test in the training data left out {names}.");
        record.remarks.push(Remark::note(text));
    }
    Ok(found.map(|(Copies { copied, total, location, .. }, noun)| {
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

/// Returns the files that the selected rows of the test's tables name, and what was not read.
async fn named_files(
    ctx: &ControllerContext,
    current: &LoadedRun,
    evaluation: &Stage,
) -> Result<(BTreeSet<PathBuf>, BTreeSet<String>), Status> {
    let mut unlisted = BTreeSet::new();
    if test_columns(evaluation).files.is_empty() {
        return Ok((BTreeSet::new(), unlisted));
    }
    let (loaded, stage) = (current.clone(), evaluation.clone());
    let list = move |store: &BlobStore| {
        read_files(store, (&*loaded.state, &*loaded.run), &stage, &BTreeSet::new())
    };
    let ReadFiles { test, test_host, .. } = read_store(&ctx.store, list).await?;
    let (mut job, contents) = test_job(&test, evaluation, &mut unlisted);
    job.lists_named_files = true;
    let answer = if let Some(host) = test_host {
        // Without the training's paths, the node searches nothing yet.
        let host = HostData { paths: BTreeMap::new(), ..host };
        let answer = Box::pin(send(ctx, current, &mut job, contents, &host)).await?;
        let unread = "the files that the test names (no node read its tables)".to_owned();
        unlisted.extend(answer.as_ref().map_or([unread].into(), |it| it.left_out.clone()));
        answer
    } else if contents.is_empty() {
        None
    } else {
        ask_child(ctx, &current.run.project, &job, contents, &mut unlisted).await?
    };
    let named = answer.into_iter().flat_map(|it| it.named_files).map(PathBuf::from);
    Ok((named.collect(), unlisted))
}

/// The copies, and what they are copies of.
type Finding = (Copies, String);

/// Of a streamed input, only the manifest is known.
fn copied_objects(files: &ReadFiles, columns: &TestColumns) -> Option<Finding> {
    let mut test = TestFiles::default();
    test.add(files.test_objects.iter(), columns);
    copied_files(&test, files.streamed.iter().filter(|(at, id)| !test.contains(at, *id)))
}

fn copied_files<'a>(
    test: &TestFiles,
    training: impl Iterator<Item = &'a (String, Digest)>,
) -> Option<Finding> {
    let mut counter = test.counter();
    training.for_each(|(location, id)| counter.add(*id, location));
    file_finding(counter)
}

fn file_finding(counter: CopyCounter<Digest>) -> Option<Finding> {
    // A whole test may be one file.
    let copies = counter.finish().filter(|it| it.copied == it.total || it.exceed_chance())?;
    Some((copies, "files".to_owned()))
}

/// Returns a job without training data, and the contents that follow it.
fn test_job(
    test: &LocatedFiles,
    evaluation: &Stage,
    unlisted: &mut BTreeSet<String>,
) -> (SearchJob, Vec<ContentRef>) {
    let (mut test_tables, mut contents) = (Vec::new(), Vec::new());
    let mut bytes_left = TEST_TABLE_BYTES_MAX;
    for ((location, _), file) in test.iter().filter(|(_, file)| is_table(file.path.as_str())) {
        if file.size > bytes_left {
            unlisted.insert(format!("{location} (too large)"));
        } else {
            bytes_left -= file.size;
            test_tables.push((location.clone(), file.path.to_string(), file.size));
            contents.push(file.chunks);
        }
    }
    let columns = test_columns(evaluation);
    let test = TestFiles::of(test, &columns);
    (SearchJob { test, test_tables, columns, ..SearchJob::default() }, contents)
}

/// Adds the archives of `training` to the job, after its tables if the test has any. Returns their contents.
fn add_stored(job: &mut SearchJob, training: &LocatedFiles, has_rows: bool) -> Vec<ContentRef> {
    let mut contents = Vec::new();
    for is_archive in [false, true] {
        for ((location, _), file) in training {
            let path = file.path.as_str();
            if archive_stem(path).is_some() == is_archive
                && (is_archive || has_rows && is_table(path))
            {
                job.stored.push((location.clone(), path.to_owned(), file.size));
                contents.push(file.chunks);
            }
        }
    }
    contents
}

fn is_table(path: &str) -> bool {
    TableFormat::of_path(path).is_some()
}

async fn copies_in_store(
    ctx: &ControllerContext,
    project: &ProjectName,
    (mut job, mut contents): (SearchJob, Vec<ContentRef>),
    training: &LocatedFiles,
    unlisted: &mut BTreeSet<String>,
) -> Result<Option<Finding>, Status> {
    let has_rows = !job.test_tables.is_empty();
    contents.extend(add_stored(&mut job, training, has_rows));
    if job.stored.is_empty() {
        return Ok(None);
    }
    Ok(ask_child(ctx, project, &job, contents, unlisted).await?.and_then(|answer| answer.found))
}

/// Returns `None` if the child fails. Notes that, or what the child left out, in `unlisted`.
async fn ask_child(
    ctx: &ControllerContext,
    project: &ProjectName,
    job: &SearchJob,
    contents: Vec<ContentRef>,
    unlisted: &mut BTreeSet<String>,
) -> Result<Option<SearchAnswer>, Status> {
    let (header, awaits_store) = (job_header(job, contents.len()), AtomicBool::new(false));
    let input = stream_files(&ctx.store, project, header, contents, &awaits_store);
    let mut answer = match find_copies_in_child(&ctx.identity.executable, input).await {
        Ok(answer) => answer,
        Err(_) if awaits_store.load(Ordering::Relaxed) => return Err(store_unavailable()),
        Err(reason) => {
            tracing::warn!(%project, reason, "failed to search a training's data for a test");
            unlisted.insert("tables and archives (the coordinator's log has the cause)".to_owned());
            return Ok(None);
        }
    };
    unlisted.append(&mut answer.left_out);
    Ok(Some(answer))
}

fn test_columns(evaluation: &Stage) -> TestColumns {
    let Some(ExampleLayout::Rows(columns)) = evaluation.examples.as_ref().map(|it| &it.layout)
    else {
        return TestColumns::default();
    };
    let id = if let ExampleId::Column(name) = &columns.id { Some(name.clone()) } else { None };
    TestColumns { id, filter: columns.filter.clone(), files: columns.files.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streamed_object_is_a_copy_unless_it_is_the_test_itself() {
        let object = |at: &str| vec![(at.to_owned(), Digest::of(b"etag"))];
        for (streamed, is_copy) in [("s3://b/train/7.tar", true), ("s3://b/test/0.tar", false)] {
            let (test_objects, streamed) = (object("s3://b/test/0.tar"), object(streamed));
            let files = ReadFiles { test_objects, streamed, ..ReadFiles::default() };
            assert_eq!(copied_objects(&files, &TestColumns::default()).is_some(), is_copy);
        }
    }

    #[test]
    fn copies_of_all_images_of_a_tiny_test_are_found_without_its_table() {
        let file = |at: &str, content: &str| (at.to_owned(), Digest::of(content.as_bytes()));
        let files = [("image".to_owned(), String::new())].into();
        let columns = TestColumns { files, ..TestColumns::default() };
        for (table, columns) in
            [("test.csv", columns), ("test/metadata.csv", TestColumns::default())]
        {
            let listed = [file(table, "rows"), file("test/1.png", "a"), file("test/2.png", "b")];
            let mut test = TestFiles::default();
            test.add(listed.iter(), &columns);

            let training = [file("train/8.png", "a"), file("train/9.png", "b")];
            assert!(copied_files(&test, training.iter()).is_some(), "{table}");
            assert!(copied_files(&test, training.iter().take(1)).is_none(), "{table}");
        }
    }
}
