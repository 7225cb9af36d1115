//! Reads single directories and files of a tree, without walking the rest of it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use runyard_types::Digest;

use super::content::decode_chunk_list;
use super::node::{TreeNode, decode_large_dir, decode_node};
use super::walk::malformed;
use super::{
    ChunkBudget, ChunkSource, ContentRef, DirEntry, DirEntryKind, RelPath, TreeError, TreeLimits,
    for_each_chunk_list,
};

/// Maximum encoded size of the directories that one browser holds: about two million entries.
const LISTING_BYTES_MAX: u64 = 128 << 20;
/// The number of chunks above which a reader forgets those that it has passed: about 25 GB of data.
const KNOWN_CHUNKS_MAX: usize = if cfg!(test) { 1_000 } else { 1 << 18 };

/// What a path names, after following links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TreeItem {
    File(ContentRef),
    Dir(Digest),
}

/// Looks up paths in one tree. It reads each directory once.
#[derive(Debug)]
pub struct TreeBrowser<'a, S> {
    source: &'a S,
    root: Digest,
    dirs: HashMap<Digest, Arc<[DirEntry]>>,
    bytes_read: u64,
}

impl<'a, S: ChunkSource> TreeBrowser<'a, S> {
    pub fn new(source: &'a S, root: Digest) -> Self {
        Self { source, root, dirs: HashMap::new(), bytes_read: 0 }
    }

    /// Returns the item at `path`, or `None` if there is none.
    pub fn find(&mut self, path: &RelPath) -> Result<Option<TreeItem>, S::Error> {
        self.descend(path, /* follow_links */ true)
    }

    /// Returns the item of a directory's entry, or `None` for a dangling link.
    pub fn resolve(&mut self, entry: &DirEntry) -> Result<Option<TreeItem>, S::Error> {
        match &entry.kind {
            DirEntryKind::File { content, .. } => Ok(Some(TreeItem::File(*content))),
            DirEntryKind::Dir(node) => Ok(Some(TreeItem::Dir(*node))),
            // A valid target contains no link, which also rules out cycles.
            DirEntryKind::Link(target) => self.descend(target, /* follow_links */ false),
        }
    }

    /// Returns a directory's entries, sorted by name.
    pub fn entries(&mut self, node: Digest) -> Result<Arc<[DirEntry]>, S::Error> {
        if let Some(entries) = self.dirs.get(&node) {
            return Ok(Arc::clone(entries));
        }

        let bytes = self.source.chunk(&node)?;
        self.count_bytes(bytes.len() as u64)?;
        let entries: Arc<[DirEntry]> = match decode_node(bytes).map_err(malformed(node))? {
            TreeNode::Entries(entries) => entries.into(),
            TreeNode::Indirect(content) => {
                self.count_bytes(content.size)?;
                let bytes = ContentReader::new(content).read(self.source, 0, content.size)?;
                decode_large_dir(bytes.into()).map_err(malformed(content.id))?.into()
            }
        };

        self.dirs.insert(node, Arc::clone(&entries));
        Ok(entries)
    }

    fn descend(
        &mut self,
        path: &RelPath,
        follow_links: bool,
    ) -> Result<Option<TreeItem>, S::Error> {
        let mut item = Some(TreeItem::Dir(self.root));
        for name in path.components() {
            let Some(TreeItem::Dir(node)) = item else { return Ok(None) };
            let entries = self.entries(node)?;
            item = match entries.binary_search_by(|entry| entry.name.as_str().cmp(name)) {
                Ok(index)
                    if follow_links || !matches!(entries[index].kind, DirEntryKind::Link(_)) =>
                {
                    self.resolve(&entries[index])?
                }
                _ => None,
            };
        }
        Ok(item)
    }

    fn count_bytes(&mut self, bytes: u64) -> Result<(), TreeError> {
        self.bytes_read = self.bytes_read.saturating_add(bytes);
        if self.bytes_read > LISTING_BYTES_MAX {
            return Err(TreeError::TooLarge {
                unit: "bytes of directory entries per lookup",
                limit: LISTING_BYTES_MAX,
            });
        }
        Ok(())
    }
}

/// Reads a file at any offset. It loads the chunk lists only as far as needed.
#[derive(Debug)]
pub struct ContentReader {
    content: ContentRef,
    /// The chunk lists that are not loaded yet, in order, each with the number of list levels from
    /// it down to the data, itself included.
    lists: VecDeque<(Digest, u8)>,
    /// The known chunks, each with the offset of its end.
    chunks: Vec<(u64, Digest)>,
    /// The offset before which chunks have been forgotten.
    known_from: u64,
    /// The offset and data of the chunk that was read last.
    current: (u64, Bytes),
}

impl ContentReader {
    pub fn new(content: ContentRef) -> Self {
        let (lists, chunks) = match content.list_levels {
            0 => (VecDeque::new(), vec![(content.size, content.id)]),
            list_levels => (VecDeque::from([(content.id, list_levels)]), Vec::new()),
        };
        Self { content, lists, chunks, known_from: 0, current: (0, Bytes::new()) }
    }

    /// Returns `length` bytes from `offset`, or fewer at the end of the file.
    pub fn read<S: ChunkSource>(
        &mut self,
        source: &S,
        mut offset: u64,
        length: u64,
    ) -> Result<Vec<u8>, S::Error> {
        let end = offset.saturating_add(length).min(self.content.size);
        let mut out = Vec::new();
        while offset < end {
            let (start, chunk) = &self.current;
            if !(*start..start + chunk.len() as u64).contains(&offset) {
                self.current = self.chunk_at(source, offset)?;
            }

            let (start, chunk) = &self.current;
            let part_end = end.min(start + chunk.len() as u64);
            out.extend_from_slice(&chunk[(offset - start) as usize..(part_end - start) as usize]);
            offset = part_end;
        }
        Ok(out)
    }

    /// Returns the digests of the file's chunks, in order.
    pub fn into_chunk_ids<S: ChunkSource>(self, source: &S) -> Result<Vec<Digest>, S::Error> {
        let (mut ids, mut budget) = (Vec::new(), ChunkBudget::new(TreeLimits::default().entries));
        for_each_chunk_list(source, self.content, &mut budget, |list| {
            ids.extend(list.iter().map(|chunk| chunk.id));
        })?;
        Ok(ids)
    }

    fn chunk_at<S: ChunkSource>(
        &mut self,
        source: &S,
        offset: u64,
    ) -> Result<(u64, Bytes), S::Error> {
        if offset < self.known_from {
            *self = Self::new(self.content);
        }
        while self.chunks.last().is_none_or(|(end, _)| *end <= offset) {
            if self.chunks.len() > KNOWN_CHUNKS_MAX {
                // The last chunk's end is the next one's start.
                self.chunks.drain(..self.chunks.len() - 1);
                self.known_from = self.chunks[0].0;
            }
            self.load_list(source)?;
        }

        let index = self.chunks.partition_point(|(end, _)| *end <= offset);
        let start = index.checked_sub(1).map_or(0, |previous| self.chunks[previous].0);
        let (end, id) = self.chunks[index];

        let chunk = source.chunk(&id)?;
        if chunk.len() as u64 != end - start {
            return Err(malformed(id)("length does not match the chunk list").into());
        }
        Ok((start, chunk))
    }

    fn load_list<S: ChunkSource>(&mut self, source: &S) -> Result<(), S::Error> {
        let Some(&(id, list_levels)) = self.lists.front() else {
            return Err(
                malformed(self.content.id)("chunk lengths do not add up to the size").into()
            );
        };

        let parts = decode_chunk_list(&source.chunk(&id)?).map_err(malformed(id))?;
        self.lists.pop_front();
        if list_levels > 1 {
            parts.iter().rev().for_each(|part| self.lists.push_front((part.id, list_levels - 1)));
            return Ok(());
        }

        let mut end = self.chunks.last().map_or(0, |(end, _)| *end);
        for part in parts {
            end += u64::from(part.len);
            self.chunks.push((end, part.id));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::chunk::Chunk;
    use crate::tree::{LIST_ENTRIES_MAX, encode_dir};

    /// Holds chunks in memory and counts the reads.
    struct CountingSource(HashMap<Digest, Bytes>, Cell<usize>);

    impl CountingSource {
        fn new(chunks: Vec<Chunk>) -> Self {
            Self(chunks.into_iter().map(|chunk| (chunk.id, chunk.data)).collect(), Cell::new(0))
        }
    }

    impl ChunkSource for CountingSource {
        type Error = TreeError;
        fn chunk(&self, id: &Digest) -> Result<Bytes, TreeError> {
            self.1.set(self.1.get() + 1);
            self.0.get(id).cloned().ok_or(TreeError::Malformed { node: *id, reason: "lost" })
        }
    }

    #[test]
    fn file_with_nested_lists_is_read_at_any_offset_without_loading_all_lists() {
        let part = |n: usize| Chunk::new(format!("{n:06}").into());
        let mut chunks: Vec<Chunk> = (0..LIST_ENTRIES_MAX + 9).map(part).collect();
        let all_bytes: Vec<u8> = chunks.iter().flat_map(|chunk| chunk.data.to_vec()).collect();
        let parts: Vec<_> = chunks.iter().map(Chunk::reference).collect();
        let content = ContentRef::from_chunks(&parts, &mut chunks).expect("it fits");
        let source = CountingSource::new(chunks);
        let mut reader = ContentReader::new(content);
        assert_eq!(reader.read(&source, 1, 4).expect("it reads"), all_bytes[1..5]);
        assert_eq!(source.1.get(), 3, "two lists and a chunk");
        for offset in [all_bytes.len() - 3, 0, 6 * LIST_ENTRIES_MAX - 1, 17, all_bytes.len()] {
            let read = reader.read(&source, offset as u64, 20).expect("it reads");
            assert_eq!(read, all_bytes[offset..all_bytes.len().min(offset + 20)], "at {offset}");
        }
        let mut overstated = ContentReader::new(ContentRef { size: content.size + 1, ..content });
        assert!(overstated.read(&source, content.size, 1).is_err());
    }

    #[test]
    fn browser_reads_large_directories_and_follows_links_but_no_cycle() {
        let path = |text: &str| RelPath::parse(text).expect("a path");
        let mut chunks = Vec::new();
        let content = ContentRef::from_chunks(&[], &mut chunks).expect("it is empty");
        let kind = DirEntryKind::File { executable: false, content };
        let file = |n| DirEntry { name: format!("{n:06}"), kind: kind.clone() };
        let large = encode_dir(&(0..12_000).map(file).collect::<Vec<_>>(), &mut chunks);
        let large = large.expect("it encodes");
        let entries = [
            ("cycle", DirEntryKind::Link(path("cycle"))),
            ("large", DirEntryKind::Dir(large)),
            ("link", DirEntryKind::Link(path("large"))),
        ];
        let entries = entries.map(|(name, kind)| DirEntry { name: name.into(), kind });
        let root = encode_dir(&entries, &mut chunks).expect("it encodes");
        let source = CountingSource::new(chunks);
        let mut browser = TreeBrowser::new(&source, root);
        for (text, expected) in [
            ("", Some(TreeItem::Dir(root))),
            ("link", Some(TreeItem::Dir(large))),
            ("link/011999", Some(TreeItem::File(content))),
            ("large/012000", None),
            ("large/000001/below", None),
            ("cycle", None),
        ] {
            assert_eq!(browser.find(&path(text)).expect("it reads"), expected, "{text}");
        }
    }
}
