//! What left the state, from the archives of all projects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use runyard_blobs::LocalStore;
use runyard_blobs::segment::SegmentRef;
use runyard_replication::ArchiveRecord;
use runyard_state::State;
use runyard_state::entity::Archive;
use runyard_types::ProjectName;

use super::error::ReadModelError;
use super::keys;
use super::progress::ReadModelMeta;
use super::row::RunRow;
use super::write::{BATCH, ReadModelBatch};
use crate::archive::format::ArchiveError;
use crate::archive::read::{each_of, segments_in};

/// Between two looks at blobs that were damaged or lost.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// What of the archives is damaged or lost. All else is taken in without it.
#[derive(Debug, Default)]
pub(super) struct ArchiveGaps {
    segments: Vec<(ProjectName, SegmentRef)>,
    /// Up to where the archives with such segments were read all the same. The rows' own place stays before the first of
    /// them, for the next start.
    reached: BTreeMap<ProjectName, u64>,
    /// Those whose list of segments is damaged.
    unlisted: BTreeSet<ProjectName>,
    tried: Option<Instant>,
}

/// The read model as it takes in what the archives have and it has not: all of them, where it is built anew.
pub(super) struct ArchiveImporter<'a> {
    pub(super) db: &'a sled::Db,
    pub(super) meta: &'a mut ReadModelMeta,
    pub(super) gaps: &'a mut ArchiveGaps,
    pub(crate) state: &'a State,
    pub(crate) store: &'a LocalStore,
}

impl ArchiveImporter<'_> {
    /// Goes on with the others where one archive, or a part of it, can't be read, and tells of the first of them.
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

    /// Looks again at what was damaged.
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
                // Those behind it are found without it.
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

    /// The parts from an offset on. Those that are there already change nothing.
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
        each_of(store, project, segment, from, |offset, part| {
            if parts == BATCH {
                let full = std::mem::replace(
                    &mut batch,
                    ReadModelBatch::new(db, ReadModelMeta::default()),
                );
                **meta = full.write()?;
                (batch.meta, parts) = (meta.clone(), 0);
            }
            parts += 1;
            match part {
                // One that was deleted is there until the archive is written anew.
                ArchiveRecord::Run(run) if state.is_archived(project, &run.name) => {
                    let key = keys::run(project, run.created_at.0, run.uid);
                    batch.forget_events(project, &run.name);
                    batch.run(project, &RunRow::of_archived(&run, offset), key)
                }
                ArchiveRecord::Run(_) | ArchiveRecord::Task(_) | ArchiveRecord::Replica(_) => {
                    Ok(())
                }
                ArchiveRecord::Event(event) => batch.event(state, &event),
            }
        })?;
        if let Some(to) = to {
            batch.meta.archived.insert(project.clone(), to);
        }
        **meta = batch.write()?;
        Ok(())
    }
}

impl ArchiveGaps {
    fn add(&mut self, project: &ProjectName, segment: SegmentRef) {
        let reached = self.reached.entry(project.clone()).or_default();
        *reached = segment.to.max(*reached);
        self.segments.push((project.clone(), segment));
        self.tried = Some(Instant::now());
    }
}

/// Keeps the first error about an archive, and says whether there was one; any other ends it all.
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
