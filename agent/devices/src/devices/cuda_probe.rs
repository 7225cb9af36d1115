//! CUDA probes, which test only that CUDA initializes.
//!
//! NVML lists a GPU even while every CUDA program fails on it, as on an NVSwitch host without its
//! fabric manager. A probe creates no context, so it does not disturb work on the device.

use std::sync::Arc;
use std::time::Duration;

use super::DeviceManager;
use crate::check::DeviceChecker;
use crate::clock::now;
use crate::monitor_state::MonitorShared;

/// Upper bound on one wait of the probe thread. Every poll wakes it anyway.
const IDLE_WAIT: Duration = Duration::from_secs(3_600);

impl DeviceManager {
    /// Tests that CUDA initializes on the real devices among `uuids`. Where it does not,
    /// the device is no longer offered, and a failure of its worker counts as an infrastructure
    /// error. Blocks for about a second, or a minute if the driver hangs.
    pub fn probe_cuda(&self, uuids: &[String]) {
        let real: Vec<_> = uuids.iter().filter(|uuid| !self.is_simulated(uuid)).cloned().collect();
        probe(&self.shared, &self.cuda_prober, &real);
    }

    /// Returns why CUDA does not start on one of `uuids`, after repeating the probes that are `age`
    /// old. A suspend or an upgrade breaks CUDA without a sign from the driver, and most programs
    /// then fall back to the CPU.
    pub fn cuda_fault(&self, uuids: &[String], age: runyard_types::DurationMs) -> Option<String> {
        let old = self.shared.lock().registry.with_old_cuda_probe(uuids, age, now());
        self.probe_cuda(&old);
        self.shared.lock().registry.cuda_fault(uuids)
    }

    /// Starts the thread that probes new devices, and those on which CUDA is not ready.
    pub(super) fn start_cuda_probes(&self) -> std::io::Result<()> {
        let (shared, prober) = (Arc::clone(&self.shared), Arc::clone(&self.cuda_prober));
        let run = move || {
            loop {
                let state = shared.wait_until(IDLE_WAIT, |state| {
                    state.is_closed || !state.registry.due_cuda_probes().is_empty()
                });
                if state.is_closed {
                    return;
                }

                let due = state.registry.due_cuda_probes();
                drop(state);
                probe(&shared, &prober, &due);
            }
        };
        std::thread::Builder::new().name("devices-cuda".into()).spawn(run).map(drop)
    }
}

/// Probes the devices in parallel and records the outcomes. The next poll persists them.
fn probe(shared: &MonitorShared, prober: &DeviceChecker, uuids: &[String]) {
    let probe_one = |uuid: &str| {
        let outcome = prober.check(uuid, || shared.lock().is_closed);
        tracing::debug!(uuid, ?outcome, "CUDA probe finished");
        shared.apply_event(|registry| registry.record_cuda_probe(uuid, outcome, now()));
    };

    std::thread::scope(|scope| {
        for uuid in uuids {
            let probe_one = &probe_one;
            if std::thread::Builder::new().spawn_scoped(scope, move || probe_one(uuid)).is_err() {
                probe_one(uuid);
            }
        }
    });
}
