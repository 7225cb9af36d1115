//! Reads archived replicas: those that are no longer in the state, and those of which the state has
//! only the newest attempts.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_blobs::segment::Segment;
use runyard_pipeline::{Stage, StageKind};
use runyard_replication::ArchiveRecord;
use runyard_state::State;
use runyard_state::entity::{Archive, Run, Task};
use runyard_types::{DeploymentName, ProjectName};

use super::format::ArchiveError;
use super::read::{part, segments_in};

/// A revision of a deployment.
pub(crate) type RevisionRef = (DeploymentName, u32);

/// Parses a revision reference such as `digits@2`.
pub(crate) fn revision(text: &str) -> Option<RevisionRef> {
    let (name, number) = text.split_once('@')?;
    Some((DeploymentName::new(name).ok()?, number.parse().ok()?))
}

/// Returns the revisions that a run's deploy stages created. The logs of those stages are the logs
/// of the replicas.
pub(crate) fn revisions_created_by<'a>(
    run: &Run,
    tasks: impl Iterator<Item = &'a Arc<Task>>,
) -> Vec<RevisionRef> {
    let deploys = |stage: &Stage| matches!(stage.kind, StageKind::Deploy(_));
    // Fast path: few runs have a deploy stage, and some have thousands of tasks.
    if !run.pipeline.stages.iter().any(deploys) {
        return Vec::new();
    }
    let made = tasks.filter_map(|task| {
        let stage = run.pipeline.stage(task.stage.as_ref()?.as_str())?;
        match &stage.kind {
            StageKind::Deploy(deploy) => Some((deploy.name.clone(), task.revision?)),
            _ => None,
        }
    });
    made.collect()
}

/// Returns the archive offsets of a revision's archived replicas and attempts.
pub(crate) fn places(
    state: &State,
    project: &ProjectName,
    (name, number): &RevisionRef,
) -> Vec<u64> {
    let gone = state.deployment(project, name).and_then(|own| own.revision(*number));
    let gone = gone.into_iter().flat_map(|revision| &revision.archived).map(|(_, offset)| *offset);
    let here = state.replicas(project, name, *number);
    gone.chain(here.filter_map(|task| Some(task.earlier.as_ref()?.offset))).collect()
}

/// Reads the replica at `offset`, with all of its archived attempts.
pub fn replica_at(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    offset: u64,
) -> Result<Task, ArchiveError> {
    let mut found = one(store, project, archive, offset)?;
    let mut last = offset;
    while let Some(earlier) = found.earlier.take() {
        if earlier.offset >= last {
            return Err(ArchiveError::Damaged(format!(
                "the replica at offset {offset} has an invalid link to its earlier attempts"
            )));
        }
        last = earlier.offset;
        let before = one(store, project, archive, last)?;
        found.attempts.splice(0..0, before.attempts);
        found.earlier = before.earlier;
    }
    Ok(found)
}

fn one(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    offset: u64,
) -> Result<Task, ArchiveError> {
    let missing = || ArchiveError::Damaged(format!("no replica at offset {offset}"));
    let segments = segments_in(store, project, archive, offset..offset + 1)?;
    let segment = segments.first().ok_or_else(missing)?;
    let opened = Segment::open(store.get_blob(project, &segment.digest)?)?;
    let record = opened.records_from(offset).next().ok_or_else(missing)??;
    match part(&record)? {
        Some(ArchiveRecord::Replica(task)) => Ok(Arc::unwrap_or_clone(task)),
        _ => Err(missing()),
    }
}
