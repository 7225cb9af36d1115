//! Lists, reads, writes and deletes a project's pack files. Nothing here changes the chunk index.
//!
//! A pack that a client uploaded directly to the bucket counts only once it has a *marker*: an empty
//! file that the coordinator writes after verifying it.

use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::{ProjectStore, ProjectWriter};
use crate::pack::{Pack, PackEntry, PackError};
use crate::store::backend::WriteOptions;
use crate::store::fence::WriteClaim;
use crate::store::{PackFile, PackName, StoreError};

/// The age at which a direct upload that was never verified is deleted.
const UNVERIFIED_TTL: Duration = Duration::from_secs(24 * 3600);

impl ProjectStore {
    /// Returns the name of a pack's file, relative to the store.
    pub(in crate::store) fn pack_file(&self, pack: PackName) -> String {
        format!("{}/{}", self.packs_dir, pack.file_name())
    }

    pub(in crate::store) fn verified_marker_file(&self, pack: PackName) -> String {
        format!("{}/{}", self.packs_dir, pack.verified_marker_name())
    }

    /// Returns the stored packs, sorted by name.
    pub(in crate::store) fn list_pack_files(&self) -> Result<Vec<PackFile>, StoreError> {
        let needs_metadata = true;
        Ok(self.files.backend.list_packs(&self.packs_dir, needs_metadata)?.pair().0)
    }

    /// Reads a pack's index.
    ///
    /// The inner error means that the pack is missing or corrupt. The outer error means that it is
    /// temporarily unreadable or has a newer format.
    pub(in crate::store) fn read_pack_index(
        &self,
        pack: PackName,
    ) -> Result<Result<Vec<PackEntry>, PackError>, StoreError> {
        self.pack_reader.read(pack)
    }

    /// Reads a whole pack, without using a cache. Returns `None` if it is missing.
    pub(in crate::store) fn read_pack(&self, pack: PackName) -> Result<Option<Bytes>, StoreError> {
        let data = self.files.backend.get(&self.pack_file(pack))?;
        if data.is_none() {
            self.check_reachable()?;
        }
        Ok(data)
    }

    /// Stores a pack durably. Fails if another coordinator has become the writer.
    pub(in crate::store) fn write_pack(
        &self,
        writer: &ProjectWriter,
        pack: &Pack,
    ) -> Result<PackName, StoreError> {
        writer.write_claim.unless_fenced(self.put_pack(&writer.write_claim, &writer.work_dir, pack))
    }

    /// Stores a pack durably, through a temporary file in `work_dir`.
    pub(super) fn put_pack(
        &self,
        claim: &WriteClaim,
        work_dir: &Path,
        pack: &Pack,
    ) -> Result<PackName, StoreError> {
        let name = claim.name_pack(pack.id);
        let options = WriteOptions { work_dir: Some(work_dir), ..WriteOptions::default() };
        self.files.backend.put(&self.pack_file(name), &pack.buffers, options)?;
        Ok(name)
    }

    /// Deletes a pack, if it exists.
    pub(in crate::store) fn delete_pack(&self, pack: PackName) -> Result<(), StoreError> {
        self.files.backend.delete(&self.pack_file(pack))?;
        if pack.is_direct_upload() {
            self.files.backend.delete(&self.verified_marker_file(pack))?;
        }
        Ok(())
    }

    /// Removes what interrupted uploads and deletions have left.
    pub(in crate::store) fn sweep_leftovers(
        &self,
        writer: &ProjectWriter,
    ) -> Result<(), StoreError> {
        writer.sweep_partial_uploads();
        self.abort_expired_direct_uploads(writer, usize::MAX);
        self.sweep_unpaired(SystemTime::now())
    }

    /// Deletes the old direct uploads that have no marker, and the old markers that have no pack.
    pub(in crate::store) fn sweep_unpaired(&self, now: SystemTime) -> Result<(), StoreError> {
        let needs_metadata = true;
        let (_, unpaired) = self.files.backend.list_packs(&self.packs_dir, needs_metadata)?.pair();
        for (file_name, PackFile { name: pack, modified, .. }) in unpaired {
            // One incomplete listing must not cost a pack, so ask for both files again.
            let exists = |name: String| self.files.backend.size(&name).map(|size| size.is_some());
            if now.duration_since(modified).is_ok_and(|age| age > UNVERIFIED_TTL)
                && !self.index.knows_pack(pack)
                && !(exists(self.pack_file(pack))? && exists(self.verified_marker_file(pack))?)
            {
                self.files.backend.delete(&format!("{}/{file_name}", self.packs_dir))?;
            }
        }
        Ok(())
    }
}
