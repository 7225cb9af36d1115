//! Keeps tests that saturate the host apart from tests that depend on timing.
//!
//! Every [`Cluster`](crate::Cluster) and `HaCluster` holds a share of the host while it exists. A
//! test that calls [`exclusive_host`] waits until no share is held, and other tests start no
//! cluster until it ends. A waiting test does not block new shares, so a test can start a second
//! cluster without a deadlock.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use runyard_testkit::test_name;

struct HostState {
    shares: usize,
    /// The name of the test that has the host to itself. Its own clusters are admitted.
    owner: Option<String>,
}

static STATE: Mutex<HostState> = Mutex::new(HostState { shares: 0, owner: None });
static RELEASED: Condvar = Condvar::new();

fn lock() -> MutexGuard<'static, HostState> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn lock_when(is_ready: impl Fn(&HostState) -> bool) -> MutexGuard<'static, HostState> {
    RELEASED.wait_while(lock(), |state| !is_ready(state)).unwrap_or_else(PoisonError::into_inner)
}

/// Keeps other tests from starting a cluster until it is dropped.
#[derive(Debug)]
#[must_use = "the host is released when this is dropped"]
pub struct ExclusiveHost(());

/// Waits until no test has a cluster, and reserves the host for the calling test.
///
/// Call this before starting a cluster, and start clusters only on threads that have the test's name.
pub fn exclusive_host() -> ExclusiveHost {
    lock_when(|state| state.shares == 0 && state.owner.is_none()).owner = Some(test_name());
    ExclusiveHost(())
}

impl Drop for ExclusiveHost {
    fn drop(&mut self) {
        lock().owner = None;
        RELEASED.notify_all();
    }
}

/// A cluster's share of the host.
#[derive(Debug)]
pub(crate) struct HostShare(());

impl HostShare {
    /// Waits until no other test has the host to itself.
    pub(crate) fn acquire() -> Self {
        let test = test_name();
        lock_when(|state| state.owner.as_ref().is_none_or(|owner| *owner == test)).shares += 1;
        Self(())
    }
}

impl Drop for HostShare {
    fn drop(&mut self) {
        lock().shares -= 1;
        RELEASED.notify_all();
    }
}
