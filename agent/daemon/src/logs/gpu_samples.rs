//! Condenses the readings of a worker's GPUs into lines for its metric series.

use std::collections::BTreeMap;

use runyard_devices::DeviceSample;

use crate::metrics::write_gpu_line;

/// Interval between the lines of one GPU.
const INTERVAL_MS: u64 = 10_000;

/// The readings since the last lines, by a GPU's position among the worker's devices.
#[derive(Debug, Default)]
pub(super) struct GpuSampler(BTreeMap<usize, GpuInterval>);

#[derive(Debug, Default)]
struct GpuInterval {
    from_ms: u64,
    last_ms: u64,
    utilization_sum: f64,
    utilization_count: u32,
    memory_peak: Option<u64>,
}

impl GpuSampler {
    /// Takes the latest readings. Returns the lines of each interval that they complete: its mean
    /// utilization and peak memory, as far as the driver reports them.
    pub(super) fn add_samples(&mut self, devices: &[String], samples: &[DeviceSample]) -> Vec<u8> {
        let mut lines = Vec::new();
        for sample in samples {
            let Some(index) = devices.iter().position(|uuid| *uuid == sample.uuid) else {
                continue;
            };

            let at_ms = sample.at.0;
            let new_interval =
                || GpuInterval { from_ms: at_ms, last_ms: at_ms, ..Default::default() };
            let interval = self.0.entry(index).or_insert_with(new_interval);
            // This skips the first reading too, which may predate the worker.
            if std::mem::replace(&mut interval.last_ms, at_ms) == at_ms {
                continue;
            }

            if let Some(ratio) = sample.utilization_ratio {
                interval.utilization_sum += ratio;
                interval.utilization_count += 1;
            }
            interval.memory_peak =
                interval.memory_peak.max(sample.memory_used.map(|bytes| bytes.get()));
            if at_ms.abs_diff(interval.from_ms) >= INTERVAL_MS {
                std::mem::replace(interval, new_interval()).write(index, &mut lines);
            }
        }
        lines
    }
}

impl GpuInterval {
    fn write(&self, index: usize, lines: &mut Vec<u8>) {
        if self.utilization_count > 0 {
            let mean = self.utilization_sum / f64::from(self.utilization_count);
            write_gpu_line(index, "utilization", (mean * 1e3).round() / 1e3, self.last_ms, lines);
        }
        if let Some(bytes) = self.memory_peak {
            write_gpu_line(index, "memory_bytes", bytes as f64, self.last_ms, lines);
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_evaluation::metrics::Lines;
    use runyard_types::{ByteSize, TimestampMs};

    use super::*;

    #[test]
    fn each_interval_gives_mean_utilization_and_peak_memory_of_own_gpus() {
        let (mut sampler, mut found) = (GpuSampler::default(), Vec::new());
        for (second, ratio, bytes) in [(0, 1.0, 99), (5, 0.2, 7), (5, 0.2, 7), (10, 0.6, 3)] {
            let sample = |uuid: &str| DeviceSample {
                uuid: uuid.into(),
                at: TimestampMs(second * 1_000),
                utilization_ratio: Some(ratio),
                memory_used: Some(ByteSize(bytes)),
                ..DeviceSample::default()
            };
            let lines =
                sampler.add_samples(&["a".into(), "b".into()], &[sample("b"), sample("other")]);
            Lines::default().push(&lines, |line| found.push((line.values[0].clone(), line.at_ms)));
        }
        let point = |name: &str, value| ((format!("runyard/gpu1/{name}"), value), Some(10_000));
        assert_eq!(found, [point("utilization", 0.4), point("memory_bytes", 7.0)]);
    }
}
