//! Reads archived replicas: those that are no longer in the state, and those of which the state has
//! only the newest attempts.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_blobs::segment::Segment;
use runyard_pipeline_model::{Stage, StageKind};
use runyard_replication::ArchiveRecord;
use runyard_state::State;
use runyard_state::entity::{Archive, Run, Task};
use runyard_types::{DeploymentName, ProjectName};

use super::format::ArchiveError;
use super::read::{decode_record, segments_in};

/// A revision of a deployment.
pub(crate) type RevisionRef = (DeploymentName, u32);

/// Parses a revision reference such as `digits@2`.
pub(crate) fn parse_revision(text: &str) -> Option<RevisionRef> {
    let (name, number) = text.split_once('@')?;
    Some((DeploymentName::new(name).ok()?, number.parse().ok()?))
}

/// Returns the revisions that a run's deploy stages created. The logs of those stages are the logs
/// of the replicas.
pub(crate) fn revisions_created_by<'a>(
    run: &Run,
    tasks: impl Iterator<Item = &'a Arc<Task>>,
) -> Vec<RevisionRef> {
    let is_deploy = |stage: &Stage| matches!(stage.kind, StageKind::Deploy(_));
    // Fast path: few runs have a deploy stage, and some have thousands of tasks.
    if !run.pipeline.stages.iter().any(is_deploy) {
        return Vec::new();
    }

    let revisions = tasks.filter_map(|task| {
        let stage = run.pipeline.stage(task.stage.as_ref()?.as_str())?;
        match &stage.kind {
            StageKind::Deploy(deploy) => Some((deploy.name.clone(), task.revision?)),
            _ => None,
        }
    });
    revisions.collect()
}

/// Returns the archive offsets of a revision's archived replicas and attempts.
pub(crate) fn archive_offsets(
    state: &State,
    project: &ProjectName,
    (name, number): &RevisionRef,
) -> Vec<u64> {
    let deployment = state.deployment(project, name);
    let revision = deployment.and_then(|deployment| deployment.revision(*number));
    let archived_replicas = revision.into_iter().flat_map(|revision| &revision.archived_replicas);
    let replica_offsets = archived_replicas.map(|(_, offset)| *offset);

    let live_replicas = state.replicas(project, name, *number);
    let attempt_offsets =
        live_replicas.filter_map(|task| Some(task.archived_attempts.as_ref()?.offset));
    replica_offsets.chain(attempt_offsets).collect()
}

/// Reads the replica at `offset`, with all of its archived attempts.
pub fn replica_at(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    offset: u64,
) -> Result<Task, ArchiveError> {
    let mut replica = read_replica_record(store, project, archive, offset)?;
    let mut last_offset = offset;
    while let Some(earlier) = replica.archived_attempts.take() {
        if earlier.offset >= last_offset {
            return Err(ArchiveError::Damaged(format!(
                "the replica at offset {offset} has an invalid link to its earlier attempts"
            )));
        }

        last_offset = earlier.offset;
        let earlier_record = read_replica_record(store, project, archive, last_offset)?;
        replica.attempts.splice(0..0, earlier_record.attempts);
        replica.archived_attempts = earlier_record.archived_attempts;
    }
    Ok(replica)
}

fn read_replica_record(
    store: &BlobStore,
    project: &ProjectName,
    archive: &Archive,
    offset: u64,
) -> Result<Task, ArchiveError> {
    let missing = || ArchiveError::Damaged(format!("no replica at offset {offset}"));
    let segments = segments_in(store, project, archive, offset..offset + 1)?;
    let reference = segments.first().ok_or_else(missing)?;
    let segment = Segment::open(store.get_blob(project, &reference.digest)?)?;
    let record = segment.records_from(offset).next().ok_or_else(missing)??;

    match decode_record(&record)? {
        Some(ArchiveRecord::Replica(task)) => Ok(Arc::unwrap_or_clone(task)),
        _ => Err(missing()),
    }
}
