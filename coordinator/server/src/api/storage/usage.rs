//! Measures the blob store by project and kind of data.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::BlobStore;
use runyard_blobs::store::{ChunkMarks, ChunkWalk};
use runyard_controllers::storage_roots::RootSources;
use runyard_proto::v1::{StorageUsage, StorageUsageReport};
use runyard_requests::grpc_status::store_status;
use runyard_state::{State, StorageKind};
use runyard_types::ProjectName;
use tonic::Status;

use super::job::StorageJob;
use super::walk::{RootKey, roots_error_to_status, visit_chunks};

/// Counts each stored chunk once, for the first kind that has it.
pub(super) fn measure(
    job: &StorageJob,
    state: &State,
    store: &BlobStore,
    projects: &[ProjectName],
) -> Result<StorageUsageReport, Status> {
    let sources = RootSources::load(state, store).map_err(|error| roots_error_to_status(&error))?;
    let mut items = Vec::new();
    for project in projects {
        let mut unreferenced = store.stored_bytes(project);
        job.begin_step(format!("measuring project {project}"), unreferenced)?;

        let mut by_kind: BTreeMap<StorageKind, BTreeSet<RootKey>> = BTreeMap::new();
        let listing = sources.visit_roots(project, &mut |root| {
            by_kind.entry(root.kind).or_default().insert((root.digest, root.shape));
        });
        listing.map_err(|error| roots_error_to_status(&error))?;

        let mut walk = ChunkWalk::new(store, project);
        let mut kinds = Vec::new();
        for (kind, roots) in by_kind {
            let mut marks: ChunkMarks = store.new_chunk_set(project);
            for root in roots {
                job.record_progress(0)?;
                visit_chunks(&mut walk, root, |chunk| marks.insert(chunk))?;
            }
            kinds.push((kind, marks, 0_u64));
        }

        let counted = store.for_each_stored_chunk(project, |chunk, stored_size| {
            for (_, marks, bytes) in &mut kinds {
                if marks.contains(chunk)? {
                    *bytes += u64::from(stored_size);
                    break;
                }
            }
            Ok(job.record_progress(u64::from(stored_size)).is_ok())
        });
        counted.map_err(store_status)?;
        // Fails if the scan ended because the client has disconnected.
        job.record_progress(0)?;

        let usage = |kind: &str, bytes| StorageUsage {
            project: project.to_string(),
            kind: kind.to_owned(),
            bytes,
        };
        for (kind, _, bytes) in kinds {
            unreferenced = unreferenced.saturating_sub(bytes);
            items.extend((bytes > 0).then(|| usage(kind.as_str(), bytes)));
        }
        items.push(usage("unreferenced", unreferenced));
    }
    Ok(StorageUsageReport { items })
}
