//! Listing, fetching and reading commits, and the mirror's repair and garbage collection.

use std::fmt::Write as _;

use runyard_git::RemoteRefs;

use crate::fixture::*;
use crate::http_server::HttpServer;

#[tokio::test]
async fn list_refs_peels_tags_keeps_odd_names_and_writes_nothing() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let mirror = dir.mirror(&repo.url(), None);
    assert_eq!(mirror.list_refs().await.expect("lists"), RemoteRefs::default());
    let commit = repo.commit(&[]);
    repo.git(&["tag", "-a", "-m", "release", "v1"]);
    let odd = ["refs/heads/--upload-pack=x", "refs/heads/$(id);'\"`", "refs/heads/ü/日本"];
    for name in odd.iter().chain(&["refs/pull/1/head", "refs/other/refs/heads/x"]) {
        repo.git(&["update-ref", name, &commit]);
    }
    let listed = mirror.list_refs().await.expect("lists");
    assert_eq!(listed.default_branch.as_deref(), Some("main"));
    let names = odd.iter().chain(&[MAIN, "refs/tags/v1"]);
    assert_eq!(listed.refs, names.map(|name| (name.to_string(), commit.clone())).collect());
    assert!(!dir.path("mirror").exists());

    mirror.fetch(&Vec::from_iter(listed.refs)).await.expect("fetches");
    assert!(mirror.commit(&commit).await.expect("reads").is_some());
    for other in ["v1", "HEAD^{tree}"] {
        assert_eq!(mirror.commit(&repo.git(&["rev-parse", other])).await.expect("reads"), None);
    }
}

#[tokio::test]
async fn thousand_commits_and_five_hundred_branches_arrive_in_one_fetch() {
    let dir = TestDir::new();
    let (repo, server) = (dir.repo("a"), HttpServer::start(&dir, None).await);
    let first = repo.commit(&[]);
    let mut script = format!("reset {MAIN}\nfrom {first}\n");
    for i in 1..=1000 {
        let header = format!("commit {MAIN}\ncommitter Test <t@example.invalid> {i} +0000");
        writeln!(script, "{header}\ndata <<E\nchange {i}\nE\nM 644 inline f{i}\ndata 0")
            .expect("writes");
        if i % 2 == 0 {
            writeln!(script, "reset refs/heads/b{i}\nfrom {MAIN}").expect("writes");
        }
    }
    repo.git_with_input(&["fast-import", "--quiet"], script.as_bytes());
    let mirror = dir.mirror(&server.url("a.git"), None);
    let refs = mirror.list_refs().await.expect("lists").refs;
    assert_eq!((refs.len(), server.count("")), (501, 1));
    let (head, wanted) = (refs[MAIN].clone(), Vec::from_iter(refs));
    for _ in 0..2 {
        mirror.fetch(&wanted).await.expect("fetches");
        assert_eq!(server.count("info/refs"), 2);
    }
    let commits = mirror.commits_between(&first, &head, usize::MAX).await.expect("reads");
    assert_eq!((commits.len(), commits[0].time_ms), (1000, 1_000_000));
    let newest = mirror.commits_between(&first, &head, 2).await.expect("reads");
    assert_eq!(Vec::from_iter(newest.iter().map(|c| &c.subject)), ["change 1000", "change 999"]);
    assert_eq!(mirror.changed_paths(&first, &head).await.expect("compares").len(), 1000);
}

#[tokio::test]
async fn force_push_keeps_old_head_and_deleted_ref_does_not_fail_fetch() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let mirror = dir.mirror(&repo.url(), None);
    let (base, absent) = (repo.commit(&[("old name", "text")]), "1".repeat(40));
    let old = repo.commit(&[("dropped", "")]);
    fetch(&mirror, &old).await.expect("fetches");
    repo.git(&["reset", "--hard", &base]);
    repo.git(&["mv", "old name", "new\n\"name\""]);
    let new = repo.commit(&[]);
    let unrelated = repo.git(&["commit-tree", "-m", "root", "HEAD^{tree}"]);
    repo.git(&["update-ref", "refs/pull/7/head", &unrelated]);
    let wanted = [(MAIN, &new), ("refs/heads/gone", &absent), ("refs/pull/7/head", &unrelated)];
    mirror.fetch(&wanted.map(|(name, id)| (name.into(), id.clone()))).await.expect("fetches");

    assert_eq!(mirror.merge_base(&old, &new).await.expect("reads"), Some(base));
    assert_eq!(mirror.merge_base(&new, &unrelated).await.expect("reads"), None);
    assert_eq!(mirror.merge_base(&new, &absent).await.expect("reads"), None);
    assert_eq!(mirror.commit(&absent).await.expect("reads"), None);
    assert_transient(mirror.changed_paths(&absent, &new).await, "not fetched", "poll");
    assert_transient(mirror.commits_between(&absent, &new, 1).await, "not fetched", "poll");
    assert_transient(mirror.checkout(&absent, None).await, "not fetched", "poll");
    let changed = mirror.changed_paths(&old, &new).await.expect("compares");
    assert_eq!(changed, ["dropped", "new\n\"name\"", "old name"]);
    let commit = mirror.commit(&unrelated).await.expect("reads").expect("is present");
    assert_eq!((&*commit.author, &*commit.message), ("Test <test@example.invalid>", "root"));

    mirror.forget_ref("refs/pull/7/head").await;
    let refs = TestRepo(dir.path("mirror")).git(&["for-each-ref", "--format=%(objectname)"]);
    assert_eq!(refs, new);
}

#[tokio::test]
async fn read_file_takes_paths_literally_and_refuses_bad_input() {
    let dir = TestDir::new();
    let repo = dir.repo_with_format("a", "sha256");
    std::os::unix::fs::symlink("ci/a.yaml", repo.0.join("link")).expect("links");
    let commit = repo.commit(&[("ci/a.yaml", "12345"), ("-n", "dash"), (":(top)*", "magic")]);
    let mirror = dir.mirror(&repo.url(), None);
    assert_eq!(read(&check_out(&mirror, &commit).await.expect("checks out"), "-n"), "dash");
    for (path, text) in [("./ci/a.yaml", "12345"), ("-n", "dash"), (":(top)*", "magic")] {
        assert_eq!(mirror.read_file(&commit, path, 5).await.expect("reads"), Some(text.into()));
    }
    assert_eq!(mirror.read_file(&commit, "ci/*", 5).await.expect("reads"), None);
    assert_permanent(mirror.read_file(&commit, "ci/a.yaml", 4).await, "limit is 4");
    assert_permanent(mirror.read_file(&commit, "link", 99).await, "symlink");
    assert_permanent(mirror.read_file(&commit, "ci/", 99).await, "directory");
    assert_permanent(mirror.read_file(&commit, "../x", 99).await, "not inside");
    for id in ["HEAD", "--all", &commit[..12], ""] {
        assert_permanent(mirror.commit(id).await, "hexadecimal");
    }
    for name in ["main", "refs/heads/*", "refs/a:refs/b", "refs/a\nrefs/b"] {
        assert_permanent(mirror.fetch(&[(name.into(), commit.clone())]).await, "ref name");
    }
}

#[tokio::test]
async fn damaged_mirror_heals() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let (mirror, root) = (dir.mirror(&repo.url(), None), dir.path("mirror"));
    check_out(&mirror, &repo.commit(&[("f", "first")])).await.expect("checks out");
    for damaged in ["lock", "HEAD", "config", "refs/runyard/", ".idx", ".pack", "everything"] {
        for path in contents(&root).into_keys().map(|path| root.join(path)).filter(|p| p.is_file())
        {
            let name = path.to_string_lossy();
            if damaged == "lock" {
                fs_err::write(format!("{name}.lock"), "").expect("writes");
            } else if name[root.as_os_str().len()..].contains(damaged) {
                fs_err::remove_file(&path)
                    .and_then(|()| fs_err::write(&path, "[x"))
                    .expect("writes");
            }
        }
        if damaged == "everything" {
            fs_err::remove_dir_all(&root).expect("removes");
        }
        let checkout = check_out(&mirror, &repo.commit(&[("f", damaged)])).await.expect(damaged);
        assert_eq!(read(&checkout, "f"), damaged);
    }
}

#[tokio::test]
async fn damaged_file_content_fails_one_checkout_and_is_fetched_again() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let (mirror, commit) = (dir.mirror(&repo.url(), None), repo.commit(&[("f", "content")]));
    fetch(&mirror, &commit).await.expect("fetches");
    let packs = dir.path("mirror/objects/pack");
    let is_pack = |path: &std::path::PathBuf| path.to_string_lossy().ends_with(".pack");
    let pack = packs.join(contents(&packs).into_keys().find(is_pack).expect("a pack"));
    let mut bytes = fs_err::read(&pack).expect("reads");
    // The blob is the last object, before the pack's checksum.
    let index = bytes.len() - 26;
    bytes[index] ^= 0xff;
    fs_err::remove_file(&pack).and_then(|()| fs_err::write(&pack, bytes)).expect("writes");
    assert_transient(check_out(&mirror, &commit).await, "git failed", "poll");
    assert_eq!(read(&check_out(&mirror, &commit).await.expect("checks out"), "f"), "content");
}

#[tokio::test]
async fn many_fetches_are_repacked() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let mirror = dir.mirror(&repo.url(), None);
    for _ in 0..32 {
        fetch(&mirror, &repo.commit(&[])).await.expect("fetches");
    }
    assert!(contents(&dir.path("mirror/objects/pack")).len() < 15);
}
