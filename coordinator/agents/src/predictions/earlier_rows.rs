//! Reads what a captured dataset has before a table is added. All of this blocks.

use std::collections::BTreeMap;

use runyard_blobs::tree::{ChunkBudget, ContentRef, TreeLimits, for_each_chunk_list};
use runyard_blobs::{BlobStore, StoreError};
use runyard_capture::record::{Record, RequestRecord, read_segment};
use runyard_capture::{SCHEMA_FILE, Schema, TableFile};
use runyard_requests::grpc_status::store_status;
use runyard_state::entity::Capture;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

/// The files of the latest version, and the pending tables.
pub(super) struct EarlierRows<'a> {
    store: &'a BlobStore,
    capture: &'a Capture,
    pub(super) files: BTreeMap<String, ContentRef>,
}

impl<'a> EarlierRows<'a> {
    pub(super) fn open(
        store: &'a BlobStore,
        capture: &'a Capture,
        root: Option<Digest>,
    ) -> Result<Self, Status> {
        store.check_caught_up().map_err(store_status)?;
        let listing = root.map(|root| store.listing(&capture.project, root)).transpose();
        let files = empty_if_lost(listing)?.into_iter().flat_map(|listing| listing.files);
        let files = files.map(|file| (file.path.as_str().to_owned(), file.chunks)).collect();
        Ok(Self { store, capture, files })
    }

    /// A missing file is empty.
    pub(super) fn read(&self, name: &str) -> Result<Vec<u8>, Status> {
        let Some(file) = self.files.get(name) else { return Ok(Vec::new()) };
        empty_if_lost(read(self.store, &self.capture.project, *file))
    }

    pub(super) fn schema(&self) -> Result<Schema, Status> {
        let bytes = self.read(SCHEMA_FILE)?;
        Ok(Schema::read(TableFile::Memory(&bytes)).unwrap_or_default())
    }

    pub(super) fn for_each_pending(
        &self,
        mut visit: impl FnMut(&RequestRecord),
    ) -> Result<(), Status> {
        for segment in self.capture.pending.iter().take(self.capture.due_segments) {
            let bytes = empty_if_lost(self.store.get_blob(&self.capture.project, &segment.blob))?;
            for record in read_segment(&bytes).flatten() {
                if let Record::Request(request) = record {
                    visit(&request);
                }
            }
        }
        Ok(())
    }
}

fn read(store: &BlobStore, project: &ProjectName, file: ContentRef) -> Result<Vec<u8>, StoreError> {
    let (mut ids, mut budget) = (Vec::new(), ChunkBudget::new(TreeLimits::default().entries));
    for_each_chunk_list(&store.chunk_source(project), file, &mut budget, |list| {
        ids.extend(list.iter().map(|chunk| chunk.id));
    })?;
    let chunks = ids.iter().map(|id| store.get_blob(project, id));
    Ok(chunks.collect::<Result<Vec<_>, _>>()?.concat())
}

/// As in the job, lost data must not hold up new rows.
fn empty_if_lost<T: Default>(read: Result<T, StoreError>) -> Result<T, Status> {
    match read {
        Err(error) if error.is_transient() => Err(store_status(error)),
        read => Ok(read.unwrap_or_default()),
    }
}
