//! Adds the packs that a scan finds, however many they are.

use super::ChunkIndex;
use super::catalog::PackRecords;
use super::partitions::Partitions;
use super::record::{PackNumber, Record};
use super::store_index::DatabaseWriter;
use crate::pack::PackEntry;
use crate::store::{PackName, StoreError};

/// A scan fills the buffer to this multiple of its usual size. Uploads stop earlier, so a coordinator
/// whose disk has filled up can still restart and collect.
const SCAN_BUFFER_FACTOR: usize = 8;

/// Adds packs to the buffer while they fit, and sorts the others on disk.
pub(in crate::store) struct PackLoader<'a> {
    index: &'a ChunkIndex,
    bulk: Option<(Partitions, DatabaseWriter<'a>)>,
    /// The packs in the partitions, which are not visible yet.
    bulk_packs: Vec<PackNumber>,
}

impl<'a> PackLoader<'a> {
    pub(in crate::store) fn new(index: &'a ChunkIndex) -> Self {
        Self { index, bulk: None, bulk_packs: Vec::new() }
    }

    pub(in crate::store) fn add(
        &mut self,
        name: PackName,
        entries: &[PackEntry],
    ) -> Result<(), StoreError> {
        let ChunkIndex { store, project, tag } = self.index;
        let failed = |error: std::io::Error| store.access_error(error);
        let is_full = store.catalog().buffer.len() >= SCAN_BUFFER_FACTOR * store.buffer_records;
        if is_full && self.bulk.is_none() {
            tracing::info!("building the chunk index from the packs");
            let writer = store.writer();
            self.bulk = Some((store.dir.path().and_then(Partitions::new).map_err(failed)?, writer));
        }

        let Some((partitions, _writer)) = &mut self.bulk else {
            let (mut catalog, known) = self.index.lock_for_adding(entries);
            catalog.add_pack(*project, name, entries, &known, None);
            return Ok(());
        };
        let number = store.catalog().register(*project, name, entries, PackRecords::OnDisk);
        self.bulk_packs.push(number);
        partitions.add(Record::of_pack(*tag, number, entries)).map_err(failed)
    }

    /// Makes all packs visible. Must not be called after [`Self::add`] has failed.
    pub(in crate::store) fn finish(mut self) -> Result<(), StoreError> {
        let store = &self.index.store;
        let Some((partitions, writer)) = &mut self.bulk else {
            store.sync_in_background();
            return Ok(());
        };

        let written = store.write(writer, &self.bulk_packs, partitions.sorted());
        // A damaged database is rebuilt below, with these packs.
        if !store.catalog().is_damaged {
            written?;
        }
        self.bulk_packs.drain(..).for_each(|number| store.catalog().reveal(number));
        self.index.with_project(|project| project.duplicates.invalidate());
        self.bulk = None;
        store.sync()
    }
}

impl Drop for PackLoader<'_> {
    fn drop(&mut self) {
        self.bulk_packs.iter().for_each(|number| self.index.store.catalog().forget(*number));
    }
}
