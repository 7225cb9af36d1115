//! Measures the blob store by project and kind of data, and finds the largest runs and versions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::BlobStore;
use runyard_blobs::store::{ChunkWalk, GroupedMarks};
use runyard_controllers::storage_roots::{RootKeeper, RootSources};
use runyard_proto::v1::{StorageOwner, StorageUsage, StorageUsageReport};
use runyard_requests::grpc_status::store_status;
use runyard_state::{BlobOwner, State, StorageKind};
use runyard_types::{DatasetName, ModelName, ProjectName, RunName};
use tonic::Status;

use super::job::StorageJob;
use super::walk::{RootKey, roots_error_to_status, visit_chunks};

const LARGEST_MAX: usize = 10;

/// The run or version for which bytes count.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum CountedOwner {
    Dataset(DatasetName, u64),
    Model(ModelName, u64),
    Run(RunName),
}

impl CountedOwner {
    fn of(keeper: RootKeeper<'_>) -> Option<Self> {
        let RootKeeper::Reference(reference) = keeper else { return None };
        match reference.owner {
            BlobOwner::Dataset(name, number) => Some(Self::Dataset(name.clone(), number)),
            BlobOwner::Model(name, number) => Some(Self::Model(name.clone(), number)),
            BlobOwner::Run(run) => Some(Self::Run(run.clone())),
            BlobOwner::Task(task) => task.run().cloned().map(Self::Run),
            _ => None,
        }
    }

    fn describe(&self, project: &ProjectName, bytes: u64) -> StorageOwner {
        let (kind, name) = match self {
            Self::Dataset(name, number) => ("dataset", format!("{name}@{number}")),
            Self::Model(name, number) => ("model", format!("{name}@{number}")),
            Self::Run(run) => ("run", run.to_string()),
        };
        StorageOwner { project: project.to_string(), kind: kind.to_owned(), name, bytes }
    }
}

/// Roots whose bytes are counted together.
type RootGroup = (StorageKind, Option<CountedOwner>);

/// Counts each stored chunk once: for the first kind that has it, and that kind's first owner.
pub(super) fn measure(
    job: &StorageJob,
    state: &State,
    store: &BlobStore,
    projects: &[ProjectName],
) -> Result<StorageUsageReport, Status> {
    let sources = RootSources::load(state, store).map_err(|error| roots_error_to_status(&error))?;
    let (mut items, mut largest) = (Vec::new(), Vec::new());
    for project in projects {
        let mut unreferenced = store.stored_bytes(project);
        job.begin_step(format!("measuring project {project}"), unreferenced)?;

        let mut by_kind: BTreeMap<StorageKind, u64> = BTreeMap::new();
        let mut by_owner: BTreeMap<CountedOwner, u64> = BTreeMap::new();
        let groups = measure_groups(job, &sources, store, project)?;
        for ((kind, owner), bytes) in groups.into_iter().filter(|(_, bytes)| *bytes > 0) {
            unreferenced = unreferenced.saturating_sub(bytes);
            *by_kind.entry(kind).or_default() += bytes;
            if let Some(owner) = owner {
                *by_owner.entry(owner).or_default() += bytes;
            }
        }

        let usage = |kind: &str, bytes| StorageUsage {
            project: project.to_string(),
            kind: kind.to_owned(),
            bytes,
        };
        items.extend(by_kind.into_iter().map(|(kind, bytes)| usage(kind.as_str(), bytes)));
        items.push(usage("unreferenced", unreferenced));

        largest.extend(by_owner.iter().map(|(owner, bytes)| owner.describe(project, *bytes)));
        largest.sort_by_key(|owner| Reverse(owner.bytes));
        largest.truncate(LARGEST_MAX);
    }
    Ok(StorageUsageReport { items, largest })
}

/// Returns each group with the stored bytes that no earlier group has.
fn measure_groups(
    job: &StorageJob,
    sources: &RootSources<'_>,
    store: &BlobStore,
    project: &ProjectName,
) -> Result<Vec<(RootGroup, u64)>, Status> {
    let mut roots: BTreeMap<RootGroup, BTreeSet<RootKey>> = BTreeMap::new();
    let listing = sources.visit_roots(project, &mut |root| {
        let group = (root.kind, CountedOwner::of(root.keeper));
        roots.entry(group).or_default().insert((root.digest, root.shape));
    });
    listing.map_err(|error| roots_error_to_status(&error))?;

    let mut walk = ChunkWalk::new(store, project);
    let mut marks: GroupedMarks = store.new_chunk_set(project);
    let mut groups = Vec::new();
    for (number, (group, roots)) in (0..).zip(roots) {
        for root in roots {
            job.record_progress(0)?;
            visit_chunks(&mut walk, root, |chunk| marks.insert_in_group(chunk, number))?;
        }
        groups.push((group, 0));
    }

    let mut lowest_group = marks.lowest_groups().map_err(store_status)?;
    let counted = store.for_each_stored_chunk(project, |chunk, stored_size| {
        if let Some(number) = lowest_group(chunk)? {
            groups[number as usize].1 += u64::from(stored_size);
        }
        Ok(job.record_progress(u64::from(stored_size)).is_ok())
    });
    counted.map_err(store_status)?;
    // Fails if the scan ended because the client has disconnected.
    job.record_progress(0)?;
    Ok(groups)
}
