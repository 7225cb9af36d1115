use std::io::Write as _;

use bytes::Bytes;
use runyard_types::Digest;

use super::*;
use crate::chunk::Chunk;
use crate::tree::TreeLink;

fn path(text: &str) -> RelPath {
    RelPath::parse(text).expect("a path")
}

/// Builds a tree from sorted files. Each byte is a chunk.
fn tree(files: &[(&str, &str)]) -> Tree {
    let chunk = |byte| Chunk::new(Bytes::from(vec![byte])).reference();
    let files = files.iter().map(|(name, text)| TreeFile {
        path: path(name),
        executable: false,
        size: text.len() as u64,
        chunks: text.bytes().map(chunk).collect(),
    });
    let files: Vec<_> = files.collect();
    let dirs = files.iter().filter_map(|file| Some(path(file.path.as_str().split_once('/')?.0)));
    let dirs = dirs.collect::<BTreeSet<_>>().into_iter().collect();
    Tree { root: Digest::of(b"root"), dirs, files, links: Vec::new(), nodes: BTreeSet::new() }
}

fn write(dir: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        fs_err::create_dir_all(dir.join(name).parent().expect("a parent")).expect("creates");
        fs_err::write(dir.join(name), text).expect("writes");
    }
}

fn allow(overwrite: bool, delete: bool) -> CheckoutOptions {
    CheckoutOptions { overwrite, delete, stat_cache: None }
}

/// Checks out `files`, and returns the bytes that had to be downloaded.
fn check_out(
    files: &[(&str, &str)],
    dest: &Path,
    options: &CheckoutOptions,
) -> Result<String, FileError> {
    let checkout = Checkout::plan(tree(files), dest, &|_| true, options)?;
    let (pending, mut downloaded) = (checkout.prepare()?, String::new());
    let staging = RootDir::open(&checkout.staging_path())?;
    for (file, present) in pending.unstaged.iter().map(|file| (*file, 0)).chain(pending.partial) {
        let mut out = match present {
            0 => staging.create_file(&file.path, false)?,
            _ => staging.open_for_append(&file.path)?,
        };
        let (_, text) = files.iter().find(|(name, _)| *name == file.path.as_str()).expect("listed");
        out.write_all(&text.as_bytes()[present..]).expect("writes");
        downloaded.push_str(&text[present..]);
    }
    checkout.commit()?;
    assert!(!checkout.staging_path().exists());
    for (name, text) in files {
        assert_eq!(fs_err::read_to_string(dest.join(name)).expect("exists"), *text);
    }
    Ok(downloaded)
}

#[test]
fn only_differing_files_are_written_and_nothing_is_destroyed_without_permission() {
    let dir = tempfile::tempdir().expect("a directory");
    let dest = dir.path().join("new/data");
    let first = [("a", "1"), ("d/b", "22"), ("empty", ""), ("old/c", "3")];
    assert_eq!(check_out(&first, &dest, &allow(false, false)).expect("fresh"), "1223");
    assert_eq!(check_out(&first, &dest, &allow(false, false)).expect("equal"), "");

    write(&dest, &[(".git/HEAD", "mine")]);
    let second = [("a", "1"), ("d/b", "2x"), ("e", "4")];
    let error = check_out(&second, &dest, &allow(false, true)).expect_err("would overwrite");
    assert!(error.to_string().contains("`d/b`"), "{error}");
    assert!(dest.join("old/c").exists() && !dest.join("e").exists());
    assert_eq!(check_out(&second, &dest, &allow(true, false)).expect("allowed"), "2x4");

    let checkout = Checkout::plan(tree(&second), &dest, &|it| it != "empty", &allow(false, false));
    assert_eq!(checkout.as_ref().expect("plans").extra_files(), [Path::new("old/c")]);
    assert!(matches!(check_out(&second, &dest, &allow(true, true)), Err(FileError::Locked(_))));
    drop(checkout);
    assert_eq!(check_out(&second, &dest, &allow(false, true)).expect("deletes"), "");
    assert!(!dest.join("old").exists() && dest.join(".git/HEAD").exists());
}

#[test]
fn refused_checkout_unlocks_at_once_while_children_are_being_started() {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), &[("a", "mine")]);
    let start_children = || {
        for _ in 0..50 {
            std::process::Command::new("true").status().expect("starts");
        }
    };

    std::thread::scope(|scope| {
        let children = scope.spawn(start_children);
        while !children.is_finished() {
            let refused = check_out(&[("a", "1")], dir.path(), &allow(false, false));
            assert!(matches!(refused, Err(FileError::WouldOverwrite { .. })), "{refused:?}");
        }
    });
}

#[test]
fn interrupted_download_keeps_only_verified_bytes() {
    let dir = tempfile::tempdir().expect("a directory");
    let staged = [
        ("a", "abc"),
        ("b", "deX"),
        ("c", "XX"),
        ("d", "file"),
        ("e", "kl+"),
        ("f/x", ""),
        ("stale", "s"),
    ];
    write(&dir.path().join(STAGING_DIR), &staged);
    let files = [("a", "abc"), ("b", "defg"), ("c", "hi"), ("d/x", "j"), ("e", "kl"), ("f", "m")];
    assert_eq!(check_out(&files, dir.path(), &allow(false, false)).expect("resumes"), "hijmfg");
    assert!(!dir.path().join("stale").exists());
}

#[test]
fn links_in_the_destination_are_replaced_and_never_followed() {
    let (dir, outside) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    write(outside.path(), &[("x", "theirs")]);
    std::os::unix::fs::symlink(outside.path(), dir.path().join("d")).expect("links");
    std::os::unix::fs::symlink(outside.path().join("x"), dir.path().join("f")).expect("links");
    std::os::unix::fs::symlink(outside.path(), dir.path().join("other")).expect("links");
    let files = [("d/x", "1"), ("f", "2")];
    let refused = check_out(&files, dir.path(), &allow(false, false));
    assert!(matches!(refused, Err(FileError::WouldOverwrite { count: 2, .. })), "{refused:?}");
    check_out(&files, dir.path(), &allow(true, true)).expect("replaces");
    assert_eq!(fs_err::read_to_string(outside.path().join("x")).expect("exists"), "theirs");

    let refused = check_out(&[("d", "3")], dir.path(), &allow(true, false));
    assert!(
        matches!(refused, Err(FileError::WouldOverwrite { has_directory: true, .. })),
        "{refused:?}"
    );
    check_out(&[("d", "3")], dir.path(), &allow(true, true)).expect("replaces the directory");

    for _ in 0..2 {
        let links = vec![TreeLink { path: path("l"), target: path("d") }];
        let linked = Tree { links, ..tree(&[("d", "3")]) };
        let checkout =
            Checkout::plan(linked, dir.path(), &|_| true, &allow(false, false)).expect("plans");
        assert!(checkout.prepare().expect("prepares").unstaged.is_empty());
        checkout.commit().expect("commits");
        assert_eq!(fs_err::read_link(dir.path().join("l")).expect("a link"), Path::new("d"));
    }
}
