//! Detects and reports workers that leave their GPUs idle for longer than their stage allows. The
//! leader decides what to do about them.

use std::collections::BTreeMap;

use runyard_devices::{DeviceInfo, DeviceManager, DeviceSample, UtilizationWindow};
use runyard_proto::agent::{IdleRule, Phase};
use runyard_types::{DurationMs, WorkerKey};

use crate::outbox::ReportOutbox;
use crate::worker::{WorkerRegistry, format_duration};

/// Tracks the recent utilization of each worker's devices, by UUID.
#[derive(Debug, Default)]
pub(crate) struct IdleDetector {
    windows: BTreeMap<WorkerKey, BTreeMap<String, UtilizationWindow>>,
}

impl IdleDetector {
    /// Adds the latest readings, and reports workers whose devices have become idle or busy again.
    pub(crate) fn update(
        &mut self,
        devices: &DeviceManager,
        registry: &WorkerRegistry,
        outbox: &ReportOutbox,
    ) {
        let holders = registry.device_holders();
        self.windows.retain(|key, _| holders.contains(key));
        if holders.is_empty() {
            return;
        }

        let (infos, samples) = (devices.inventory(), devices.samples());
        for key in holders {
            let Some(rule) = registry.get(&key).and_then(|job| job.spec().idle) else { continue };
            let Some(report) = outbox.get(&key) else { continue };
            // Idle time counts only while the worker runs.
            if report.phase != Phase::Running as i32 {
                self.windows.remove(&key);
                continue;
            }

            let is_held = |info: &&DeviceInfo| info.is_held_by(&key);
            let windows = self.windows.entry(key.clone()).or_default();
            let mut idle = Vec::new();
            for info in infos.iter().filter(is_held) {
                let Some(sample) = samples.iter().find(|sample| sample.uuid == info.uuid) else {
                    continue;
                };
                // `report.idle` describes the idle GPUs, and is empty if there are none.
                let was_idle = !report.idle.is_empty();
                if is_idle(windows, sample, &rule, was_idle) {
                    idle.push(info.index);
                }
            }

            if idle.is_empty() != report.idle.is_empty() {
                let description = describe_idle(&idle, &rule);
                tracing::info!(worker = %key, idle = description, "worker's GPU idle state changed");
                outbox.update_now(&key, |report| report.idle = description);
            }
        }
    }
}

/// Adds `sample` to the device's window and returns whether the device is idle under `rule`.
fn is_idle(
    windows: &mut BTreeMap<String, UtilizationWindow>,
    sample: &DeviceSample,
    rule: &IdleRule,
    was_idle: bool,
) -> bool {
    let window = windows
        .entry(sample.uuid.clone())
        .or_insert_with(|| UtilizationWindow::new(DurationMs(rule.after_ms)));
    window.add(sample);

    let threshold = f64::from(rule.below_permille) / 1_000.0;
    // Hysteresis: a device at the threshold would otherwise change state every second.
    let hysteresis = if was_idle { threshold.min(1.0 - threshold) / 2.0 } else { 0.0 };
    window.busy_ratio().is_some_and(|busy| busy < threshold + hysteresis)
}

/// Describes the idle devices by driver index. Returns an empty string if there are none.
fn describe_idle(idle: &[u32], rule: &IdleRule) -> String {
    let period = format_duration(rule.after_ms);
    let percent = f64::from(rule.below_permille) / 10.0;
    let indices: Vec<String> = idle.iter().map(ToString::to_string).collect();
    match indices.as_slice() {
        [] => String::new(),
        [index] => format!("GPU {index} was busy for less than {percent}% of {period}"),
        several => {
            format!("GPUs {} were busy for less than {percent}% of {period}", several.join(", "))
        }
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
        assert_eq!(describe_idle(&[], &rule), "");
        assert_eq!(describe_idle(&[3], &rule), "GPU 3 was busy for less than 5% of 30m");
        assert_eq!(describe_idle(&[0, 1], &rule), "GPUs 0, 1 were busy for less than 5% of 30m");
    }
}
