//! The leader's view of each repository: how its last poll and delivery went, and whether a poll is
//! wanted now. A new leader starts empty and polls everything at once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use runyard_pipeline::{Pipeline, PushGroup};
use runyard_state::entity::RepositoryRef;
use tokio::sync::{OwnedMutexGuard, watch};

use super::problem::Problem;

/// The state of one repository's polls and deliveries.
#[derive(Debug, Clone, Default)]
pub struct RepositoryStatus {
    /// When the last poll ended; 0 before the first.
    pub polled_ms: u64,
    /// What failed in the last poll.
    pub problems: Vec<Problem>,
    /// Why the last status or comment was not delivered.
    pub delivery_problem: Option<Problem>,
    /// The settings on the default branch that would lose runs without an error.
    pub warnings: Vec<Problem>,
    /// The concurrency groups of the default branch's pipelines.
    pub push_groups: Vec<PushGroup>,
    /// By path, the pipeline of each file on the default branch, or why it is invalid.
    pub files: BTreeMap<String, Result<Arc<Pipeline>, String>>,
    /// Held by a poll, or by a user's request that reads the mirror.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// How many polls have been requested.
    pub polls_requested: u64,
    /// How many requests had been made when the last finished poll began.
    pub poll_requests_served: u64,
}

/// The status of all repositories.
#[derive(Debug, Default)]
pub struct RepositoryMonitor {
    statuses: Mutex<BTreeMap<RepositoryRef, Arc<watch::Sender<RepositoryStatus>>>>,
}

impl RepositoryMonitor {
    fn lock(
        &self,
    ) -> MutexGuard<'_, BTreeMap<RepositoryRef, Arc<watch::Sender<RepositoryStatus>>>> {
        self.statuses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the channel of a repository, which must exist in the state.
    pub fn status_channel(&self, key: &RepositoryRef) -> Arc<watch::Sender<RepositoryStatus>> {
        Arc::clone(self.lock().entry(key.clone()).or_default())
    }

    pub fn status(&self, key: &RepositoryRef) -> RepositoryStatus {
        self.lock().get(key).map(|status| status.borrow().clone()).unwrap_or_default()
    }

    /// Waits until no poll or request works on the repository, and keeps others waiting.
    pub(crate) async fn take_turn(&self, key: &RepositoryRef) -> OwnedMutexGuard<()> {
        let turn = Arc::clone(&self.status_channel(key).borrow().turn);
        turn.lock_owned().await
    }

    /// Asks for a poll now, and returns the request's number. Requests that arrive during a poll
    /// share the next one.
    pub fn request_poll(&self, key: &RepositoryRef) -> u64 {
        let mut number = 0;
        self.status_channel(key).send_modify(|status| {
            status.polls_requested += 1;
            number = status.polls_requested;
        });
        number
    }

    /// Asks for a poll and waits until it has ended, or the repository has been removed. A paused
    /// repository is not polled, so the caller needs a timeout.
    pub async fn poll_now(&self, key: &RepositoryRef) {
        let mut statuses = self.status_channel(key).subscribe();
        let number = self.request_poll(key);
        // An error means that the repository was removed.
        let _ = statuses.wait_for(|status| status.poll_requests_served >= number).await;
    }

    pub(crate) fn set_delivery_problem(&self, key: &RepositoryRef, problem: Option<Problem>) {
        self.status_channel(key).send_modify(|status| status.delivery_problem = problem);
    }

    /// Returns the concurrency groups of the project's other repositories.
    pub(crate) fn push_groups_beside(&self, key @ (project, _): &RepositoryRef) -> Vec<PushGroup> {
        let statuses = self.lock();
        let others = statuses.iter().filter(|(other, _)| other.0 == *project && *other != key);
        others.flat_map(|(_, status)| status.borrow().push_groups.clone()).collect()
    }

    /// Drops the status of a removed repository.
    pub(crate) fn forget(&self, key: &RepositoryRef) {
        self.lock().remove(key);
    }
}
