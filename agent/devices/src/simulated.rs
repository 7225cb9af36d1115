//! Simulated devices, for demos and tests on machines without GPUs.
//!
//! A sample depends only on the UUID, the time and the holder. An idle device is cool and empty. On
//! a held device, memory fills within seconds and the temperature rises with a lag. A small ripple
//! makes graphs look realistic.

use runyard_types::{ByteSize, Digest, TimestampMs, WHOLE_GPU};

use crate::holders::DeviceHolders;
use crate::{DeviceInfo, DeviceSample};

const MODEL: &str = "simulated-gpu";
const IDLE_CELSIUS: f64 = 34.0;
const BUSY_CELSIUS: f64 = 67.0;
const IDLE_WATTS: f64 = 55.0;
const BUSY_WATTS: f64 = 310.0;
/// Thermal time constant in seconds: the time to cover 63% of the rise to the busy temperature.
const WARM_UP_S: f64 = 20.0;
/// Seconds until a worker's memory usage reaches its final level.
const FILL_S: f64 = 3.0;

#[derive(Debug)]
pub(crate) struct SimulatedDevices {
    devices: Vec<SimulatedDevice>,
    memory: ByteSize,
}

#[derive(Debug)]
struct SimulatedDevice {
    uuid: String,
    /// Phase of the ripple in radians, so that devices do not oscillate in step.
    phase: f64,
    /// The fraction of device memory that a worker uses.
    memory_fraction: f64,
}

impl SimulatedDevices {
    pub(crate) fn new(node: &str, count: u32, memory: ByteSize) -> Self {
        let devices = (0..count)
            .map(|index| {
                let seed = Digest::of(format!("{node}/{index}").as_bytes());
                let fraction = |byte: u8| f64::from(byte) / 256.0;
                let [first, second, ..] = *seed.as_bytes();
                SimulatedDevice {
                    uuid: format!("SIM-{}-{index}", seed.short()),
                    phase: fraction(first) * std::f64::consts::TAU,
                    memory_fraction: 0.5 + 0.3 * fraction(second),
                }
            })
            .collect();
        Self { devices, memory }
    }

    /// Returns all devices, each with a sample.
    pub(crate) fn poll(
        &self,
        at: TimestampMs,
        holders: &DeviceHolders,
    ) -> Vec<(DeviceInfo, DeviceSample)> {
        let polled = (0..).zip(&self.devices).map(|(index, device)| {
            let info = DeviceInfo {
                index,
                uuid: device.uuid.clone(),
                model: MODEL.into(),
                memory: Some(self.memory),
                simulated: true,
                ..DeviceInfo::default()
            };

            let held_ms =
                holders.on_device(&device.uuid).first().map(|holder| at.since(holder.since).0);
            // Workers fill only their shares of the memory.
            let held_thousandths = held_ms
                .map_or(WHOLE_GPU, |_| holders.held_thousandths(&device.uuid).min(WHOLE_GPU));
            let memory =
                ByteSize(self.memory.0 * u64::from(held_thousandths) / u64::from(WHOLE_GPU));
            (info, device.sample(at, held_ms, memory))
        });
        polled.collect()
    }
}

impl SimulatedDevice {
    fn sample(&self, at: TimestampMs, held_ms: Option<u64>, memory: ByteSize) -> DeviceSample {
        let held_s = held_ms.map(|ms| ms as f64 / 1_000.0);
        let ripple = (at.get() as f64 / 1_000.0 * 0.7 + self.phase).sin();
        let utilization = held_s.map_or(0.0, |_| 0.94 + 0.05 * ripple);
        let filled =
            held_s.map_or(0.0, |seconds| (seconds / FILL_S).min(1.0) * self.memory_fraction);
        let warmth = held_s.map_or(0.0, |seconds| 1.0 - (-seconds / WARM_UP_S).exp());
        let used = memory.get() as f64 * (0.01 + filled);

        DeviceSample {
            uuid: self.uuid.clone(),
            at,
            utilization_ratio: Some(utilization),
            memory_used: Some(ByteSize(used as u64)),
            temperature_celsius: Some(
                IDLE_CELSIUS + (BUSY_CELSIUS - IDLE_CELSIUS) * warmth + 0.5 * ripple,
            ),
            power_watts: Some(IDLE_WATTS + (BUSY_WATTS - IDLE_WATTS) * utilization + 2.0 * ripple),
            ..DeviceSample::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one() -> SimulatedDevices {
        SimulatedDevices::new("a", 1, ByteSize(16 << 30))
    }

    fn reading(at: u64, held_ms: Option<u64>) -> DeviceSample {
        one().devices[0].sample(TimestampMs(at), held_ms, ByteSize(16 << 30))
    }

    #[test]
    fn simulated_sample_depends_only_on_time_and_holder() {
        assert_eq!(reading(5_000, None), reading(5_000, None));
        assert_ne!(reading(5_000, None), reading(6_000, None));
        assert_eq!(
            one().poll(TimestampMs(5_000), &DeviceHolders::default())[0].1,
            reading(5_000, None)
        );
    }

    #[test]
    fn held_simulated_device_shows_utilization_memory_and_heat() {
        for at in (0..600_000).step_by(777) {
            let idle = reading(at, None);
            let busy = reading(at, Some(120_000));
            assert_eq!(idle.utilization_ratio, Some(0.0));
            let ratio = busy.utilization_ratio.expect("given");
            assert!((0.85..=1.0).contains(&ratio), "{ratio}");
            let used = busy.memory_used.expect("given").get();
            assert!(used > 8 << 30 && used < 16 << 30, "{used}");
            assert!(idle.memory_used.expect("given").get() < 1 << 30);
            assert!(busy.temperature_celsius > idle.temperature_celsius);
            assert!(busy.power_watts > idle.power_watts);
        }
        let early = reading(9_000, Some(1_000));
        let late = reading(9_000, Some(60_000));
        assert!(early.temperature_celsius < late.temperature_celsius);
        assert!(early.memory_used < late.memory_used);
    }
}
