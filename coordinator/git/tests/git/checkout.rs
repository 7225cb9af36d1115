//! A checkout's equality with a clone, its isolation, and its removal.

use std::os::unix::fs::{PermissionsExt as _, symlink};

use crate::fixture::*;

#[tokio::test]
async fn checkout_equals_clone() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    repo.write("run.sh", "#!/bin/sh\n");
    fs_err::set_permissions(repo.0.join("run.sh"), std::fs::Permissions::from_mode(0o755))
        .expect("sets");
    symlink("run.sh", repo.0.join("link")).expect("links");
    let attributes =
        "*.bat eol=crlf\nkept export-ignore\nid ident export-subst\n*.x filter=x diff=x\n";
    let commit = repo.commit(&[
        (".gitattributes", attributes),
        (".gitignore", "*.log\n"),
        ("deep/er/a.bat", "1\n2\n"),
        ("deep/a.log", ""),
        ("kept", "k"),
        ("id", "$Id$ $Format:%H$"),
        ("a.x", "unfiltered"),
        ("-rf ü $(id) '\"*", "odd"),
    ]);
    let checkout = check_out(&dir.mirror(&repo.url(), None), &commit).await.expect("checks out");
    assert_eq!(read(&checkout, "deep/er/a.bat"), "1\r\n2\r\n");
    dir.assert_equals_clone(&checkout, &repo, &[]);
    assert_eq!(snapshot(&checkout.path().join("deep")), ["a.log", "er/a.bat"]);
}

#[tokio::test]
async fn ignore_files_above_mirror_do_not_apply() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let commit = repo.commit(&[(".gitignore", "*.log\n"), ("a.log", ""), ("src/a.py", "")]);
    for name in [".gitignore", ".runyardignore"] {
        fs_err::write(dir.path(name), "*\n").expect("writes");
        let checkout =
            check_out(&dir.mirror(&repo.url(), None), &commit).await.expect("checks out");
        assert_eq!(snapshot(checkout.path()), [".gitignore", "a.log", "src/a.py"]);
        assert_eq!(snapshot(&checkout.path().join("src")), ["a.py"]);
    }
}

#[tokio::test]
async fn abandoned_checkouts_are_removed_and_live_ones_kept() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let commit = repo.commit(&[("f", "text")]);
    let (one, other) = (dir.mirror(&repo.url(), None), dir.mirror(&repo.url(), None));
    fs_err::create_dir_all(dir.path("mirror/checkouts/killed/tree")).expect("creates");
    let both = tokio::try_join!(check_out(&one, &commit), check_out(&other, &commit));
    let (first, second) = both.expect("checks out");
    assert_eq!((read(&first, "f"), read(&second, "f")), ("text".into(), "text".into()));
    drop((first, second));
    assert!(contents(&dir.path("mirror/checkouts")).is_empty());
}

#[tokio::test]
async fn paths_that_leave_checkout_are_refused() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let mirror = dir.mirror(&repo.url(), None);
    let commit = repo.commit(&[]);
    fs_err::create_dir(dir.path("outside")).expect("creates");
    let write = |kind, bytes: &[u8]| {
        repo.git_with_input(&["hash-object", "-w", "--literally", "--stdin", "-t", kind], bytes)
    };
    let entry = |header: &str, id: &str| {
        [header.as_bytes(), b"\0", &hex::decode(id).expect("an ID")].concat()
    };
    let link = entry("120000 a", &write("blob", dir.path("outside").to_string_lossy().as_bytes()));
    let inner = write("tree", &entry("160000 sub", &commit));
    for tree in [
        entry("40000 ..", &inner),
        entry("40000 .Git", &inner),
        [link.clone(), entry("40000 a", &inner)].concat(),
        [link.clone(), entry("160000 a", &commit)].concat(),
        [link, entry("160000 a/sub", &commit)].concat(),
    ] {
        let commit = repo.commit_tree(&write("tree", &tree));
        assert_permanent(check_out(&mirror, &commit).await, "is not allowed");
    }
    assert!(contents(&dir.path("outside")).is_empty());
}

#[tokio::test]
async fn futures_are_send() {
    fn assert_send(_: impl Send) {}
    let mirror = TestDir::new().mirror("/a", None);
    assert_send((mirror.list_refs(), mirror.fetch(&[]), mirror.checkout("", None)));
    assert_send((mirror.commit(""), mirror.commits_between("", "", 0), mirror.merge_base("", "")));
    assert_send((mirror.changed_paths("", ""), mirror.read_file("", "", 0), mirror.forget_ref("")));
}
