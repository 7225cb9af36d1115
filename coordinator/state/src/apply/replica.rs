//! Archives replicas, either whole once their revision has ended, or attempt by attempt if they
//! restart often.

use runyard_types::{Digest, Parent, ProjectName, TaskKey, encode};

use super::archive::append_seal_progress;
use crate::command::ArchivedReplica;
use crate::entity::{ArchivedAttempts, Task};
use crate::error::CommandError;
use crate::state::State;

impl State {
    /// Returns the number of the replica's last attempt that can be archived, or `None` if there is
    /// nothing to archive. If it is the newest attempt, the replica itself can be archived.
    pub fn last_archivable_attempt(&self, task: &Task) -> Option<u32> {
        let Parent::Revision { deployment, revision } = &task.key.parent else { return None };
        let revision = self.deployment(&task.key.project, deployment)?.revision(*revision)?;

        let archivable = task
            .attempts
            .iter()
            .take_while(|attempt| self.is_attempt_archivable(task, attempt))
            .count();
        let has_ended = task.state.is_final() && !revision.state.wants_replicas();
        if has_ended && archivable == task.attempts.len() {
            return Some(task.newest_attempt_number());
        }

        // Keep the newest attempt, because queries about a replica need it.
        let archivable = archivable.min(task.attempts.len().saturating_sub(1));
        let last = task.attempts.get(archivable.checked_sub(1)?)?;
        Some(last.number)
    }

    /// Returns a digest that detects whether the replica's attempts up to number `last_attempt`
    /// have changed since they were copied to the archive.
    pub fn archived_attempts_digest(&self, task: &Task, last_attempt: u32) -> Digest {
        let archived_count =
            task.attempts.iter().take_while(|attempt| attempt.number <= last_attempt).count();
        let mut bytes = encode(&(&task.key, &task.archived_attempts, last_attempt));
        // Adds how much of the workers' output is sealed, that is, stored in the blob store.
        append_seal_progress(&mut bytes, &task.attempts[..archived_count]);
        Digest::of(&bytes)
    }

    pub(super) fn check_replica_archivable(
        &self,
        project: &ProjectName,
        replica: &ArchivedReplica,
    ) -> Result<(), CommandError> {
        let ArchivedReplica { task: key, last_attempt, copy: digest_when_copied, .. } = replica;
        let task = self.tasks.get(key).filter(|task| task.key.project == *project);
        let task = task.ok_or_else(|| CommandError::not_found("replica", key))?;

        if self.last_archivable_attempt(task).is_none_or(|last| last < *last_attempt) {
            return Err(CommandError::precondition(format!(
                "cannot archive {key}: it still has pending work"
            )));
        }
        if self.archived_attempts_digest(task, *last_attempt) != *digest_when_copied {
            return Err(CommandError::precondition(format!(
                "{key} received more metrics after it was copied to the archive"
            )));
        }
        Ok(())
    }

    /// Drops the archived attempts from the state, and records their `offset` in the archive.
    pub(super) fn remove_archived_replica(&mut self, replica: ArchivedReplica) {
        let ArchivedReplica { task: key, last_attempt, offset, .. } = replica;
        let Ok(task) = self.task_mut(&key) else { return };
        if last_attempt < task.newest_attempt_number() || !task.state.is_final() {
            task.attempts.retain(|attempt| attempt.number > last_attempt);
            task.archived_attempts = Some(Box::new(ArchivedAttempts { last_attempt, offset }));
            return;
        }

        self.tasks.remove_mut(&key);
        let TaskKey { project, parent: Parent::Revision { deployment, revision }, index } = key
        else {
            return;
        };
        let revision = self
            .deployment_mut(&project, &deployment)
            .ok()
            .and_then(|deployment| deployment.revision_mut(revision));
        if let Some(revision) = revision {
            revision.archived_replicas.push((index.unwrap_or_default(), offset));
        }
    }
}
