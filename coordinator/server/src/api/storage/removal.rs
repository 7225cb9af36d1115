//! Follows up the removal of a model version or the erasure of dataset versions: removes the copies on
//! nodes, and reports what was derived from the data and which of its bytes remain in the store.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_blobs::store::{ChunkSet, ChunkWalk};
use runyard_controllers::collect::DEFAULT_GRACE;
use runyard_controllers::storage_roots::{RootSources, StorageRoot};
use runyard_history::archive::scan::ArchiveScanner;
use runyard_pipeline::{DatasetAt, DatasetRef, ModelAt, ModelRef};
use runyard_proto::v1::{RemainingData, RemovalReport};
use runyard_requests::grpc_status::store_status;
use runyard_state::entity::Ancestor;
use runyard_state::{BlobShape, State, StorageKind};
use runyard_types::{Digest, ProjectName};
use tokio::sync::Semaphore;
use tonic::Status;

use super::derived::{DerivedData, LISTED_MAX};
use super::explain::ranked_keeper;
use super::job::{StorageJob, UNKNOWN_SIZE};
use super::walk::{RootKey, RootSearch, roots_error_to_status, visit_chunks};
use crate::api::nodes::cache::erase_copies;
use crate::context::ServerContext;

/// The versions that a request is about.
#[derive(Debug, Default)]
pub(super) struct RemovedVersions {
    versions: Vec<Ancestor>,
    roots: BTreeSet<Digest>,
    /// The buckets and mounts that hold the data of in-place versions.
    locations: BTreeSet<String>,
}

/// Resolves `model://NAME@NUMBER`, `dataset://NAME@NUMBER`, or `dataset://NAME` for all its erased
/// versions. A version that still exists is refused, so that its copies stay.
pub(super) fn resolve(
    state: &State,
    project: &ProjectName,
    target: &str,
) -> Result<RemovedVersions, Status> {
    let mut removed = RemovedVersions::default();
    if let Some(text) = target.strip_prefix("model://")
        && let Ok(ModelRef { name, at: ModelAt::Version(number) }) = text.parse::<ModelRef>()
        && let Some(model) = state.model(project, &name)
        && let Some(record) = model.removed.get(&number)
    {
        removed.roots.extend(record.version.roots());
        removed.versions.push(Ancestor::Model { name, version: number });
    } else if let Some(text) = target.strip_prefix("dataset://")
        && let Ok(DatasetRef { name, at }) = text.parse::<DatasetRef>()
        && let Some(dataset) = state.dataset(project, &name)
    {
        for version in dataset.versions.iter().filter(|version| version.is_erased()) {
            if !text.contains('@') || at == DatasetAt::Version(version.number) {
                removed.roots.insert(version.root);
                removed.locations.extend(version.in_place.clone());
                let (name, version) = (name.clone(), version.number);
                removed.versions.push(Ancestor::Dataset { name, version });
            }
        }
    }

    // A captured dataset can be erased before it has a version.
    let is_whole_capture = !target.contains('@') && state.is_captured_source(project, target);
    if removed.versions.is_empty() && !is_whole_capture {
        return Err(Status::failed_precondition(format!(
            "`{}` is neither a removed model version nor an erased dataset version; use `runyard models \
             rm` or `runyard datasets rm --force` first",
            target.escape_debug()
        )));
    }
    Ok(removed)
}

/// Surveys the store, and then asks every node to remove its copies.
pub(super) async fn clean_up(
    job: StorageJob,
    ctx: ServerContext,
    scan_permits: Arc<Semaphore>,
    state: Arc<State>,
    project: ProjectName,
    removed: RemovedVersions,
) -> Result<RemovalReport, Status> {
    let scan = job.clone().scan(scan_permits, {
        let (state, store) = (Arc::clone(&state), Arc::clone(&ctx.store));
        move |job| survey(job, &state, &store, &project, &removed)
    });
    let (mut report, own_chunks) = scan.await?;

    job.begin_step("removing the copies on nodes".to_owned(), UNKNOWN_SIZE)?;
    report.nodes = erase_copies(&ctx, state.nodes.keys().cloned().collect(), own_chunks).await?;
    Ok(report)
}

/// Returns the report without its nodes, and the chunks that no remaining version shares.
fn survey(
    job: &StorageJob,
    state: &State,
    store: &BlobStore,
    project: &ProjectName,
    removed: &RemovedVersions,
) -> Result<(RemovalReport, ChunkSet), Status> {
    let sources = RootSources::load(state, store).map_err(|error| roots_error_to_status(&error))?;

    job.begin_step("listing what was derived from it".to_owned(), UNKNOWN_SIZE)?;
    let mut derived = DerivedData::find(state, project, &removed.versions, &removed.roots);
    // The copies that runs have fetched of in-place versions must be known before the search below.
    if !removed.locations.is_empty()
        && let Some(archive) = state.archives.get(project)
    {
        ArchiveScanner::new(store, project)
            .scan(archive, &mut |work| derived.add_archived(&work))
            .map_err(|error| roots_error_to_status(&error.into()))?;
    }

    job.begin_step("looking for data that shares its bytes".to_owned(), UNKNOWN_SIZE)?;
    let mut chunks: ChunkSet = store.new_chunk_set(project);
    let mut walk = ChunkWalk::new(store, project);
    let copies = derived.fetched_copies.iter();
    let copies = copies.filter(|(version, _)| removed.versions.contains(version));
    for root in removed.roots.iter().chain(copies.map(|(_, root)| root)) {
        visit_chunks(&mut walk, (*root, BlobShape::Tree), |chunk| chunks.insert(chunk))?;
    }

    let mut shared = SharedChunks::new(job, store, project);
    // By name, because a keeper such as a backup can have several roots.
    let mut keepers: BTreeMap<String, (u64, RemainingData)> = BTreeMap::new();
    let mut failure: Option<Status> = None;
    // One visit serves both lists, because each visit decodes the archive and the stage cache.
    let derived = RefCell::new(derived);
    let mut visit = |root: StorageRoot<'_>| {
        if failure.is_some() {
            return;
        }
        derived.borrow_mut().add_if_derived(project, &root);
        match shared.add_root(&root, &mut chunks) {
            Ok(0) => {}
            Ok(bytes) => {
                derived.borrow_mut().add_if_later_version(&removed.versions, &root);
                let (rank, keeper) = ranked_keeper(&root);
                let (_, remaining) = keepers
                    .entry(keeper.name.clone())
                    .or_insert((rank, RemainingData { keeper: Some(keeper), bytes: 0 }));
                remaining.bytes = remaining.bytes.max(bytes);
            }
            Err(status) => failure = Some(status),
        }
    };
    let listing = sources.visit_roots_and_archived_work(project, &mut visit, &mut |work| {
        derived.borrow_mut().add_archived(work);
    });
    listing.map_err(|error| roots_error_to_status(&error))?;
    if let Some(status) = failure {
        return Err(status);
    }
    let mut keepers: Vec<_> = keepers.into_values().collect();
    keepers.sort_by_key(|(rank, remaining)| Reverse((remaining.bytes, *rank)));

    let (derived, derived_omitted) = derived.into_inner().into_list();
    let report = RemovalReport {
        derived,
        derived_omitted,
        stored_bytes: store.stored_bytes_of(project, &mut chunks).map_err(store_status)?,
        kept_bytes: store.stored_bytes_of(project, &mut shared.kept).map_err(store_status)?,
        remaining_omitted: keepers.len().saturating_sub(LISTED_MAX) as u64,
        remaining: keepers.into_iter().take(LISTED_MAX).map(|(_, remaining)| remaining).collect(),
        grace_ms: DEFAULT_GRACE.as_secs() * 1_000,
        in_place: removed.locations.iter().cloned().collect(),
        files_unknown: !walk.unreadable_nodes().is_empty(),
        nodes: Vec::new(),
    };
    Ok((report, chunks.without(&mut shared.in_versions).map_err(store_status)?))
}

/// The chunks of the removed data that roots still reach.
struct SharedChunks<'a> {
    store: &'a BlobStore,
    project: &'a ProjectName,
    search: RootSearch<'a>,
    kept: ChunkSet,
    /// Those that a remaining model or dataset version has.
    in_versions: ChunkSet,
    /// The results of `add_root`, by the root and whether it is a version's.
    bytes_by_root: HashMap<(RootKey, bool), u64>,
}

impl<'a> SharedChunks<'a> {
    fn new(job: &'a StorageJob, store: &'a BlobStore, project: &'a ProjectName) -> Self {
        Self {
            store,
            project,
            search: RootSearch::new(job, store, project),
            kept: store.new_chunk_set(project),
            in_versions: store.new_chunk_set(project),
            bytes_by_root: HashMap::new(),
        }
    }

    /// Adds the chunks of `removed` that `root` reaches, and returns their stored size.
    fn add_root(&mut self, root: &StorageRoot<'_>, removed: &mut ChunkSet) -> Result<u64, Status> {
        let key = (root.digest, root.shape);
        let is_version = matches!(root.kind, StorageKind::Models | StorageKind::Datasets);
        if let Some(bytes) = self.bytes_by_root.get(&(key, is_version)) {
            return Ok(*bytes);
        }

        let mut chunks: ChunkSet = self.store.new_chunk_set(self.project);
        self.search.visit(key, |chunk| {
            let is_removed = removed.contains(chunk)?;
            if is_removed {
                chunks.insert(chunk)?;
            }
            Ok(is_removed)
        })?;

        let bytes = self.store.stored_bytes_of(self.project, &mut chunks).map_err(store_status)?;
        // A root keeps nothing if all these chunks are gone.
        if bytes > 0 {
            self.kept.insert_all(&mut chunks).map_err(store_status)?;
            if is_version {
                self.in_versions.insert_all(&mut chunks).map_err(store_status)?;
            }
        }
        self.bytes_by_root.insert((key, is_version), bytes);
        Ok(bytes)
    }
}
