//! Copies the kept files of an earlier task into the working directory, over what is there.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use runyard_blobs::{RelPath, Tree};
use runyard_pipeline::output_path::{self, OutputMatcher};
use runyard_proto::agent::Overlay;
use runyard_runtime::workspace::remove_all;
use runyard_transport::task::blocking;

use super::prepared::PreparedWorker;
use super::snapshot::list_files;
use crate::fault::WorkerFailure;
use crate::worker_blobs::{WorkerBlobs, fetch_failure, parse_root_digest};

const LABEL: &str = "the files of the earlier task";

/// Downloads `overlay` into `work`.
pub(super) async fn place(
    blobs: &WorkerBlobs,
    overlay: &Overlay,
    work: &Path,
    prepared: &mut PreparedWorker,
) -> Result<(), WorkerFailure> {
    let downloader = blobs.downloader(LABEL);
    let listed = downloader.tree(parse_root_digest(LABEL, &overlay.root)?).await;
    let mut tree = listed.map_err(|error| fetch_failure(LABEL, &error))?;
    let path = RelPath::parse(&overlay.path).map_err(|error| fetch_failure(LABEL, &error))?;
    let folder = destination(&tree, &path, overlay.is_directory);

    let (work_dir, base) = (work.to_owned(), folder.clone());
    let clear = move || clear_paths(&work_dir, &base, &mut tree).map(|blocked| (tree, blocked));
    let (tree, blocked) = blocking(clear).await?.map_err(|error| fetch_failure(LABEL, &error))?;
    if !blocked.is_empty() {
        prepared.snapshot_changes.notices.push(format!(
            "the stage starts without the earlier task's {}, because a symlink or a `mount:` input is \
             in the way",
            list_files(&Vec::from_iter(blocked))
        ));
    }
    if tree.files.is_empty() {
        return Ok(());
    }

    let dest = work.join(folder.as_str());
    let fetched = downloader.fetch_tree(&tree, &RelPath::default(), &dest).await;
    fetched.map_err(|error| fetch_failure(LABEL, &error))?;
    if overlay.path.is_empty() {
        prepared.earlier_changes.extend(tree.files.into_iter().map(|file| file.path));
        prepared.earlier_changes.extend(tree.links.into_iter().map(|link| link.path));
    }
    Ok(())
}

/// Returns the directory from which `tree` was stored for an output at `path`.
fn destination(tree: &Tree, path: &RelPath, is_directory: bool) -> RelPath {
    if is_directory {
        return path.clone();
    }

    if output_path::is_pattern(path.as_str())
        && let Ok(dir) = RelPath::parse(output_path::literal_dir(path.as_str()))
    {
        let matcher = OutputMatcher::new(path.as_str());
        let is_match = |file: &RelPath| {
            matcher.covers(format!("{}/{file}", dir.as_str()).trim_start_matches('/'))
        };
        if tree.files.iter().all(|file| is_match(&file.path)) {
            return dir;
        }
    }

    match (path.parent_and_name(), tree.files.as_slice()) {
        (Some((parent, name)), [file]) if file.path.as_str() == name && tree.links.is_empty() => {
            parent
        }
        _ => path.clone(),
    }
}

/// Removes what `tree` replaces below `folder`. The entries that would be written through a symlink
/// are removed from `tree` instead, and returned. Blocks.
fn clear_paths(work: &Path, folder: &RelPath, tree: &mut Tree) -> io::Result<BTreeSet<String>> {
    let mut blocked = BTreeSet::new();
    let files = tree.files.iter().map(|file| &file.path);
    for path in files.chain(tree.links.iter().map(|link| &link.path)) {
        if !clear_path(work, folder.components().chain(path.components()))? {
            blocked.insert(path.to_string());
        }
    }

    if !blocked.is_empty() {
        tree.retain_files(|path| !blocked.contains(path));
    }
    Ok(blocked)
}

/// Makes room for a file. Returns `false` if a symlink is where one of its directories must be.
fn clear_path<'a>(work: &Path, components: impl Iterator<Item = &'a str>) -> io::Result<bool> {
    let mut path = work.to_owned();
    let mut components = components.peekable();
    while let Some(name) = components.next() {
        path.push(name);
        let Ok(metadata) = path.symlink_metadata() else { break };
        match components.peek() {
            Some(_) if metadata.is_symlink() => return Ok(false),
            Some(_) if metadata.is_dir() => {}
            None if metadata.is_dir() => remove_all(&path)?,
            Some(_) | None => fs_err::remove_file(&path)?,
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use runyard_blobs::TreeFile;
    use runyard_types::Digest;

    use super::*;

    fn path(text: &str) -> RelPath {
        RelPath::parse(text).expect("a path")
    }

    fn tree(files: &[&str]) -> Tree {
        let file = |name: &&str| TreeFile {
            path: path(name),
            executable: false,
            size: 0,
            chunks: Vec::new(),
        };
        let (dirs, links, nodes) = Default::default();
        Tree { root: Digest::of(b""), dirs, files: files.iter().map(file).collect(), links, nodes }
    }

    #[test]
    fn tree_returns_to_where_its_output_was() {
        for (output, files, folder) in [
            ("out", &["a", "b"][..], "out"),
            ("out/model.pt", &["model.pt"], "out"),
            ("runs/*/best.pt", &["a/best.pt"], "runs"),
            ("*.pt", &["a.pt"], ""),
            ("v[1]", &["x"], "v[1]"),
            ("", &["train.py"], ""),
        ] {
            assert_eq!(
                destination(&tree(files), &path(output), false).as_str(),
                folder,
                "{output}"
            );
        }
        assert_eq!(destination(&tree(&["model"]), &path("model"), true).as_str(), "model");
    }

    #[test]
    fn overlay_replaces_files_and_directories_but_nothing_behind_a_link() {
        let dir = tempfile::tempdir().expect("a folder");
        let at = |name: &str| dir.path().join(name);
        for folder in ["work/was_dir", "host"] {
            fs_err::create_dir_all(at(folder)).expect("made");
        }
        for file in ["work/train.py", "work/was_file", "work/other", "host/data"] {
            fs_err::write(at(file), "old").expect("written");
        }
        fs_err::os::unix::fs::symlink(at("host"), at("work/mount")).expect("linked");

        let mut overlay = tree(&["mount/data", "train.py", "was_dir", "was_file/new"]);
        let blocked = clear_paths(&at("work"), &path(""), &mut overlay).expect("cleared");
        assert_eq!((Vec::from_iter(blocked), overlay.files.len()), (vec!["mount/data".into()], 3));
        assert!(at("host/data").exists() && at("work/other").exists());
        assert!(["train.py", "was_dir", "was_file"].iter().all(|it| !at("work").join(it).exists()));
    }
}
