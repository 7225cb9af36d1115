//! Reads the indexes of a project's packs.

use crate::pack::{PackEntry, PackError};
use crate::store::backend::PackReadError;
use crate::store::index::PackSource;
use crate::store::parallel::try_map_parallel;
use crate::store::{PackName, StoreError, StoreFiles};

/// A pack's entries, or why it counts as missing or corrupt.
type PackIndex = Result<Vec<PackEntry>, PackError>;

#[derive(Debug)]
pub(super) struct PackIndexReader {
    pub(super) files: StoreFiles,
    pub(super) packs_dir: String,
    pub(super) threads: usize,
}

impl PackIndexReader {
    /// Fails if the pack is temporarily unreadable or has a newer format.
    pub(super) fn read(&self, pack: PackName) -> Result<PackIndex, StoreError> {
        let file = format!("{}/{}", self.packs_dir, pack.file_name());
        match self.files.backend.read_pack_index(&file, pack.id) {
            Ok(entries) => Ok(Ok(entries)),
            Err(PackReadError::Damaged(PackError::Version(version))) => {
                let path = self.files.location().display_path(&file);
                Err(StoreError::NewerFormat { path, version })
            }
            Err(PackReadError::Damaged(damage)) => Ok(Err(damage)),
            Err(PackReadError::Unavailable(error)) => Err(error),
        }
    }

    /// Reads several indexes in parallel. Also fails if a pack only appears to be missing.
    pub(super) fn read_all(
        &self,
        packs: &[PackName],
        threads: usize,
    ) -> Result<Vec<PackIndex>, StoreError> {
        let indexes = try_map_parallel(packs, threads, |pack| self.read(*pack));
        let indexes = indexes.map_err(|error| match error {
            StoreError::Io { path, source, .. } => StoreError::Unreadable { path, source },
            error => error,
        })?;
        if indexes.iter().any(Result::is_err) {
            self.files.backend.check_reachable(&self.packs_dir)?;
        }
        Ok(indexes)
    }
}

impl PackSource for PackIndexReader {
    fn entries(&self, packs: &[PackName]) -> Result<Vec<Option<Vec<PackEntry>>>, StoreError> {
        Ok(self.read_all(packs, self.threads)?.into_iter().map(Result::ok).collect())
    }
}
