//! A map of records that are stored in small pages, so that a write costs the same in any project.

use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use runyard_blobs::tree::{ContentRef, DirEntryKind, TreeItem};
use runyard_types::Digest;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::TrackingError;
use crate::storage::{ProjectBlobs, TreeEditor, TreePath, compress_record, decompress_record};

/// Records per page. More make each write larger, and fewer make loading slower.
const PAGE_RECORDS: usize = 16;
/// Pages per directory, and those directories per parent.
const FAN_OUT: u32 = 32;
const PAGE_SUFFIX: &str = ".page";
/// The most threads that read pages. With a bucket, they mostly wait.
const LOAD_THREADS: usize = 16;

/// A kind of record.
pub(super) trait StoredRecord: Clone + Serialize + DeserializeOwned + Send + Sync {
    /// The top-level directory of its pages.
    const DIR: &'static str;
    fn key(&self) -> &str;
    /// Estimates the memory that it takes.
    fn memory_bytes(&self) -> usize;
}

/// Records by key. A new record joins the last page, and stays in it.
#[derive(Debug, Clone)]
pub(super) struct RecordTable<V> {
    records: RedBlackTreeMapSync<String, (u32, Arc<V>)>,
    /// The keys, by page.
    members: RedBlackTreeSetSync<(u32, String)>,
    changed_pages: RedBlackTreeSetSync<u32>,
    /// The sum of the records' `memory_bytes`.
    pub(super) bytes: usize,
}

impl<V> Default for RecordTable<V> {
    fn default() -> Self {
        Self {
            records: RedBlackTreeMapSync::new_sync(),
            members: RedBlackTreeSetSync::new_sync(),
            changed_pages: RedBlackTreeSetSync::new_sync(),
            bytes: 0,
        }
    }
}

impl<V: StoredRecord> RecordTable<V> {
    pub(super) fn get(&self, key: &str) -> Option<&Arc<V>> {
        self.records.get(key).map(|(_, record)| record)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Arc<V>> {
        self.records.values().map(|(_, record)| record)
    }

    /// Returns the directory for a record's own files.
    pub(super) fn dir_of(&self, key: &str) -> Option<TreePath> {
        self.records.get(key).map(|(page, _)| Self::page_path(*page, "").join(key))
    }

    pub(super) fn put(&mut self, record: Arc<V>) {
        let page = self.records.get(record.key()).map_or_else(|| self.open_page(), |known| known.0);
        self.changed_pages.insert_mut(page);
        self.insert(page, record);
    }

    /// Changes a record in place, copying it only if another snapshot shares it. `change` returns the
    /// number of bytes that it has added.
    pub(super) fn update(&mut self, key: &str, change: impl FnOnce(&mut V) -> usize) {
        let Some((page, record)) = self.records.get_mut(key) else { return };
        self.bytes += change(Arc::make_mut(record));
        self.changed_pages.insert_mut(*page);
    }

    pub(super) fn remove(&mut self, key: &str) {
        let Some(page) = self.records.get(key).map(|known| known.0) else { return };
        self.bytes -= self.bytes_of(key);
        self.records.remove_mut(key);
        self.members.remove_mut(&(page, key.to_owned()));
        self.changed_pages.insert_mut(page);
    }

    /// Adds a record without marking its page as changed.
    pub(super) fn insert(&mut self, page: u32, record: Arc<V>) {
        self.bytes = self.bytes - self.bytes_of(record.key()) + record.memory_bytes();
        self.members.insert_mut((page, record.key().to_owned()));
        self.records.insert_mut(record.key().to_owned(), (page, record));
    }

    fn bytes_of(&self, key: &str) -> usize {
        self.get(key).map_or(0, |record| record.memory_bytes())
    }

    fn open_page(&self) -> u32 {
        let last = self.members.last().map_or(0, |(page, _)| *page);
        last + u32::from(self.page_records(last).len() >= PAGE_RECORDS)
    }

    fn page_records(&self, page: u32) -> Vec<&Arc<V>> {
        let members = self.members.range((page, String::new())..(page + 1, String::new()));
        members.filter_map(|(_, key)| self.get(key)).collect()
    }

    fn page_path(page: u32, suffix: &str) -> TreePath {
        let (outer, inner) = (page / (FAN_OUT * FAN_OUT), page / FAN_OUT);
        let names = [outer.to_string(), inner.to_string(), format!("{page}{suffix}")];
        TreePath([V::DIR.to_owned()].into_iter().chain(names).collect())
    }

    /// Writes the changed pages, and returns whether there were any.
    pub(super) fn save(&mut self, tree: &mut TreeEditor) -> Result<bool, TrackingError> {
        let changed = std::mem::replace(&mut self.changed_pages, RedBlackTreeSetSync::new_sync());
        for page in changed.iter() {
            let (path, records) = (Self::page_path(*page, PAGE_SUFFIX), self.page_records(*page));
            match records.is_empty() {
                true => tree.remove(&[path])?,
                false => tree.put_bytes(&path, compress_record(&records)?)?,
            }
        }
        Ok(!changed.is_empty())
    }

    /// Reads all pages of the tree at `root`. Blocks.
    pub(super) fn load(blobs: &ProjectBlobs, root: Digest) -> Result<Self, TrackingError> {
        let pages = Self::list_pages(blobs, root)?;
        let read = |pages: &[(u32, ContentRef)]| {
            let read_one = |(page, content): &(u32, ContentRef)| {
                Ok((*page, decompress_record::<Vec<Arc<V>>>(&blobs.read_file(*content)?)?))
            };
            pages.iter().map(read_one).collect::<Result<Vec<_>, TrackingError>>()
        };
        let mut table = Self::default();
        std::thread::scope(|scope| {
            let shares = pages.chunks(pages.len().div_ceil(LOAD_THREADS).max(8));
            let readers: Vec<_> = shares.map(|share| scope.spawn(move || read(share))).collect();
            for reader in readers {
                let pages = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                for (page, records) in pages? {
                    records.into_iter().for_each(|record| table.insert(page, record));
                }
            }
            Ok::<(), TrackingError>(())
        })?;
        Ok(table)
    }

    fn list_pages(
        blobs: &ProjectBlobs,
        root: Digest,
    ) -> Result<Vec<(u32, ContentRef)>, TrackingError> {
        let top = TreePath::default().join(V::DIR);
        let Some(TreeItem::Dir(top)) = blobs.find(Some(root), &top)? else { return Ok(Vec::new()) };
        let (mut pages, mut dirs) = (Vec::new(), vec![(top, 0)]);
        while let Some((node, depth)) = dirs.pop() {
            for entry in blobs.entries(node)?.iter() {
                match entry.kind {
                    DirEntryKind::Dir(below) if depth < 2 => dirs.push((below, depth + 1)),
                    DirEntryKind::File { content, .. } => {
                        let page = entry.name.strip_suffix(PAGE_SUFFIX);
                        let page = page.and_then(|number| number.parse().ok());
                        let unknown = || TrackingError::damaged("a page has an unknown name");
                        pages.push((page.ok_or_else(unknown)?, content));
                    }
                    DirEntryKind::Dir(_) | DirEntryKind::Link(_) => {}
                }
            }
        }
        Ok(pages)
    }
}
