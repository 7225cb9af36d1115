//! Brings a project's index up to date with its stored packs.

use std::path::Path;
use std::sync::atomic::Ordering;

use super::ProjectStore;
use crate::pack::PackError;
use crate::store::backend::is_missing;
use crate::store::durable::rename;
use crate::store::index::{ChunkFile, PackLoader, READ_BATCH_PACKS};
use crate::store::{PackName, StoreError};

/// Maximum number of listings in one scan, if packs keep vanishing before they can be read.
const LISTINGS_MAX: usize = 3;

/// Who scans, which decides what happens to corrupt packs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanRole {
    /// Remembers a corrupt pack and leaves it to the writer.
    Reader,
    /// Reads a corrupt pack again, because it may have been uploaded again to another writer, and
    /// leaves it in place for the same reason.
    Leader,
    /// Quarantines a corrupt pack.
    Standalone,
}

impl ProjectStore {
    /// Indexes the new packs, using `threads` threads, and drops those that have been deleted.
    ///
    /// Fails as a whole if a pack is temporarily unreadable or has a newer format. Skipping that
    /// pack would treat it as lost, and its chunks would be reported as missing.
    pub(super) fn scan(&self, role: ScanRole, threads: usize) -> Result<(), StoreError> {
        let mut listed = Vec::new();
        for _ in 0..LISTINGS_MAX {
            listed = self.list_and_confirm_packs()?;
            // The chunks of a pack that was just compacted are in a pack that is not listed yet.
            if self.index_new_packs(&listed, role, threads)? {
                break;
            }
        }

        if self.index.packs().iter().any(|pack| listed.binary_search(pack).is_err()) {
            self.check_reachable()?;
            self.drop_vanished_packs(&listed);
        }
        Ok(())
    }

    /// Returns the names of the stored packs, sorted. The first listing also decides which of the
    /// packs that an earlier process indexed still count.
    fn list_and_confirm_packs(&self) -> Result<Vec<PackName>, StoreError> {
        let needs_sizes = self.index.has_unconfirmed_packs();
        let (files, _) = self.files.backend.list_packs(&self.packs_dir, needs_sizes)?.pair();
        if needs_sizes {
            self.has_unsynced_packs.store(true, Ordering::Release);
            self.index.confirm_packs(&files);
        }
        Ok(files.iter().map(|file| file.name).collect())
    }

    /// Returns whether all new packs still existed.
    fn index_new_packs(
        &self,
        listed: &[PackName],
        role: ScanRole,
        threads: usize,
    ) -> Result<bool, StoreError> {
        let is_known = |pack: &PackName| match role {
            ScanRole::Reader => self.index.knows_pack(*pack),
            ScanRole::Leader | ScanRole::Standalone => self.index.is_intact(*pack),
        };
        let new_packs: Vec<PackName> =
            listed.iter().copied().filter(|pack| !is_known(pack)).collect();

        let mut loader = PackLoader::new(&self.index);
        let (mut all_exist, mut corrupt) = (true, Vec::new());
        for packs in new_packs.chunks(READ_BATCH_PACKS) {
            let indexes = match self.pack_reader.read_all(packs, threads) {
                Ok(indexes) => indexes,
                // The next scan need not read the earlier packs again.
                Err(error) => return loader.finish().and(Err(error)),
            };
            for (&pack, entries) in packs.iter().zip(indexes) {
                match entries {
                    Ok(entries) => {
                        self.has_unsynced_packs.store(true, Ordering::Release);
                        if self.index.knows_pack(pack) {
                            self.drop_cached_file(ChunkFile::Pack(pack));
                        }
                        loader.add(pack, &entries)?;
                    }
                    Err(error) if is_missing(&error) => all_exist = false,
                    Err(error) => corrupt.push((pack, error)),
                }
            }
        }
        loader.finish()?;

        corrupt.iter().for_each(|(pack, error)| self.record_corrupt_pack(*pack, role, error));
        Ok(all_exist)
    }

    fn record_corrupt_pack(&self, pack: PackName, role: ScanRole, error: &PackError) {
        let path = self.files.location().display_path(&self.pack_file(pack));
        if role == ScanRole::Standalone {
            return quarantine(&path, error);
        }
        tracing::error!(path = %path.display(), %error, "pack is corrupt");
        if role == ScanRole::Reader {
            self.index.add_damaged_pack(pack);
        }
    }
}

/// Quarantines a corrupt pack by renaming it, so that its chunks count as missing.
fn quarantine(path: &Path, error: &PackError) {
    tracing::error!(path = %path.display(), %error, "quarantining corrupt pack");
    if let Err(error) = rename(path, &path.with_extension("damaged")) {
        tracing::error!(%error, "failed to quarantine corrupt pack");
    }
}
