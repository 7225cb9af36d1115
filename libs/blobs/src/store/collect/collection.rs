//! One garbage collection of one project: its beginning, marking and planning.
//!
//! To *evict* a pack is to remove it from the index, before its file is deleted. A *takeover* is
//! this process becoming the store's writer.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use runyard_types::{Digest, ProjectName};
use tokio_util::sync::CancellationToken;

use super::inventory::{IndexedChunk, index_pages};
use super::plan::{PackUsage, packs_to_remove};
use super::safeguard::Safeguard;
use super::{ChunkMarks, ChunkWalk, CollectError, CollectionPermit, RootShape};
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
    /// A longer period for the chunks that attempts [rely on](BlobStore::record_upload).
    pub for_attempts: Duration,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChunkStatus {
    Live,
    Spared,
    Garbage,
}

/// Decides whether a chunk is needed.
#[derive(Debug)]
pub(super) struct NeededChunks {
    /// The chunks that a root reaches, which need not be in the index.
    pub(super) marked: ChunkMarks,
    /// The chunks that unfinished attempts rely on, unless `used_since` covers them.
    pub(super) uploaded: ChunkMarks,
    /// Chunks that were used at or after this time are needed too.
    used_since: UseTime,
}

impl NeededChunks {
    /// Returns whether a use protects a chunk. A chunk that is not in the index has no `last_use`.
    pub(super) fn is_recent(&self, last_use: Option<UseTime>) -> bool {
        last_use >= Some(self.used_since)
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
    pub(super) started_at: UseTime,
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
        let takeovers = project.index.takeover_count();
        writer.write_claim.check_not_fenced()?;

        let mut report = CollectReport::default();
        if mode != CollectionMode::DryRun {
            if project.files.is_nearly_full() {
                report.freed_bytes = writer.remove_idle_uploads();
            }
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

        let marked = self.new_chunk_set(&project.name);
        let uploaded = self.new_chunk_set(&project.name);
        let mut used_since = self.guards.protected_since();
        // A dry run removes nothing, so the remembered checks stay valid.
        if mode != CollectionMode::DryRun {
            used_since = self.large_trees.begin_collection(&project.name, used_since);
        }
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
            needed: NeededChunks { marked, uploaded, used_since },
            has_failed: false,
            evicted_earlier: Vec::new(),
            packs_to_remove: VecDeque::new(),
            batch: Vec::new(),
            report,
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
        self.walk.visit(root, shape, |id| marked.insert(id))?;
        if is_required && let Some(node) = self.walk.unreadable_nodes().get(unreadable_before) {
            return Err(CollectError::Incomplete(*node));
        }
        self.has_failed = false;
        Ok(())
    }

    /// Chooses the packs to remove. Call it once, after marking all roots.
    ///
    /// # Errors
    /// Fails if the packs cannot be listed, or the index or the marks cannot be read.
    pub fn plan(&mut self, grace: GracePeriod) -> Result<(), CollectError> {
        self.check_may_continue()?;
        let mut files = self.project.list_pack_files()?;
        files.sort_unstable_by_key(|file| file.name);

        let writer_since = self.store.guards.writer_since();
        let grace_start = match self.started_at.minus(grace.duration) {
            since if since > writer_since => since,
            // The earliest time, so every chunk is spared.
            _ if grace.assumes_use_at_takeover => UseTime::default(),
            // Indexing a pack before or during the takeover was not a use.
            _ => writer_since,
        };
        self.needed.used_since = self.needed.used_since.min(grace_start);
        if grace.for_attempts > grace.duration {
            self.needed.uploaded = self.recent_uploads(grace.for_attempts)?;
        }

        let scanned_at = UseTime::now();
        let mut needed_bytes_by_file = HashMap::<ChunkFile, u64>::with_capacity(files.len());
        let mut journal_garbage = 0;
        self.scan_index(|(_, file, stored_len, _), status| {
            if status != ChunkStatus::Garbage {
                *needed_bytes_by_file.entry(file).or_default() += u64::from(stored_len);
            } else if matches!(file, ChunkFile::Journal { .. }) {
                journal_garbage += u64::from(stored_len);
            }
        })?;

        let index = &self.project.index;
        let usage = |file: &PackFile| {
            let (indexed_at, entry_bytes) = index.pack_summary(file.name)?;
            let age = self.started_at_wall.duration_since(file.modified).unwrap_or_default();
            // The scan may have missed chunks of a pack that was indexed after it began.
            if indexed_at > scanned_at || indexed_at < writer_since && age < grace.duration {
                return None;
            }
            let needed_bytes =
                needed_bytes_by_file.get(&ChunkFile::Pack(file.name)).copied().unwrap_or(0);
            let garbage_bytes = entry_bytes.saturating_sub(needed_bytes);
            Some(PackUsage { name: file.name, size: file.size, needed_bytes, garbage_bytes })
        };
        let planned = packs_to_remove(files.iter().filter_map(usage), self.mode);

        let size_of = |pack| {
            files
                .binary_search_by_key(&pack, |file| file.name)
                .map_or(0, |position| files[position].size)
        };
        let leftovers =
            index.evicted_packs().into_iter().map(|pack| (pack, size_of(pack))).collect();
        drop((files, needed_bytes_by_file));

        self.packs_to_remove = planned.into();
        self.evicted_earlier = leftovers;
        if self.mode == CollectionMode::DryRun {
            self.estimate(journal_garbage)?;
        }
        Ok(())
    }

    /// Turns the plan into the report of a dry run, and leaves nothing to carry out.
    fn estimate(&mut self, journal_garbage: u64) -> Result<(), CollectError> {
        let leftovers = std::mem::take(&mut self.evicted_earlier);
        let mut planned = Vec::from(std::mem::take(&mut self.packs_to_remove));
        planned.sort_unstable_by_key(|pack| pack.name);

        let leftover_sizes = leftovers.iter().map(|(_, size)| *size);
        let sizes = planned.iter().map(|pack| pack.size).chain(leftover_sizes);
        let copied_bytes: u64 = planned.iter().map(|pack| pack.needed_bytes).sum();
        let totals = self.totals(|file| match file {
            ChunkFile::Pack(name) => planned.binary_search_by_key(&name, |pack| pack.name).is_ok(),
            ChunkFile::Journal { .. } => true,
        })?;

        self.report = CollectReport {
            freed_bytes: sizes.sum::<u64>() + journal_garbage,
            packs_deleted: (planned.len() + leftovers.len()) as u64,
            packs_written: copied_bytes.div_ceil(crate::pack::PACK_BYTES_TARGET as u64),
            copied_bytes,
            ..totals
        };
        Ok(())
    }

    /// Sums the live and the spared chunks, without the garbage in files that would be removed.
    fn totals(
        &mut self,
        is_removed: impl Fn(ChunkFile) -> bool,
    ) -> Result<CollectReport, CollectError> {
        let mut totals = CollectReport::default();
        self.scan_index(|(_, file, stored_len, _), status| {
            if status == ChunkStatus::Live {
                totals.live_bytes += u64::from(stored_len);
            } else if status == ChunkStatus::Spared || !is_removed(file) {
                totals.spared_bytes += u64::from(stored_len);
            }
        })?;
        Ok(totals)
    }

    /// Calls `visit` with each chunk of the index, and its status. The index and the marks
    /// have the same order, so both are read once.
    fn scan_index(
        &mut self,
        mut visit: impl FnMut(IndexedChunk, ChunkStatus),
    ) -> Result<(), CollectError> {
        for page in index_pages(&self.project) {
            self.check_may_continue()?;
            for chunk @ (id, _, _, last_use) in page? {
                let needed = &mut self.needed;
                let status = if needed.marked.contains(&id)? {
                    ChunkStatus::Live
                } else if needed.is_recent(Some(last_use)) || needed.uploaded.contains(&id)? {
                    ChunkStatus::Spared
                } else {
                    ChunkStatus::Garbage
                };
                visit(chunk, status);
            }
        }
        Ok(())
    }

    /// Ends the collection. Its report counts the evicted packs as deleted.
    ///
    /// # Errors
    /// Fails if it is interrupted, or the index or the marks cannot be read.
    pub fn finish(mut self) -> Result<CollectReport, CollectError> {
        let CollectReport { live_bytes, spared_bytes, .. } = match self.mode {
            CollectionMode::DryRun => self.report,
            CollectionMode::Scheduled | CollectionMode::Thorough => self.totals(|_| false)?,
        };
        let freed_bytes = self.report.freed_bytes.saturating_sub(self.report.copied_bytes);
        Ok(CollectReport { live_bytes, spared_bytes, freed_bytes, ..self.report })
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
