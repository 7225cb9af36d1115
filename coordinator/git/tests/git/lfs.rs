//! LFS files: content, caching, credentials and `.lfsconfig`.

use std::path::Path;

use runyard_git::Limits;
use runyard_testkit::skip_without;
use sha2::{Digest as _, Sha256};

use crate::credentials::delegate_with_programs;
use crate::fixture::*;
use crate::http_server::HttpServer;
use crate::partial::check_out_paths;

/// Stores `content` as an LFS object and commits its pointer as `name`.
fn commit_lfs(repo: &TestRepo, name: &str, content: &str) -> String {
    let oid = hex::encode(Sha256::digest(content));
    repo.write(&format!(".git/lfs/objects/{}/{}/{oid}", &oid[..2], &oid[2..4]), content);
    let size = content.len();
    let pointer =
        format!("version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize {size}\n");
    repo.commit(&[(".gitattributes", "*.bin filter=lfs -text\n"), (name, &pointer)])
}

#[tokio::test]
async fn lfs_files_of_local_repository_and_submodule_equal_clone() {
    if skip_without(&["git-lfs"]) {
        return;
    }
    let dir = TestDir::new();
    let (top, sub) = (dir.repo("the top"), dir.repo("sub"));
    top.write(".lfsconfig", "[lfs]\nfetchexclude = data, other\n");
    for name in ["a b.bin", "data/excluded.bin", "untracked.txt"] {
        commit_lfs(&top, name, name);
    }
    let commit = top.commit_submodule("sub", "../sub.git", &commit_lfs(&sub, "c.bin", "inner"));
    let checkout = check_out(&dir.mirror(&top.url(), None), &commit).await.expect("checks out");
    assert_eq!(read(&checkout, "a b.bin") + &read(&checkout, "sub/c.bin"), "a b.bininner");
    assert_eq!(
        checkout.skipped_lfs_pointers(),
        ["data/excluded.bin", "untracked.txt"].map(Path::new)
    );
    dir.assert_equals_clone(&checkout, &top, &["-c", "filter.lfs.process=git-lfs filter-process"]);
}

#[tokio::test]
async fn partial_checkout_needs_only_its_own_lfs_objects() {
    if skip_without(&["git-lfs"]) {
        return;
    }
    let dir = TestDir::new();
    let repo = dir.repo("a");
    repo.write(".lfsconfig", "[lfs]\nfetchexclude = app/excluded.bin\n");
    commit_lfs(&repo, "web/video.bin", "never pushed");
    commit_lfs(&repo, "app/excluded.bin", "never pushed");
    fs_err::remove_dir_all(repo.0.join(".git/lfs")).expect("removes");
    let commit = commit_lfs(&repo, "app/a.bin", "weights");

    let checkout = check_out_paths(&dir.mirror(&repo.url(), None), &commit, &["app"]).await;
    assert_eq!(read(&checkout, "app/a.bin"), "weights");
}

#[tokio::test]
async fn lfs_objects_are_cached_verified_and_limited() {
    if skip_without(&["git-lfs"]) {
        return;
    }
    let dir = TestDir::new();
    let (repo, server) = (dir.repo("a"), HttpServer::start(&dir, Some(TOKEN)).await);
    let (url, commit) = (server.url("a.git"), commit_lfs(&repo, "a.bin", "weights"));
    let mirror = dir.mirror(&url, Some(TOKEN));
    fetch(&mirror, &commit).await.expect("fetches");
    let expired = dir.mirror(&url, Some("expired")).checkout(&commit, None).await;
    assert_transient(expired, "wrong or expired", "runyard secrets set");
    let oid = hex::encode(Sha256::digest("weights"));
    for downloads in [1, 1, 2] {
        if downloads == 2 {
            let cached = format!("mirror/lfs/objects/{}/{}/{oid}", &oid[..2], &oid[2..4]);
            fs_err::write(dir.path(&cached), "damaged").expect("writes");
        }
        assert_eq!(
            read(&check_out(&mirror, &commit).await.expect("checks out"), "a.bin"),
            "weights"
        );
        assert_eq!(server.count(&oid), downloads);
    }
    let commit = commit_lfs(&repo, "b.bin", &"0".repeat(200_000));
    fs_err::remove_dir_all(repo.0.join(".git/lfs")).expect("removes");
    assert_permanent(check_out(&mirror, &commit).await, "does not have");
    let limited = dir.limited_mirror(&url, Limits { bytes_max: 100_000, ..Limits::default() });
    assert_permanent(limited.checkout(&commit, None).await, "limit of 100000");
}

#[tokio::test]
async fn token_reaches_no_other_lfs_server_or_storage() {
    if skip_without(&["git-lfs"]) {
        return;
    }
    let dir = TestDir::new();
    let (repo, own) = (dir.repo("a"), HttpServer::start(&dir, Some(TOKEN)).await);
    let other = HttpServer::start(&dir, None).await;
    let mirror = dir.mirror(&own.url("a.git"), Some(TOKEN));
    let redirect = own.url(&format!("to/{}/a.git/info/lfs", other.port));
    let direct = own.url("a.git/info/lfs");
    let cases = [(&other.url("a.git/info/lfs"), other.port), (&redirect, other.port)];
    for (url, storage) in cases.into_iter().chain([(&direct, other.port), (&direct, own.port)]) {
        repo.write(".git/storage", storage.to_string());
        repo.write(".lfsconfig", format!("[lfs]\nurl = {url}\n"));
        let content = format!("{url} {storage}");
        let checkout = check_out(&mirror, &commit_lfs(&repo, "a.bin", &content)).await.expect(url);
        assert_eq!(read(&checkout, "a.bin"), content);
    }
    other.assert_used_without_credential();
}

#[tokio::test]
async fn lfsconfig_cannot_name_command_or_local_path() {
    if skip_without(&["git-lfs"]) {
        return;
    }
    let dir = TestDir::new();
    let (repo, server) = (dir.repo("a"), HttpServer::start(&dir, None).await);
    let mirror = dir.mirror(&server.url("a.git"), None);
    let agent = format!("[lfs \"customtransfer.x\"]\npath = touch\nargs = {:?}\n", dir.path("ran"));
    repo.write(".lfsconfig", format!("[lfs]\nstandalonetransferagent = x\n{agent}"));
    let trusted = commit_lfs(&repo, "a.bin", "weights");
    assert_eq!(read(&check_out(&mirror, &trusted).await.expect("checks out"), "a.bin"), "weights");
    assert!(!dir.path("ran").exists());
    let commit = repo.commit(&[(".lfsconfig", &format!("[lfs]\nurl = file://{}\n", repo.url()))]);
    assert_permanent(check_out(&mirror, &commit).await, "path on the coordinator");
    assert_permanent(mirror.checkout(&commit, Some(&trusted)).await, "LFS server differs");
}

#[tokio::test]
async fn missing_git_lfs_is_reported() {
    if delegate_with_programs(&["git"]) {
        return;
    }
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let result = check_out(&dir.mirror(&repo.url(), None), &commit_lfs(&repo, "a.bin", "x")).await;
    assert_transient(result, "git-lfs is not installed", "install git-lfs");
}
