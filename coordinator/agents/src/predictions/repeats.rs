//! Tells a table's sender which rows the capture job will skip. This reads no file of rows.

use std::collections::HashSet;

use runyard_blobs::tree::{ChunkBudget, ContentRef, TreeLimits, for_each_chunk_list};
use runyard_blobs::{BlobStore, StoreError};
use runyard_capture::record::{Record, RequestRecord, RowFingerprint, read_segment};
use runyard_capture::{Repeat, RepeatFilter};
use runyard_proto::v1::AddPredictionsResponse;
use runyard_requests::grpc_status::store_status;
use runyard_state::entity::Capture;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

#[derive(Default)]
pub(super) struct TableRepeats {
    filter: RepeatFilter,
    /// Each with its row's number in the table.
    rows: Vec<(u64, RowFingerprint)>,
}

impl TableRepeats {
    pub(super) fn add(&mut self, number: u64, record: &RequestRecord) {
        self.filter.announce(record);
        self.rows.extend(record.fingerprint.map(|fingerprint| (number, fingerprint)));
    }

    /// Looks for the table's rows in the version `root` and in the pending tables. This blocks.
    pub(super) fn look_up(
        &mut self,
        store: &BlobStore,
        capture: &Capture,
        root: Option<Digest>,
    ) -> Result<(), Status> {
        if self.rows.is_empty() {
            return Ok(());
        }
        store.check_caught_up().map_err(store_status)?;

        let (project, mut pending) = (&capture.project, Vec::new());
        for segment in capture.pending.iter().take(capture.due_segments) {
            let bytes = empty_if_lost(store.get_blob(project, &segment.blob))?;
            for record in read_segment(&bytes).flatten() {
                if let Record::Request(request) = record {
                    self.filter.announce(&request);
                    pending.extend(request.fingerprint);
                }
            }
        }

        if let Some(root) = root {
            let files = empty_if_lost(store.listing(project, root).map(|listing| listing.files))?;
            let indexes: HashSet<String> =
                files.iter().filter_map(|file| self.filter.index_of(file.path.as_str())).collect();
            for file in files.iter().filter(|file| indexes.contains(file.path.as_str())) {
                self.filter.add_index(&empty_if_lost(read(store, project, file.chunks))?);
            }
        }
        for fingerprint in pending {
            self.filter.check(fingerprint);
        }
        Ok(())
    }

    /// Returns a response that has only the counts of the repeated rows.
    pub(super) fn count(mut self) -> AddPredictionsResponse {
        let mut response = AddPredictionsResponse::default();
        for (number, fingerprint) in self.rows {
            match self.filter.check(fingerprint) {
                Some(Repeat::Identical) => response.duplicates += 1,
                Some(Repeat::Changed) => {
                    response.changed += 1;
                    response.first_changed_row.get_or_insert(number);
                }
                None => {}
            }
        }
        response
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
