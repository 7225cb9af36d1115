//! Checks a tree's limits from its paths and sizes, before any of its data is read or transferred.

use std::collections::HashMap;

use super::{DIR_BYTES_MAX, TreeError, TreeLimits};

/// Sizes of the entries in a directory node, without their names and a link's target.
const FILE_ENTRY_BYTES: usize = 44;
const DIR_ENTRY_BYTES: usize = 35;
const LINK_ENTRY_BYTES: usize = 5;

/// The totals of a planned tree. Each entry brings its parent directories along.
#[derive(Debug)]
pub struct TreeSize<'a> {
    entries: u64,
    bytes: u64,
    path_bytes: u64,
    /// The encoded size of each directory.
    dir_bytes: HashMap<&'a str, u64>,
}

impl<'a> TreeSize<'a> {
    /// Sums files, given as paths and sizes.
    pub fn of_files(files: impl IntoIterator<Item = (&'a str, u64)>) -> Self {
        let mut total =
            Self { entries: 0, bytes: 0, path_bytes: 0, dir_bytes: HashMap::from([("", 1)]) };
        for (path, size) in files {
            total.bytes = total.bytes.saturating_add(size);
            total.add_entry(path, FILE_ENTRY_BYTES);
        }
        total
    }

    pub(crate) fn add_dir(&mut self, path: &'a str) {
        if !self.dir_bytes.contains_key(path) {
            self.add_entry(path, DIR_ENTRY_BYTES);
        }
        self.dir_bytes.entry(path).or_insert(1);
    }

    pub(crate) fn add_link(&mut self, path: &'a str, target: &str) {
        self.path_bytes += target.len() as u64;
        self.add_entry(path, LINK_ENTRY_BYTES + target.len());
    }

    /// Fails if the tree's readers would reject it.
    pub fn check(&self, limits: &TreeLimits) -> Result<(), TreeError> {
        let depth = self.dir_bytes.keys().map(|dir| dir.split_terminator('/').count()).max();
        let dir_bytes = self.dir_bytes.values().copied().max();
        for (unit, value, limit) in [
            ("bytes", self.bytes, limits.bytes),
            ("files and directories", self.entries, limits.entries),
            ("bytes of total path length", self.path_bytes, limits.path_bytes),
            ("nested directories", depth.unwrap_or(0) as u64, limits.depth as u64),
            ("bytes per directory node", dir_bytes.unwrap_or(0), DIR_BYTES_MAX),
        ] {
            if value > limit {
                return Err(TreeError::TooLarge { unit, limit });
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, mut path: &'a str, mut entry_bytes: usize) {
        loop {
            self.entries += 1;
            self.path_bytes += path.len() as u64;

            let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
            let added_bytes = (entry_bytes + name.len()) as u64;
            if let Some(bytes) = self.dir_bytes.get_mut(dir) {
                *bytes += added_bytes;
                return;
            }
            self.dir_bytes.insert(dir, 1 + added_bytes);
            (path, entry_bytes) = (dir, DIR_ENTRY_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::Digest;

    use super::*;
    use crate::tree::{ContentRef, RelPath, TreeBuilder, read_listing};

    #[test]
    fn planned_tree_is_refused_exactly_when_its_readers_would_refuse_it() {
        let path = |text| RelPath::parse(text).expect("a path");
        let content = ContentRef { size: 10 << 40, list_levels: 2, id: Digest::of(b"list") };
        let mut builder = TreeBuilder::new();
        builder.add_content(&path("a/b/c"), false, content).expect("a file");
        builder.add_dir(&path("d")).expect("a directory");
        builder.add_link(&path("e"), &path("a/b")).expect("a link");
        let built = builder.finish().expect("encodes");
        let nodes: HashMap<_, _> = built.chunks.into_iter().map(|it| (it.id, it.data)).collect();

        let mut size = TreeSize::of_files([("a/b/c", content.size)]);
        ["a", "d"].into_iter().for_each(|dir| size.add_dir(dir));
        size.add_link("e", "a/b");
        assert_eq!(size.dir_bytes[""], nodes[&built.root].len() as u64);

        let exact = TreeLimits { entries: 5, bytes: 10 << 40, path_bytes: 14, depth: 2 };
        assert!(size.check(&exact).is_ok() && read_listing(&nodes, built.root, exact).is_ok());
        for (limits, named) in [
            (TreeLimits { entries: 4, ..exact }, "4 files"),
            (TreeLimits { bytes: 9 << 40, ..exact }, "(9 TiB)"),
            (TreeLimits { path_bytes: 13, ..exact }, "path length"),
            (TreeLimits { depth: 1, ..exact }, "nested"),
        ] {
            assert!(size.check(&limits).expect_err(named).to_string().contains(named));
            assert!(read_listing(&nodes, built.root, limits).is_err(), "{named}");
        }
    }
}
