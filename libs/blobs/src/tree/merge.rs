//! Merges several trees into one.

use super::{BuiltTree, RelPath, TreeBuilder, TreeError, TreeListing};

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

/// Returns whether `tree` has an entry at `path`, or a file or link at one of its ancestors.
fn is_taken(tree: &TreeListing, path: &RelPath) -> bool {
    let is_ancestor = |file: &RelPath| {
        path.as_str().strip_prefix(file.as_str()).is_some_and(|rest| rest.starts_with('/'))
    };
    tree.dirs.contains(path)
        || tree.files.iter().any(|file| file.path == *path || is_ancestor(&file.path))
        || tree.links.iter().any(|link| link.path == *path || is_ancestor(&link.path))
}
