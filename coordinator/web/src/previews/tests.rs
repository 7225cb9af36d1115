//! Tests the exchange with a preview's child, which runs on a thread here.

use std::os::unix::net::UnixStream;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_blobs::chunk::{Chunk, split_into_chunks};
use runyard_blobs::tree::{ContentRef, RelPath, TreeBuilder};
use runyard_evaluation::gate::CheckSpec;
use runyard_types::ProjectName;
use serde_json::{Value, json};
use tonic::Code;

use super::*;

/// Returns a job for a table with this content, and the table's chunks.
fn table_job(path: &str, text: String) -> (PreviewJob, Vec<Chunk>) {
    let mut chunks = split_into_chunks(text.into());
    let parts: Vec<_> = chunks.iter().map(Chunk::reference).collect();
    let ContentRef { size, list_levels: depth, id } =
        ContentRef::from_chunks(&parts, &mut chunks).expect("it fits");
    (PreviewJob::Table(TableJob { path: path.to_owned(), size, list_levels: depth, id }), chunks)
}

async fn run(job: &PreviewJob, chunks: Vec<Chunk>) -> Result<Value, Status> {
    let (dir, project) = (tempfile::tempdir().expect("a folder"), ProjectName::default_project());
    let store = Arc::new(BlobStore::open(dir.path()).expect("a store"));
    store.put_chunks(&project, chunks).expect("written");
    let (ours, theirs) = UnixStream::pair().expect("sockets");
    let input = theirs.try_clone().expect("a socket");
    std::thread::spawn(move || child::serve(input, theirs, |_| ()));
    ours.set_nonblocking(true).expect("a socket");
    let (reader, writer) = tokio::net::UnixStream::from_std(ours).expect("a socket").into_split();
    let json = supervisor::exchange(reader, writer, &store, &project, job).await?;
    Ok(serde_json::from_str(&json).expect("JSON"))
}

#[tokio::test]
async fn child_reads_only_the_start_of_a_large_table() {
    let rows: String = (0..300_000).map(|n| format!("{n},<b>{n}\n")).collect();
    let (job, mut chunks) = table_job("t.csv", format!("id,text\n{rows}"));
    // The chunk list is last, and the file's end precedes it.
    chunks.remove(chunks.len() - 2);
    let table = run(&job, chunks).await.expect("a table");
    assert_eq!(table["columns"], json!(["id", "text"]));
    assert_eq!(
        (&table["rows"][199], &table["is_truncated"]),
        (&json!(["199", "<b>199"]), &json!(true))
    );
}

#[tokio::test]
async fn damaged_table_lost_chunk_and_dead_child_each_get_their_error() {
    let (job, chunks) = table_job("t.parquet", "PAR1 not a table PAR1".to_owned());
    let damaged = run(&job, chunks).await.expect_err("it is damaged");
    assert!(damaged.message().starts_with("cannot show \"t.parquet\": "), "{damaged}");
    let other = table_job("t.csv", "other".to_owned()).1;
    assert_eq!(run(&job, other).await.expect_err("it is lost").code(), Code::NotFound);
    let (dir, project) = (tempfile::tempdir().expect("a folder"), ProjectName::default_project());
    let store = Arc::new(BlobStore::open(dir.path()).expect("a store"));
    let dead = supervisor::run("/bin/false".as_ref(), &store, &project, &job).await;
    let dead = dead.expect_err("it gives no answer");
    assert!(dead.message().contains("limit of 1 GiB; download the file"), "{dead}");
}

#[test]
fn diff_opens_with_the_score_that_resembles_the_checks_metric_and_not_with_a_cost() {
    let scores = ["latency", "overlap", "sentence_bleu", "iou"].map(str::to_owned);
    for (metric, expected) in [("mIoU", "iou"), ("BLEU", "sentence_bleu"), ("Dice", "overlap")] {
        let closest = gate_diff::closest_score(&scores, &[CheckSpec::for_score(metric, None)]);
        assert_eq!(closest.map(String::as_str), Some(expected));
    }
}

/// Returns a version with one file, and adds its chunks to `chunks`.
fn dataset_version(name: &str, path: &str, text: &str, chunks: &mut Vec<Chunk>) -> ComparedVersion {
    let own = split_into_chunks(text.to_owned().into());
    let parts: Vec<_> = own.iter().map(Chunk::reference).collect();
    let mut builder = TreeBuilder::new();
    builder.add_file(&RelPath::parse(path).expect("a path"), false, &parts).expect("a file");
    let tree = builder.finish().expect("a tree");
    chunks.extend(own.into_iter().chain(tree.chunks));
    ComparedVersion { name: name.to_owned(), root: tree.root, is_in_place: false }
}

#[tokio::test]
async fn dataset_diff_has_the_rows_and_columns_that_changed() {
    let mut chunks = Vec::new();
    let old = Some(dataset_version("a@1", "t.csv", "id,x\n1,2\n", &mut chunks));
    let new = dataset_version("a@2", "t.csv", "id,y\n1,2\n2,3\n", &mut chunks);
    let job = PreviewJob::DatasetDiff(DatasetDiffJob { old, new });
    let diff = run(&job, chunks).await.expect("a diff");
    assert_eq!(diff["summary"], "a@1 → a@2: 1 modified");
    assert_eq!(diff["files"][0][3], "1 → 2");
    assert!(diff["files"][0][4].as_str().is_some_and(|it| it.starts_with("-x, +y")), "{diff}");
}

#[tokio::test]
async fn in_place_version_lists_the_files_of_its_manifest() {
    let mut chunks = Vec::new();
    let manifest = r#"{"source":"mount:/data","files":[{"path":"d/t.csv","size":5}]}"#;
    let stored = dataset_version("a@1", "manifest.json", manifest, &mut chunks);
    let new = ComparedVersion { is_in_place: true, ..stored };
    let job = PreviewJob::DatasetDiff(DatasetDiffJob { old: None, new });
    let diff = run(&job, chunks).await.expect("a listing");
    assert_eq!((&diff["files"][0][1], &diff["files"][0][2]), (&json!("d/t.csv"), &json!("5 B")));
}
