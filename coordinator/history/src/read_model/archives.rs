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
use super::write::{BATCH, ReadModelBatch};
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
    reached: BTreeMap<ProjectName, u64>,
    /// Projects whose archive manifest is damaged.
    unlisted: BTreeSet<ProjectName>,
    tried: Option<Instant>,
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
    pub(super) fn take(mut self) -> Result<(), ReadModelError> {
        let mut first = None;
        if self.gaps.tried.is_some_and(|tried| tried.elapsed() >= RETRY_INTERVAL) {
            self.gaps.unlisted.clear();
            self.fill(&mut first)?;
        }
        for (project, archive) in self.state.archives.iter() {
            let reached = self.gaps.reached.get(project);
            let from = reached.or_else(|| self.meta.archived.get(project)).copied().unwrap_or(0);
            if from < archive.end && !self.gaps.unlisted.contains(project) {
                note(&mut first, self.archive(project, archive, from))?;
            }
        }
        first.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Retries the damaged segments.
    fn fill(&mut self, first: &mut Option<ArchiveError>) -> Result<(), ReadModelError> {
        self.gaps.tried = None;
        for (project, segment) in std::mem::take(&mut self.gaps.segments) {
            if note(first, self.segment(&project, &segment, segment.from, None))? {
                self.gaps.add(&project, segment);
            }
        }
        let open: BTreeSet<&ProjectName> =
            self.gaps.segments.iter().map(|(project, _)| project).collect();
        let meta = &mut *self.meta;
        self.gaps.reached.retain(|project, reached| {
            let stays = open.contains(project);
            if !stays {
                meta.archived.insert(project.clone(), *reached);
            }
            stays
        });
        Ok(())
    }

    fn archive(
        &mut self,
        project: &ProjectName,
        archive: &Archive,
        from: u64,
    ) -> Result<(), ReadModelError> {
        let segments = segments_in(self.store, project, archive, from..u64::MAX);
        if segments.as_ref().is_err_and(ArchiveError::is_damage) {
            self.gaps.unlisted.insert(project.clone());
            self.gaps.tried = Some(Instant::now());
        }
        let mut first = None;
        for segment in segments? {
            let to = (!self.gaps.reached.contains_key(project)).then_some(segment.to);
            let done = self.segment(project, &segment, from, to);
            match done {
                // Later segments can be read without this one.
                Err(ReadModelError::Archive(error)) if error.is_damage() => {
                    first.get_or_insert(error);
                    self.gaps.add(project, segment);
                }
                done => {
                    done?;
                    if let Some(reached) = self.gaps.reached.get_mut(project) {
                        *reached = segment.to;
                    }
                }
            }
        }
        first.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Imports a segment's records starting at offset `from`. Idempotent.
    fn segment(
        &mut self,
        project: &ProjectName,
        segment: &SegmentRef,
        from: u64,
        to: Option<u64>,
    ) -> Result<(), ReadModelError> {
        let Self { db, meta, state, store, .. } = self;
        let mut batch = ReadModelBatch::new(db, meta.clone());
        let mut parts = 0;
        // A run's row is added once its tasks, which follow it, have been read.
        let mut open: Option<(u64, Arc<Run>, Vec<Arc<Task>>)> = None;
        for_each_record_in_segment(store, project, segment, from, |offset, part| {
            if parts == BATCH {
                let full = std::mem::replace(
                    &mut batch,
                    ReadModelBatch::new(db, ReadModelMeta::default()),
                );
                **meta = full.write()?;
                (batch.meta, parts) = (meta.clone(), 0);
            }
            parts += 1;
            if !matches!(part, ArchiveRecord::Task(_))
                && let Some((offset, run, tasks)) = open.take()
            {
                add_run(&mut batch, offset, &run, &tasks)?;
            }
            match part {
                // A deleted run stays in the archive until the archive is rewritten.
                ArchiveRecord::Run(run) if state.is_archived(project, &run.name) => {
                    open = Some((offset, run, Vec::new()));
                }
                ArchiveRecord::Task(task) => {
                    if let Some((_, _, tasks)) = &mut open {
                        tasks.push(task);
                    }
                }
                ArchiveRecord::Run(_) | ArchiveRecord::Replica(_) => {}
                ArchiveRecord::Event(event) => batch.event(state, &event)?,
            }
            Ok::<_, ReadModelError>(())
        })?;
        if let Some((offset, run, mut tasks)) = open {
            // A large run continues in the next segment, whose import reports any damage.
            if let Some(archive) = state.archives.get(project).filter(|it| it.end > segment.to) {
                match run_at(store, project, archive, offset) {
                    Ok((_, all)) => tasks = all,
                    Err(error) if error.is_damage() => {}
                    Err(error) => return Err(error.into()),
                }
            }
            add_run(&mut batch, offset, &run, &tasks)?;
        }
        if let Some(to) = to {
            batch.meta.archived.insert(project.clone(), to);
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
    batch.remove_archived_run_events(&run.project, &run.name);
    batch.run(&run.project, &RunRow::for_archived_run(run, tasks, offset), key)
}

impl ArchiveGaps {
    fn add(&mut self, project: &ProjectName, segment: SegmentRef) {
        let reached = self.reached.entry(project.clone()).or_default();
        *reached = segment.to.max(*reached);
        self.segments.push((project.clone(), segment));
        self.tried = Some(Instant::now());
    }
}

/// Stores the first archive error in `first`, and returns whether `done` was an archive error. Any
/// other error is propagated and aborts the import.
fn note(
    first: &mut Option<ArchiveError>,
    done: Result<(), ReadModelError>,
) -> Result<bool, ReadModelError> {
    match done {
        Err(ReadModelError::Archive(error)) => {
            first.get_or_insert(error);
            Ok(true)
        }
        done => done.map(|()| false),
    }
}
