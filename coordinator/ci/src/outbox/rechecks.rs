//! Keeps the statuses of GitLab's merge requests in their newest pipelines.
//!
//! GitLab can start a pipeline for a commit at any time, and a merge request then forgets the
//! statuses in the previous one. So after each poll, every status of an open merge request gets a
//! *recheck*: a delivery that is in no outbox, and writes only if the status is missing. Rechecks take
//! turns with the repository's items, so they never overwrite a newer status.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_state::entity::{
    ForgeKind, OutboxItem, OutboxKey, OutboxMessage, Repository, RepositoryRef,
};
use runyard_types::TimestampMs;

use super::queue::{Delivery, DeliveryOutcome};

/// Returns whether the repository has statuses to recheck.
pub(super) fn are_needed(repository: &Repository) -> bool {
    repository.settings.forge == Some(ForgeKind::GitLab) && !repository.pull_requests.is_empty()
}

/// The progress of one repository's rechecks.
#[derive(Debug, Default)]
pub(super) struct Rechecks {
    /// When the poll ended that began this round.
    polled_ms: u64,
    /// The merge requests and pipeline files that this round has yet to check.
    remaining: Vec<(u64, String)>,
    /// The merge requests whose last recheck failed.
    failing: BTreeSet<u64>,
}

impl Rechecks {
    /// Returns the next recheck. A round begins once the previous one and another poll have ended.
    pub(super) fn next(
        &mut self,
        key: &RepositoryRef,
        repository: &Repository,
        polled_ms: u64,
    ) -> Option<Delivery> {
        let pulls = &repository.pull_requests;
        self.failing.retain(|number| pulls.contains_key(number));
        if !are_needed(repository) {
            return None;
        }

        if self.remaining.is_empty() && polled_ms != self.polled_ms {
            self.polled_ms = polled_ms;
            for (number, pull) in pulls {
                self.remaining.extend(pull.checks.keys().map(|file| (*number, file.clone())));
            }
        }

        let (number, check) = std::iter::from_fn(|| self.remaining.pop())
            .find_map(|(number, file)| Some((number, pulls.get(&number)?.checks.get(&file)?)))?;
        let message = OutboxMessage::Status(check.clone());
        Some(Delivery {
            key: OutboxKey::Status {
                repository: key.clone(),
                commit: check.commit.clone(),
                context: check.status_name.clone(),
            },
            item: Arc::new(OutboxItem { revision: 0, at: TimestampMs(polled_ms), message }),
            last_sent: None,
            waited_ms: 0,
            rechecked_pull: Some(number),
        })
    }

    /// Records the outcome of a recheck. The next round repeats one that failed.
    pub(super) fn record(&mut self, number: u64, outcome: &DeliveryOutcome) {
        if matches!(outcome, DeliveryOutcome::Failed { .. }) {
            self.failing.insert(number);
        } else {
            self.failing.remove(&number);
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        !self.failing.is_empty()
    }
}
