//! Reads trees and files from a synchronous chunk source.

use std::cell::RefCell;
use std::collections::HashMap;

use bytes::Bytes;
use runyard_types::Digest;

use super::{
    ChunkBudget, ChunkSource, ContentReader, FileEntry, RelPath, Tree, TreeError, TreeFile,
    TreeLimits, TreeListing, TreeWalk,
};

/// Reads each chunk from its source only once.
struct CachingSource<'a, S>(&'a S, RefCell<HashMap<Digest, Bytes>>);

impl<S: ChunkSource> ChunkSource for CachingSource<'_, S> {
    type Error = S::Error;

    fn chunk(&self, id: &Digest) -> Result<Bytes, S::Error> {
        let mut cached = self.1.borrow_mut();
        let data = cached.get(id).cloned().map_or_else(|| self.0.chunk(id), Ok)?;
        cached.insert(*id, data.clone());
        Ok(data)
    }
}

/// Reads the directories and the chunk lists of the tree at `root`.
pub fn read_tree<S: ChunkSource>(
    source: &S,
    root: Digest,
    limits: TreeLimits,
) -> Result<Tree, S::Error> {
    let mut listing = read_listing(source, root, limits)?;
    let mut budget = ChunkBudget::new(limits.entries);
    budget.spend(listing.entry_paths().count())?;

    let lists = CachingSource(source, RefCell::default());
    let files = listing.files.iter().map(|file| file.expand(&lists, &mut budget));
    let files = files.collect::<Result<_, _>>()?;
    listing.nodes.extend(lists.1.into_inner().into_keys());
    Ok(listing.with_files(files))
}

/// Reads only the directories of the tree at `root`.
pub fn read_listing<S: ChunkSource>(
    source: &S,
    root: Digest,
    limits: TreeLimits,
) -> Result<TreeListing, S::Error> {
    let mut walk = TreeWalk::new(root, limits);
    loop {
        let needed_ids = walk.needed_chunks();
        if needed_ids.is_empty() {
            return Ok(walk.finish());
        }

        let mut chunks = HashMap::with_capacity(needed_ids.len());
        for id in needed_ids {
            chunks.insert(id, source.chunk(&id)?);
        }
        walk.supply_chunks(&chunks)?;
    }
}

/// Reads a whole file into memory. Fails if it is larger than `bytes_max`.
pub fn read_file<S: ChunkSource>(
    source: &S,
    file: &TreeFile,
    bytes_max: u64,
) -> Result<Vec<u8>, S::Error> {
    check_fits_in_memory(file.size, bytes_max)?;

    let mut out = Vec::new();
    for part in &file.chunks {
        let chunk = source.chunk(&part.id)?;
        if chunk.len() != part.len as usize {
            let reason = "length does not match the chunk list";
            return Err(TreeError::Malformed { node: part.id, reason }.into());
        }
        out.extend_from_slice(&chunk);
    }
    Ok(out)
}

impl FileEntry {
    /// Reads the whole file into memory. Fails if it is larger than `bytes_max`.
    pub fn read<S: ChunkSource>(&self, source: &S, bytes_max: u64) -> Result<Vec<u8>, S::Error> {
        check_fits_in_memory(self.size, bytes_max)?;
        ContentReader::new(self.chunks).read(source, 0, self.size)
    }
}

fn check_fits_in_memory(size: u64, limit: u64) -> Result<(), TreeError> {
    if size > limit {
        return Err(TreeError::TooLarge { unit: "bytes per file read into memory", limit });
    }
    Ok(())
}

impl Tree {
    /// Reads the tree at `root` from `source`.
    pub fn walk<S: ChunkSource>(
        source: &S,
        root: Digest,
        limits: TreeLimits,
    ) -> Result<Self, S::Error> {
        read_tree(source, root, limits)
    }

    /// Reads the file at `path`, or returns `None` if there is no such file.
    pub fn read<S: ChunkSource>(
        &self,
        source: &S,
        path: &RelPath,
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, S::Error> {
        self.file(path).map(|file| read_file(source, file, bytes_max)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::chunk::{Chunk, ChunkRef, split_into_chunks};
    use crate::testing::noise;
    use crate::tree::{ContentRef, LIST_ENTRIES_MAX, TreeBuilder};

    #[derive(Default)]
    struct MemorySource(HashMap<Digest, Bytes>);

    impl MemorySource {
        fn add(&mut self, chunks: impl IntoIterator<Item = Chunk>) -> Vec<ChunkRef> {
            chunks
                .into_iter()
                .map(|chunk| {
                    self.0.insert(chunk.id, chunk.data.clone());
                    chunk.reference()
                })
                .collect()
        }
    }

    impl ChunkSource for MemorySource {
        type Error = TreeError;
        fn chunk(&self, id: &Digest) -> Result<Bytes, TreeError> {
            self.0.get(id).cloned().ok_or(TreeError::Malformed { node: *id, reason: "lost" })
        }
    }

    fn path(text: &str) -> RelPath {
        RelPath::parse(text).expect(text)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]
        #[test]
        fn tree_round_trips_regardless_of_insertion_order(
            names in prop::collection::btree_map("[a-c]{1,2}(/[a-c]{1,2}){0,3}", 0usize..700_000, 0..12),
            turn in 0usize..12,
        ) {
            let mut memory = MemorySource::default();
            let mut files: Vec<(RelPath, Vec<u8>)> = Vec::new();
            for (name, len) in names {
                let inside = |a: &str, b: &str| a.strip_prefix(b).is_some_and(|r| r.starts_with('/'));
                if files.iter().any(|(p, _)| inside(p.as_str(), &name) || inside(&name, p.as_str())) { continue; }
                files.push((path(&name), noise(len as u64, len)));
            }
            let mut roots = Vec::new();
            for turn in [0, turn] {
                let mut order = files.clone();
                if !order.is_empty() { let n = order.len(); order.rotate_left(turn % n); }
                let mut builder = TreeBuilder::new();
                for (path, data) in &order {
                    let parts = memory.add(split_into_chunks(data.clone().into()));
                    builder.add_file(path, data.len() % 2 == 1, &parts).expect("no duplicates");
                }
                let built = builder.finish().expect("encodes");
                memory.add(built.chunks);
                roots.push(built.root);
            }
            prop_assert_eq!(roots[0], roots[1]);
            let tree = Tree::walk(&memory, roots[0], TreeLimits::default()).expect("reads");
            prop_assert_eq!(tree.files.len(), files.len());
            for (path, data) in &files {
                let read = tree.read(&memory, path, u64::MAX).expect("reads");
                prop_assert_eq!(read.as_ref(), Some(data));
            }
        }
    }

    #[test]
    fn directory_larger_than_a_chunk_round_trips() {
        let mut memory = MemorySource::default();
        let mut builder = TreeBuilder::new();
        for n in 0..12_000 {
            let parts = memory.add([Chunk::new(Bytes::from(format!("{n}")))]);
            builder.add_file(&path(&format!("d/{n:06}")), false, &parts).expect("no duplicate");
        }
        builder.add_dir(&path("empty/inner")).expect("a directory");
        let built = builder.finish().expect("encodes");
        assert!(built.chunks.iter().all(|c| c.data.len() <= crate::chunk::UNSPLIT_FILE_BYTES_MAX));
        memory.add(built.chunks);
        let tree = Tree::walk(&memory, built.root, TreeLimits::default()).expect("reads");
        assert_eq!(tree.files.len(), 12_000);
        assert_eq!(tree.dirs, [path("d"), path("empty"), path("empty/inner")]);
        assert_eq!(
            tree.read(&memory, &path("d/011999"), 10).expect("reads"),
            Some(b"11999".into())
        );
        assert_eq!(tree.files_below(&path("d")).count(), 12_000);
        assert_eq!(tree.files_below(&path("d/0")).count(), 0);
    }

    #[test]
    fn file_with_nested_chunk_lists_round_trips() {
        let parts: Vec<ChunkRef> = (0..LIST_ENTRIES_MAX as u32 + 5)
            .map(|n| ChunkRef { id: Digest::of(&n.to_le_bytes()), len: n + 1 })
            .collect();
        let mut builder = TreeBuilder::new();
        builder.add_file(&path("large"), true, &parts).expect("no duplicate");
        let built = builder.finish().expect("encodes");
        let mut memory = MemorySource::default();
        memory.add(built.chunks);
        let tree = Tree::walk(&memory, built.root, TreeLimits::default()).expect("reads");
        assert_eq!(tree.files[0].chunks, parts);
        assert_eq!(tree.all_chunks().len(), parts.len() + 1 + 3);
    }

    #[test]
    fn a12_exponentially_expanding_tree_hits_entry_limit() {
        let mut memory = MemorySource::default();
        let mut chunks = Vec::new();
        let mut node = crate::tree::encode_dir(&[], &mut chunks).expect("encodes");
        for _ in 0..60 {
            let twice = ["a", "b"].map(|name| crate::tree::DirEntry {
                name: name.into(),
                kind: crate::tree::DirEntryKind::Dir(node),
            });
            node = crate::tree::encode_dir(&twice, &mut chunks).expect("encodes");
        }
        memory.add(chunks);
        let limits = TreeLimits { entries: 10_000, ..TreeLimits::default() };
        let error = Tree::walk(&memory, node, limits).expect_err("it has 2^60 directories");
        assert!(error.to_string().contains("exceeds the limit of 10000"), "{error}");
    }

    #[test]
    fn ten_terabytes_are_listed_without_chunk_lists_and_expanded_only_within_the_limit() {
        let (mut builder, mut lists) = (TreeBuilder::new(), Vec::new());
        let chunks = vec![ChunkRef { id: Digest::of(b"x"), len: 100_000 }; 100_000];
        let content = ContentRef::from_chunks(&chunks, &mut lists).expect("it fits");
        for n in 0..1_000 {
            builder.add_content(&path(&n.to_string()), false, content).expect("no duplicate");
        }
        let built = builder.finish().expect("encodes");
        let mut memory = MemorySource::default();
        memory.add(built.chunks);

        let limits = TreeLimits { entries: 10_000, ..TreeLimits::default() };
        let listing = read_listing(&memory, built.root, limits).expect("reads");
        assert_eq!(listing.bytes(), 10_000_000_000_000);
        assert_eq!(crate::tree::merge(&[listing]).expect("merges").root, built.root);
        memory.add(lists);
        assert!(matches!(read_tree(&memory, built.root, limits), Err(TreeError::TooLarge { .. })));
    }

    #[test]
    fn a12_a_sparse_petabyte_is_refused() {
        let huge_chunk = ChunkRef { id: Digest::of(b"x"), len: u32::MAX };
        let mut lists = Vec::new();
        let content = ContentRef::from_chunks(&vec![huge_chunk; LIST_ENTRIES_MAX * 64], &mut lists)
            .expect("it fits the lists");
        let kind = crate::tree::DirEntryKind::File { executable: false, content };
        let entry = crate::tree::DirEntry { name: "sparse".into(), kind };
        let root = crate::tree::encode_dir(&[entry], &mut lists).expect("encodes");
        let mut memory = MemorySource::default();
        memory.add(lists);
        assert!(matches!(
            Tree::walk(&memory, root, TreeLimits::default()),
            Err(TreeError::TooLarge { unit: "bytes", .. })
        ));
    }

    #[test]
    fn tree_builder_rejects_paths_that_collide_with_a_file() {
        let mut builder = TreeBuilder::new();
        builder.add_file(&path("a"), false, &[]).expect("first");
        assert!(matches!(builder.add_file(&path("a/b"), false, &[]), Err(TreeError::Duplicate(_))));
        assert!(matches!(builder.add_file(&path("a"), false, &[]), Err(TreeError::Duplicate(_))));
        assert!(matches!(builder.add_dir(&path("a")), Err(TreeError::Duplicate(_))));
    }
}
