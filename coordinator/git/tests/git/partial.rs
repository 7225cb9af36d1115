//! Checkouts of some paths of a commit, compared with the full checkout.

use std::path::{Path, PathBuf};

use fs_err::os::unix::fs::symlink;
use runyard_git::{Checkout, Limits, Mirror};

use crate::fixture::*;

pub(crate) async fn check_out_paths(mirror: &Mirror, commit: &str, paths: &[&str]) -> Checkout {
    fetch(mirror, commit).await.expect("fetches");
    let paths: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
    mirror.checkout_paths(commit, None, &paths).await.expect("checks out")
}

fn resolve(checkout: &Checkout, path: &Path) -> Option<PathBuf> {
    let target = checkout.path().join(path).canonicalize().ok()?;
    Some(target.strip_prefix(checkout.path()).ok()?.to_owned())
}

#[tokio::test]
async fn selected_paths_and_their_links_equal_the_full_checkout() {
    let dir = TestDir::new();
    let (repo, sub) = (dir.repo("a"), dir.repo("sub"));
    repo.commit(&[
        (".gitattributes", "*.txt eol=crlf"),
        ("ml/.gitattributes", "*.py ident"),
        ("ml/app/a.txt", "a\n"),
        ("ml/app/b.py", "$Id$"),
        ("ml/app2/unused", ""),
        ("data/v2/[a] *.txt", "rows\n"),
        ("data/v1/unused", ""),
        ("other/unused", ""),
        ("passed/unused", ""),
        ("blobs/weights", "weights"),
    ]);
    for (link, target) in [
        ("data/latest", "v2"),
        ("ml/app/out-and-back", "../../other/back"),
        ("other/back", "../passed/../ml/app/a.txt"),
        ("ml/app/directory", "../../other"),
        ("ml/app/file", "../../blobs/weights"),
        ("ml/app/loop", "loop"),
        ("ml/app/dangling", "../absent/file"),
        ("ml/app/above", "../../../.."),
    ] {
        symlink(target, repo.0.join(link)).expect("links");
    }
    let inner = sub.commit(&[(".gitattributes", "f eol=crlf"), ("d/f", "f\n"), ("e/unused", "")]);
    let commit = repo.commit_submodule("vendor/sub", "../sub.git", &inner);

    let mirror = dir.mirror(&repo.url(), None);
    let paths = ["ml/app", "ml/app/../../data/latest", "./vendor/sub/d"];
    let partial = check_out_paths(&mirror, &commit, &paths).await;
    let full = check_out(&mirror, &commit).await.expect("checks out");

    for path in paths {
        assert_eq!(contents(&partial.path().join(path)), contents(&full.path().join(path)));
    }
    assert_eq!(read(&partial, "ml/app/out-and-back"), "a\r\n");
    assert_eq!(read(&partial, "ml/app/file"), "weights");
    for path in contents(partial.path()).keys() {
        assert_eq!(resolve(&partial, path), resolve(&full, path), "{path:?}");
        assert!(!path.ends_with("unused"), "{path:?}");
    }
}

#[tokio::test]
async fn long_chain_of_links_falls_back_to_the_full_checkout() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    for number in 0..8 {
        symlink((number + 1).to_string(), repo.0.join(number.to_string())).expect("links");
    }
    let commit = repo.commit(&[("8/f", "found")]);
    let checkout = check_out_paths(&dir.mirror(&repo.url(), None), &commit, &["0"]).await;
    assert_eq!(read(&checkout, "0/f"), "found");
}

#[tokio::test]
async fn only_selected_files_and_submodules_can_fail_the_checkout() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let trusted = repo.commit(&[("app/f", "f"), ("web/zeros", &"0".repeat(100_001))]);
    let commit = repo.commit_submodule("lib/sub", "../absent.git", &trusted);
    let limits = Limits { bytes_max: 100_000, ..Limits::default() };
    let mirror = dir.limited_mirror(&repo.url(), limits);

    assert_eq!(read(&check_out_paths(&mirror, &commit, &["app", "absent"]).await, "app/f"), "f");
    for (path, error) in [("web", "its files are larger"), ("lib", "URL differs")] {
        assert_permanent(
            mirror.checkout_paths(&commit, Some(&trusted), &[path.into()]).await,
            error,
        );
    }
}
