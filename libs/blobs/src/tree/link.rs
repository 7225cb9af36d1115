//! Symbolic links in a tree.
//!
//! A link stores its final target as a path from the tree's root, never as the text that a writer
//! chose. Such a path cannot be absolute or contain `..`, and it must name a file or directory, so
//! no chain of links leaves the tree.

use super::{RelPath, Tree, TreeError};

/// A symbolic link to a file or directory of the same tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreeLink {
    pub path: RelPath,
    /// The target, relative to the tree's root. The empty path is the root itself.
    pub target: RelPath,
}

impl RelPath {
    /// Returns the shortest relative path from the directory `from` to this path.
    pub(crate) fn relative_to(&self, from: &Self) -> String {
        let common_len =
            from.components().zip(self.components()).take_while(|(a, b)| a == b).count();
        let parent_steps = from.components().skip(common_len).map(|_| "..");
        let steps: Vec<&str> = parent_steps.chain(self.components().skip(common_len)).collect();
        if steps.is_empty() { ".".to_owned() } else { steps.join("/") }
    }
}

impl<C> Tree<C> {
    /// Checks that every link points to a file or directory. The entries must be sorted.
    pub(super) fn check_links(&self) -> Result<(), TreeError> {
        let exists = |target: &RelPath| {
            target.is_empty()
                || self.file(target).is_some()
                || self.dirs.binary_search(target).is_ok()
        };
        match self.links.iter().find(|link| !exists(&link.target)) {
            Some(link) => Err(TreeError::DanglingLink(link.target.to_string())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_text_climbs_only_to_the_shared_parent() {
        let path = |text| RelPath::parse(text).expect("a path");
        for (from, target, text) in [
            ("", "a.ckpt", "a.ckpt"),
            ("snapshots/r1", "blobs/aa", "../../blobs/aa"),
            ("a/b", "a/bc", "../bc"),
            ("a/b", "a/b", "."),
            ("a/b", "", "../.."),
        ] {
            assert_eq!(path(target).relative_to(&path(from)), text);
        }
    }
}
