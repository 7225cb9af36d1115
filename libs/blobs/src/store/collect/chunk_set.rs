//! A set of chunks that spills to a temporary file, by external sorting.
//!
//! A full buffer is sorted and appended to the file as a *run*. Each block's position and checksum
//! stay in memory, so a damaged or truncated file causes an error and never a smaller set.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use runyard_types::Digest;

use crate::store::StoreError;
use crate::store::project::ProjectStore;

/// The size of the keys that are kept in memory. In unit tests, even small sets spill.
const BUFFER_BYTES: usize = if cfg!(test) { 32 } else { 8 << 20 };
/// The number of keys that are read and verified together.
const BLOCK_KEYS: usize = 256;
/// A lookup reads one block of each run. If there are more runs, it merges them first.
const SEARCHED_RUNS_MAX: usize = 2;

const MARK_BYTES: usize = 8;

/// A set of whole digests.
pub type ChunkSet = SpillingSet<32>;

/// A set that stores the first 8 bytes of each digest.
///
/// It never misses a member, but may very rarely report a chunk that was not inserted. Collection
/// then keeps a chunk that it could have deleted.
///
/// Marks that cannot be written stay in memory, so that collection can free a full disk.
pub type ChunkMarks = SpillingSet<MARK_BYTES>;

/// Marks that each have the number of a group. Like [`ChunkMarks`], they work on a full disk.
pub type GroupedMarks = SpillingSet<{ MARK_BYTES + 4 }>;

/// A set of the first `N` bytes of digests. Its methods block. They fail if the temporary file
/// is damaged, or if that of a [`ChunkSet`] cannot be written.
#[derive(Debug)]
pub struct SpillingSet<const N: usize> {
    buffer: Vec<[u8; N]>,
    is_buffer_sorted: bool,
    runs: Vec<SortedRun<N>>,
    pub(super) spill: SpillFile,
}

impl<const N: usize> SpillingSet<N> {
    pub(super) fn new(project: Option<Arc<ProjectStore>>) -> Self {
        let spill = SpillFile { project, file: None, len: 0, unwritten: Vec::new() };
        Self { buffer: Vec::new(), is_buffer_sorted: true, runs: Vec::new(), spill }
    }

    pub fn insert(&mut self, id: &Digest) -> Result<(), StoreError> {
        self.insert_key(key_of(id))
    }

    pub fn insert_all(&mut self, other: &mut Self) -> Result<(), StoreError> {
        other.sorted_keys()?.try_for_each(|key| self.insert_key(key?))
    }

    fn insert_key(&mut self, key: [u8; N]) -> Result<(), StoreError> {
        if self.buffer.len() * N >= BUFFER_BYTES {
            self.sort_buffer();
            self.runs.push(self.spill.append_run(self.buffer.iter().copied().map(Ok))?);
            self.buffer.clear();
        }
        self.buffer.push(key);
        self.is_buffer_sorted = false;
        Ok(())
    }

    /// Returns whether the set has a chunk. Lookups in digest order read each block only once.
    pub fn contains(&mut self, id: &Digest) -> Result<bool, StoreError> {
        self.sort_buffer();
        if self.runs.len() > SEARCHED_RUNS_MAX {
            let mut merged = Self::new(self.spill.project.clone());
            merged.runs.push(merged.spill.append_run(self.sorted_keys()?)?);
            *self = merged;
        }

        let key = key_of(id);
        for run in &mut self.runs {
            if run.contains(&self.spill, &key)? {
                return Ok(true);
            }
        }
        Ok(self.buffer.binary_search(&key).is_ok())
    }

    fn sort_buffer(&mut self) {
        if !std::mem::replace(&mut self.is_buffer_sorted, true) {
            self.buffer.sort_unstable();
            self.buffer.dedup();
        }
    }

    /// Merges the runs and the buffer into distinct keys. The caller must stop at the first error.
    fn sorted_keys(
        &mut self,
    ) -> Result<impl Iterator<Item = Result<[u8; N], StoreError>>, StoreError> {
        self.sort_buffer();
        let Self { buffer, runs, spill, .. } = self;
        let run_count = runs.len();
        // The buffer counts as the last run.
        let mut head_at = move |source: usize, position: usize| {
            let key = match runs.get_mut(source) {
                Some(run) => run.block(spill, position / BLOCK_KEYS)?.get(position % BLOCK_KEYS),
                None => buffer.get(position),
            };
            Ok::<_, StoreError>(key.map(|key| Reverse((*key, source, position))))
        };

        let mut heads = BinaryHeap::new();
        for source in 0..=run_count {
            heads.extend(head_at(source, 0)?);
        }
        let mut previous = None;
        Ok(std::iter::from_fn(move || {
            loop {
                let Reverse((key, source, position)) = heads.pop()?;
                match head_at(source, position + 1) {
                    Ok(Some(head)) => heads.push(head),
                    Ok(None) => {}
                    Err(error) => return Some(Err(error)),
                }
                if previous.replace(key) != Some(key) {
                    return Some(Ok(key));
                }
            }
        }))
    }
}

impl ChunkSet {
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.runs.is_empty()
    }

    /// Returns the chunks that are not in `other`.
    pub fn without(mut self, other: &mut Self) -> Result<Self, StoreError> {
        let mut remaining = Self::new(self.spill.project.clone());
        for key in self.sorted_keys()? {
            let id = Digest::from_bytes(key?);
            if !other.contains(&id)? {
                remaining.insert(&id)?;
            }
        }
        Ok(remaining)
    }

    /// Calls `visit` with all chunks in digest order, `batch_len` at a time.
    pub fn for_each_batch(
        &mut self,
        batch_len: usize,
        mut visit: impl FnMut(&[Digest]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut ids = self.sorted_keys()?.map(|key| key.map(Digest::from_bytes));
        loop {
            let batch = ids.by_ref().take(batch_len).collect::<Result<Vec<_>, _>>()?;
            if batch.is_empty() {
                return Ok(());
            }
            visit(&batch)?;
        }
    }
}

impl GroupedMarks {
    pub fn insert_in_group(&mut self, id: &Digest, group: u32) -> Result<(), StoreError> {
        let mut key = key_of(id);
        key[MARK_BYTES..].copy_from_slice(&group.to_be_bytes());
        self.insert_key(key)
    }

    /// Returns a function that gives the lowest group of a chunk. Call it in digest order.
    pub fn lowest_groups(
        &mut self,
    ) -> Result<impl FnMut(&Digest) -> Result<Option<u32>, StoreError>, StoreError> {
        let mut keys = self.sorted_keys()?;
        let mut next = keys.next().transpose()?;
        Ok(move |id: &Digest| {
            let mark = &id.as_bytes()[..MARK_BYTES];
            while next.is_some_and(|key| key[..MARK_BYTES] < *mark) {
                next = keys.next().transpose()?;
            }
            let key = next.filter(|key| key.starts_with(mark));
            Ok(key.and_then(|key| key.last_chunk().copied()).map(u32::from_be_bytes))
        })
    }
}

fn key_of<const N: usize>(id: &Digest) -> [u8; N] {
    *id.as_bytes().first_chunk().expect("a key is at most as long as a digest")
}

/// Sorted keys in the file. All blocks but the last are full.
#[derive(Debug, Default)]
struct SortedRun<const N: usize> {
    blocks: Vec<SpilledBlock<N>>,
    /// The number of the block that was read last, whose keys are `cached_keys`.
    cached_block: Option<usize>,
    cached_keys: Vec<[u8; N]>,
}

#[derive(Debug)]
struct SpilledBlock<const N: usize> {
    last_key: [u8; N],
    offset: u64,
    key_count: u32,
    checksum: u32,
}

impl<const N: usize> SortedRun<N> {
    fn contains(&mut self, spill: &SpillFile, key: &[u8; N]) -> Result<bool, StoreError> {
        let number = self.blocks.partition_point(|block| block.last_key < *key);
        Ok(self.block(spill, number)?.binary_search(key).is_ok())
    }

    /// Returns a block's keys, or none if it is past the run's end.
    fn block(&mut self, spill: &SpillFile, number: usize) -> Result<&[[u8; N]], StoreError> {
        let Some(block) = self.blocks.get(number) else { return Ok(&[]) };
        if self.cached_block != Some(number) {
            self.cached_keys = spill.read(block).map_err(|cause| spill.error(&cause))?;
            self.cached_block = Some(number);
        }
        Ok(&self.cached_keys)
    }
}

/// A file that the first write creates. It has no name, so a killed process leaves nothing behind.
#[derive(Debug)]
pub(super) struct SpillFile {
    /// The file is beside this project's index, or else in the system's temporary directory.
    project: Option<Arc<ProjectStore>>,
    pub(super) file: Option<File>,
    len: u64,
    /// The blocks from the first failed write on. Their offsets continue from `len`.
    unwritten: Vec<u8>,
}

impl SpillFile {
    fn append_run<const N: usize>(
        &mut self,
        mut sorted_keys: impl Iterator<Item = Result<[u8; N], StoreError>>,
    ) -> Result<SortedRun<N>, StoreError> {
        let mut run = SortedRun::default();
        loop {
            let keys = sorted_keys.by_ref().take(BLOCK_KEYS).collect::<Result<Vec<_>, _>>()?;
            let Some(&last_key) = keys.last() else { return Ok(run) };

            let (offset, bytes) = (self.len + self.unwritten.len() as u64, keys.as_flattened());
            if !self.unwritten.is_empty() {
                self.unwritten.extend_from_slice(bytes);
            } else if let Err(cause) = self.append(bytes) {
                if N == size_of::<Digest>() {
                    return Err(self.error(&cause));
                }
                tracing::warn!(%cause, "failed to write marks to disk; keeping them in memory");
                self.unwritten.extend_from_slice(bytes);
            }

            let (key_count, checksum) = (keys.len() as u32, crc32c::crc32c(bytes));
            run.blocks.push(SpilledBlock { last_key, offset, key_count, checksum });
        }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => tempfile::tempfile_in(self.dir().map_err(io::Error::other)?)?,
        };
        self.file.insert(file).write_all_at(bytes, self.len)?;
        self.len += bytes.len() as u64;
        Ok(())
    }

    fn read<const N: usize>(&self, block: &SpilledBlock<N>) -> io::Result<Vec<[u8; N]>> {
        let mut keys = vec![[0_u8; N]; block.key_count as usize];
        let bytes = keys.as_flattened_mut();
        if let Some(start) = block.offset.checked_sub(self.len) {
            let len = bytes.len();
            bytes.copy_from_slice(&self.unwritten[start as usize..][..len]);
        } else {
            let file = self.file.as_ref().ok_or(io::ErrorKind::NotFound)?;
            file.read_exact_at(bytes, block.offset)?;
        }

        if crc32c::crc32c(keys.as_flattened()) != block.checksum {
            return Err(io::Error::other("checksum mismatch"));
        }
        Ok(keys)
    }

    /// The error has no kind, because a full local disk does not mean that the store is full.
    fn error(&self, cause: &io::Error) -> StoreError {
        let source = io::Error::other(format!("{cause}; check that disk and its free space"));
        match self.dir() {
            Ok(dir) => StoreError::io("keep a temporary list of chunks in", dir)(source),
            Err(error) => error,
        }
    }

    fn dir(&self) -> Result<PathBuf, StoreError> {
        let dir = self.project.as_ref().map(|project| project.index.temp_dir());
        dir.unwrap_or_else(|| Ok(std::env::temp_dir()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn spilled_set_agrees_with_a_set_in_memory() {
        let id = |number: u32| Digest::of(&number.to_le_bytes());
        let (mut set, mut expected) = (ChunkSet::new(None), BTreeSet::new());
        for inserted in [0..0, 0..512, 511..513, 300..900] {
            for id in inserted.map(id) {
                set.insert(&id).expect("inserted");
                expected.insert(id);
            }
            assert!(set.buffer.len() <= 1);

            let mut listed = Vec::new();
            let list = |batch: &[Digest]| {
                listed.extend_from_slice(batch);
                Ok(())
            };
            set.for_each_batch(100, list).expect("listed");
            assert!(listed.iter().eq(&expected));
            for id in (0..1_000).map(id) {
                assert_eq!(set.contains(&id).expect("read"), expected.contains(&id));
            }
        }
    }
}
