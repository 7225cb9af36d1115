use runyard_pipeline::RemoteSource;

use super::*;
use crate::variables_for;

const HELLO_SHA256: &str = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
/// What `git hash-object` prints for `hello`.
const HELLO_BLOB: &str = "b6fc4c620b67d95f953a5c1c1230aaab5db5a1b0";
const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

/// Starts a server that gives these answers in turn, and then repeats the last.
fn answering(mut answers: Vec<String>) -> ScriptedServer {
    ScriptedServer::start(
        move |_| if answers.len() > 1 { answers.remove(0) } else { answers[0].clone() },
    )
}

fn hello(etag: &str) -> String {
    response(200, &[&format!("etag: {etag}")], "hello")
}

fn cut_hello() -> String {
    hello("\"1\"").strip_suffix("llo").unwrap().to_owned()
}

#[tokio::test]
async fn url_is_pinned_by_strong_etag_or_else_by_content() {
    let client = client_with(&[]);
    let server = answering(vec![hello("\"1\""), hello("\"1\""), hello("\"2\"")]);
    let manifest = pin(&client, &format!("{}/d/a%20b.txt?key=hidden", server.url)).await.unwrap();
    assert_eq!((&*manifest.files[0].path, &*manifest.content_id()), ("a b.txt", "etag:1"));
    assert_eq!(fetch(&client, &manifest).await.unwrap(), ["hello"]);
    assert_fails(fetch(&client, &manifest).await, "a%20b.txt has changed");

    let server = answering(vec![hello("W/\"1\""), hello("W/\"1\"").replace("hello", "jello")]);
    let manifest = pin(&client, &format!("{}/..%2Fx", server.url)).await.unwrap();
    assert_eq!(manifest.files[0].path, "download");
    assert_eq!(manifest.files[0].sha256.as_deref(), Some(HELLO_SHA256));
    assert_fails(fetch(&client, &manifest).await, "has changed or is damaged");
}

#[tokio::test]
async fn interrupted_download_resumes_or_is_an_error() {
    let client = client_with(&[]);
    let rest = response(206, &["content-range: bytes 2-4/5"], "llo");
    for (last, is_whole) in [(rest, true), (hello("\"1\""), true), (cut_hello(), false)] {
        let server = answering(vec![cut_hello(), response(503, &[], ""), last]);
        let source =
            RemoteSource::parse_with_sha256(&format!("{}/f", server.url), Some(HELLO_SHA256));
        let manifest = client.pin(&source.unwrap(), &[]).await.unwrap();
        assert!(!server.saw("GET"));
        match fetch(&client, &manifest).await {
            fetched if is_whole => assert_eq!(fetched.unwrap(), ["hello"]),
            fetched => assert_fails(fetched, "/f was truncated after 2 bytes"),
        }
        assert!(server.saw("range: bytes=2-"));
    }
}

#[tokio::test]
async fn token_does_not_follow_a_redirect_to_another_origin() {
    let other = answering(vec![hello("\"1\"")]);
    let to_other = response(302, &[&format!("location: {}/f", other.url)], "");
    let first = answering(vec![response(302, &["location: /moved"], ""), to_other]);
    let client = client_with(&[("HTTPS_TOKEN_127_0_0_1", "t0ken\n")]);
    pin(&client, &format!("{}/f", first.url)).await.unwrap();
    assert!(first.requests.lock().unwrap().iter().all(|request| request.contains("Bearer t0ken")));
    assert!(other.saw("GET /f") && !other.saw("t0ken"));

    let secure = "https://a-b.example/f";
    assert_eq!(variables_for(&secure.parse().unwrap()), ["HTTPS_TOKEN_A__B_EXAMPLE"]);
    assert!(
        crate::web::resolve_server_link(&secure.parse().unwrap(), "http://a-b.example/f", "f")
            .is_err()
    );
}

/// Starts a hub with the dataset `o/n`: one file in git, and on a second page one in LFS.
fn hub(lfs_path: &'static str, content: &'static str) -> (ScriptedServer, RemoteClient) {
    let server = ScriptedServer::start(move |request| {
        let target = request.split(' ').nth(1).unwrap_or_default().replace(COMMIT, "C");
        match target.as_str() {
            _ if !request.contains("Bearer hf_x") => response(401, &[], ""),
            "/api/datasets/o/n/revision/refs%2Fpr%2F1" => {
                response(200, &[], &format!(r#"{{"sha":"{COMMIT}"}}"#))
            }
            "/api/datasets/o/n/tree/C?recursive=true" => response(
                200,
                &[r#"link: <?cursor=2>; rel="next""#],
                &format!(
                    r#"[{{"type":"directory","path":"d"}},
                        {{"type":"file","path":"z.json","size":5,"oid":"{HELLO_BLOB}"}}]"#
                ),
            ),
            "/api/datasets/o/n/tree/C?cursor=2" => response(
                200,
                &[],
                &format!(
                    r#"[{{"type":"file","path":"{lfs_path}","lfs":{{"oid":"{HELLO_SHA256}","size":5}}}}]"#
                ),
            ),
            "/datasets/o/n/resolve/C/z.json" | "/datasets/o/n/resolve/C/d/w%231.bin" => {
                response(200, &[], content)
            }
            _ => response(404, &["x-error-code: RevisionNotFound"], ""),
        }
    });
    let client = client_with(&[("HF_ENDPOINT", &server.url), ("HF_TOKEN", "hf_x")]);
    (server, client)
}

#[tokio::test]
async fn hub_revision_is_pinned_to_a_commit_and_its_files_are_verified() {
    const SOURCE: &str = "hf://datasets/o/n@refs/pr/1";
    let (server, client) = hub("d/w#1.bin", "hello");
    let manifest = pin(&client, SOURCE).await.unwrap();
    assert_eq!(fetch(&client, &manifest).await.unwrap(), ["hello", "hello"]);
    assert_fails(pin(&client, "hf://datasets/o/n@v9").await, "RevisionNotFound");
    assert_fails(pin(&client_with(&[("HF_ENDPOINT", &server.url)]), SOURCE).await, "set HF_TOKEN");

    let (_, damaged) = hub("d/w#1.bin", "jello");
    for file in &manifest.files {
        let one = RemoteManifest { files: vec![file.clone()], ..manifest.clone() };
        let dir = tempfile::tempdir().unwrap();
        let fetched = damaged.fetch(&one, &[], dir.path(), |_| {}).await;
        assert_fails(fetched, &format!("{} has changed or is damaged", file.path));
        assert!(!dir.path().join(&file.path).exists());
    }
    assert_fails(pin(&hub("../x", "hello").1, SOURCE).await, "`../x` in hf://");
}

#[tokio::test]
async fn rate_limit_is_waited_out_unless_that_takes_too_long() {
    let lines = Arc::<Mutex<Vec<String>>>::default();
    let shown = lines.clone();
    let client = client_with(&[]).with_notices(move |line| shown.lock().unwrap().push(line.into()));

    let limited = response(429, &[r#"ratelimit: "resolvers";r=0;t=1"#], "");
    let server = answering(vec![limited, hello("\"1\"")]);
    let started = std::time::Instant::now();
    pin(&client, &format!("{}/f", server.url)).await.unwrap();
    assert!(started.elapsed().as_secs() >= 1);

    let server = answering(vec![response(429, &[&format!("retry-after: {}", u64::MAX)], "")]);
    assert_fails(pin(&client, &format!("{}/f", server.url)).await, "rate limit ends in");
    assert_eq!(server.requests.lock().unwrap().len(), 1);
    assert_eq!(*lines.lock().unwrap(), ["reached the rate limit of 127.0.0.1; waiting 1 s"]);
}

#[tokio::test]
async fn large_hub_file_comes_in_ranges_and_only_once_if_the_server_ignores_them() {
    let content: String = (0..400_000).map(|number| format!("{number}\n")).collect();
    let sha256 = hex::encode(ring::digest::digest(&ring::digest::SHA256, content.as_bytes()));
    let size = content.len() as u64;
    let file =
        crate::RemoteFile { path: "w".into(), size, sha256: Some(sha256), ..Default::default() };
    let manifest = RemoteManifest {
        source: "hf://o/n@main".into(),
        revision: Some(COMMIT.into()),
        is_file: false,
        files: vec![file],
    };

    for (has_ranges, request_count) in [(true, 3), (false, 1)] {
        let whole = content.clone();
        let server = ScriptedServer::start(move |request| {
            let range = request.lines().find_map(|line| line.strip_prefix("range: bytes="));
            match range.and_then(|range| range.split_once('-')) {
                None => response(400, &[], ""),
                Some(_) if !has_ranges => response(200, &[], &whole),
                Some((first, last)) => {
                    let part = first.parse::<usize>().unwrap()..=last.parse().unwrap();
                    response(
                        206,
                        &[&format!("content-range: bytes {first}-{last}/{size}")],
                        &whole[part],
                    )
                }
            }
        });
        let fetched = fetch(&client_with(&[("HF_ENDPOINT", &server.url)]), &manifest).await;
        assert!(fetched.unwrap() == [content.as_str()]);
        assert_eq!(server.requests.lock().unwrap().len(), request_count);
    }
}
