//! Counts requests and tokens by key and model, until the daemon takes the counts to the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use runyard_types::{DeploymentName, ProjectName, RequestCounts};

/// Who has called which model.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    /// Known only at `/v1`.
    pub adapter: Option<Arc<str>>,
    /// The name of the API key.
    pub key: Option<Arc<str>>,
}

/// Only routes name the callers, so clients cannot make it grow.
#[derive(Debug, Default)]
pub(crate) struct UsageMeter(Mutex<BTreeMap<Caller, RequestCounts>>);

impl UsageMeter {
    pub(crate) fn add(&self, caller: Caller, counts: RequestCounts) {
        *self.lock().entry(caller).or_default() += counts;
    }

    /// Removes and returns the counts of up to `callers_max` callers.
    pub(crate) fn take(&self, callers_max: usize) -> Vec<(Caller, RequestCounts)> {
        let mut counts = self.lock();
        std::iter::from_fn(|| counts.pop_first()).take(callers_max).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Caller, RequestCounts>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
