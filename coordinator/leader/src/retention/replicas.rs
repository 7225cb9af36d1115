//! Selects replicas to archive: those that have ended, and old attempts of those that restarted
//! often.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_replication::ArchiveRecord;
use runyard_state::entity::Task;
use runyard_state::{ArchivedReplica, State};
use runyard_types::{Digest, ProjectName};

/// Number of replica attempts that must accumulate in a project before they are archived.
const ATTEMPTS_BATCH: usize = 1_000;
/// Maximum number of replicas per batch, because the Raft log entry names each one.
const REPLICAS_MAX: usize = 1_000;

/// A replica and the range of its attempts to archive.
#[derive(Debug)]
pub struct ReplicaToArchive {
    task: Arc<Task>,
    /// The last attempt to archive.
    last_attempt: u32,
    /// A digest of those attempts as they were when the batch was built.
    digest: Digest,
}

impl ReplicaToArchive {
    pub fn project(&self) -> &ProjectName {
        &self.task.key.project
    }

    pub(super) fn archive_record(&self) -> ArchiveRecord {
        let mut task = Task::clone(&self.task);
        task.attempts.retain(|attempt| attempt.number <= self.last_attempt);
        ArchiveRecord::Replica(Arc::new(task))
    }

    /// Returns the replica's entry in the `ArchiveRuns` command, once it is archived at `offset`.
    pub(super) fn command_entry(&self, offset: u64) -> ArchivedReplica {
        ArchivedReplica {
            task: self.task.key.clone(),
            last_attempt: self.last_attempt,
            offset,
            // Lets the state check that the archived copy still matches the attempts.
            copy: self.digest,
        }
    }
}

/// The replicas of one project that may be archived.
#[derive(Default)]
struct ArchivableReplicas<'a> {
    attempts: usize,
    /// Each replica with the last attempt that may be archived.
    replicas: Vec<(&'a Arc<Task>, u32)>,
}

/// Returns the replicas to archive from every project that has accumulated enough attempts.
/// Skips `stuck_projects`, whose archives cannot be written at present.
pub(super) fn replicas_to_archive(
    state: &State,
    stuck_projects: &BTreeSet<ProjectName>,
) -> Vec<ReplicaToArchive> {
    let mut by_project: BTreeMap<&ProjectName, ArchivableReplicas<'_>> = BTreeMap::new();
    for ((project, name), deployment) in state.deployments.iter() {
        if stuck_projects.contains(project) {
            continue;
        }
        let revisions = deployment.revisions.iter();
        let tasks = revisions.flat_map(|revision| state.replicas(project, name, revision.number));
        for task in tasks {
            if let Some(last_attempt) = state.last_archivable_attempt(task) {
                let archivable = by_project.entry(project).or_default();
                let attempts =
                    task.attempts.iter().filter(|attempt| attempt.number <= last_attempt);
                archivable.attempts += attempts.count();
                archivable.replicas.push((task, last_attempt));
            }
        }
    }

    let full_batches =
        by_project.into_values().filter(|archivable| archivable.attempts >= ATTEMPTS_BATCH);
    let selected =
        full_batches.flat_map(|archivable| archivable.replicas.into_iter().take(REPLICAS_MAX));
    let replica = |(task, last_attempt): (&Arc<Task>, u32)| {
        let digest = state.archived_attempts_digest(task, last_attempt);
        ReplicaToArchive { task: Arc::clone(task), last_attempt, digest }
    };
    selected.map(replica).collect()
}
