use std::path::Path;

use super::*;
use crate::{LocalCopies, RemoteFile};

/// Starts a store in which each object holds its ETag, except that `p/broken` has none that fits.
fn store() -> (ScriptedServer, RemoteClient) {
    let server = ScriptedServer::start(|request| {
        let condition = request.lines().find_map(|line| line.strip_prefix("if-match: "));
        let etag = condition.unwrap_or_default().trim_matches('"');
        if request.contains("/broken ") {
            return response(503, &[], "");
        }
        response(200, &[&format!("etag: \"{etag}\"")], etag)
    });
    let client = client_with(&[("AWS_ENDPOINT_URL", &server.url)]);
    (server, client)
}

fn manifest(source: &str, objects: &[(&str, &str)]) -> RemoteManifest {
    let files = objects.iter().map(|(path, etag)| RemoteFile {
        path: (*path).to_owned(),
        size: etag.len() as u64,
        etag: Some((*etag).to_owned()),
        ..RemoteFile::default()
    });
    RemoteManifest { source: source.to_owned(), files: files.collect(), ..Default::default() }
}

/// Returns the number of reused files, and checks the content of all.
async fn fetch_with(
    client: &RemoteClient,
    manifest: &RemoteManifest,
    copies: LocalCopies,
) -> usize {
    let dir = tempfile::tempdir().unwrap();
    let reused = client.fetch_missing(manifest, &[], dir.path(), copies, |_| {}).await.unwrap();
    for file in &manifest.files {
        assert_eq!(std::fs::read_to_string(dir.path().join(&file.path)).ok(), file.etag);
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), manifest.files.len());
    reused
}

#[tokio::test]
async fn only_a_file_with_the_same_source_and_pin_is_taken_from_the_previous_fetch() {
    let (server, client) = store();
    let old =
        manifest("s3://b/p/", &[("d/same", "1"), ("edited", "2"), ("gone", "3"), ("lost", "4")]);
    let objects = [("d/same", "1"), ("edited", "5"), ("lost", "4"), ("new", "6")];

    for (source, expected) in [("s3://b/p/", 1), ("s3://b/other/", 0)] {
        let dir = tempfile::tempdir().unwrap();
        client.fetch(&old, &[], dir.path(), |_| {}).await.unwrap();
        std::fs::remove_file(dir.path().join("lost")).unwrap();
        server.requests.lock().unwrap().clear();

        let previous = Some((old.clone(), dir.path().to_owned()));
        let copies = LocalCopies { previous, staging: None };
        assert_eq!(fetch_with(&client, &manifest(source, &objects), copies).await, expected);
        assert_eq!(server.saw("d/same"), expected == 0);
    }
}

#[tokio::test]
async fn retry_continues_with_the_files_that_are_still_current() {
    let (server, client) = store();
    let (staging, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let copies = |staging: &Path| LocalCopies { previous: None, staging: Some(staging.to_owned()) };

    let first = manifest("s3://b/p/", &[("d/same", "1"), ("edited", "2"), ("broken", "3")]);
    let failed =
        client.fetch_missing(&first, &[], dir.path(), copies(staging.path()), |_| {}).await;
    assert_fails(failed, "p/broken");
    server.requests.lock().unwrap().clear();

    let second = manifest("s3://b/p/", &[("d/same", "1"), ("edited", "4")]);
    assert_eq!(fetch_with(&client, &second, copies(staging.path())).await, 1);
    assert!(!server.saw("d/same"));
}
