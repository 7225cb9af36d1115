//! GPU self-tests between jobs, run on idle devices and on devices that a long job has just
//! released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use runyard_devices::{DeviceInfo, DeviceManager, HealthStatus};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;

/// The check interval divided by this is a shorter interval with two uses. A worker that held a
/// device for that long is followed by a self-test, and a device that is withheld until it passes a
/// self-test is retested that often.
const RECHECK_DIVISOR: u32 = 6;
/// A device that has been free for the check interval divided by this is unlikely to be needed
/// soon.
const IDLE_DIVISOR: u32 = 60;
/// Interval between polls for free devices.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Device state carried from one poll to the next.
#[derive(Debug, Default)]
struct DeviceCheckState {
    free_since: BTreeMap<String, Instant>,
    /// Devices that were withheld as faulty and have not been retested since they recovered.
    unhealthy: BTreeSet<String>,
}

/// Self-tests idle devices one at a time, each normally once per `interval`. A new worker does not
/// wait for a running test.
pub(crate) async fn check_idle_devices(devices: Arc<DeviceManager>, interval: Duration) {
    let mut tick = tokio::time::interval(POLL_INTERVAL.min(interval / IDLE_DIVISOR));
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut state = DeviceCheckState::default();

    loop {
        tick.tick().await;
        let checks = devices.self_test_results();
        for listed in devices.inventory() {
            // The previous test took seconds, so a worker may have claimed this device since.
            let inventory = devices.inventory();
            let Some(info) = inventory.into_iter().find(|device| device.uuid == listed.uuid) else {
                continue;
            };
            let since_check = checks.get(&info.uuid).map(|last| elapsed_since(last.at.get()));
            let awaits_self_test = devices.awaits_self_test(&info.uuid);
            if state.is_due(&info, awaits_self_test, since_check, interval) {
                check(&devices, &info.uuid).await;
            }
        }
    }
}

impl DeviceCheckState {
    /// Returns whether a device is due for a self-test. `since_check` is the time since its last test, if
    /// any.
    fn is_due(
        &mut self,
        info: &DeviceInfo,
        awaits_self_test: bool,
        since_check: Option<Duration>,
        interval: Duration,
    ) -> bool {
        let is_healthy = matches!(info.health, HealthStatus::Ok | HealthStatus::Warned(_));
        if matches!(info.health, HealthStatus::Faulty(_)) {
            self.unhealthy.insert(info.uuid.clone());
        }
        if info.simulated
            || info.is_mig_enabled
            || info.held_by.is_some()
            || !(is_healthy || awaits_self_test)
        {
            self.free_since.remove(&info.uuid);
            return false;
        }

        let free_for =
            self.free_since.entry(info.uuid.clone()).or_insert_with(Instant::now).elapsed();
        if awaits_self_test {
            return since_check.is_none_or(|since_check| since_check >= interval / RECHECK_DIVISOR);
        }

        // A device that has just recovered from a fault is tested at once.
        let has_recovered = self.unhealthy.remove(&info.uuid);
        has_recovered
            || (free_for >= interval / IDLE_DIVISOR
                && since_check.is_none_or(|since_check| since_check >= interval))
    }
}

/// Self-tests the devices that a worker releases, but only if it held them for long, since other
/// tasks may already be waiting for them. `held_since_ms` is 0 if the worker never started.
pub(crate) async fn self_test_released_devices(
    devices: &Arc<DeviceManager>,
    uuids: &[String],
    held_since_ms: u64,
    interval: Duration,
) {
    if held_since_ms == 0 || elapsed_since(held_since_ms) < interval / RECHECK_DIVISOR {
        return;
    }

    let checks = devices.self_test_results();
    let is_due = |uuid: &&String| {
        checks
            .get(*uuid)
            .is_none_or(|last| elapsed_since(last.at.get()) >= interval / RECHECK_DIVISOR)
    };
    join_all(uuids.iter().filter(is_due).map(|uuid| check(devices, uuid))).await;
}

async fn check(devices: &Arc<DeviceManager>, uuid: &str) {
    let (devices, uuid) = (devices.clone(), uuid.to_owned());
    // The task fails only by panicking, which is logged.
    let _ = blocking(move || devices.run_self_test(&uuid)).await;
}

fn elapsed_since(then_ms: u64) -> Duration {
    Duration::from_millis(wall_ms().saturating_sub(then_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn device(health: HealthStatus) -> DeviceInfo {
        DeviceInfo { uuid: "GPU-1".into(), health, ..DeviceInfo::default() }
    }

    #[test]
    fn gpu_check_is_due_when_idle_and_not_recently_checked() {
        let mut seen = DeviceCheckState::default();
        let well = device(HealthStatus::Ok);
        assert!(!seen.is_due(&well, false, None, HOUR), "it may be about to be used");
        let free_since =
            Instant::now().checked_sub(HOUR / IDLE_DIVISOR).expect("the clock began earlier");
        seen.free_since.insert(well.uuid.clone(), free_since);
        assert!(!seen.is_due(&well, false, Some(HOUR / 2), HOUR));
        assert!(seen.is_due(&well, false, Some(HOUR), HOUR));
        assert!(seen.is_due(&well, false, None, HOUR));
        let busy = device(HealthStatus::Busy("anna".into()));
        assert!(!seen.is_due(&busy, false, None, HOUR));
        assert!(!seen.is_due(&well, false, None, HOUR), "it was free only now");
        let simulated = DeviceInfo { simulated: true, ..well };
        seen.free_since.insert(simulated.uuid.clone(), free_since);
        assert!(!seen.is_due(&simulated, false, None, HOUR));
    }

    #[test]
    fn withheld_gpu_is_rechecked_on_recovery_or_after_failed_check() {
        let mut seen = DeviceCheckState::default();
        let faulty = device(HealthStatus::Faulty("it hangs".into()));
        assert!(!seen.is_due(&faulty, false, None, HOUR), "it would hang as well");
        assert!(seen.is_due(&device(HealthStatus::Ok), false, Some(HOUR / 2), HOUR));
        assert!(!seen.is_due(&device(HealthStatus::Ok), false, Some(HOUR / 2), HOUR), "once");
        assert!(!seen.is_due(&faulty, true, Some(HOUR / 10), HOUR));
        assert!(seen.is_due(&faulty, true, Some(HOUR / RECHECK_DIVISOR), HOUR));
    }
}
