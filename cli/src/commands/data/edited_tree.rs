//! Makes the tree of a version from that of an earlier one, without the files' content.

use std::collections::HashSet;

use runyard_blobs::tree::{BuiltTree, TreeBuilder, TreeError};
use runyard_blobs::{RelPath, TreeListing};
use runyard_errors::{CliError, Result};
use runyard_output::escape_controls;

/// Returns `base` without the paths for which `is_removed` is true, and with the files of
/// `appended`, which replace those of the same path. `is_removed` sees every path of `base`.
pub(super) fn edited_tree(
    base: &TreeListing,
    is_removed: &dyn Fn(&str) -> bool,
    appended: Option<&TreeListing>,
) -> Result<BuiltTree> {
    let replaced: HashSet<&RelPath> = appended.into_iter().flat_map(leaves).collect();
    let is_kept = |path: &RelPath| !is_removed(path.as_str()) && !replaced.contains(path);
    if appended.is_none() && base.files.iter().all(|file| is_removed(file.path.as_str())) {
        return Err(CliError::usage("--remove matches every file, and a version cannot be empty")
            .help("check the patterns, or use `runyard datasets rm`"));
    }

    let build = || -> Result<BuiltTree, TreeError> {
        let mut builder = TreeBuilder::new();
        // A directory goes with its last file, because loaders take an empty one for a class.
        let entries = leaves(base).chain(&base.dirs).map(RelPath::as_str);
        let parents: HashSet<&str> =
            entries.filter_map(|it| Some(it.rsplit_once('/')?.0)).collect();
        let empty_dirs = base.dirs.iter().filter(|dir| !parents.contains(dir.as_str()));
        for dir in empty_dirs.filter(|dir| !is_removed(&format!("{dir}/"))) {
            builder.add_dir(dir)?;
        }
        add_leaves(&mut builder, base, &is_kept)?;

        if let Some(appended) = appended {
            appended.dirs.iter().try_for_each(|dir| builder.add_dir(dir))?;
            add_leaves(&mut builder, appended, &|_| true)?;
        }
        builder.finish()
    };
    build().map_err(|error| {
        let help = match error {
            TreeError::DanglingLink(_) => "remove the link too, with --remove",
            _ => "rename the new file, or remove the old one with --remove",
        };
        CliError::usage(escape_controls(&format!("cannot make the version: {error}"))).help(help)
    })
}

/// Returns the paths of the files and links.
fn leaves(tree: &TreeListing) -> impl Iterator<Item = &RelPath> {
    tree.files.iter().map(|file| &file.path).chain(tree.links.iter().map(|link| &link.path))
}

fn add_leaves(
    builder: &mut TreeBuilder,
    tree: &TreeListing,
    is_taken: &dyn Fn(&RelPath) -> bool,
) -> Result<(), TreeError> {
    for file in tree.files.iter().filter(|file| is_taken(&file.path)) {
        builder.add_content(&file.path, file.executable, file.chunks)?;
    }
    for link in tree.links.iter().filter(|link| is_taken(&link.path)) {
        builder.add_link(&link.path, &link.target)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use runyard_blobs::tree::ContentRef;
    use runyard_blobs::{FileEntry, TreeLink};
    use runyard_types::Digest;

    use super::*;

    fn path(text: &str) -> RelPath {
        RelPath::parse(text).expect("a path")
    }

    fn tree(dirs: &[&str], files: &[(&str, &str)]) -> TreeListing {
        let file = |(name, content): &(&str, &str)| FileEntry {
            path: path(name),
            executable: false,
            size: 1,
            chunks: ContentRef { id: Digest::of(content.as_bytes()), size: 1, list_levels: 0 },
        };
        TreeListing {
            root: Digest::of(b"root"),
            dirs: dirs.iter().copied().map(path).collect(),
            files: files.iter().map(file).collect(),
            links: Vec::new(),
            nodes: Default::default(),
        }
    }

    #[test]
    fn removal_precedes_the_append_and_takes_emptied_directories_along() {
        let base =
            tree(&["cats", "dogs", "empty"], &[("cats/1", "a"), ("dogs/1", "b"), ("x", "c")]);
        let appended = tree(&["dogs"], &[("dogs/1", "new"), ("dogs/2", "d")]);
        let edited = edited_tree(&base, &|path| path.ends_with('1'), Some(&appended));

        let expected = tree(&["dogs", "empty"], &[("dogs/1", "new"), ("dogs/2", "d"), ("x", "c")]);
        let expected = edited_tree(&expected, &|_| false, None);
        assert_eq!(edited.expect("valid").root, expected.expect("valid").root);
    }

    #[test]
    fn empty_version_file_over_directory_and_dangling_link_are_refused() {
        let mut base = tree(&["dogs"], &[("dogs/1", "a"), ("x", "b")]);
        base.links.push(TreeLink { path: path("best"), target: path("x") });
        for (edited, cause) in [
            (edited_tree(&base, &|_| true, None), "every file"),
            (edited_tree(&base, &|_| false, Some(&tree(&[], &[("dogs", "c")]))), "`dogs`"),
            (edited_tree(&base, &|path| path == "x", None), "remove the link too"),
        ] {
            let text = edited.expect_err(cause).render();
            assert!(text.contains(cause), "{text}");
        }
    }
}
