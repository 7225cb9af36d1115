//! Reads all runs and replicas of an archive, to find the blobs that they reference.

use std::collections::HashSet;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_replication::ArchiveRecord;
use runyard_state::entity::{Archive, Run, Task};
use runyard_types::{Digest, ProjectName};

use super::format::ArchiveError;
use super::read::{for_each_record_in_segment, segments_in};

/// An archived run with its tasks, or some archived attempts of a replica.
#[derive(Debug)]
pub enum ArchivedWork {
    Run(Arc<Run>, Vec<Arc<Task>>),
    Replica(Arc<Task>),
}

/// Reads several versions of one project's archive, and each segment that they share only once.
#[derive(Debug)]
pub struct ArchiveScanner<'a> {
    store: &'a BlobStore,
    project: &'a ProjectName,
    seen_segments: HashSet<Digest>,
}

impl<'a> ArchiveScanner<'a> {
    pub fn new(store: &'a BlobStore, project: &'a ProjectName) -> Self {
        Self { store, project, seen_segments: HashSet::new() }
    }

    /// Visits the work in the segments of `archive` that no earlier call has read. Deleted runs are
    /// visited until the archive has been rewritten without them.
    ///
    /// # Errors
    /// Fails if any part cannot be read. After damage, the readable segments are visited first.
    pub fn scan(
        &mut self,
        archive: &Archive,
        visit: &mut dyn FnMut(ArchivedWork),
    ) -> Result<(), ArchiveError> {
        let segments = segments_in(self.store, self.project, archive, 0..u64::MAX)?;
        let covered_to = segments
            .iter()
            .try_fold(0, |offset, segment| (segment.from == offset).then_some(segment.to));
        let mut damage = (covered_to != Some(archive.end)).then(|| {
            ArchiveError::Damaged(format!("its segments do not cover offsets 0 to {}", archive.end))
        });

        let mut current_work: Option<ArchivedWork> = None;
        // After a skipped segment, tasks may appear without their run. An earlier call has already
        // visited that run with all its tasks: had the run been deleted since, every one of its
        // segments would have a new digest.
        let mut has_skipped = false;
        for segment in segments {
            if !self.seen_segments.insert(segment.digest) {
                has_skipped = true;
                current_work.take().into_iter().for_each(&mut *visit);
                continue;
            }

            let result = for_each_record_in_segment(
                self.store,
                self.project,
                &segment,
                segment.from,
                |offset, record| {
                    let next_work = match record {
                        ArchiveRecord::Run(run) => Some(ArchivedWork::Run(run, Vec::new())),
                        ArchiveRecord::Replica(task) => Some(ArchivedWork::Replica(task)),
                        ArchiveRecord::Event(_) => None,
                        ArchiveRecord::Task(task) => {
                            match &mut current_work {
                                Some(ArchivedWork::Run(run, tasks))
                                    if task.key.run() == Some(&run.name) =>
                                {
                                    tasks.push(task);
                                }
                                _ if has_skipped => {}
                                _ => {
                                    let message =
                                        format!("the task at offset {offset} follows no run");
                                    return Err(ArchiveError::Damaged(message));
                                }
                            }
                            return Ok(());
                        }
                    };
                    std::mem::replace(&mut current_work, next_work)
                        .into_iter()
                        .for_each(&mut *visit);
                    Ok(())
                },
            );

            match result {
                Ok(()) => {}
                Err(error) if error.is_damage() => {
                    damage.get_or_insert(error);
                    has_skipped = true;
                }
                Err(error) => return Err(error),
            }
        }

        current_work.into_iter().for_each(visit);
        damage.map_or(Ok(()), Err)
    }
}
