//! Measures the blob store by project and kind of data.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::BlobStore;
use runyard_blobs::store::{ChunkSet, ChunkWalk};
use runyard_controllers::storage_roots::RootSources;
use runyard_proto::v1::{StorageUsage, StorageUsageReport};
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
        let mut counted_chunks = ChunkSet::default();
        let usage = |kind: &str, bytes| StorageUsage {
            project: project.to_string(),
            kind: kind.to_owned(),
            bytes,
        };

        for (kind, roots) in by_kind {
            let mut bytes = 0;
            for root in roots {
                let bytes_before = bytes;
                visit_chunks(&mut walk, root, |chunk, stored_size| {
                    if let Some(size) = stored_size
                        && counted_chunks.insert(&chunk)
                    {
                        bytes += u64::from(size);
                    }
                })?;
                job.record_progress(bytes - bytes_before)?;
            }
            unreferenced = unreferenced.saturating_sub(bytes);
            items.extend((bytes > 0).then(|| usage(kind.as_str(), bytes)));
        }
        items.push(usage("unreferenced", unreferenced));
    }
    Ok(StorageUsageReport { items })
}
