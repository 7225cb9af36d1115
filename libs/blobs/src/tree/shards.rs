//! Splits a tree at its top level, and puts trees side by side.

use std::collections::BTreeMap;

use super::{BuiltTree, RelPath, TreeBuilder, TreeError, TreeListing};

/// Returns a tree for each top-level entry that has a file, by the entry's name. Each keeps its paths, and
/// depends on no other entry. Links to files must have been replaced, as `retain_files` does.
pub fn split(tree: &TreeListing) -> Result<BTreeMap<String, BuiltTree>, TreeError> {
    let mut builders: BTreeMap<&str, TreeBuilder> = BTreeMap::new();
    for file in &tree.files {
        let builder = builders.entry(top_level(&file.path)).or_default();
        builder.add_content(&file.path, file.executable, file.chunks)?;
    }
    for link in &tree.links {
        let name = top_level(&link.path);
        let builder = builders.get_mut(name).filter(|_| name == top_level(&link.target));
        let builder = builder.ok_or_else(|| TreeError::LinkLeavesShard(link.path.to_string()))?;
        builder.add_link(&link.path, &link.target)?;
    }
    builders.into_iter().map(|(name, builder)| Ok((name.to_owned(), builder.finish()?))).collect()
}

/// Returns a tree that has each of `parts` as a directory with its name.
pub fn nest(parts: &[(&str, TreeListing)]) -> Result<BuiltTree, TreeError> {
    let mut builder = TreeBuilder::new();
    for (name, tree) in parts {
        let dir = RelPath::default().join(name)?;
        let nested = |path: &RelPath| path.components().try_fold(dir.clone(), |to, it| to.join(it));
        builder.add_dir(&dir)?;
        for path in &tree.dirs {
            builder.add_dir(&nested(path)?)?;
        }
        for file in &tree.files {
            builder.add_content(&nested(&file.path)?, file.executable, file.chunks)?;
        }
        for link in &tree.links {
            builder.add_link(&nested(&link.path)?, &nested(&link.target)?)?;
        }
    }
    builder.finish()
}

fn top_level(path: &RelPath) -> &str {
    path.components().next().unwrap_or_default()
}
