//! Lists, reads, writes and deletes a project's pack files. Nothing here changes the chunk index.
//!
//! A pack that a client uploaded directly to the bucket counts only once it has a *marker*: an empty
//! file that the coordinator writes after verifying it.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::{ProjectStore, ProjectWriter};
use crate::pack::{Pack, PackEntry, PackError};
use crate::store::backend::{PackReadError, WriteOptions};
use crate::store::fence::WriteClaim;
use crate::store::{PackFile, PackName, StoreError};

/// The age at which a direct upload that was never verified is deleted.
const UNVERIFIED_TTL: Duration = Duration::from_secs(24 * 3600);

/// Returns the packs among a directory's file names, without unverified direct uploads.
fn packs_among<'a>(names: impl Iterator<Item = &'a str> + Clone) -> HashSet<PackName> {
    let verified: HashSet<PackName> =
        names.clone().filter_map(PackName::from_marker_name).collect();
    let packs = names.filter_map(PackName::from_file_name);
    packs.filter(|pack| !pack.is_direct_upload() || verified.contains(pack)).collect()
}

impl ProjectStore {
    /// Returns the name of a pack's file, relative to the store.
    pub(in crate::store) fn pack_file(&self, pack: PackName) -> String {
        format!("{}/{}", self.packs_dir, pack.file_name())
    }

    pub(in crate::store) fn verified_marker_file(&self, pack: PackName) -> String {
        format!("{}/{}", self.packs_dir, pack.verified_marker_name())
    }

    /// Returns the names of the stored packs. They are sorted, so that a chunk stored in two packs
    /// is read from the same one after every restart.
    pub(super) fn list_pack_names(&self) -> Result<Vec<PackName>, StoreError> {
        let names = self.files.backend.names(&self.packs_dir)?;
        let mut packs = Vec::from_iter(packs_among(names.iter().map(String::as_str)));
        packs.sort();
        Ok(packs)
    }

    /// Returns the stored packs, sorted by name.
    pub(in crate::store) fn list_pack_files(&self) -> Result<Vec<PackFile>, StoreError> {
        let files = self.files.backend.list(&self.packs_dir)?.files;
        let mut valid_packs = packs_among(files.iter().map(|file| file.name.as_str()));
        let packs = files.iter().filter_map(|file| {
            let name = valid_packs.take(&PackName::from_file_name(&file.name)?)?;
            Some(PackFile { name, size: file.size, modified: file.modified })
        });
        let mut packs: Vec<PackFile> = packs.collect();
        packs.sort_by_key(|pack| pack.name);
        Ok(packs)
    }

    /// Reads a pack's index, possibly from the local cache.
    ///
    /// The inner error means that the pack is missing or corrupt. The outer error means that it is
    /// temporarily unreadable or has a newer format.
    pub(in crate::store) fn read_pack_index(
        &self,
        pack: PackName,
    ) -> Result<Result<Vec<PackEntry>, PackError>, StoreError> {
        if let Some(entries) = self.index_cache.as_ref().and_then(|cache| cache.get(pack.id)) {
            return Ok(Ok(entries));
        }

        let file = self.pack_file(pack);
        match self.files.backend.read_pack_index(&file, pack.id) {
            Ok(entries) => {
                self.cache_pack_index(pack, &entries);
                Ok(Ok(entries))
            }
            Err(PackReadError::Damaged(PackError::Version(version))) => {
                Err(StoreError::NewerFormat {
                    path: self.files.location().display_path(&file),
                    version,
                })
            }
            Err(PackReadError::Damaged(damage)) => Ok(Err(damage)),
            Err(PackReadError::Unavailable(error)) => Err(error),
        }
    }

    pub(in crate::store) fn cache_pack_index(&self, pack: PackName, entries: &[PackEntry]) {
        if let Some(cache) = &self.index_cache {
            cache.put(pack.id, entries);
        }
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
        self.cache_pack_index(name, &pack.entries);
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
        let files = self.files.backend.list(&self.packs_dir)?.files;
        let valid_packs = packs_among(files.iter().map(|file| file.name.as_str()));
        for file in &files {
            let pack = PackName::from_file_name(&file.name)
                .or_else(|| PackName::from_marker_name(&file.name));
            let Some(pack) =
                pack.filter(|pack| pack.is_direct_upload() && !valid_packs.contains(pack))
            else {
                continue;
            };

            // One incomplete listing must not cost a pack, so ask for both files again.
            let exists = |name: String| self.files.backend.size(&name).map(|size| size.is_some());
            if now.duration_since(file.modified).is_ok_and(|age| age > UNVERIFIED_TTL)
                && !self.knows_pack(pack)
                && !(exists(self.pack_file(pack))? && exists(self.verified_marker_file(pack))?)
            {
                self.files.backend.delete(&format!("{}/{}", self.packs_dir, file.name))?;
            }
        }

        if let Some(cache) = &self.index_cache {
            cache.retain(&Vec::from_iter(valid_packs));
        }
        Ok(())
    }
}
