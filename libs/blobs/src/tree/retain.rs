//! Reduces the listing of a tree to some of its files.

use std::collections::HashSet;

use super::{Tree, TreeFile};

impl<C: Clone> Tree<C> {
    /// Keeps the files whose paths are selected, and the directories above them. `root` and `nodes`
    /// still describe the whole tree.
    ///
    /// A selected link to a file becomes a copy of it, so that it works without its target. A
    /// selected link to a directory stays if anything in that directory does.
    pub fn retain_files(&mut self, is_selected: impl Fn(&str) -> bool) {
        self.links.retain(|link| is_selected(link.path.as_str()));
        let copies = self.links.iter().filter_map(|link| {
            Some(TreeFile { path: link.path.clone(), ..self.file(&link.target)?.clone() })
        });
        let copies: Vec<_> = copies.collect();
        self.files.retain(|file| is_selected(file.path.as_str()));
        self.files.extend(copies);
        self.files.sort_by(|a, b| a.path.cmp(&b.path));

        let mut needed_dirs: HashSet<&str> =
            self.files.iter().flat_map(|file| parents(file.path.as_str())).collect();
        // An empty target is the tree's root.
        self.links
            .retain(|link| link.target.is_empty() || needed_dirs.contains(link.target.as_str()));
        needed_dirs.extend(self.links.iter().flat_map(|link| parents(link.path.as_str())));
        self.dirs.retain(|dir| needed_dirs.contains(dir.as_str()));
    }
}

fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end])
}

#[cfg(test)]
mod tests {
    use runyard_types::Digest;

    use super::*;
    use crate::RelPath;
    use crate::tree::TreeLink;

    #[test]
    fn retained_tree_has_no_dangling_link_and_no_unused_directory() {
        let path = |text: &str| RelPath::parse(text).expect("a path");
        let file =
            |text| TreeFile { path: path(text), executable: false, size: 1, chunks: Vec::new() };
        let link = |(from, to)| TreeLink { path: path(from), target: path(to) };
        let mut tree: Tree = Tree {
            root: Digest::of(b"root"),
            dirs: ["keep", "keep/deep", "other"].map(path).into(),
            files: ["keep/deep/a", "other/b"].map(file).into(),
            links: [("keep/b", "other/b"), ("keep/in", "keep/deep"), ("keep/out", "other")]
                .map(link)
                .into(),
            nodes: Default::default(),
        };
        tree.retain_files(|path| path.starts_with("keep/"));
        assert_eq!(tree.dirs, ["keep", "keep/deep"].map(path));
        let files: Vec<_> = tree.files.iter().map(|file| file.path.as_str()).collect();
        let links: Vec<_> = tree.links.iter().map(|link| link.path.as_str()).collect();
        assert_eq!((files, links), (vec!["keep/b", "keep/deep/a"], vec!["keep/in"]));
    }
}
