//! Imports the archives of all projects into the read model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_blobs::BlobStore;
use runyard_blobs::segment::SegmentRef;
use runyard_replication::ArchiveRecord;
use runyard_state::State;
use runyard_state::entity::{Archive, Run, Task};
use runyard_types::ProjectName;

use super::error::ReadModelError;
use super::keys;
use super::progress::ReadModelMeta;
use super::row::RunRow;
use super::write::{BATCH_EVENTS, ReadModelBatch};
use crate::archive::format::ArchiveError;
use crate::archive::read::{for_each_record_in_segment, run_at, segments_in};

/// Interval between retries of corrupt or lost blobs.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The corrupt or lost parts of the archives. Everything else is imported without them.
#[derive(Debug, Default)]
pub(super) struct ArchiveGaps {
    segments: Vec<(ProjectName, SegmentRef)>,
    /// How far each archive with damaged segments has been read. The persisted progress stays
    /// before the first damaged segment, so that the next start retries it.
    read_offsets: BTreeMap<ProjectName, u64>,
    /// Projects whose archive manifest is damaged.
    damaged_manifests: BTreeSet<ProjectName>,
    last_attempt: Option<Instant>,
}

/// Imports the archive records that the read model does not have yet, which is all of them during a
/// rebuild.
pub(super) struct ArchiveImporter<'a> {
    pub(super) db: &'a sled::Db,
    pub(super) meta: &'a mut ReadModelMeta,
    pub(super) gaps: &'a mut ArchiveGaps,
    pub(crate) state: &'a State,
    pub(crate) store: &'a BlobStore,
}

impl ArchiveImporter<'_> {
    /// Imports new records from every archive. If an archive or a part of one is unreadable,
    /// continues with the rest and returns the first error.
    pub(super) fn import_new_records(mut self) -> Result<(), ReadModelError> {
        let mut first_error = None;
        if self
            .gaps
            .last_attempt
            .is_some_and(|last_attempt| last_attempt.elapsed() >= RETRY_INTERVAL)
        {
            self.gaps.damaged_manifests.clear();
            self.retry_damaged_segments(&mut first_error)?;
        }

        for (project, archive) in self.state.archives.iter() {
            let read_offset = self.gaps.read_offsets.get(project);
            let from = read_offset
                .or_else(|| self.meta.archive_offsets.get(project))
                .copied()
                .unwrap_or(0);
            if from < archive.end && !self.gaps.damaged_manifests.contains(project) {
                record_archive_error(
                    &mut first_error,
                    self.import_archive(project, archive, from),
                )?;
            }
        }
        first_error.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Retries the damaged segments.
    fn retry_damaged_segments(
        &mut self,
        first_error: &mut Option<ArchiveError>,
    ) -> Result<(), ReadModelError> {
        self.gaps.last_attempt = None;
        for (project, segment) in std::mem::take(&mut self.gaps.segments) {
            let progress_to_persist = None;
            let result = self.import_segment(&project, &segment, segment.from, progress_to_persist);
            if record_archive_error(first_error, result)? {
                self.gaps.add(&project, segment);
            }
        }

        let projects_with_gaps: BTreeSet<&ProjectName> =
            self.gaps.segments.iter().map(|(project, _)| project).collect();
        let meta = &mut *self.meta;
        self.gaps.read_offsets.retain(|project, read_offset| {
            let has_gap = projects_with_gaps.contains(project);
            if !has_gap {
                meta.archive_offsets.insert(project.clone(), *read_offset);
            }
            has_gap
        });
        Ok(())
    }

    fn import_archive(
        &mut self,
        project: &ProjectName,
        archive: &Archive,
        from: u64,
    ) -> Result<(), ReadModelError> {
        let segments = segments_in(self.store, project, archive, from..u64::MAX);
        if segments.as_ref().is_err_and(ArchiveError::is_damage) {
            self.gaps.damaged_manifests.insert(project.clone());
            self.gaps.last_attempt = Some(Instant::now());
        }

        let mut first_error = None;
        for segment in segments? {
            let progress_to_persist =
                (!self.gaps.read_offsets.contains_key(project)).then_some(segment.to);
            let result = self.import_segment(project, &segment, from, progress_to_persist);
            match result {
                // Later segments can be read without this one.
                Err(ReadModelError::Archive(error)) if error.is_damage() => {
                    first_error.get_or_insert(error);
                    self.gaps.add(project, segment);
                }
                result => {
                    result?;
                    if let Some(read_offset) = self.gaps.read_offsets.get_mut(project) {
                        *read_offset = segment.to;
                    }
                }
            }
        }
        first_error.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Imports a segment's records starting at offset `from`. Idempotent.
    fn import_segment(
        &mut self,
        project: &ProjectName,
        segment: &SegmentRef,
        from: u64,
        progress_to_persist: Option<u64>,
    ) -> Result<(), ReadModelError> {
        let Self { db, meta, state, store, .. } = self;
        let mut batch = ReadModelBatch::new(db, meta.clone());
        let mut batch_records = 0;
        // A run's row is added once its tasks, which follow it, have been read.
        let mut current_run: Option<(u64, Arc<Run>, Vec<Arc<Task>>)> = None;

        for_each_record_in_segment(store, project, segment, from, |offset, record| {
            if batch_records == BATCH_EVENTS {
                let full_batch = std::mem::replace(
                    &mut batch,
                    ReadModelBatch::new(db, ReadModelMeta::default()),
                );
                **meta = full_batch.write()?;
                batch.meta = meta.clone();
                batch_records = 0;
            }
            batch_records += 1;

            if !matches!(record, ArchiveRecord::Task(_))
                && let Some((offset, run, tasks)) = current_run.take()
            {
                add_run(&mut batch, offset, &run, &tasks)?;
            }

            match record {
                // A deleted run stays in the archive until the archive is rewritten.
                ArchiveRecord::Run(run) if state.is_archived(project, &run.name) => {
                    current_run = Some((offset, run, Vec::new()));
                }
                ArchiveRecord::Task(task) => {
                    if let Some((_, _, tasks)) = &mut current_run {
                        tasks.push(task);
                    }
                }
                ArchiveRecord::Run(_) | ArchiveRecord::Replica(_) => {}
                ArchiveRecord::Event(event) => batch.add_event(state, &event)?,
            }
            Ok::<_, ReadModelError>(())
        })?;

        if let Some((offset, run, mut tasks)) = current_run {
            // A large run continues in the next segment, whose import reports any damage.
            if let Some(archive) =
                state.archives.get(project).filter(|archive| archive.end > segment.to)
            {
                match run_at(store, project, archive, offset) {
                    Ok((_, all_tasks)) => tasks = all_tasks,
                    Err(error) if error.is_damage() => {}
                    Err(error) => return Err(error.into()),
                }
            }
            add_run(&mut batch, offset, &run, &tasks)?;
        }

        if let Some(offset) = progress_to_persist {
            batch.meta.archive_offsets.insert(project.clone(), offset);
        }
        **meta = batch.write()?;
        Ok(())
    }
}

fn add_run(
    batch: &mut ReadModelBatch<'_>,
    offset: u64,
    run: &Run,
    tasks: &[Arc<Task>],
) -> Result<(), ReadModelError> {
    let key = keys::run(&run.project, run.created_at.0, run.uid);
    batch.remove_run_events(&run.project, &run.name);
    batch.put_run(&run.project, &RunRow::for_archived_run(run, tasks, offset), key)
}

impl ArchiveGaps {
    fn add(&mut self, project: &ProjectName, segment: SegmentRef) {
        let read_offset = self.read_offsets.entry(project.clone()).or_default();
        *read_offset = segment.to.max(*read_offset);
        self.segments.push((project.clone(), segment));
        self.last_attempt = Some(Instant::now());
    }
}

/// Stores the first archive error in `first_error`, and returns whether `result` was an archive error. Any
/// other error is propagated and aborts the import.
fn record_archive_error(
    first_error: &mut Option<ArchiveError>,
    result: Result<(), ReadModelError>,
) -> Result<bool, ReadModelError> {
    match result {
        Err(ReadModelError::Archive(error)) => {
            first_error.get_or_insert(error);
            Ok(true)
        }
        result => result.map(|()| false),
    }
}
