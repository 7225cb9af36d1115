//! Symbolic links and `exclude` patterns, from a stage's directory to a download.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use runyard_blobs::files::{LinkPolicy, ScanOptions};
use runyard_blobs::tree::{DirEntry, DirEntryKind, TreeBuilder, encode_dir};
use runyard_blobs::{BlobCache, Downloader, TransferError, Uploader};
use runyard_types::Digest;

use crate::common::{Served, path, project, serve, write};

/// Creates a working directory with files, which contain their paths, and links.
fn work(served: &Served, files: &[&str], links: &[(&str, &str)]) -> PathBuf {
    let dir = tempfile::tempdir_in(served.dir.path()).expect("a directory").keep();
    files.iter().for_each(|name| write(&dir, name, name));
    for (name, to) in links {
        fs_err::create_dir_all(dir.join(name).parent().expect("a parent")).expect("creates");
        symlink(to.replace("$PWD", &dir.to_string_lossy()), dir.join(name)).expect("links");
    }
    dir
}

async fn publish(
    served: &Served,
    (dir, output): (&Path, &str),
    links: LinkPolicy,
    exclude: &[&str],
) -> Result<Digest, TransferError> {
    let exclude = exclude.iter().map(ToString::to_string).collect();
    let options = ScanOptions { links, exclude, ..ScanOptions::default() };
    let uploader = Uploader::new(served.remote.clone()).with_scan_options(options);
    Ok(uploader.publish_dir(dir, &path(output)).await?.root)
}

/// Downloads a tree, and describes its files and links.
async fn download(served: &Served, root: Digest) -> Vec<String> {
    assert!(served.store.has_tree(&project(), root).expect("is valid"));
    let cache = BlobCache::open(&served.dir.path().join("cache"), 1 << 20).expect("opens");
    let to = work(served, &[], &[]);
    let downloader = Downloader::new(served.remote.clone()).with_cache(cache);
    downloader.fetch(root, &to).await.expect("fetches");
    describe(&to)
}

fn describe(to: &Path) -> Vec<String> {
    let (mut found, mut todo) = (Vec::new(), vec![to.to_owned()]);
    while let Some(at) = todo.pop() {
        let name = at.strip_prefix(to).expect("is below").display();
        if let Ok(text) = fs_err::read_link(&at) {
            found.push(format!("{name} -> {}", text.display()));
        } else if let Ok(text) = fs_err::read_to_string(&at) {
            found.push(format!("{name}: {text}"));
        } else {
            todo.extend(fs_err::read_dir(&at).expect("lists").flatten().map(|one| one.path()));
        }
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn inner_links_are_kept_as_relative_links_to_their_final_targets() {
    let served = serve().await;
    let links = [
        ("out/snapshots/r1/model.bin", "../../blobs/aa"),
        ("out/absolute", "$PWD/out/blobs/aa"),
        ("out/latest", "./snapshots/r1/"),
        ("out/chain", "latest/model.bin"),
        ("out/climb", "latest/../../blobs"),
        ("out/blobs/top", ".."),
        ("out/base", "../inputs/base"),
        ("alias", "out"),
    ];
    let dir = work(&served, &["out/blobs/aa", "inputs/base"], &links);
    let root = publish(&served, (&dir, "out"), LinkPolicy::Keep, &[]).await.expect("publishes");
    let expected = [
        "absolute -> blobs/aa",
        "base: inputs/base",
        "blobs/aa: out/blobs/aa",
        "blobs/top -> ..",
        "chain -> blobs/aa",
        "climb -> blobs",
        "latest -> snapshots/r1",
        "snapshots/r1/model.bin -> ../../blobs/aa",
    ];
    assert_eq!(download(&served, root).await, expected);
    let alias = publish(&served, (&dir, "alias"), LinkPolicy::Keep, &[]).await;
    assert_eq!(alias.expect("publishes"), root);
    let file = publish(&served, (&dir, "out/chain"), LinkPolicy::Keep, &[]).await;
    assert_eq!(download(&served, file.expect("publishes")).await, ["chain: out/blobs/aa"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn trees_downloaded_together_equal_those_downloaded_alone() {
    let served = serve().await;
    let dir = work(&served, &["deep/a/b/c", "deep/d", "flat/e"], &[("deep/a/link", "../d")]);
    let mut roots = Vec::new();
    for output in ["deep", "flat", "deep", "flat/e"] {
        let published = publish(&served, (&dir, output), LinkPolicy::Keep, &[]).await;
        roots.push(published.expect("publishes"));
    }

    let to = served.dir.path().join("together");
    Downloader::new(served.remote.clone()).fetch_numbered(&roots, &to).await.expect("fetches");
    for (number, root) in roots.into_iter().enumerate() {
        assert_eq!(describe(&to.join(number.to_string())), download(&served, root).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_policies_write_trees_without_links() {
    let served = serve().await;
    let links = [("out/last", "a"), ("out/x", "../b"), ("out/y", "../b")];
    let dir = work(&served, &["out/a", "b"], &links);
    let copied = publish(&served, (&dir, "out"), LinkPolicy::Copy, &[]).await.expect("publishes");
    assert_eq!(download(&served, copied).await, ["a: out/a", "last: out/a", "x: b", "y: b"]);
    let once = publish(&served, (&dir, "out"), LinkPolicy::Deduplicate, &[]).await;
    assert_eq!(download(&served, once.expect("publishes")).await, ["a: out/a", "x: b"]);
    symlink(".", dir.join("out/here")).expect("links");
    let error = publish(&served, (&dir, "out"), LinkPolicy::Copy, &[]).await.expect_err("refuses");
    assert!(error.to_string().contains("upgraded"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a13_link_that_leaves_the_working_directory_or_dangles_is_named() {
    let served = serve().await;
    write(served.dir.path(), "secret", "s");
    let secret = served.dir.path().join("secret").display().to_string();
    for (to, why) in [
        (secret.as_str(), "outside"),
        ("../../secret", "outside"),
        ("$PWD/../secret", "outside"),
        ("../here/../secret", "outside"),
        ("gone", "does not exist"),
        ("a/x", "does not exist"),
        ("bad", "loop"),
        ("../code", "cp -rL"),
    ] {
        let dir = work(&served, &["out/a", "code/b"], &[("out/bad", to), ("here", ".")]);
        let error = publish(&served, (&dir, "out"), LinkPolicy::Keep, &[]).await.expect_err(to);
        let error = error.to_string();
        assert!(error.contains("`out/bad` is a symbolic link") && error.contains(why), "{error}");
        publish(&served, (&dir, "out"), LinkPolicy::Keep, &["bad"]).await.expect("is excluded");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exclude_patterns_are_relative_to_the_output() {
    let served = serve().await;
    let files = [
        "out/ckpt-1/w",
        "out/ckpt-x",
        "out/a.pt",
        "out/d/b.pt",
        "out/d/keep.pt",
        "out/d/log",
        "out/log",
    ];
    let dir = work(&served, &files, &[("out/last", "a.pt")]);
    let exclude = ["ckpt-*/", "*.pt", "!keep.pt", "/log"];
    let root = publish(&served, (&dir, "out"), LinkPolicy::Keep, &exclude).await;
    let expected =
        ["ckpt-x: out/ckpt-x", "d/keep.pt: out/d/keep.pt", "d/log: out/d/log", "last: out/a.pt"];
    assert_eq!(download(&served, root.expect("publishes")).await, expected);
    let error = publish(&served, (&dir, "out"), LinkPolicy::Keep, &["{a"]).await.expect_err("bad");
    assert!(error.to_string().contains("`{a`"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn merge_keeps_links_and_rejects_a_link_where_another_tree_has_an_entry() {
    let served = serve().await;
    let part = async |files: &[&str], links: &[(&str, &str)]| {
        let dir = work(&served, files, links);
        publish(&served, (&dir, ""), LinkPolicy::Keep, &[]).await.expect("publishes")
    };
    let first = part(&["d/0"], &[("last", "d")]).await;
    let second = part(&["d/1"], &[("last", "d")]).await;
    let merged = served.store.merge_trees(&project(), &[first, second]).expect("merges");
    assert_eq!(download(&served, merged).await, ["d/0: d/0", "d/1: d/1", "last -> d"]);
    for other in [part(&["last/x"], &[]).await, part(&["e"], &[("last", "e")]).await] {
        for roots in [[first, other], [other, first]] {
            let error = served.store.merge_trees(&project(), &roots).expect_err("clashes");
            assert!(format!("{error:?}").contains("first: 0, second: 1"), "{error:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a11_link_in_a_tree_must_point_to_a_file_or_directory_of_that_tree() {
    let served = serve().await;
    let link = |name: &str, to| DirEntry { name: name.into(), kind: DirEntryKind::Link(path(to)) };
    // `mount` is not in the tree, but the destination has it.
    for target in ["mount", "mount/x", "a", "a/mount", "b"] {
        let mut chunks = Vec::new();
        let root = encode_dir(&[link("a", ""), link("b", target)], &mut chunks).expect("encodes");
        served.store.put_chunks(&project(), chunks).expect("stores");
        assert!(served.store.has_tree(&project(), root).is_err(), "{target}");
        let to = work(&served, &[], &[("mount", "..")]);
        let fetched = Downloader::new(served.remote.clone()).fetch(root, &to).await;
        assert!(matches!(fetched, Err(TransferError::Tree(_))), "{target}");
        let mut builder = TreeBuilder::new();
        builder.add_link(&path("a"), &path("")).expect("adds");
        builder.add_link(&path("b"), &path(target)).expect("adds");
        assert!(builder.finish().is_err(), "{target}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a11_download_over_existing_links_neither_follows_nor_replaces_them() {
    let served = serve().await;
    let dir = work(&served, &["d/f"], &[("e/l", "../d/f")]);
    let root = publish(&served, (&dir, ""), LinkPolicy::Keep, &[]).await.expect("publishes");
    let downloader = Downloader::new(served.remote.clone());
    let tree = downloader.tree(root).await.expect("reads");
    let outside = work(&served, &["f"], &[]);
    for existing in ["d", "d/f", "e", "e/l"] {
        for part in ["", "e"] {
            let to = work(&served, &[], &[(existing, &outside.to_string_lossy())]);
            assert!(downloader.fetch_tree(&tree, &path(part), &to).await.is_err(), "{existing}");
            assert_eq!(fs_err::read_link(to.join(existing)).expect("is kept"), outside);
            assert!(existing == "e/l" || !to.join("e/l").is_symlink(), "{existing}");
        }
    }
    assert_eq!(fs_err::read_dir(&outside).expect("lists").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn input_may_be_a_hugging_face_snapshot_but_reaches_only_its_blobs() {
    let served = serve().await;
    let dir = work(&served, &["blobs/aa", "token"], &[("snapshots/r1/w", "../../blobs/aa")]);
    let (uploader, input) = (Uploader::new(served.remote.clone()), dir.join("snapshots/r1"));
    let root = uploader.publish_user_path(&input).await.expect("publishes").root;
    assert_eq!(download(&served, root).await, ["w: blobs/aa"]);
    fs_err::create_dir(input.join(".git")).expect("creates");
    assert!(uploader.publish_user_path(&input).await.is_err(), "it leaves a repository");
    fs_err::remove_dir(input.join(".git")).expect("removes");
    symlink("../../token", input.join("t")).expect("links");
    assert!(uploader.publish_user_path(&input).await.is_err());
}
