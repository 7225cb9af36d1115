//! Submodules: recursion, caching, credentials, refused URLs and forks.

use crate::fixture::*;
use crate::http_server::HttpServer;

#[tokio::test]
async fn nested_relative_submodules_equal_clone_and_are_cached() {
    let dir = TestDir::new();
    let (top, middle, leaf) = (dir.repo("top"), dir.repo("middle"), dir.repo("libs/leaf"));
    let pinned = leaf.commit(&[("f", "pinned\n"), (".gitattributes", "f eol=crlf")]);
    leaf.commit(&[("f", "newer")]);
    let inner = middle.commit_submodule("the leaf", "../libs/leaf.git", &pinned);
    top.commit_submodule("skipped", "../absent.git", &inner);
    top.git(&["config", "-f", ".gitmodules", "submodule.skipped.update", "none"]);
    let commit = top.commit_submodule("vendor/middle", "../middle.git", &inner);
    let checkout = check_out(&dir.mirror(&top.url(), None), &commit).await.expect("checks out");
    assert_eq!(read(&checkout, "vendor/middle/the leaf/f"), "pinned\r\n");
    dir.assert_equals_clone(&checkout, &top, &[]);

    let server = HttpServer::start(&dir, Some(TOKEN)).await;
    let mirror = dir.mirror(&server.url("top.git"), Some(TOKEN));
    for _ in 0..2 {
        let over_http = mirror.checkout(&commit, None).await.expect("checks out");
        assert_eq!(contents(over_http.path()), contents(checkout.path()));
        assert_eq!(server.count("info/refs"), 2);
    }
}

#[tokio::test]
async fn only_submodules_on_own_server_get_token() {
    let dir = TestDir::new();
    let (top, pinned) = (dir.repo("top"), dir.repo("sub").commit(&[("f", "text")]));
    let own = HttpServer::start(&dir, Some(TOKEN)).await;
    let (public, private) =
        (HttpServer::start(&dir, None).await, HttpServer::start(&dir, Some(TOKEN)).await);
    let mirror = dir.mirror(&own.url("top.git"), Some(TOKEN));
    top.commit_submodule("own", &own.url("sub.git").replace("//", "//user@"), &pinned);
    let commit = top.commit_submodule("public", &public.url("sub.git"), &pinned);
    let checkout = check_out(&mirror, &commit).await.expect("checks out");
    assert_eq!(read(&checkout, "own/f") + &read(&checkout, "public/f"), "texttext");
    let commit = top.commit_submodule("private", &private.url("sub.git"), &pinned);
    assert_transient(check_out(&mirror, &commit).await, "submodule \"private\"", "own host");
    public.assert_used_without_credential();
    private.assert_used_without_credential();
}

#[tokio::test]
async fn local_and_helper_urls_and_unpushed_commits_are_refused() {
    let dir = TestDir::new();
    let (top, sub, server) =
        (dir.repo("top"), dir.repo("sub"), HttpServer::start(&dir, None).await);
    let pinned = sub.commit(&[]);
    let (local, remote) = (dir.mirror(&top.url(), None), dir.mirror(&server.url("top.git"), None));
    let (file_url, too_high) = (format!("file://{}", sub.url()), "../".repeat(40));
    for url in [&sub.url(), &file_url, "ext::true", "--help", "sub.git", &too_high] {
        let commit = top.commit_submodule("sub", url, &pinned);
        assert_permanent(check_out(&local, &commit).await, "URL in .gitmodules");
        assert_permanent(check_out(&remote, &commit).await, "URL in .gitmodules");
    }
    let commit = top.commit_submodule("sub", "../sub.git", &"1".repeat(40));
    assert_permanent(check_out(&remote, &commit).await, "does not have it");
    assert_permanent(
        check_out(&remote, &top.commit(&[(".gitmodules", "[x")])).await,
        ".gitmodules",
    );
}

#[tokio::test]
async fn nesting_is_limited() {
    let dir = TestDir::new();
    let repo = dir.repo("a");
    let commit = (0..9).fold(repo.commit(&[]), |inner, _| repo.commit_submodule("a", "./", &inner));
    assert_permanent(check_out(&dir.mirror(&repo.url(), None), &commit).await, "nested 8 deep");
}

#[tokio::test]
async fn fork_may_move_submodule_but_not_change_url_at_any_depth() {
    let dir = TestDir::new();
    let (top, sub, secret) = (dir.repo("top"), dir.repo("sub"), dir.repo("secret").commit(&[]));
    let server = HttpServer::start(&dir, Some(TOKEN)).await;
    let mirror = dir.mirror(&server.url("top.git"), Some(TOKEN));
    let trusted = top.commit_submodule("sub", "../sub.git", &sub.commit(&[]));
    let moved = top.commit_submodule("sub", "../sub.git", &sub.commit(&[("f", "moved")]));
    let inner = sub.commit_submodule("inner", "../secret.git", &secret);
    let nested = top.commit_submodule("sub", "../sub.git", &inner);
    let changed = top.commit_submodule("sub", "../secret.git", &secret);
    fetch(&mirror, &changed).await.expect("fetches");
    let checkout = mirror.checkout(&moved, Some(&trusted)).await.expect("checks out");
    assert_eq!(read(&checkout, "sub/f"), "moved");
    for commit in [nested, changed] {
        assert_permanent(mirror.checkout(&commit, Some(&trusted)).await, "URL differs");
    }
    assert_eq!(server.count("secret"), 0);
}

#[tokio::test]
async fn submodule_is_also_listed_as_a_directory() {
    let dir = TestDir::new();
    let (top, sub) = (dir.repo("top"), dir.repo("sub"));
    let old = top.commit_submodule("lib", "../sub.git", &sub.commit(&[("f", "1")]));
    let new = top.commit_submodule("lib", "../sub.git", &sub.commit(&[("f", "2")]));
    let mirror = dir.mirror(&top.url(), None);
    fetch(&mirror, &new).await.expect("fetches");

    assert_eq!(mirror.changed_paths(&old, &new).await.expect("compares"), ["lib", "lib/"]);
    assert_eq!(mirror.list_paths(&new).await.expect("lists"), [".gitmodules", "lib", "lib/"]);
}
