//! Limits on size and time.

use std::time::Duration;

use runyard_git::Limits;
use runyard_testkit::within;
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncReadExt as _;

use crate::fixture::*;
use crate::http_server::HttpServer;

#[tokio::test]
async fn oversized_ref_is_discarded_and_others_are_fetched() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let small = repo.commit(&[]);
    repo.git(&["switch", "-c", "big"]);
    repo.write("big", Vec::from_iter((0..8000_u32).flat_map(|i| Sha256::digest(i.to_le_bytes()))));
    let big = repo.commit(&[]);
    let mirror =
        dir.limited_mirror(&repo.url(), Limits { bytes_max: 100_000, ..Limits::default() });
    let wanted = [("refs/heads/big".into(), big.clone()), (MAIN.into(), small.clone())];
    assert_permanent(mirror.fetch(&wanted).await, "limit of 100000 bytes");
    assert!(mirror.commit(&small).await.expect("reads").is_some());
    assert!(mirror.commit(&big).await.expect("reads").is_none());
}

#[tokio::test]
async fn small_repository_that_expands_is_refused() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let mirror =
        dir.limited_mirror(&repo.url(), Limits { bytes_max: 100_000, ..Limits::default() });
    let compressible = repo.commit(&[("zeros", &"0".repeat(100_001))]);
    assert_permanent(check_out(&mirror, &compressible).await, "its files are larger");

    let mut entry = format!("100644 blob {}", repo.git(&["hash-object", "-w", "--stdin"]));
    let mut tree = String::new();
    for _ in 0..3 {
        let lines = Vec::from_iter((0..64).map(|i| format!("{entry}\t{i}\n"))).concat();
        tree = repo.git_with_input(&["mktree"], lines.as_bytes());
        entry = format!("040000 tree {tree}");
    }
    assert_permanent(check_out(&mirror, &repo.commit_tree(&tree)).await, "250000 files");
}

#[tokio::test]
async fn silent_server_times_out() {
    let dir = TestDir::new();
    let server = HttpServer::start(&dir, None).await;
    let short = Duration::from_millis(200);
    let limits = Limits { list_timeout: short, fetch_timeout: short, ..Limits::default() };
    let mirror = dir.limited_mirror(&server.url("hang.git"), limits);
    assert_transient(mirror.list_refs().await, "timed out", "runyard repos");
    assert_transient(fetch(&mirror, &"1".repeat(40)).await, "timed out", "runyard repos");
}

#[tokio::test]
async fn dropping_future_kills_helper_that_holds_connection() {
    let dir = TestDir::new();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let url = format!("http://{}/a.git", listener.local_addr().expect("an address"));
    let mirror = dir.mirror(&url, None);
    let (mut connection, _) = tokio::select! {
        result = mirror.list_refs() => panic!("{result:?}"),
        accepted = listener.accept() => accepted.expect("accepts"),
    };
    let mut request = Vec::new();
    let closed = connection.read_to_end(&mut request);
    drop(within("the connection to close", Duration::from_secs(30), closed).await);
}
