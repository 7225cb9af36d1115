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
    /// Each record with the number of its page.
    records: RedBlackTreeMapSync<String, (u32, Arc<V>)>,
    /// The keys, by page.
    keys_by_page: RedBlackTreeSetSync<(u32, String)>,
    changed_pages: RedBlackTreeSetSync<u32>,
    /// The sum of the records' `memory_bytes`.
    pub(super) bytes: usize,
}

impl<V> Default for RecordTable<V> {
    fn default() -> Self {
        Self {
            records: RedBlackTreeMapSync::new_sync(),
            keys_by_page: RedBlackTreeSetSync::new_sync(),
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
        let page = self.page_of(record.key()).unwrap_or_else(|| self.page_for_new_record());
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
        let Some(page) = self.page_of(key) else { return };
        self.bytes -= self.bytes_of(key);
        self.records.remove_mut(key);
        self.keys_by_page.remove_mut(&(page, key.to_owned()));
        self.changed_pages.insert_mut(page);
    }

    /// Adds a record without marking its page as changed.
    pub(super) fn insert(&mut self, page: u32, record: Arc<V>) {
        self.bytes = self.bytes - self.bytes_of(record.key()) + record.memory_bytes();
        self.keys_by_page.insert_mut((page, record.key().to_owned()));
        self.records.insert_mut(record.key().to_owned(), (page, record));
    }

    fn page_of(&self, key: &str) -> Option<u32> {
        self.records.get(key).map(|(page, _)| *page)
    }

    fn bytes_of(&self, key: &str) -> usize {
        self.get(key).map_or(0, |record| record.memory_bytes())
    }

    fn page_for_new_record(&self) -> u32 {
        let last = self.keys_by_page.last().map_or(0, |(page, _)| *page);
        last + u32::from(self.page_records(last).len() >= PAGE_RECORDS)
    }

    fn page_records(&self, page: u32) -> Vec<&Arc<V>> {
        let keys = self.keys_by_page.range((page, String::new())..(page + 1, String::new()));
        keys.filter_map(|(_, key)| self.get(key)).collect()
    }

    fn page_path(page: u32, suffix: &str) -> TreePath {
        let (outer, inner) = (page / (FAN_OUT * FAN_OUT), page / FAN_OUT);
        let names = [outer.to_string(), inner.to_string(), format!("{page}{suffix}")];
        TreePath([V::DIR.to_owned()].into_iter().chain(names).collect())
    }

    /// Writes the changed pages, and returns whether there were any.
    pub(super) fn save(&mut self, tree: &mut TreeEditor) -> Result<bool, TrackingError> {
        let changed_pages =
            std::mem::replace(&mut self.changed_pages, RedBlackTreeSetSync::new_sync());
        for page in changed_pages.iter() {
            let path = Self::page_path(*page, PAGE_SUFFIX);
            let records = self.page_records(*page);
            if records.is_empty() {
                tree.remove(&[path])?;
            } else {
                tree.put_bytes(&path, compress_record(&records)?)?;
            }
        }
        Ok(!changed_pages.is_empty())
    }

    /// Reads all pages of the tree at `root`. Blocks.
    pub(super) fn load(blobs: &ProjectBlobs, root: Digest) -> Result<Self, TrackingError> {
        let pages = Self::list_pages(blobs, root)?;
        let read_pages = |pages: &[(u32, ContentRef)]| {
            let read_page = |(page, content): &(u32, ContentRef)| {
                Ok((*page, decompress_record::<Vec<Arc<V>>>(&blobs.read_file(*content)?)?))
            };
            pages.iter().map(read_page).collect::<Result<Vec<_>, TrackingError>>()
        };

        let mut table = Self::default();
        std::thread::scope(|scope| {
            let batches = pages.chunks(pages.len().div_ceil(LOAD_THREADS).max(8));
            let readers: Vec<_> =
                batches.map(|batch| scope.spawn(move || read_pages(batch))).collect();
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
        let table_dir = TreePath::default().join(V::DIR);
        let Some(TreeItem::Dir(table_dir)) = blobs.find(Some(root), &table_dir)? else {
            return Ok(Vec::new());
        };

        let mut pages = Vec::new();
        let mut dirs = vec![(table_dir, 0)];
        while let Some((node, depth)) = dirs.pop() {
            for entry in blobs.entries(node)?.iter() {
                match entry.kind {
                    // Deeper directories hold the records' own files, not pages.
                    DirEntryKind::Dir(subdir) if depth < 2 => dirs.push((subdir, depth + 1)),
                    DirEntryKind::File { content, .. } => {
                        let page = entry.name.strip_suffix(PAGE_SUFFIX);
                        let page = page.and_then(|number| number.parse().ok());
                        let unknown_name = || TrackingError::damaged("a page has an unknown name");
                        pages.push((page.ok_or_else(unknown_name)?, content));
                    }
                    DirEntryKind::Dir(_) | DirEntryKind::Link(_) => {}
                }
            }
        }
        Ok(pages)
    }
}
