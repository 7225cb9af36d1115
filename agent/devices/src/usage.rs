//! Accumulates a worker's usage of a device: utilization, memory and energy.
//!
//! Invariant: no clock and no I/O. The state has a bounded size however long the worker runs.

use std::collections::BTreeMap;

use runyard_types::{ByteSize, DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::DeviceSample;

/// Maximum number of time buckets in the utilization history.
const BUCKETS_MAX: usize = 64;
/// Minimum bucket length, chosen so that every bucket contains a sample.
const BUCKET_MS_MIN: u64 = 2_000;
/// A longer interval between two samples counts as unobserved.
const GAP_MS_MAX: u64 = 30_000;

/// A summary of a worker's usage of one device. Values that the driver does not report are `None`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DeviceUse {
    pub uuid: String,
    /// Time from when the worker acquired the device until the last sample.
    pub held_time: DurationMs,
    /// The part of `held_time` without samples, for example while no agent was running. Only energy
    /// is known for this part.
    pub unsampled_time: DurationMs,
    /// The fraction of time in which a kernel was running, from 0 to 1.
    pub utilization_ratio: Option<f64>,
    /// Utilization in up to 64 consecutive buckets of equal length. `None` for a bucket without
    /// samples.
    pub utilization_buckets: Vec<Option<f64>>,
    pub memory_peak: Option<ByteSize>,
    pub energy_joules: Option<f64>,
    /// Total time for which the clocks were throttled.
    pub throttled_time: Option<DurationMs>,
}

/// A worker's device usage so far, in a serializable form from which another agent can resume.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkerDeviceUsage(pub(crate) BTreeMap<String, UsageAccumulator>);

impl WorkerDeviceUsage {
    /// Returns a summary for each device that has been sampled.
    pub fn summaries(&self) -> Vec<DeviceUse> {
        let sampled = self.0.iter().filter(|(_, usage)| usage.last.is_some());
        sampled.map(|(uuid, usage)| usage.summary(uuid)).collect()
    }
}

/// Accumulates the samples of one device.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct UsageAccumulator {
    /// When the worker acquired the device.
    since: TimestampMs,
    /// The time and energy counter of the last sample.
    last: Option<(TimestampMs, Option<f64>)>,
    #[serde(rename = "unread_ms")]
    unsampled_ms: u64,
    memory_peak: Option<ByteSize>,
    energy_joules: Option<f64>,
    #[serde(rename = "slowed_ms")]
    throttled_ms: Option<u64>,
    /// Busy and observed milliseconds for each bucket. All buckets are `bucket_ms` long.
    #[serde(rename = "parts")]
    buckets: Vec<(f64, f64)>,
    #[serde(rename = "part_ms")]
    bucket_ms: u64,
}

impl UsageAccumulator {
    /// Creates an accumulator for a worker that acquired the device at `since`.
    pub(crate) fn starting_at(since: TimestampMs) -> Self {
        Self { since, ..Self::default() }
    }

    /// Records the memory that the worker uses now.
    pub(crate) fn add_memory(&mut self, used: Option<ByteSize>) {
        self.memory_peak = self.memory_peak.max(used);
    }

    /// Adds a sample. Samples must arrive in time order.
    pub(crate) fn add(&mut self, sample: &DeviceSample) {
        self.add_memory(sample.memory_used);
        let previous = self.last.replace((sample.at, sample.energy_joules));
        let interval_ms = sample.at.since(previous.map_or(self.since, |(at, _)| at)).0;
        let is_gap = interval_ms > GAP_MS_MAX;
        if is_gap {
            self.unsampled_ms += interval_ms;
        }

        let Some((_, energy_before)) = previous else { return };
        // The energy counter keeps running between samples and restarts when the driver is
        // reloaded. Without a usable counter, integrate power over time.
        let from_counter = energy_before.zip(sample.energy_joules).map(|(start, end)| end - start);
        let watts = if is_gap { None } else { sample.power_watts };
        let from_power = || watts.map(|watts| watts * interval_ms as f64 / 1_000.0);
        if let Some(joules) = from_counter.filter(|joules| *joules >= 0.0).or_else(from_power) {
            *self.energy_joules.get_or_insert(0.0) += joules;
        }

        if is_gap {
            return;
        }
        if let Some(reasons) = &sample.throttle_reasons {
            *self.throttled_ms.get_or_insert(0) += if reasons.is_empty() { 0 } else { interval_ms };
        }
        if let Some(ratio) = sample.utilization_ratio {
            self.add_busy(sample.at.since(self.since).0, ratio, interval_ms as f64);
        }
    }

    fn add_busy(&mut self, offset_ms: u64, ratio: f64, interval_ms: f64) {
        self.bucket_ms = self.bucket_ms.max(BUCKET_MS_MIN);
        while offset_ms / self.bucket_ms >= BUCKETS_MAX as u64 {
            let pairs = self.buckets.chunks(2);
            let sum = |pair: &[(f64, f64)]| {
                pair.iter().fold((0.0, 0.0), |(busy_sum, observed_sum), (busy, observed)| {
                    (busy_sum + busy, observed_sum + observed)
                })
            };
            self.buckets = pairs.map(sum).collect();
            self.bucket_ms *= 2;
        }

        let index = usize::try_from(offset_ms / self.bucket_ms).unwrap_or(BUCKETS_MAX - 1);
        if self.buckets.len() <= index {
            self.buckets.resize(index + 1, (0.0, 0.0));
        }
        let (busy_ms, observed_ms) = &mut self.buckets[index];
        *busy_ms += ratio * interval_ms;
        *observed_ms += interval_ms;
    }

    fn summary(&self, uuid: &str) -> DeviceUse {
        let (busy, observed) =
            self.buckets.iter().fold((0.0, 0.0), |(busy_sum, observed_sum), (busy, observed)| {
                (busy_sum + busy, observed_sum + observed)
            });
        let ratio = |(busy, observed): &(f64, f64)| (*observed > 0.0).then(|| busy / observed);
        DeviceUse {
            uuid: uuid.to_owned(),
            held_time: self.last.map_or(DurationMs::ZERO, |(at, _)| at.since(self.since)),
            unsampled_time: DurationMs(self.unsampled_ms),
            utilization_ratio: ratio(&(busy, observed)),
            utilization_buckets: self.buckets.iter().map(ratio).collect(),
            memory_peak: self.memory_peak,
            energy_joules: self.energy_joules,
            throttled_time: self.throttled_ms.map(DurationMs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn week_of_gpu_samples_is_summarized_compactly() {
        let mut usage = UsageAccumulator::starting_at(TimestampMs(5_000));
        const WEEK: u64 = 7 * 86_400;
        for second in 0..=WEEK {
            let busy = second >= WEEK / 2;
            usage.add(&DeviceSample {
                at: TimestampMs(5_000 + second * 1_000),
                utilization_ratio: Some(if busy { 1.0 } else { 0.0 }),
                memory_used: Some(ByteSize(if second == 70 { 9 } else { 3 })),
                energy_joules: Some(1_000.0 + second as f64 * 300.0),
                throttle_reasons: Some(if second % 4 == 1 {
                    "power cap".into()
                } else {
                    String::new()
                }),
                ..DeviceSample::default()
            });
        }
        let sum = usage.summary("GPU-1");
        assert_eq!(
            (sum.held_time, sum.unsampled_time),
            (DurationMs(WEEK * 1_000), DurationMs::ZERO)
        );
        let ratio = sum.utilization_ratio.expect("told");
        assert!((ratio - 0.5).abs() < 0.001, "{ratio}");
        let buckets: Vec<f64> = sum.utilization_buckets.iter().flatten().copied().collect();
        assert_eq!(buckets.len(), sum.utilization_buckets.len(), "each is known");
        assert!((32..=BUCKETS_MAX).contains(&buckets.len()), "{}", buckets.len());
        assert!(buckets[..buckets.len() / 2 - 1].iter().all(|part| *part < 0.01), "{buckets:?}");
        assert!(buckets[buckets.len() / 2 + 1..].iter().all(|part| *part > 0.99), "{buckets:?}");
        assert_eq!(sum.memory_peak, Some(ByteSize(9)));
        assert!((sum.energy_joules.expect("told") - WEEK as f64 * 300.0).abs() < 1.0);
        assert_eq!(sum.throttled_time, Some(DurationMs(WEEK / 4 * 1_000)));
    }

    #[test]
    fn energy_falls_back_to_power_samples_and_skips_gaps() {
        let at = |ms, watts| DeviceSample {
            at: TimestampMs(ms),
            power_watts: watts,
            ..DeviceSample::default()
        };
        let mut usage = UsageAccumulator::starting_at(TimestampMs(1_000));
        usage.add(&at(1_000, None));
        usage.add(&at(2_000, None));
        let sum = usage.summary("GPU-1");
        assert_eq!(
            (sum.energy_joules, sum.utilization_ratio, sum.throttled_time),
            (None, None, None)
        );
        usage.add(&at(3_000, Some(200.0)));
        usage.add(&at(603_000, Some(200.0)));
        usage.add(&at(604_000, Some(100.0)));
        let sum = usage.summary("GPU-1");
        assert_eq!((sum.energy_joules, sum.unsampled_time), (Some(300.0), DurationMs(600_000)));
    }

    #[test]
    fn gpu_usage_resumes_after_agent_restart_and_gap_is_not_idle_time() {
        const HOUR: u64 = 3_600_000;
        let at = |ms: u64| DeviceSample {
            at: TimestampMs(ms),
            utilization_ratio: Some(1.0),
            // A constant 100 W, whether or not an agent is sampling.
            energy_joules: Some(ms as f64 / 10.0),
            ..DeviceSample::default()
        };
        let mut usage = UsageAccumulator::starting_at(TimestampMs(0));
        (0..=HOUR).step_by(1_000).for_each(|ms| usage.add(&at(ms)));
        let saved_json =
            serde_json::to_vec(&WorkerDeviceUsage(BTreeMap::from([("GPU-1".into(), usage)])));
        let WorkerDeviceUsage(mut next) =
            serde_json::from_slice(&saved_json.expect("JSON")).expect("the same");
        let usage = next.get_mut("GPU-1").expect("it is there");
        (2 * HOUR..=3 * HOUR).step_by(1_000).for_each(|ms| usage.add(&at(ms)));
        let sum = WorkerDeviceUsage(next).summaries().remove(0);
        assert_eq!((sum.held_time, sum.unsampled_time), (DurationMs(3 * HOUR), DurationMs(HOUR)));
        assert!((sum.energy_joules.expect("told") - 3.0 * 360_000.0).abs() < 1.0, "{sum:?}");
        assert_eq!(sum.utilization_ratio, Some(1.0), "it worked whenever it was read");
        let buckets = &sum.utilization_buckets;
        assert!(buckets.contains(&None) && buckets.iter().flatten().all(|part| *part > 0.99));

        // An accumulator without earlier state reports that time as unobserved.
        let mut fresh_usage = UsageAccumulator::starting_at(TimestampMs(0));
        (2 * HOUR..=3 * HOUR).step_by(1_000).for_each(|ms| fresh_usage.add(&at(ms)));
        let sum = fresh_usage.summary("GPU-1");
        assert_eq!(
            (sum.held_time, sum.unsampled_time),
            (DurationMs(3 * HOUR), DurationMs(2 * HOUR))
        );
    }
}
