//! Keeps the last minute of a node's GPU samples, at the resolution that one terminal line can
//! show.

use std::collections::{BTreeMap, VecDeque};

use runyard_proto::v1::{Device, DeviceSample};

/// Samples retained per device. Kept small because a fleet has thousands of devices.
const READINGS_MAX: usize = 24;
/// Minimum interval between retained samples.
const INTERVAL_MS_MIN: u64 = 2_500;

/// Recent samples of the devices that are assigned to workers, by device UUID.
#[derive(Debug, Default)]
pub(crate) struct GpuTrends(BTreeMap<String, GpuTrend>);

#[derive(Debug, Default)]
struct GpuTrend {
    worker: String,
    readings: VecDeque<GpuTrendSample>,
}

#[derive(Debug, Clone, Copy)]
struct GpuTrendSample {
    at_ms: u64,
    utilization_ratio: Option<f64>,
    memory_used_bytes: Option<u64>,
    temperature_celsius: Option<f64>,
    power_watts: Option<f64>,
}

impl GpuTrends {
    /// Records an agent's report on all devices of its node.
    pub(crate) fn record(&mut self, devices: &[Device]) {
        let assigned_devices = || devices.iter().filter(|device| !device.held_by.is_empty());
        self.0.retain(|uuid, _| assigned_devices().any(|device| device.uuid == *uuid));

        for device in assigned_devices() {
            let Some(sample) = &device.last else { continue };
            let trend = self.0.entry(device.uuid.clone()).or_default();
            if trend.worker != device.held_by {
                // Preallocate, because automatic growth would allocate a third more.
                let readings = VecDeque::with_capacity(READINGS_MAX);
                *trend = GpuTrend { worker: device.held_by.clone(), readings };
            }

            // A sample older than the previous one is accepted: the node's clock was set back.
            let is_too_recent = |previous: &GpuTrendSample| {
                (previous.at_ms..previous.at_ms + INTERVAL_MS_MIN).contains(&sample.at_ms)
            };
            if trend.readings.back().is_some_and(is_too_recent) {
                continue;
            }

            if trend.readings.len() == READINGS_MAX {
                trend.readings.pop_front();
            }
            trend.readings.push_back(GpuTrendSample {
                at_ms: sample.at_ms,
                utilization_ratio: sample.utilization_ratio,
                memory_used_bytes: sample.memory_used_bytes,
                temperature_celsius: sample.temperature_celsius,
                power_watts: sample.power_watts,
            });
        }
    }

    /// Returns a device's samples under its current worker, oldest first.
    pub(crate) fn device_samples(&self, uuid: &str) -> Vec<DeviceSample> {
        let readings = self.0.get(uuid).into_iter().flat_map(|trend| &trend.readings);
        let samples = readings.map(|reading| DeviceSample {
            at_ms: reading.at_ms,
            utilization_ratio: reading.utilization_ratio,
            memory_used_bytes: reading.memory_used_bytes,
            temperature_celsius: reading.temperature_celsius,
            power_watts: reading.power_watts,
            ..DeviceSample::default()
        });
        samples.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpu_trends_retain_one_minute_of_samples_per_held_device() {
        let device_at = |second: u64, worker: &str| Device {
            uuid: "GPU-1".into(),
            held_by: worker.into(),
            last: Some(DeviceSample {
                at_ms: second * 1_000,
                power_watts: Some(second as f64),
                ..DeviceSample::default()
            }),
            ..Device::default()
        };
        let mut trends = GpuTrends::default();
        (1..=600).for_each(|second| trends.record(&[device_at(second, "d-1/train.1:0")]));
        let minute = trends.device_samples("GPU-1");
        assert_eq!(minute.len(), READINGS_MAX);
        assert_eq!(trends.0["GPU-1"].readings.capacity(), READINGS_MAX);
        assert!(minute.is_sorted_by_key(|sample| sample.at_ms));
        assert!(minute[0].power_watts.is_some_and(|watts| watts > 500.0), "{minute:?}");
        trends.record(&[device_at(60, "d-1/train.1:0")]);
        let newest = trends.device_samples("GPU-1").pop().expect("a reading");
        assert_eq!(newest.at_ms, 60_000, "its clock was set back, and it is seen all the same");
        trends.record(&[device_at(601, "d-2/train.1:0")]);
        assert_eq!(
            trends.device_samples("GPU-1").len(),
            1,
            "what it did for others is not its own"
        );
        trends.record(&[device_at(602, "")]);
        assert!(trends.0.is_empty());
    }
}
