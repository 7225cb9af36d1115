//! Deletes condemned packs, and removes packs that another writer has collected from the index.
//!
//! A pack is *condemned* once garbage collection has committed its deletion to the replicated state.
//! In a *takeover*, a new leader becomes the store's writer.

use std::collections::BTreeSet;

use runyard_types::ProjectName;

use super::safeguard::Safeguard;
use crate::store::index::ChunkFile;
use crate::store::project::ProjectStore;
use crate::store::{BlobStore, PackName, StoreError};

/// The number of deletions in flight. Each is a round trip on an object store.
const DELETIONS_AT_ONCE: usize = 8;

impl ProjectStore {
    /// Removes the packs that are not in the sorted list `listed` from the index.
    pub(in crate::store) fn drop_vanished_packs(&self, listed: &[PackName]) {
        // Only tests ever switch a safeguard off.
        if Safeguard::DropVanished.is_active() {
            let packs = self.index.packs().into_iter();
            self.drop_packs(&packs.filter(|pack| listed.binary_search(pack).is_err()).collect());
        }
    }

    /// Removes packs from the index. Their chunks that have copies in other packs stay readable.
    pub(super) fn drop_packs(&self, dropped: &BTreeSet<PackName>) {
        if !dropped.is_empty() {
            self.index.drop_packs(dropped);
            dropped.iter().for_each(|pack| self.drop_cached_file(ChunkFile::Pack(*pack)));
        }
    }
}

impl BlobStore {
    /// Completes a takeover: removes the packs that earlier leaders have `condemned` from the
    /// index. They may be deleted at any moment, so call this before serving. Blocks.
    pub fn unindex_condemned_packs(&self, condemned: &[(ProjectName, Vec<PackName>)]) {
        for (project, packs) in condemned {
            if let Some(project) = self.existing_project(project) {
                project.drop_packs(&packs.iter().copied().collect());
            }
        }
        // `guards` tracks what protects data from garbage collection.
        self.guards.record_takeover();
    }

    /// Deletes packs whose condemnation has been committed. Idempotent, and harmless however late
    /// it runs. Blocks.
    ///
    /// # Errors
    /// Fails if a pack could not be deleted. Others may have been.
    pub fn delete_condemned(
        &self,
        project: &ProjectName,
        packs: &[PackName],
    ) -> Result<(), StoreError> {
        let Some(project) = self.existing_project(project) else { return Ok(()) };
        // A file that is absent from an unmounted directory has not been deleted.
        self.check_reachable()?;

        let delete = |packs: &[PackName]| {
            packs.iter().try_for_each(|pack| {
                project.delete_pack(*pack)?;
                project.index.record_deletion(*pack);
                Ok(())
            })
        };
        std::thread::scope(|scope| {
            let batches = packs.chunks(packs.len().div_ceil(DELETIONS_AT_ONCE).max(1));
            let threads: Vec<_> = batches.map(|batch| scope.spawn(move || delete(batch))).collect();
            threads.into_iter().try_for_each(|thread| {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
        })
    }
}
