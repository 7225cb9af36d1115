//! Checks that a tree is complete without expanding it.
//!
//! A few nodes that each reference the next one twice expand to millions of paths. This check reads
//! each distinct node and list once and computes the expanded size arithmetically, without building
//! any path. Its cost is therefore proportional to what was uploaded. It holds one chunk list at a
//! time.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use runyard_types::Digest;

use super::content::decode_chunk_list;
use super::name::PATH_BYTES_MAX;
use super::node::{TreeNode, decode_large_dir, decode_node};
use super::walk::{DIR_BYTES_MAX, malformed};
use super::{ChunkSource, ContentRef, DirEntry, DirEntryKind, RelPath, TreeError, TreeLimits};
use crate::chunk::ChunkRef;

/// After this many chunk lists, only long ones are remembered. A short one is cheap to read again.
const REMEMBERED_LISTS_MAX: usize = 100_000;
const LONG_LIST_ENTRIES: u64 = 256;

/// Returns whether all data of the tree at `root` is present. Reads nodes and lists from `source`,
/// and looks up file chunks with `has_chunk`, which is not called again once it returns `false`.
///
/// Like [`super::read_tree`], fails if the expanded tree exceeds `limits` or a link dangles.
pub fn is_tree_complete<S: ChunkSource>(
    source: &S,
    root: Digest,
    limits: TreeLimits,
    has_chunk: impl FnMut(&Digest) -> bool,
) -> Result<bool, S::Error> {
    let check = CompletenessCheck {
        source,
        limits,
        has_chunk,
        lists: HashMap::new(),
        link_targets: BTreeSet::new(),
        entries_read: 0,
        files_read: SubtreeTotals::default(),
        has_missing_chunk: false,
    };
    check.run(root)
}

/// The totals of a fully expanded directory. Sums saturate at a value beyond any practical limit.
#[derive(Debug, Clone, Copy, Default)]
struct SubtreeTotals {
    /// Number of files and directories below it.
    paths: u64,
    /// Number of entries in their chunk lists.
    list_entries: u64,
    /// Total size of all files in bytes.
    bytes: u64,
    /// Total length of all paths in bytes, counting a `/` before every component.
    path_bytes: u64,
    /// Length of the longest path in bytes.
    path_bytes_max: u64,
    /// Maximum depth of nested directories below it.
    height: usize,
}

impl SubtreeTotals {
    /// Adds a subdirectory. `component_len` is the length of its name plus one for the `/`.
    fn add_dir(&mut self, component_len: u64, subdir: &Self) {
        self.add_path(component_len.saturating_add(subdir.path_bytes_max), component_len);
        let prefix_bytes = component_len.saturating_mul(subdir.paths);
        self.paths = self.paths.saturating_add(subdir.paths);
        self.list_entries = self.list_entries.saturating_add(subdir.list_entries);
        self.bytes = self.bytes.saturating_add(subdir.bytes);
        self.path_bytes =
            self.path_bytes.saturating_add(subdir.path_bytes).saturating_add(prefix_bytes);
        self.height = self.height.max(subdir.height + 1);
    }

    fn add_path(&mut self, longest_path_bytes: u64, added_bytes: u64) {
        self.paths = self.paths.saturating_add(1);
        self.path_bytes = self.path_bytes.saturating_add(added_bytes);
        self.path_bytes_max = self.path_bytes_max.max(longest_path_bytes);
    }

    fn check(&self, limits: &TreeLimits) -> Result<(), TreeError> {
        let too_large = |unit, limit| Err(TreeError::TooLarge { unit, limit });
        if self.paths > limits.entries {
            return too_large("files and directories", limits.entries);
        }
        let entries_max = limits.entries_with_chunks(self.bytes);
        if self.paths.saturating_add(self.list_entries) > entries_max {
            return too_large("files, directories and chunks", entries_max);
        }
        if self.bytes > limits.bytes {
            return too_large("bytes", limits.bytes);
        }
        // A path's first component has no leading `/`.
        if self.path_bytes - self.paths.min(self.path_bytes) > limits.path_bytes {
            return too_large("bytes of total path length", limits.path_bytes);
        }
        if self.path_bytes_max > PATH_BYTES_MAX as u64 + 1 {
            return too_large("bytes per path", PATH_BYTES_MAX as u64);
        }
        Ok(())
    }
}

/// The totals of a chunk list.
#[derive(Debug, Clone, Copy)]
struct ListTotals {
    bytes: u64,
    list_entries: u64,
}

/// A stack frame for a directory being summed. The previous frame is its parent.
#[derive(Debug)]
struct DirFrame {
    node: Digest,
    /// Length of the directory's name plus one for the `/`.
    component_len: u64,
    totals: SubtreeTotals,
    /// Subdirectories not yet summed, with the lengths of their names.
    pending_subdirs: Vec<(Digest, u8)>,
}

struct CompletenessCheck<'a, S, H> {
    source: &'a S,
    limits: TreeLimits,
    has_chunk: H,
    /// The totals of the chunk lists read so far, by digest and number of list levels.
    lists: HashMap<(Digest, u8), ListTotals>,
    link_targets: BTreeSet<RelPath>,
    /// Number of entries read so far, of directories and of the chunk lists of directories.
    entries_read: u64,
    /// The sizes and list entries of the files read so far, which stop an oversized tree early.
    files_read: SubtreeTotals,
    /// Whether a file chunk was found to be missing.
    has_missing_chunk: bool,
}

impl<S: ChunkSource, H: FnMut(&Digest) -> bool> CompletenessCheck<'_, S, H> {
    fn run(mut self, root: Digest) -> Result<bool, S::Error> {
        let mut totals_by_node: HashMap<Digest, SubtreeTotals> = HashMap::new();
        let mut frames = vec![self.open_frame(root, 0)?];
        while let Some(frame) = frames.last_mut() {
            if self.has_missing_chunk {
                return Ok(false);
            }

            // Content addressing rules out cycles: a node on the stack cannot reappear below
            // itself.
            if let Some((node, name_len)) = frame.pending_subdirs.pop() {
                let component_len = u64::from(name_len) + 1;
                match totals_by_node.get(&node) {
                    Some(subdir) => frame.totals.add_dir(component_len, subdir),
                    None => {
                        self.check_depth(frames.len())?;
                        frames.push(self.open_frame(node, component_len)?);
                        continue;
                    }
                }
            }

            let depth = frames.len() - 1;
            let frame = frames.last().expect("the stack is not empty");
            frame.totals.check(&self.limits)?;
            self.check_depth(depth + frame.totals.height)?;

            if frame.pending_subdirs.is_empty() {
                let Some(finished) = frames.pop() else { break };
                if let Some(parent) = frames.last_mut() {
                    parent.totals.add_dir(finished.component_len, &finished.totals);
                }
                totals_by_node.insert(finished.node, finished.totals);
            }
        }

        self.check_links(root)?;
        Ok(!self.has_missing_chunk)
    }

    /// Checks that every link's target is a file or directory. Reads the nodes on the way to the
    /// targets once more.
    fn check_links(&mut self, root: Digest) -> Result<(), S::Error> {
        let mut dirs: HashMap<Digest, Vec<DirEntry>> = HashMap::new();
        self.entries_read = 0;

        for target in std::mem::take(&mut self.link_targets) {
            let dangling = || TreeError::DanglingLink(target.to_string());
            let mut dir = Some(root);
            for name in target.components() {
                let node = dir.ok_or_else(dangling)?;
                let entries = match dirs.entry(node) {
                    Entry::Occupied(cached) => cached.into_mut(),
                    Entry::Vacant(slot) => {
                        let (entries, _) = self.read_entries(node)?;
                        slot.insert(entries)
                    }
                };
                let position = entries.binary_search_by(|entry| entry.name.as_str().cmp(name));
                dir = match position.map(|index| &entries[index].kind) {
                    Ok(DirEntryKind::Dir(subdir)) => Some(*subdir),
                    Ok(DirEntryKind::File { .. }) => None,
                    Ok(DirEntryKind::Link(_)) | Err(_) => return Err(dangling().into()),
                };
            }
        }
        Ok(())
    }

    /// Reads a directory's entries. Also returns the number of entries in its chunk lists.
    fn read_entries(&mut self, node: Digest) -> Result<(Vec<DirEntry>, u64), S::Error> {
        match decode_node(self.source.chunk(&node)?).map_err(malformed(node))? {
            TreeNode::Entries(entries) => Ok((entries, 0)),
            TreeNode::Indirect(content) => self.read_indirect_dir(&content),
        }
    }

    /// Reads a directory node and sums its files.
    fn open_frame(&mut self, node: Digest, component_len: u64) -> Result<DirFrame, S::Error> {
        let mut frame = DirFrame {
            node,
            component_len,
            totals: SubtreeTotals::default(),
            pending_subdirs: Vec::new(),
        };
        let (entries, list_entries) = self.read_entries(node)?;
        frame.totals.list_entries = list_entries;
        self.count_entries(entries.len() as u64)?;

        for DirEntry { name, kind } in entries {
            match kind {
                DirEntryKind::Dir(subdir) => {
                    let len = u8::try_from(name.len());
                    frame
                        .pending_subdirs
                        .push((subdir, len.expect("checked names are at most 255 bytes long")));
                }
                DirEntryKind::Link(target) => {
                    let component_len = name.len() as u64 + 1;
                    frame
                        .totals
                        .add_path(component_len, component_len + target.as_str().len() as u64);
                    self.link_targets.insert(target);
                }
                DirEntryKind::File { content, .. } => {
                    let component_len = name.len() as u64 + 1;
                    frame.totals.add_path(component_len, component_len);
                    let list_entries = self.check_file(&content)?;
                    if self.has_missing_chunk {
                        break;
                    }
                    frame.totals.list_entries =
                        frame.totals.list_entries.saturating_add(list_entries);
                    frame.totals.bytes = frame.totals.bytes.saturating_add(content.size);
                }
            }
        }
        Ok(frame)
    }

    /// Looks up a file's chunks. Returns the number of entries in its chunk lists.
    fn check_file(&mut self, content: &ContentRef) -> Result<u64, S::Error> {
        if content.list_levels == 0 {
            if u32::try_from(content.size).is_err() {
                return Err(malformed(content.id)("size is too large for a single chunk").into());
            }
            self.has_missing_chunk |= content.size > 0 && !(self.has_chunk)(&content.id);
            return Ok(0);
        }

        self.files_read.bytes = self.files_read.bytes.saturating_add(content.size);
        let totals = self.check_list(content.id, content.list_levels)?;
        if totals.bytes != content.size && !self.has_missing_chunk {
            return Err(malformed(content.id)("chunk lengths do not add up to the size").into());
        }
        Ok(totals.list_entries)
    }

    fn check_list(&mut self, id: Digest, list_levels: u8) -> Result<ListTotals, S::Error> {
        if let Some(totals) = self.lists.get(&(id, list_levels)) {
            return Ok(*totals);
        }

        let refs = self.read_list(id)?;
        let mut totals = ListTotals { bytes: 0, list_entries: refs.len() as u64 };
        self.files_read.list_entries += totals.list_entries;
        self.files_read.check(&self.limits)?;

        for part in refs {
            if self.has_missing_chunk {
                break;
            }
            if list_levels > 1 {
                // The recursion is bounded: a file's lists are at most two levels deep.
                let inner = self.check_list(part.id, list_levels - 1)?;
                totals.bytes = totals.bytes.saturating_add(inner.bytes);
                totals.list_entries = totals.list_entries.saturating_add(inner.list_entries);
            } else {
                totals.bytes = totals.bytes.saturating_add(u64::from(part.len));
                self.has_missing_chunk |= !(self.has_chunk)(&part.id);
            }
        }

        if self.lists.len() < REMEMBERED_LISTS_MAX || totals.list_entries >= LONG_LIST_ENTRIES {
            self.lists.insert((id, list_levels), totals);
        }
        Ok(totals)
    }

    /// Reads a directory that spans several chunks. Also returns the number of entries in its chunk
    /// lists.
    fn read_indirect_dir(
        &mut self,
        content: &ContentRef,
    ) -> Result<(Vec<DirEntry>, u64), S::Error> {
        let invalid = malformed(content.id);
        if content.size > DIR_BYTES_MAX {
            return Err(TreeError::TooLarge {
                unit: "bytes per directory node",
                limit: DIR_BYTES_MAX,
            }
            .into());
        }

        let mut parts = match u32::try_from(content.size) {
            Ok(len) => vec![ChunkRef { id: content.id, len }],
            Err(_) => return Err(invalid("size is too large for a single chunk").into()),
        };
        let mut list_entries = 0;
        for _ in 0..content.list_levels {
            let mut inner = Vec::new();
            for part in parts {
                let refs = self.read_list(part.id)?;
                self.count_entries(refs.len() as u64)?;
                inner.extend(refs);
            }
            list_entries += inner.len() as u64;
            parts = inner;
        }
        if parts.iter().map(|part| u64::from(part.len)).sum::<u64>() != content.size {
            return Err(invalid("chunk lengths do not add up to the size").into());
        }

        let mut bytes = Vec::new();
        for part in &parts {
            let chunk = self.source.chunk(&part.id)?;
            if chunk.len() != part.len as usize {
                return Err(malformed(part.id)("length does not match the chunk list").into());
            }
            bytes.extend_from_slice(&chunk);
        }
        let entries = decode_large_dir(Bytes::from(bytes)).map_err(malformed(content.id))?;
        Ok((entries, list_entries))
    }

    fn read_list(&self, list: Digest) -> Result<Vec<ChunkRef>, S::Error> {
        Ok(decode_chunk_list(&self.source.chunk(&list)?).map_err(malformed(list))?)
    }

    /// Counts entries against the limit, which bounds memory use before the whole tree's totals are
    /// known.
    fn count_entries(&mut self, count: u64) -> Result<(), TreeError> {
        self.entries_read = self.entries_read.saturating_add(count);
        if self.entries_read > self.limits.entries {
            let limit = self.limits.entries;
            return Err(TreeError::TooLarge { unit: "files and directories", limit });
        }
        Ok(())
    }

    fn check_depth(&self, depth: usize) -> Result<(), TreeError> {
        if depth > self.limits.depth {
            let limit = self.limits.depth as u64;
            return Err(TreeError::TooLarge { unit: "nested directories", limit });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;
    use crate::chunk::Chunk;
    use crate::tree::{LIST_ENTRIES_MAX, Tree, encode_dir};

    #[derive(Default)]
    struct CountingSource {
        chunks: HashMap<Digest, Bytes>,
        reads: Cell<usize>,
    }

    impl ChunkSource for CountingSource {
        type Error = TreeError;
        fn chunk(&self, id: &Digest) -> Result<Bytes, TreeError> {
            self.reads.set(self.reads.get() + 1);
            self.chunks.get(id).cloned().ok_or(TreeError::Malformed { node: *id, reason: "lost" })
        }
    }

    impl CountingSource {
        fn dir(&mut self, entries: &[(&str, DirEntryKind)]) -> Digest {
            let mut chunks = Vec::new();
            let entry = |(name, kind): &(&str, DirEntryKind)| DirEntry {
                name: (*name).into(),
                kind: kind.clone(),
            };
            let entries: Vec<DirEntry> = entries.iter().map(entry).collect();
            let id = encode_dir(&entries, &mut chunks).expect("encodes");
            self.chunks.extend(chunks.into_iter().map(|chunk| (chunk.id, chunk.data)));
            id
        }
        /// Builds nested directories, each of which references the next one twice.
        fn doubled(&mut self, levels: usize) -> Digest {
            (0..levels).fold(self.dir(&[]), |node, _| {
                self.dir(&[("a", DirEntryKind::Dir(node)), ("b", DirEntryKind::Dir(node))])
            })
        }
        fn file(&mut self, parts: &[ChunkRef]) -> DirEntryKind {
            let mut lists = Vec::new();
            let content = ContentRef::from_chunks(parts, &mut lists).expect("it fits the lists");
            self.chunks.extend(lists.into_iter().map(|chunk| (chunk.id, chunk.data)));
            DirEntryKind::File { executable: false, content }
        }
    }

    const BOUNDLESS: TreeLimits =
        TreeLimits { entries: u64::MAX, bytes: u64::MAX, path_bytes: u64::MAX, depth: 128 };

    fn too_large<T: std::fmt::Debug>(result: Result<T, TreeError>) -> &'static str {
        match result {
            Err(TreeError::TooLarge { unit: what, .. }) => what,
            other => panic!("it was not too large: {other:?}"),
        }
    }

    #[test]
    fn a12_shared_tree_node_is_read_once_and_never_expanded() {
        let mut memory = CountingSource::default();
        let root = memory.doubled(60);
        // With 2^60 paths, this terminates only if no path is ever built.
        assert!(is_tree_complete(&memory, root, BOUNDLESS, |_| true).expect("it is whole"));
        assert_eq!(memory.reads.get(), 61);
        let found = is_tree_complete(&memory, root, TreeLimits::default(), |_| true);
        assert_eq!(too_large(found), "bytes of total path length");
    }

    #[test]
    fn a12_path_bytes_limit_is_the_same_for_completeness_check_and_walk() {
        let mut memory = CountingSource::default();
        let root = memory.doubled(8);
        // There are 2^n paths of n components for n from 1 to 8; count their letters and slashes.
        let bytes: u64 = (1..=8u64).map(|n| (1 << n) * (2 * n - 1)).sum();
        for (path_bytes, fits) in [(bytes, true), (bytes - 1, false)] {
            let limits = TreeLimits { path_bytes, ..TreeLimits::default() };
            let (walked, completeness) = (
                Tree::walk(&memory, root, limits),
                is_tree_complete(&memory, root, limits, |_| true),
            );
            if fits {
                assert_eq!(walked.expect("it fits").dirs.len(), 510);
                assert!(completeness.expect("it fits"));
            } else {
                assert_eq!(
                    (too_large(walked), too_large(completeness)),
                    ("bytes of total path length", "bytes of total path length")
                );
            }
        }
        // Eight million paths of 23 components would take gigabytes if they were built.
        let root = memory.doubled(22);
        let walked = Tree::walk(
            &memory,
            root,
            TreeLimits { entries: u64::MAX, path_bytes: 1 << 20, ..BOUNDLESS },
        );
        assert_eq!(too_large(walked), "bytes of total path length");
        let completeness = is_tree_complete(&memory, root, TreeLimits::default(), |_| true);
        assert_eq!(too_large(completeness), "bytes of total path length");
    }

    #[test]
    fn a12_depth_limit_applies_through_already_visited_nodes() {
        let mut memory = CountingSource::default();
        let (mut low, mut roots) = (memory.dir(&[]), Vec::new());
        for _ in 0..129 {
            low = memory.dir(&[("d", DirEntryKind::Dir(low))]);
            roots.push(low);
        }
        let check_complete =
            |memory: &CountingSource, root| is_tree_complete(memory, root, BOUNDLESS, |_| true);
        assert!(check_complete(&memory, roots[127]).expect("128 are allowed"));
        assert_eq!(too_large(check_complete(&memory, roots[128])), "nested directories");
        // The last entry is read first, at a shallow depth. The first entry reaches the same node
        // again, beyond the depth limit.
        let mut long = roots[100];
        for _ in 0..40 {
            long = memory.dir(&[("e", DirEntryKind::Dir(long))]);
        }
        let root =
            memory.dir(&[("a", DirEntryKind::Dir(long)), ("b", DirEntryKind::Dir(roots[100]))]);
        assert_eq!(too_large(check_complete(&memory, root)), "nested directories");
        assert_eq!(too_large(Tree::walk(&memory, root, BOUNDLESS)), "nested directories");
    }

    #[test]
    fn shared_chunk_list_is_read_once_but_counted_per_file() {
        let mut memory = CountingSource::default();
        let parts: Vec<ChunkRef> = (0..LIST_ENTRIES_MAX as u32 * 3)
            .map(|n| ChunkRef { id: Digest::of(&n.to_le_bytes()), len: n + 1 })
            .collect();
        let file = memory.file(&parts);
        let root = memory.dir(&["a", "b", "c"].map(|name| (name, file.clone())));
        assert!(is_tree_complete(&memory, root, BOUNDLESS, |_| true).expect("it is whole"));
        assert_eq!(memory.reads.get(), 1 + 4, "a node, a list of three lists");
        let lost = parts[LIST_ENTRIES_MAX + 7].id;
        assert!(!is_tree_complete(&memory, root, BOUNDLESS, |id| *id != lost).expect("answers"));
        let entries = 3 * (1 + 3 + parts.len() as u64);
        // A stored tree may have more chunks the larger it is; one in memory may not.
        let bytes = 3 * parts.iter().map(|part| u64::from(part.len)).sum::<u64>();
        let allowance = TreeLimits { entries: 0, ..BOUNDLESS }.entries_with_chunks(bytes);
        assert!(allowance > 0);
        for (entries, fits) in [(entries, true), (entries - 1, false)] {
            let limits = TreeLimits { entries, ..BOUNDLESS };
            let stored = TreeLimits { entries: entries - allowance, ..limits };
            assert_eq!(is_tree_complete(&memory, root, stored, |_| true).is_ok(), fits);
            assert_eq!(Tree::walk(&memory, root, limits).is_ok(), fits);
        }
        let DirEntryKind::File { mut content, .. } = file else { panic!("a file was made") };
        content.size += 1;
        let root = memory.dir(&[("a", DirEntryKind::File { executable: false, content })]);
        assert!(
            is_tree_complete(&memory, root, BOUNDLESS, |_| true).is_err(),
            "lengths do not add up"
        );
    }

    #[test]
    fn multi_chunk_directory_is_complete_only_with_all_its_chunks() {
        let mut memory = CountingSource::default();
        let names: Vec<String> = (0..12_000).map(|n| format!("{n:06}")).collect();
        let empty = DirEntryKind::File {
            executable: false,
            content: ContentRef { size: 0, list_levels: 0, id: Digest::of(&[]) },
        };
        let entries: Vec<(&str, DirEntryKind)> =
            names.iter().map(|name| (name.as_str(), empty.clone())).collect();
        let root = memory.dir(&entries);
        assert!(memory.chunks.len() > 3, "it is indirect");
        assert!(
            is_tree_complete(&memory, root, BOUNDLESS, |_| false)
                .expect("empty files need no chunk")
        );
        for id in memory.chunks.keys().copied().collect::<Vec<_>>() {
            let data = memory.chunks.remove(&id).expect("it was there");
            assert!(is_tree_complete(&memory, root, BOUNDLESS, |_| true).is_err(), "without {id}");
            memory.chunks.insert(id, data);
        }
    }

    proptest! {
        /// For nodes that reference earlier nodes arbitrarily, the check agrees with the walk,
        /// which expands the tree.
        #[test]
        fn a12_completeness_check_agrees_with_tree_walk(
            nodes in prop::collection::vec(prop::collection::vec((0usize..8, 1usize..40, any::<bool>()), 0..4), 1..8),
            entries in 1u64..200, path_bytes in 0u64..2_000, bytes in 0u64..2_000, depth in 0usize..7,
        ) {
            let mut memory = CountingSource::default();
            let mut dir_digests: Vec<Digest> = Vec::new();
            for node in &nodes {
                let named: Vec<(String, DirEntryKind)> = node.iter().enumerate().map(|(n, (which, len, dir))| {
                    let kind = match dir_digests.get(*which).filter(|_| *dir) {
                        Some(below) => DirEntryKind::Dir(*below),
                        None => {
                            let chunk = Chunk::new(vec![*which as u8; *len].into());
                            memory.file(&vec![chunk.reference(); which % 3])
                        }
                    };
                    (format!("{n}{}", "x".repeat(*len)), kind)
                }).collect();
                let entries: Vec<(&str, DirEntryKind)> = named.iter().map(|(name, kind)| (name.as_str(), kind.clone())).collect();
                dir_digests.push(memory.dir(&entries));
            }
            let root = *dir_digests.last().expect("there is one");
            let limits = TreeLimits { entries, bytes, path_bytes, depth };
            let walked = Tree::walk(&memory, root, limits);
            let completeness = is_tree_complete(&memory, root, limits, |_| true);
            prop_assert_eq!(walked.is_ok(), completeness.is_ok(), "{:?} {:?}", walked, completeness);
        }
    }
}
