//! The *reserve*: free space on a store's disk that new data may not use.
//!
//! A takeover turns journals into packs, and a collection copies chunks before it deletes their packs.
//! Both must work when the store is full. A bucket reports no free space, so it has no reserve.

use std::io::{self, ErrorKind};

use rustix::fs::statvfs;

use super::{StoreError, StoreFiles};

const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// The space beyond the reserve that a project's concurrent uploads can take.
const UPLOADS_BYTES: u64 = 1 << 30;

/// Returns the size of the reserve on a disk of `total_bytes`.
pub fn reserve_bytes(total_bytes: u64) -> u64 {
    RESERVE_BYTES_MAX.min(total_bytes / 4)
}

/// A reading of the store's disk, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoreSpace {
    pub(super) free: u64,
    reserve: u64,
}

impl StoreFiles {
    /// Measures the disk. Space is unlimited if it is unknown, so that the write itself decides.
    pub(super) fn space(&self) -> StoreSpace {
        match self.location().folder().map(statvfs) {
            // Some FUSE file systems report zeros.
            Some(Ok(disk)) if disk.f_blocks > 0 => {
                let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
                let reserve = reserve_bytes(bytes(disk.f_blocks));
                StoreSpace { free: bytes(disk.f_bavail), reserve }
            }
            _ => StoreSpace { free: u64::MAX, reserve: 0 },
        }
    }

    /// Returns whether uploads that begin now might reach the reserve.
    pub(crate) fn is_nearly_full(&self) -> bool {
        let space = self.space();
        space.free < space.reserve + UPLOADS_BYTES
    }

    /// Fails as on a full disk if `bytes` of an uploaded pack would use the reserve.
    pub(super) fn check_space_for_upload(&self, bytes: u64) -> Result<(), StoreError> {
        let space = self.space();
        if space.free < space.reserve + bytes { Err(self.full_error()) } else { Ok(()) }
    }

    /// Like [`Self::check_space_for_upload`] for small puts. They may use half of the reserve, because
    /// logs and the removal of data need them.
    pub(super) fn check_space_for_put(&self, bytes: u64) -> Result<(), StoreError> {
        let space = self.space();
        if space.free < space.reserve / 2 + bytes { Err(self.full_error()) } else { Ok(()) }
    }

    fn full_error(&self) -> StoreError {
        let reason = "the disk is full except for the store's reserve; free disk space, for example \
                      with `runyard storage gc --grace 1s`";
        let source = io::Error::new(ErrorKind::StorageFull, reason);
        StoreError::io("write to", self.location().display_path(""))(source)
    }
}
