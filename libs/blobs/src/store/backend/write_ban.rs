//! A backend that refuses every change once the store has been made read-only.

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{
    BucketBackend, CoalescingLimits, DirContents, PackReadError, StoreBackend, WriteOptions,
};
use crate::pack::{PackEntry, PackId};
use crate::store::pack_name::PackListing;
use crate::store::{BlobLocation, StoreError};

/// Why a process must not write to a store. A ban lasts until the process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteBan {
    /// The process runs a restored copy of a cluster that may be alive.
    Rehearsal,
    /// A coordinator outside this cluster has become the store's writer.
    TakenOver,
}

impl WriteBan {
    /// Returns the cause and the remedy.
    pub fn explain(self, location: &BlobLocation) -> String {
        match self {
            Self::Rehearsal => format!(
                "this cluster is a rehearsal of a restore, and only reads the blob store \
                 {location}; use the live cluster, or restore again without --rehearse"
            ),
            Self::TakenOver => format!(
                "another cluster, such as a restored copy of this one, has taken over the blob \
                 store {location}, so this cluster can store nothing; if the other cluster \
                 replaces this one, stop this one for good; otherwise stop the coordinators of \
                 both, run `runyard cluster recover --reclaim-blobs --dir DIR` on one coordinator \
                 of this cluster, and start this cluster again"
            ),
        }
    }
}

/// Passes reads on to another backend, and writes only while there is no ban.
#[derive(Debug)]
pub(in crate::store) struct BannableBackend {
    inner: Arc<dyn StoreBackend>,
    pub(in crate::store) ban: OnceLock<WriteBan>,
}

impl BannableBackend {
    pub(in crate::store) fn new(inner: Arc<dyn StoreBackend>) -> Self {
        Self { inner, ban: OnceLock::new() }
    }

    /// Returns the backend to write to, unless writes are banned.
    pub(in crate::store) fn writable(&self) -> Result<&dyn StoreBackend, StoreError> {
        match self.ban.get() {
            Some(ban) => Err(StoreError::ReadOnly(ban.explain(self.location()))),
            None => Ok(&*self.inner),
        }
    }
}

impl StoreBackend for BannableBackend {
    fn location(&self) -> &BlobLocation {
        self.inner.location()
    }

    fn list(&self, dir: &str) -> Result<DirContents, StoreError> {
        self.inner.list(dir)
    }

    fn names(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        self.inner.names(dir)
    }

    fn list_packs(&self, dir: &str, needs_metadata: bool) -> Result<PackListing, StoreError> {
        self.inner.list_packs(dir, needs_metadata)
    }

    fn check_reachable(&self, dir: &str) -> Result<(), StoreError> {
        self.inner.check_reachable(dir)
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        self.inner.get(name)
    }

    fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        self.inner.size(name)
    }

    fn put(
        &self,
        name: &str,
        parts: &[Bytes],
        options: WriteOptions<'_>,
    ) -> Result<(), StoreError> {
        self.writable()?.put(name, parts, options)
    }

    fn put_file(&self, name: &str, source: &Path) -> Result<(), StoreError> {
        self.writable()?.put_file(name, source)
    }

    fn adopt_upload(&self, name: &str, id: PackId, part: &Path) -> Result<(), StoreError> {
        self.writable()?.adopt_upload(name, id, part)
    }

    fn create_marker(&self, name: &str) -> Result<(), StoreError> {
        self.writable()?.create_marker(name)
    }

    fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.writable()?.delete(name)
    }

    fn read_pack_index(&self, name: &str, id: PackId) -> Result<Vec<PackEntry>, PackReadError> {
        self.inner.read_pack_index(name, id)
    }

    fn read_range(&self, name: &str, range: Range<u32>) -> Result<Bytes, PackReadError> {
        self.inner.read_range(name, range)
    }

    fn close(&self, name: &str) {
        self.inner.close(name);
    }

    fn run_limits(&self) -> CoalescingLimits {
        self.inner.run_limits()
    }

    /// Direct uploads go around this backend. They need a write claim, which a ban also denies.
    fn as_bucket(&self) -> Option<&BucketBackend> {
        self.inner.as_bucket()
    }
}
