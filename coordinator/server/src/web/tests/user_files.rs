//! Tests the routes that serve users' files, and those of logs that have no output.

use bytes::Bytes;
use runyard_blobs::RelPath;
use runyard_blobs::chunk::{Chunk, split_into_chunks};
use runyard_blobs::tree::TreeBuilder;
use runyard_state::entity::{OutputRoot, TaskResult};
use runyard_test_state::StateFixture;
use runyard_types::{Outcome, ProjectName};
use serde_json::json;

use super::*;

const SOURCE: &str = "source=output:one-1/a:out";

/// Starts a coordinator on which `one-1/a` has the output `out` with these files.
async fn server_with(files: &[(String, Vec<u8>)]) -> TestServer {
    let (mut builder, mut chunks) = (TreeBuilder::new(), Vec::new());
    for (path, data) in files {
        let own = split_into_chunks(Bytes::from(data.clone()));
        let parts: Vec<_> = own.iter().map(Chunk::reference).collect();
        builder.add_file(&RelPath::parse(path).expect("a path"), false, &parts).expect("a file");
        chunks.extend(own);
    }
    let tree = builder.finish().expect("a tree");
    chunks.extend(tree.chunks);
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit("version: 3\nname: one\nstages: { a: { run: x }, b: { run: x } }\n");
    env.queue("one-1/a", Vec::new());
    let attempt = env.place("one-1/a", &["n1"]);
    let output = OutputRoot { root: tree.root, kind: String::new(), bytes: 1, files: 1 };
    let result = TaskResult { outputs: [("out".to_owned(), output)].into(), ..Default::default() };
    env.finish(attempt, Outcome::Succeeded, 0, result);
    let server =
        TestServer::start_with_state(env.state, tempfile::tempdir().expect("a folder")).await;
    server.ctx.store.put_chunks(&ProjectName::default_project(), chunks).expect("written");
    server
}

fn file(path: &str, data: impl Into<Vec<u8>>) -> (String, Vec<u8>) {
    (path.to_owned(), data.into())
}

#[tokio::test]
async fn a33_only_raster_images_and_audio_are_inline_and_names_cannot_inject_headers() {
    let server = server_with(&[
        file("page.html", EVIL),
        file("fake.png", EVIL),
        file("fake.wav", EVIL),
        file("audio.html", format!("fLaC{EVIL}")),
        file("plot.svg", format!("<svg xmlns='http://www.w3.org/2000/svg'>{EVIL}</svg>")),
        file("image.html", format!("GIF89a{EVIL}")),
        file("a\"\r\nSet-Cookie: é;", ""),
    ])
    .await;
    let get = async |query: &str| server.get(&format!("/api/v1/file?{SOURCE}&path={query}")).await;
    for (query, content_type, placement) in [
        ("page.html", "application/octet-stream", "attachment;"),
        ("fake.png", "application/octet-stream", "attachment;"),
        ("plot.svg", "application/octet-stream", "attachment;"),
        ("fake.wav", "application/octet-stream", "attachment;"),
        ("audio.html", "audio/flac", "inline;"),
        ("image.html", "image/gif", "inline;"),
        ("image.html&download=1", "application/octet-stream", "attachment;"),
    ] {
        let answer = get(query).await;
        assert_eq!(answer.header("content-type"), content_type, "{query}");
        assert!(answer.header("content-disposition").starts_with(placement), "{query}");
        assert_eq!(answer.header("x-content-type-options"), "nosniff");
        assert!(answer.text.contains(EVIL));
    }
    let name = "a%22%0D%0ASet-Cookie%3A%20%C3%A9%3B";
    assert_eq!(
        get(name).await.header("content-disposition"),
        format!("attachment; filename=\"a___Set-Cookie_____\"; filename*=UTF-8''{name}")
    );
}

#[tokio::test]
async fn listings_are_paged_and_files_are_sent_whole_or_in_part() {
    let large: String = (0..400_000).map(|n| format!("{n}\n")).collect();
    let mut files: Vec<_> = (0..1_001).map(|n| file(&format!("many/{n:04}"), "")).collect();
    files.push(file("large", large.as_str()));
    let server = server_with(&files).await;
    let get = async |route: &str, query: &str| {
        server.get(&format!("/api/v1/{route}?{SOURCE}&{query}")).await
    };
    assert_eq!(
        get("files", "").await.json()["items"],
        json!([
            { "name": "large", "is_dir": false, "bytes": large.len() },
            { "name": "many", "is_dir": true, "bytes": 0 },
        ])
    );
    assert_eq!(get("files", "path=many").await.json()["next_page_token"], "0999");
    let rest = get("files", "path=many&page_token=0999").await.json();
    assert_eq!(rest["items"], json!([{ "name": "1000", "is_dir": false, "bytes": 0 }]));
    assert_eq!(rest["next_page_token"], "");
    assert!(get("file", "path=large").await.text == large);
    assert_eq!(get("file", "path=large&max_bytes=5").await.text, large[..5]);

    let request = Request::get(format!("/api/v1/file?{SOURCE}&path=large"))
        .header("authorization", format!("Bearer {}", server.token));
    let mut body = server.send(request.body(Body::empty()).expect("a request")).await.into_body();
    body.frame().await.expect("a frame").expect("data");
    server.revoke().await;
    assert!(body.collect().await.is_err(), "revocation aborts a download");
}

#[tokio::test]
async fn tree_is_served_by_its_digest_only_in_its_own_project() {
    let server = server_with(&[file("a", "kept")]).await;
    let run = server.get("/api/v1/runs/one-1").await.json();
    let root = run["stages"][0]["tasks"][0]["outputs"][0]["root"].as_str().expect("a digest");

    let path = format!("/api/v1/file?source=tree:{root}&path=a");
    assert_eq!(server.get(&path).await.text, "kept");
    assert_eq!(server.get(&format!("{path}&project=other")).await.status, 404);

    let file_data = runyard_types::Digest::of(b"kept");
    let answer = server.get(&format!("/api/v1/files?source=tree:{file_data}")).await;
    assert!((400..500).contains(&answer.status), "{answer:?}");
}

#[tokio::test]
async fn downloaded_log_says_that_its_node_is_not_connected() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.submit("version: 3\nname: one\nstages: { a: { run: x } }\n");
    env.queue("one-1/a", Vec::new());
    let _ = env.place("one-1/a", &["n1"]);
    let server =
        TestServer::start_with_state(env.state, tempfile::tempdir().expect("a folder")).await;
    let answer = server.get("/api/v1/log-file/one-1/a").await;
    assert!(answer.text.contains("node n1 is not connected"), "{answer:?}");
}

#[tokio::test]
async fn wrong_names_and_limits_are_refused_with_their_cause() {
    let server = server_with(&[file("dir/a", "")]).await;
    for (path, status, words) in [
        (format!("file?{SOURCE}&path=../a"), 400, "escapes"),
        (format!("file?{SOURCE}&path=dir"), 404, "has no file"),
        (format!("files?{SOURCE}&path=dir/a"), 404, "has no directory"),
        (format!("files?{SOURCE}&project=other"), 404, "not found"),
        (format!("table?{SOURCE}&path=dir/a.png"), 400, "read as tables"),
        ("files?source=output:one-1/a:other".to_owned(), 404, "has no output"),
        ("files?source=model:m@1".to_owned(), 404, "model `m` not found"),
        ("files?source=dataset:d@1".to_owned(), 404, "dataset `d` not found"),
        ("files?source=mlflow:0123".to_owned(), 404, "0123"),
        ("files?source=logged-model:m-0123".to_owned(), 404, "m-0123"),
        ("logged-models/0123".to_owned(), 404, "0123"),
        ("files?source=tree:0123".to_owned(), 400, "`source` must be"),
        ("files?source=one-1".to_owned(), 400, "`source` must be"),
        ("gate-diff/one-1".to_owned(), 404, "has no gate"),
        ("log-lines/one-1".to_owned(), 400, "several tasks"),
        ("log-lines/one-1/a?worker=1".to_owned(), 404, "has no worker 1"),
        ("log-lines/one-1/a?count=2001".to_owned(), 400, "at most 2000"),
        ("log-search/one-1/a".to_owned(), 400, "`text` must"),
        ("log-file/one-1/b".to_owned(), 404, "has not started"),
        ("log-lines/one-1/b?from=-9".to_owned(), 200, "has not started"),
    ] {
        let answer = server.get(&format!("/api/v1/{path}")).await;
        assert!(answer.status == status && answer.text.contains(words), "{path}: {answer:?}");
    }
}
