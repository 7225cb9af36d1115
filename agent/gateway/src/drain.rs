//! The replicas that this gateway uses, which the leader must not stop yet.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::replica::ReplicaState;

/// A replica is added before it can get a request, and stays until it has drained, even if its
/// revision or deployment is gone by then.
#[derive(Debug, Default)]
pub(crate) struct ReplicasInUse(Mutex<Vec<Arc<ReplicaState>>>);

impl ReplicasInUse {
    pub(crate) fn add(&self, replica: Arc<ReplicaState>) {
        self.lock().push(replica);
    }

    pub(crate) fn addresses(&self, now: Instant) -> BTreeSet<String> {
        let replicas = self.lock();
        let in_use = replicas.iter().filter(|replica| replica.is_in_use(now));
        in_use.map(|state| state.spec.address.clone()).collect()
    }

    /// Closes expired idle connections and forgets drained replicas. Returns whether any replica
    /// has drained.
    pub(crate) fn sweep(&self, now: Instant) -> bool {
        let mut replicas = self.lock();
        replicas.iter().for_each(|replica| replica.connection_pool.close_expired(now));
        replicas.extract_if(.., |replica| !replica.is_in_use(now)).count() > 0
    }

    pub(crate) fn to_vec(&self) -> Vec<Arc<ReplicaState>> {
        self.lock().clone()
    }

    /// Stops the readiness probes of all replicas.
    pub(crate) fn stop_probing(&self) {
        self.lock().iter().for_each(|replica| replica.stop_probing.cancel());
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<ReplicaState>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
