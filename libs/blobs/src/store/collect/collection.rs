//! One garbage collection of one project: its beginning, marking and planning.
//!
//! To *evict* a pack is to remove it from the index, before its file is deleted. A *takeover* is
//! this process becoming the store's writer.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use runyard_types::{Digest, ProjectName};
use tokio_util::sync::CancellationToken;

use super::plan::{PackUsage, packs_to_remove};
use super::safeguard::Safeguard;
use super::{ChunkSet, ChunkWalk, CollectError, CollectionPermit, RootShape, read_lock_index};
use crate::pack::PackEntry;
use crate::store::index::{ChunkFile, UseTime};
use crate::store::project::{ProjectStore, ProjectWriter};
use crate::store::{BlobStore, PackFile, PackName};

/// How much a collection does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollectionMode {
    /// Leaves garbage in large packs that are mostly live.
    Scheduled,
    /// Rewrites every pack that holds garbage.
    Thorough,
    /// Reports what `Thorough` would do, and changes nothing.
    DryRun,
}

/// Which unreferenced chunks are spared, so that uploads in progress need not be repeated.
#[derive(Debug, Clone, Copy, Default)]
pub struct GracePeriod {
    /// Spares chunks that were stored or used within this time before the collection began.
    pub duration: Duration,
    /// Counts everything as used when this process became the writer. Otherwise, the age of a pack
    /// stands in for the uses that only earlier writers knew of.
    pub assumes_use_at_takeover: bool,
}

/// What a collection did, or would do. Sizes are stored bytes, after compression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CollectReport {
    /// Size of the chunks that roots reach.
    pub live_bytes: u64,
    /// Size of the unreferenced chunks that remain, because they are within the grace period or in
    /// a mostly live pack.
    pub spared_bytes: u64,
    /// By how much the store's files have shrunk.
    pub freed_bytes: u64,
    pub packs_deleted: u64,
    pub packs_written: u64,
    /// Size of the packs that compaction wrote.
    pub copied_bytes: u64,
}

/// Decides whether a chunk is needed.
#[derive(Debug)]
pub(super) struct NeededChunks {
    marked: ChunkSet,
    /// Chunks that were used at or after this time are needed too.
    used_since: UseTime,
}

impl NeededChunks {
    pub(super) fn contains(&self, id: &Digest, last_use: UseTime) -> bool {
        last_use >= self.used_since || self.marked.contains(id)
    }

    /// Returns whether a root reaches the chunk, which need not be in the index.
    pub(super) fn is_marked(&self, id: &Digest) -> bool {
        self.marked.contains(id)
    }
}

/// A collection in progress. Its methods block. It may be dropped at any step.
#[derive(Debug)]
pub struct Collection {
    pub(super) store: Arc<BlobStore>,
    pub(super) project: Arc<ProjectStore>,
    pub(super) writer: Arc<ProjectWriter>,
    mode: CollectionMode,
    stop: CancellationToken,
    /// The grace period ends here, so that a slow mark does not shorten it.
    started_at: UseTime,
    /// The same instant by the wall clock, for comparison with the files' modification times.
    started_at_wall: SystemTime,
    /// How often this process had become the store's writer when the collection began.
    pub(super) takeovers_at_start: u64,
    walk: ChunkWalk,
    pub(super) needed: NeededChunks,
    /// Whether marking has failed, so that nothing may be removed.
    has_failed: bool,
    /// Packs that an earlier collection evicted but did not delete, with their sizes.
    pub(super) evicted_earlier: Vec<(PackName, u64)>,
    pub(super) packs_to_remove: VecDeque<PackUsage>,
    /// The packs whose needed chunks have been copied, with their indexes.
    pub(super) batch: Vec<(PackUsage, Vec<PackEntry>)>,
    /// Until the end, `freed_bytes` does not account for the copies.
    pub(super) report: CollectReport,
    _permit: CollectionPermit,
}

impl BlobStore {
    /// Begins a collection of `project`, which `stop` interrupts. The roots must come from a state
    /// that is read after this call, and that includes every command proposed before it. Blocks.
    ///
    /// Unless it is a dry run, release 0.1 can no longer open the store afterwards.
    ///
    /// # Errors
    /// Fails if this process is not the writer.
    pub fn begin_collection(
        self: &Arc<Self>,
        permit: CollectionPermit,
        project: &ProjectName,
        mode: CollectionMode,
        stop: CancellationToken,
    ) -> Result<Collection, CollectError> {
        let (project, writer) = self.project_and_writer(project)?;
        let takeovers = read_lock_index(&project).takeover_count();
        writer.write_claim.check_not_fenced()?;

        if mode != CollectionMode::DryRun {
            // Only tests ever switch a safeguard off.
            if Safeguard::UniqueNames.is_active() {
                self.use_unique_pack_names()?;
            }
            // On a full disk these may fail, and deleting packs is then all the more useful.
            let cleanups = [project.sweep_leftovers(&writer), project.flush_journals(&writer)];
            for error in cleanups.iter().filter_map(|result| result.as_ref().err()) {
                let error = error as &dyn std::error::Error;
                tracing::warn!(error, "failed to clean up uploads and journals before collection");
            }
        }

        let used_since = self.guards.protected_since();
        Ok(Collection {
            store: Arc::clone(self),
            walk: ChunkWalk::new(self, &project.name),
            project,
            writer,
            mode,
            stop,
            started_at: UseTime::now(),
            started_at_wall: SystemTime::now(),
            takeovers_at_start: takeovers,
            needed: NeededChunks { marked: ChunkSet::default(), used_since },
            has_failed: false,
            evicted_earlier: Vec::new(),
            packs_to_remove: VecDeque::new(),
            batch: Vec::new(),
            report: CollectReport::default(),
            _permit: permit,
        })
    }
}

impl Collection {
    /// Marks the chunks below a root as live. May be called until the last eviction. A root
    /// without `is_required`, such as a cache entry, may be incomplete already.
    ///
    /// # Errors
    /// Fails if it cannot tell which chunks are below the root. Nothing is removed afterwards.
    pub fn mark(
        &mut self,
        root: Digest,
        shape: RootShape,
        is_required: bool,
    ) -> Result<(), CollectError> {
        self.check_may_continue()?;

        self.has_failed = true;
        let unreadable_before = self.walk.unreadable_nodes().len();
        let marked = &mut self.needed.marked;
        self.walk.visit(root, shape, |id, _| _ = marked.insert(&id))?;
        if is_required && let Some(node) = self.walk.unreadable_nodes().get(unreadable_before) {
            return Err(CollectError::Incomplete(*node));
        }
        self.has_failed = false;
        Ok(())
    }

    /// Chooses the packs to remove. Call it once, after marking all roots.
    ///
    /// # Errors
    /// Fails if the packs cannot be listed.
    pub fn plan(&mut self, grace: GracePeriod) -> Result<(), CollectError> {
        self.check_may_continue()?;
        let mut files = self.project.list_pack_files()?;
        files.sort_by_key(|file| file.name);

        let writer_since = self.store.guards.writer_since();
        let grace_start = match self.started_at.minus(grace.duration) {
            since if since > writer_since => since,
            // The earliest time, so every chunk is spared.
            _ if grace.assumes_use_at_takeover => UseTime::default(),
            // Indexing a pack before or during the takeover was not a use.
            _ => writer_since,
        };
        self.needed.used_since = self.needed.used_since.min(grace_start);

        let index = read_lock_index(&self.project);
        let mut needed_bytes_by_file = HashMap::<ChunkFile, u64>::new();
        let mut journal_garbage = 0;
        for (id, file, stored_len, last_use) in index.chunks() {
            if self.needed.contains(id, last_use) {
                *needed_bytes_by_file.entry(file).or_default() += u64::from(stored_len);
            } else if matches!(file, ChunkFile::Journal { .. }) {
                journal_garbage += u64::from(stored_len);
            }
        }

        let usage = |file: &PackFile| {
            let (indexed_at, entry_bytes) = index.pack_summary(file.name)?;
            let age = self.started_at_wall.duration_since(file.modified).unwrap_or_default();
            if indexed_at < writer_since && age < grace.duration {
                return None;
            }
            let needed_bytes =
                needed_bytes_by_file.get(&ChunkFile::Pack(file.name)).copied().unwrap_or(0);
            let garbage_bytes = entry_bytes.saturating_sub(needed_bytes);
            Some(PackUsage { name: file.name, size: file.size, needed_bytes, garbage_bytes })
        };
        let planned = packs_to_remove(files.iter().filter_map(usage).collect(), self.mode);

        let size_of = |pack| {
            files
                .binary_search_by_key(&pack, |file| file.name)
                .map_or(0, |position| files[position].size)
        };
        let leftovers =
            index.evicted_packs().into_iter().map(|pack| (pack, size_of(pack))).collect();
        drop(index);

        self.packs_to_remove = planned.into();
        self.evicted_earlier = leftovers;
        if self.mode == CollectionMode::DryRun {
            self.estimate(journal_garbage);
        }
        Ok(())
    }

    /// Turns the plan into the report of a dry run, and leaves nothing to carry out.
    fn estimate(&mut self, journal_garbage: u64) {
        let leftover_sizes = self.evicted_earlier.iter().map(|(_, size)| *size);
        let sizes = self.packs_to_remove.iter().map(|pack| pack.size).chain(leftover_sizes);
        let copied_bytes: u64 = self.packs_to_remove.iter().map(|pack| pack.needed_bytes).sum();
        let removed_packs: HashSet<_> =
            self.packs_to_remove.iter().map(|pack| ChunkFile::Pack(pack.name)).collect();

        self.report = CollectReport {
            freed_bytes: sizes.sum::<u64>() + journal_garbage,
            packs_deleted: (self.packs_to_remove.len() + self.evicted_earlier.len()) as u64,
            packs_written: copied_bytes.div_ceil(crate::pack::PACK_BYTES_TARGET as u64),
            copied_bytes,
            ..self.totals(|file| {
                removed_packs.contains(&file) || matches!(file, ChunkFile::Journal { .. })
            })
        };
        self.packs_to_remove.clear();
        self.evicted_earlier.clear();
    }

    /// Sums the live and the spared chunks, without the garbage in files that would be removed.
    fn totals(&self, is_removed: impl Fn(ChunkFile) -> bool) -> CollectReport {
        let mut totals = CollectReport::default();
        for (id, file, stored_len, last_use) in read_lock_index(&self.project).chunks() {
            if self.needed.marked.contains(id) {
                totals.live_bytes += u64::from(stored_len);
            } else if self.needed.contains(id, last_use) || !is_removed(file) {
                totals.spared_bytes += u64::from(stored_len);
            }
        }
        totals
    }

    /// Ends the collection. Its report counts the evicted packs as deleted.
    pub fn finish(self) -> CollectReport {
        let CollectReport { live_bytes, spared_bytes, .. } = match self.mode {
            CollectionMode::DryRun => self.report,
            CollectionMode::Scheduled | CollectionMode::Thorough => self.totals(|_| false),
        };
        let freed_bytes = self.report.freed_bytes.saturating_sub(self.report.copied_bytes);
        CollectReport { live_bytes, spared_bytes, freed_bytes, ..self.report }
    }

    pub(super) fn check_may_continue(&self) -> Result<(), CollectError> {
        if self.store.guards.is_paused() {
            return Err(CollectError::Paused);
        }
        if self.has_failed || self.stop.is_cancelled() {
            return Err(CollectError::Interrupted);
        }
        Ok(())
    }
}
