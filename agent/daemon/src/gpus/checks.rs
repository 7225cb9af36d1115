//! GPU self-tests between jobs: of idle devices, and of devices that a long job has just released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_devices::{DeviceInfo, DeviceManager, HealthStatus};
use runyard_runtime::clock;

use tokio::task::JoinSet;

/// Work that had a device for this part of the time between two checks can wait for one at its end. So soon is one checked
/// again that is withheld until that goes well.
const RECHECK_DIVISOR: u32 = 6;
/// One that was free for this part of it is not about to be used.
const IDLE_DIVISOR: u32 = 60;
/// Between two looks at what is free.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// What is known of the devices between two looks.
#[derive(Debug, Default)]
struct DeviceCheckState {
    free: BTreeMap<String, Instant>,
    /// Those that were withheld at the last look.
    unhealthy: BTreeSet<String>,
}

/// Checks devices that nobody uses, one after the other, each after `every` at most. A worker that comes does not wait.
pub(crate) async fn check_idle_devices(devices: Arc<DeviceManager>, every: Duration) {
    let mut tick = tokio::time::interval(POLL_INTERVAL.min(every / IDLE_DIVISOR));
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut seen = DeviceCheckState::default();
    loop {
        tick.tick().await;
        let checks = devices.checks();
        for listed in devices.inventory() {
            // The check before took seconds: a worker may have come since.
            let now = devices.inventory();
            let Some(info) = now.into_iter().find(|one| one.uuid == listed.uuid) else { continue };
            let since = checks.get(&info.uuid).map(|last| since(last.at.get()));
            let awaits = devices.awaits_check(&info.uuid);
            if seen.is_due(&info, awaits, since, every) {
                check(&devices, &info.uuid).await;
            }
        }
    }
}

impl DeviceCheckState {
    /// Whether a device is to be checked now; `since`: its last check, if there was one.
    fn is_due(
        &mut self,
        info: &DeviceInfo,
        awaits: bool,
        since: Option<Duration>,
        every: Duration,
    ) -> bool {
        let is_well = matches!(info.health, HealthStatus::Ok | HealthStatus::Warned(_));
        if matches!(info.health, HealthStatus::Faulty(_)) {
            self.unhealthy.insert(info.uuid.clone());
        }
        if info.simulated || info.divided || info.held_by.is_some() || !(is_well || awaits) {
            self.free.remove(&info.uuid);
            return false;
        }
        let free = self.free.entry(info.uuid.clone()).or_insert_with(Instant::now).elapsed();
        if awaits {
            return since.is_none_or(|since| since >= every / RECHECK_DIVISOR);
        }
        // What it was withheld for is over.
        let is_back = self.unhealthy.remove(&info.uuid);
        is_back || (free >= every / IDLE_DIVISOR && since.is_none_or(|since| since >= every))
    }
}

/// Checks the devices that a worker leaves, if it had them for long: others may wait for them already.
pub(crate) async fn check_after_work(
    devices: &Arc<DeviceManager>,
    uuids: &[String],
    began_ms: u64,
    every: Duration,
) {
    if began_ms == 0 || since(began_ms) < every / RECHECK_DIVISOR {
        return;
    }
    let checks = devices.checks();
    let is_due = |uuid: &&String| {
        checks.get(*uuid).is_none_or(|last| since(last.at.get()) >= every / RECHECK_DIVISOR)
    };
    let mut all = JoinSet::new();
    for uuid in uuids.iter().filter(is_due) {
        let (devices, uuid) = (devices.clone(), uuid.clone());
        all.spawn_blocking(move || devices.check(&uuid));
    }
    while all.join_next().await.is_some() {}
}

async fn check(devices: &Arc<DeviceManager>, uuid: &str) {
    let (devices, uuid) = (devices.clone(), uuid.to_owned());
    // It can't fail but by a panic, which is logged.
    let _ = tokio::task::spawn_blocking(move || devices.check(&uuid)).await;
}

fn since(then_ms: u64) -> Duration {
    Duration::from_millis(clock::utc_ms().saturating_sub(then_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn device(health: HealthStatus) -> DeviceInfo {
        DeviceInfo { uuid: "GPU-1".into(), health, ..DeviceInfo::default() }
    }

    #[test]
    fn a_device_is_checked_when_it_is_free_for_a_while_and_was_not_for_long() {
        let mut seen = DeviceCheckState::default();
        let well = device(HealthStatus::Ok);
        assert!(!seen.is_due(&well, false, None, HOUR), "it may be about to be used");
        let free =
            Instant::now().checked_sub(HOUR / IDLE_DIVISOR).expect("the clock began earlier");
        seen.free.insert(well.uuid.clone(), free);
        assert!(!seen.is_due(&well, false, Some(HOUR / 2), HOUR));
        assert!(seen.is_due(&well, false, Some(HOUR), HOUR));
        assert!(seen.is_due(&well, false, None, HOUR));
        let busy = device(HealthStatus::Busy("anna".into()));
        assert!(!seen.is_due(&busy, false, None, HOUR));
        assert!(!seen.is_due(&well, false, None, HOUR), "it was free only now");
        let simulated = DeviceInfo { simulated: true, ..well };
        seen.free.insert(simulated.uuid.clone(), free);
        assert!(!seen.is_due(&simulated, false, None, HOUR));
    }

    #[test]
    fn a_device_that_was_withheld_is_checked_when_that_is_over_or_to_end_it() {
        let mut seen = DeviceCheckState::default();
        let faulty = device(HealthStatus::Faulty("it hangs".into()));
        assert!(!seen.is_due(&faulty, false, None, HOUR), "it would hang as well");
        assert!(seen.is_due(&device(HealthStatus::Ok), false, Some(HOUR / 2), HOUR));
        assert!(!seen.is_due(&device(HealthStatus::Ok), false, Some(HOUR / 2), HOUR), "once");
        assert!(!seen.is_due(&faulty, true, Some(HOUR / 10), HOUR));
        assert!(seen.is_due(&faulty, true, Some(HOUR / RECHECK_DIVISOR), HOUR));
    }
}
