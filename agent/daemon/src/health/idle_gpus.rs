//! Detects and reports workers that leave their GPUs idle for longer than their stage allows. The
//! leader decides what to do about them.

use std::collections::BTreeMap;

use runyard_devices::{DeviceInfo, DeviceManager, DeviceSample, UtilizationWindow};
use runyard_proto::agent::{IdleRule, Phase};
use runyard_types::{DurationMs, WorkerKey};

use crate::outbox::ReportOutbox;
use crate::worker::{WorkerRegistry, duration};

/// Tracks the recent utilization of each worker's devices, by UUID.
#[derive(Debug, Default)]
pub(crate) struct IdleDetector {
    of: BTreeMap<WorkerKey, BTreeMap<String, UtilizationWindow>>,
}

impl IdleDetector {
    /// Adds the latest readings, and reports workers whose devices have become idle or busy again.
    pub(crate) fn update(
        &mut self,
        devices: &DeviceManager,
        registry: &WorkerRegistry,
        outbox: &ReportOutbox,
    ) {
        let holding = registry.device_holders();
        self.of.retain(|key, _| holding.contains(key));
        if holding.is_empty() {
            return;
        }
        let (infos, samples) = (devices.inventory(), devices.samples());
        for key in holding {
            let Some(rule) = registry.get(&key).and_then(|job| job.spec().idle) else { continue };
            let Some(report) = outbox.get(&key) else { continue };
            // Idle time counts only while the worker runs.
            if report.phase != Phase::Running as i32 {
                self.of.remove(&key);
                continue;
            }
            let own = |info: &&DeviceInfo| info.is_held_by(&key);
            let seen = self.of.entry(key.clone()).or_default();
            let mut idle = Vec::new();
            for info in infos.iter().filter(own) {
                let Some(sample) = samples.iter().find(|sample| sample.uuid == info.uuid) else {
                    continue;
                };
                if is_idle(seen, sample, &rule, !report.idle.is_empty()) {
                    idle.push(info.index);
                }
            }
            if idle.is_empty() != report.idle.is_empty() {
                let words = words(&idle, &rule);
                tracing::info!(worker = %key, idle = words, "worker's GPU idle state changed");
                outbox.update_now(&key, |report| report.idle = words);
            }
        }
    }
}

/// Adds `sample` to the device's window and returns whether the device is idle under `rule`.
fn is_idle(
    seen: &mut BTreeMap<String, UtilizationWindow>,
    sample: &DeviceSample,
    rule: &IdleRule,
    was_idle: bool,
) -> bool {
    let recent = seen
        .entry(sample.uuid.clone())
        .or_insert_with(|| UtilizationWindow::new(DurationMs(rule.after_ms)));
    recent.add(sample);
    let below = f64::from(rule.below_permille) / 1_000.0;
    // Hysteresis: a device at the threshold would otherwise change state every second.
    let steady = if was_idle { below.min(1.0 - below) / 2.0 } else { 0.0 };
    recent.busy().is_some_and(|busy| busy < below + steady)
}

/// Describes the idle devices by driver index. Returns an empty string if there are none.
fn words(idle: &[u32], rule: &IdleRule) -> String {
    let after = duration(rule.after_ms);
    let percent = f64::from(rule.below_permille) / 10.0;
    let all: Vec<String> = idle.iter().map(ToString::to_string).collect();
    match all.as_slice() {
        [] => String::new(),
        [one] => format!("GPU {one} was busy for less than {percent}% of {after}"),
        more => format!("GPUs {} were busy for less than {percent}% of {after}", more.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::TimestampMs;

    use super::*;

    #[test]
    fn gpu_idle_state_does_not_flap_at_threshold() {
        let rule = IdleRule { after_ms: 100_000, below_permille: 100 };
        let (mut seen, mut was_idle, mut changes) = (BTreeMap::new(), false, 0);
        for second in 1..1_000_u64 {
            let ratio = if second % 10 < 2 { 0.5 } else { 0.0 };
            let sample = DeviceSample {
                at: TimestampMs(second * 1_000),
                utilization_ratio: Some(ratio),
                ..DeviceSample::default()
            };
            let now = is_idle(&mut seen, &sample, &rule, was_idle);
            changes += u32::from(now != was_idle);
            was_idle = now;
        }
        assert!(changes <= 1, "{changes} changes");
    }

    #[test]
    fn idle_devices_are_named() {
        let rule = IdleRule { after_ms: 1_800_000, below_permille: 50 };
        assert_eq!(words(&[], &rule), "");
        assert_eq!(words(&[3], &rule), "GPU 3 was busy for less than 5% of 30m");
        assert_eq!(words(&[0, 1], &rule), "GPUs 0, 1 were busy for less than 5% of 30m");
    }
}
