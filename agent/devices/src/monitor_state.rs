//! The state that the monitor thread updates, and on which other threads wait.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::clock::now;
use crate::registry::DeviceRegistry;

/// State shared between the monitor thread and the users of `DeviceManager`.
#[derive(Debug)]
pub(crate) struct MonitorShared {
    state: Mutex<MonitorState>,
    changed: Condvar,
}

#[derive(Debug)]
pub(crate) struct MonitorState {
    pub(crate) registry: DeviceRegistry,
    /// Number of polls started. `polls_done` is the number of the latest completed poll.
    pub(crate) polls_started: u64,
    pub(crate) polls_done: u64,
    /// Change counter, incremented on every poll and every driver event.
    pub(crate) change_count: u64,
    /// Why the NVML library could not be loaded.
    pub(crate) library_error: Option<String>,
    /// Whether the monitor thread has exited.
    pub(crate) is_closed: bool,
}

impl MonitorShared {
    pub(crate) fn new(registry: DeviceRegistry) -> Self {
        let state = MonitorState {
            registry,
            polls_started: 0,
            polls_done: 0,
            change_count: 0,
            library_error: None,
            is_closed: false,
        };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, MonitorState> {
        // Critical sections only replace whole values, so the state is consistent even after a
        // panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `condition` holds or the timeout expires, and returns the locked state.
    pub(crate) fn wait_until(
        &self,
        timeout: Duration,
        condition: impl Fn(&MonitorState) -> bool,
    ) -> MutexGuard<'_, MonitorState> {
        let deadline = Instant::now() + timeout;
        let mut state = self.lock();
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if condition(&state) || remaining.is_zero() {
                return state;
            }
            let waited = self.changed.wait_timeout(state, remaining);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    pub(crate) fn update(&self, update: impl FnOnce(&mut MonitorState)) {
        let mut state = self.lock();
        update(&mut state);
        state.change_count += 1;
        drop(state);
        self.changed.notify_all();
    }

    /// Records the start of a poll.
    pub(crate) fn begin_poll(&self) {
        self.lock().polls_started += 1;
    }

    /// Records the end of a poll and applies its results.
    pub(crate) fn finish_poll(&self, apply: impl FnOnce(&mut DeviceRegistry)) {
        self.update(|state| {
            apply(&mut state.registry);
            state.polls_done = state.polls_started;
        });
    }

    /// Applies an update that arrived outside a poll, such as a driver event.
    pub(crate) fn apply_event(&self, apply: impl FnOnce(&mut DeviceRegistry)) {
        self.update(|state| apply(&mut state.registry));
    }

    /// Persists the state that must survive a restart. The lock is not held during disk I/O.
    pub(crate) fn persist(&self) {
        let Some(unsaved) = self.lock().registry.unsaved_records() else { return };
        if let Some(version) = unsaved.write() {
            self.lock().registry.saved_version = version;
        }
    }

    /// Records that the driver is unresponsive.
    pub(crate) fn record_unresponsive(&self, reason: &str) {
        tracing::warn!(why = reason, "GPU driver is not responding");
        self.finish_poll(|registry| registry.record_unresponsive(reason, now()));
    }

    /// Records that the driver is missing or has been unloaded.
    pub(crate) fn record_driver_missing(&self, reason: &str, is_library_error: bool) {
        tracing::debug!(why = reason, "no NVIDIA driver; this node offers no devices");
        self.update(|state| {
            state.library_error = is_library_error.then(|| reason.to_owned());
            state.registry.driver_error = (!is_library_error).then(|| reason.to_owned());
            state.registry.record_unresponsive(reason, now());
            state.polls_done = state.polls_started;
        });
    }
}
