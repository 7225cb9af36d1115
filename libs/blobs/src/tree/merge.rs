//! Merges several trees into one.

use std::collections::HashMap;

use super::{BuiltTree, ContentRef, FileEntry, RelPath, TreeBuilder, TreeError, TreeListing};

/// Merges trees. Directories with the same path are combined, and so are identical links. Any other
/// path must not exist in another tree.
///
/// # Errors
/// Returns [`TreeError::Clash`] with a path at which two trees conflict.
pub fn merge(trees: &[TreeListing]) -> Result<BuiltTree, TreeError> {
    let mut builder = TreeBuilder::new();
    for (tree_index, tree) in trees.iter().enumerate() {
        let to_clash = |error, path: &RelPath| match error {
            TreeError::Duplicate(_) => {
                let first = trees[..tree_index].iter().position(|earlier| is_taken(earlier, path));
                TreeError::Clash {
                    path: path.to_string(),
                    first: first.unwrap_or(tree_index),
                    second: tree_index,
                }
            }
            error => error,
        };

        for dir in &tree.dirs {
            builder.add_dir(dir).map_err(|error| to_clash(error, dir))?;
        }
        for file in &tree.files {
            let added = builder.add_content(&file.path, file.executable, file.chunks);
            added.map_err(|error| to_clash(error, &file.path))?;
        }
        for link in &tree.links {
            builder
                .add_link(&link.path, &link.target)
                .map_err(|error| to_clash(error, &link.path))?;
        }
    }
    builder.finish()
}

/// A tree, or its root, with the size and number of its files.
#[derive(Debug, Default)]
pub struct CountedTree<T> {
    pub tree: T,
    pub bytes: u64,
    pub files: u64,
}

/// The result of [`overlay`].
#[derive(Debug, Default)]
pub struct Overlay<T> {
    /// The entry of the earliest tree at each path.
    pub union: CountedTree<T>,
    /// The files that the union hides behind something different, each below its tree's name.
    pub hidden: CountedTree<T>,
    /// The original paths of the hidden files, sorted and without repeats.
    pub hidden_paths: Vec<RelPath>,
}

/// Merges named trees, of which the earliest wins each path.
///
/// # Errors
/// Fails if the path of a hidden file becomes too long.
pub fn overlay(trees: &[(String, TreeListing)]) -> Result<Overlay<TreeBuilder>, TreeError> {
    let mut merged = Overlay::<TreeBuilder>::default();
    // The content at each path, or `None` for a directory or a link.
    let mut taken: HashMap<&str, Option<ContentRef>> = HashMap::new();
    for (name, tree) in trees {
        // Adding an entry fails, without effect, below an earlier tree's file or link.
        let union = &mut merged.union;
        for dir in &tree.dirs {
            if union.tree.add_dir(dir).is_ok() {
                taken.insert(dir.as_str(), None);
            }
        }
        for link in &tree.links {
            if !taken.contains_key(link.path.as_str())
                && union.tree.add_link(&link.path, &link.target).is_ok()
            {
                taken.insert(link.path.as_str(), None);
            }
        }

        for file in &tree.files {
            let earlier = taken.get(file.path.as_str()).copied();
            if earlier == Some(Some(file.chunks)) {
                continue;
            }
            if earlier.is_none() && union.add(&file.path, file).is_ok() {
                taken.insert(file.path.as_str(), Some(file.chunks));
                continue;
            }
            merged.hidden.add(&RelPath::parse(&format!("{name}/{}", file.path))?, file)?;
            merged.hidden_paths.push(file.path.clone());
        }
    }

    merged.hidden_paths.sort();
    merged.hidden_paths.dedup();
    Ok(merged)
}

impl CountedTree<TreeBuilder> {
    fn add(&mut self, path: &RelPath, file: &FileEntry) -> Result<(), TreeError> {
        self.tree.add_content(path, file.executable, file.chunks)?;
        (self.bytes, self.files) = (self.bytes.saturating_add(file.size), self.files + 1);
        Ok(())
    }
}

/// Returns whether `tree` has an entry at `path`, or a file or link at one of its ancestors.
fn is_taken(tree: &TreeListing, path: &RelPath) -> bool {
    let is_ancestor = |file: &RelPath| {
        path.as_str().strip_prefix(file.as_str()).is_some_and(|rest| rest.starts_with('/'))
    };
    tree.dirs.contains(path)
        || tree.files.iter().any(|file| file.path == *path || is_ancestor(&file.path))
        || tree.links.iter().any(|link| link.path == *path || is_ancestor(&link.path))
}
