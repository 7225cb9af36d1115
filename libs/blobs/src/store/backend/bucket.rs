//! The backend for an S3 bucket.
//!
//! It needs only that a write is visible to later reads and listings. It sends no conditional
//! requests, and relies neither on the server's checksums nor on the order of a listing.

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fs_err as fs;
use futures::TryStreamExt as _;
use object_store::multipart::MultipartStore;
use object_store::path::Path as ObjectPath;
use object_store::signer::Signer;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt as _, PutPayload};
use runyard_s3::{S3Client, S3ErrorKind};

use super::block_cache::{BlockCache, CACHE_BLOCK_BYTES};
use super::runtime::{MemoryBudget, run_request};
use super::waiting_threads::{WaitPermit, WaitingThreads};
use super::{CoalescingLimits, DirContents, PackReadError, StoreBackend, StoredFile, WriteOptions};
use crate::pack::{PackEntry, PackError, PackId, encode_index, read_index_via_ranges, verify_pack};
use crate::store::format::FORMAT_FILE;
use crate::store::pack_name::PackListing;
use crate::store::{BlobLocation, PackName, StoreError};

const CACHE_BYTES: usize = 48 << 20;
/// Memory for the uploads that are being stored or verified.
const TRANSFER_BYTES: u64 = 256 << 20;
/// How much of a pack's end is requested for its index. It is enough for 1,400 chunks.
const TAIL_BYTES: u64 = 64 << 10;
const DELETE: &str = "delete";
const BROKEN_RESPONSE_RETRIES: usize = 3;
/// Shorter than the timeout of a stalled response, which is not worth another wait.
const BROKEN_RESPONSE_WINDOW: Duration = Duration::from_secs(10);
/// Nearby chunks are read together: a request costs as much time as hundreds of KiB of transfer.
const COALESCING_LIMITS: CoalescingLimits =
    CoalescingLimits { bytes: 4 << 20, gap_bytes: 256 << 10 };

/// The operations of an S3 server. Tests substitute an in-memory one.
pub(in crate::store) trait BucketServer:
    ObjectStore + MultipartStore + Signer
{
}

impl<T: ObjectStore + MultipartStore + Signer> BucketServer for T {}

#[derive(Debug)]
pub(in crate::store) struct BucketBackend {
    location: BlobLocation,
    /// Names the objects and explains errors.
    pub(super) client: S3Client,
    server: Arc<dyn BucketServer>,
    blocks: Mutex<BlockCache>,
    pub(super) transfer_memory: MemoryBudget,
    waiting_threads: WaitingThreads,
}

/// Part of an object, and the size of the whole.
pub(super) struct ObjectPart {
    pub(super) data: Bytes,
    pub(super) object_size: u64,
}

impl BucketBackend {
    pub(in crate::store) fn new(client: S3Client, server: Arc<dyn BucketServer>) -> Self {
        Self {
            location: BlobLocation::S3(client.location().clone()),
            client,
            server,
            blocks: Mutex::new(BlockCache::new(CACHE_BYTES)),
            transfer_memory: MemoryBudget::new(TRANSFER_BYTES),
            waiting_threads: WaitingThreads::default(),
        }
    }

    /// Counts this thread as waiting for the bucket. Fails if too many threads already are.
    pub(in crate::store) fn acquire_bucket_permit(&self) -> Result<WaitPermit<'_>, StoreError> {
        self.waiting_threads.admit()
    }

    /// Returns `range` of a pack, if all of it is in the cache.
    pub(in crate::store) fn read_cached(&self, name: &str, range: Range<u32>) -> Option<Bytes> {
        let numbers =
            range.start / CACHE_BLOCK_BYTES..=range.end.checked_sub(1)? / CACHE_BLOCK_BYTES;
        let parts =
            numbers.map(|number| part_in_block(&self.blocks().get(name, number)?, number, &range));
        Some(parts.collect::<Option<Vec<Bytes>>>()?.concat().into())
    }

    /// Caches a pack that was just written, if it is small. It then holds manifests and tree nodes,
    /// which are often read right away.
    pub(super) fn cache_small_pack(&self, name: &str, parts: &[Bytes]) {
        if parts.iter().map(Bytes::len).sum::<usize>() <= CACHE_BLOCK_BYTES as usize {
            let block = parts.concat().into();
            self.blocks().insert(name, 0, block);
        }
    }

    /// Sends a request about the file `name`. `verb` goes into its error message.
    pub(super) fn request<T: Send + 'static, F>(
        &self,
        verb: &str,
        name: &str,
        send: impl FnOnce(Arc<dyn BucketServer>, ObjectPath) -> F + Clone,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let _permit = self.acquire_bucket_permit()?;
        let path = self.client.path(name);
        let attempt = || run_request(send.clone()(self.server.clone(), path.clone()));

        // `object_store` retries a request, but not always one whose response body breaks off, and no
        // deletion after a connection reset.
        let is_broken = |error: &object_store::Error| {
            let kind = self.client.explain_error(verb, &path, error).kind();
            error.to_string().contains("response body")
                || (verb, kind) == (DELETE, S3ErrorKind::Unreachable)
        };

        let started = Instant::now();
        let mut result = attempt()?;
        for _ in 0..BROKEN_RESPONSE_RETRIES {
            if result.as_ref().is_err_and(is_broken) && started.elapsed() < BROKEN_RESPONSE_WINDOW {
                result = attempt()?;
            }
        }
        result.map_err(|error| self.client.explain_error(verb, &path, &error).into())
    }

    /// Reads `range` of a file, or what exists of it.
    pub(super) fn get_part(
        &self,
        name: &str,
        range: GetRange,
    ) -> Result<ObjectPart, PackReadError> {
        let start = if let GetRange::Bounded(range) = &range { range.start } else { 0 };
        let options = GetOptions { range: Some(range), ..GetOptions::default() };
        let result = self.request("read", name, |server, path| async move {
            let response = server.get_opts(&path, options).await?;
            Ok(ObjectPart { object_size: response.meta.size, data: response.bytes().await? })
        });

        match if_present(result) {
            Ok(part) => part.ok_or_else(PackReadError::missing),
            // Servers differ in how they refuse a range that starts after the end.
            Err(StoreError::Bucket(error)) if !error.is_transient() => match self.size(name) {
                Ok(Some(size)) if size <= start => Err(PackReadError::truncated()),
                _ => Err(StoreError::Bucket(error).into()),
            },
            Err(error) => Err(error.into()),
        }
    }

    fn get_bounded(&self, name: &str, range: &Range<u32>) -> Result<Bytes, PackReadError> {
        Ok(self.get_part(name, GetRange::Bounded(range.start.into()..range.end.into()))?.data)
    }

    fn blocks(&self) -> MutexGuard<'_, BlockCache> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the part of `range` that is in block `number`.
    fn read_in_block(
        &self,
        name: &str,
        number: u32,
        range: &Range<u32>,
    ) -> Result<Bytes, PackReadError> {
        let start = number * CACHE_BLOCK_BYTES;
        let cached = self.blocks().get(name, number);
        let block = match cached {
            Some(block) => block,
            None => {
                // A response can be a slice of a much larger network buffer.
                let block = self.get_bounded(name, &(start..start + CACHE_BLOCK_BYTES))?;
                let block = Bytes::copy_from_slice(&block);
                self.blocks().insert(name, number, block.clone());
                block
            }
        };
        part_in_block(&block, number, range).ok_or_else(PackReadError::truncated)
    }

    fn read_index_once(&self, name: &str, id: PackId) -> Result<Vec<PackEntry>, PackReadError> {
        let ObjectPart { data: tail, object_size } =
            self.get_part(name, GetRange::Suffix(TAIL_BYTES))?;
        let tail_start = object_size.saturating_sub(tail.len() as u64) as usize;
        let entries = read_index_via_ranges(object_size, |range| {
            match range.start.checked_sub(tail_start) {
                Some(from) => Ok(tail.slice(from..range.end - tail_start)),
                None => self.read_range(name, range.start as u32..range.end as u32),
            }
        })?;

        if PackId::for_pack_index(&encode_index(&entries)) != id {
            return Err(PackError::Malformed("index does not match the pack's name").into());
        }
        Ok(entries)
    }
}

/// Returns the part of `range` that is in block `number`, or `None` if the block is too short.
fn part_in_block(block: &Bytes, number: u32, range: &Range<u32>) -> Option<Bytes> {
    let start = number * CACHE_BLOCK_BYTES;
    let from = range.start.saturating_sub(start);
    let to = (range.end - start).min(CACHE_BLOCK_BYTES);
    (block.len() >= to as usize).then(|| block.slice(from as usize..to as usize))
}

/// Turns the answer that an object does not exist into `None`.
pub(super) fn if_present<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(StoreError::Bucket(error)) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

impl StoreBackend for BucketBackend {
    fn location(&self) -> &BlobLocation {
        &self.location
    }

    fn list(&self, dir: &str) -> Result<DirContents, StoreError> {
        let listing = self.request("list", dir, |server, path| async move {
            server.list_with_delimiter(Some(&path)).await
        })?;

        // Some tools create an empty object for a directory, which is listed in that directory.
        let dir_path = self.client.path(dir);
        let files = listing.objects.iter().filter(|object| object.location != dir_path).filter_map(
            |object| {
                let name = object.location.filename()?.to_owned();
                Some(StoredFile { name, size: object.size, modified: object.last_modified.into() })
            },
        );
        let dirs = listing.common_prefixes.iter().filter(|prefix| **prefix != dir_path);
        let dirs = dirs.filter_map(|prefix| prefix.filename().map(str::to_owned));
        Ok(DirContents { files: files.collect(), dirs: dirs.collect() })
    }

    fn names(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        let DirContents { files, dirs } = self.list(dir)?;
        Ok(files.into_iter().map(|file| file.name).chain(dirs).collect())
    }

    fn list_packs(&self, dir: &str, _: bool) -> Result<PackListing, StoreError> {
        self.request("list", dir, |server, path| async move {
            let (mut listing, depth) = (PackListing::default(), path.parts().count() + 1);
            let mut objects = server.list(Some(&path));
            while let Some(object) = objects.try_next().await? {
                if let Some(name) = object.location.filename()
                    && object.location.parts().count() == depth
                {
                    listing.add(name, object.size, object.last_modified.into());
                }
            }
            Ok(listing)
        })
    }

    fn check_reachable(&self, _: &str) -> Result<(), StoreError> {
        // A gateway in front of a stopped server may answer 404 to everything.
        let format_file = self.get(FORMAT_FILE)?;
        format_file.map(drop).ok_or_else(|| StoreError::vanished(&self.location))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        if_present(self.request("read", name, |server, path| async move {
            server.get(&path).await?.bytes().await
        }))
    }

    fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        if_present(self.request("read", name, |server, path| async move {
            Ok(server.head(&path).await?.size)
        }))
    }

    fn put(&self, name: &str, parts: &[Bytes], _: WriteOptions<'_>) -> Result<(), StoreError> {
        let payload: PutPayload = parts.iter().cloned().collect();
        self.request(
            "write",
            name,
            |server, path| async move { server.put(&path, payload).await },
        )?;
        if name.rsplit('/').next().and_then(PackName::from_file_name).is_some() {
            self.cache_small_pack(name, parts);
        }
        Ok(())
    }

    fn put_file(&self, name: &str, source: &Path) -> Result<(), StoreError> {
        let data = fs::read(source).map_err(StoreError::io("read", source))?;
        self.put(name, &[data.into()], WriteOptions::default())
    }

    fn adopt_upload(&self, name: &str, id: PackId, upload_file: &Path) -> Result<(), StoreError> {
        let size = fs::metadata(upload_file).map_err(StoreError::io("read", upload_file))?.len();
        let _permit = self.acquire_bucket_permit()?;
        let _reserved_memory = self.transfer_memory.reserve(size);

        let data = fs::read(upload_file).map_err(StoreError::io("read", upload_file))?;
        // The file was never synced, so a failing disk may have changed it unnoticed.
        verify_pack(&data, id).map_err(|damage| StoreError::BadPack {
            pack: id,
            reason: format!("{damage}; the upload was discarded"),
            source: None,
        })?;

        self.put(name, &[data.into()], WriteOptions::default())?;
        // A leftover is swept like an abandoned upload.
        let _ = fs::remove_file(upload_file);
        Ok(())
    }

    fn create_marker(&self, name: &str) -> Result<(), StoreError> {
        self.put(name, &[], WriteOptions::default())
    }

    fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.close(name);
        let deleted =
            self.request(DELETE, name, |server, path| async move { server.delete(&path).await });
        if_present(deleted).map(drop)
    }

    fn read_pack_index(&self, name: &str, id: PackId) -> Result<Vec<PackEntry>, PackReadError> {
        match self.read_index_once(name, id) {
            // The damage may have happened in transit.
            Err(PackReadError::Damaged(PackError::Malformed(_))) => {
                self.close(name);
                self.read_index_once(name, id)
            }
            result => result,
        }
    }

    fn read_range(&self, name: &str, range: Range<u32>) -> Result<Bytes, PackReadError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        if range.len() > CACHE_BLOCK_BYTES as usize {
            let data = self.get_bounded(name, &range)?;
            return if data.len() == range.len() {
                Ok(data)
            } else {
                Err(PackReadError::truncated())
            };
        }

        let (first_block, last_block) =
            (range.start / CACHE_BLOCK_BYTES, (range.end - 1) / CACHE_BLOCK_BYTES);
        let head = self.read_in_block(name, first_block, &range)?;
        if first_block == last_block {
            return Ok(head);
        }
        Ok([head, self.read_in_block(name, last_block, &range)?].concat().into())
    }

    fn close(&self, name: &str) {
        self.blocks().remove_file(name);
    }

    /// Returns the limits for reading nearby chunks with one request.
    fn run_limits(&self) -> CoalescingLimits {
        COALESCING_LIMITS
    }

    fn as_bucket(&self) -> Option<&BucketBackend> {
        Some(self)
    }
}
