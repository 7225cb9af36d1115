//! The workers that hold each device, whole or in shares, and their usage of it.

use std::collections::BTreeMap;

use runyard_types::{ByteSize, TimestampMs, WHOLE_GPU, WorkerKey};

use crate::usage::UsageAccumulator;
use crate::{DeviceInfo, DeviceSample};

/// A worker that holds all or a part of a device.
#[derive(Debug, Clone)]
pub(crate) struct DeviceHolder {
    pub(crate) worker: WorkerKey,
    pub(crate) since: TimestampMs,
    /// The worker's thousandths of the device, or `None` if it holds all of it.
    pub(crate) share: Option<u32>,
    /// The device memory that the processes of a share use, if known.
    pub(crate) memory_used: Option<ByteSize>,
    pub(crate) usage: UsageAccumulator,
}

/// The result of attributing the processes on a shared device to its workers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedDeviceReading {
    /// The device memory that each worker uses. Empty if it could not be attributed.
    pub memory_used: BTreeMap<WorkerKey, ByteSize>,
    /// A user of the device that the cluster does not account for. It keeps new shares away.
    pub occupant: Option<String>,
    /// Whether memory has not been attributable for a while.
    pub is_memory_unattributed: bool,
}

/// The holders of each device, by UUID, oldest first.
#[derive(Debug, Default)]
pub(crate) struct DeviceHolders {
    holders: BTreeMap<String, Vec<DeviceHolder>>,
    readings: BTreeMap<String, SharedDeviceReading>,
}

impl DeviceHolders {
    /// Returns the holders of a device.
    pub(crate) fn on_device(&self, uuid: &str) -> &[DeviceHolder] {
        self.holders.get(uuid).map_or(&[], Vec::as_slice)
    }

    /// Returns the UUID of each device that `worker` holds, with its entry.
    pub(crate) fn held_by<'a>(
        &'a self,
        worker: &'a WorkerKey,
    ) -> impl Iterator<Item = (&'a String, &'a DeviceHolder)> {
        self.holders.iter().filter_map(move |(uuid, holders)| {
            Some((uuid, holders.iter().find(|holder| holder.worker == *worker)?))
        })
    }

    /// Returns the latest reading of a shared device.
    pub(crate) fn share_reading(&self, uuid: &str) -> Option<&SharedDeviceReading> {
        self.readings.get(uuid)
    }

    /// Adds a holder, unless its worker already holds the device. The holder of a whole device
    /// replaces an earlier one.
    pub(crate) fn hold(&mut self, uuid: &str, holder: DeviceHolder) {
        let holders = self.holders.entry(uuid.to_owned()).or_default();
        if holders.iter().all(|existing| existing.worker != holder.worker) {
            holders.retain(|existing| existing.share.is_some() || holder.share.is_some());
            holders.push(holder);
        }
    }

    /// Removes the holders of a device that `should_release` selects.
    pub(crate) fn release(&mut self, uuid: &str, should_release: impl Fn(&WorkerKey) -> bool) {
        let Some(holders) = self.holders.get_mut(uuid) else { return };
        holders.retain(|holder| !should_release(&holder.worker));

        if holders.iter().all(|holder| holder.share.is_none()) {
            self.readings.remove(uuid);
        }
        if holders.is_empty() {
            self.holders.remove(uuid);
        }
    }

    /// Adds a sample to the usage of the device's holders.
    pub(crate) fn add_sample(&mut self, info: &DeviceInfo, sample: &DeviceSample) {
        let held_thousandths = self.held_thousandths(&info.uuid);
        for holder in self.holders.get_mut(&info.uuid).into_iter().flatten() {
            let Some(share) = holder.share else {
                holder.usage.add(sample);
                continue;
            };

            let prorate = |total: f64| total * f64::from(share) / f64::from(WHOLE_GPU);
            // A simulated device has no processes, so its memory is divided among the shares.
            if info.simulated {
                let prorate_memory = |total_memory: ByteSize| {
                    ByteSize(total_memory.0 * u64::from(share) / u64::from(held_thousandths.max(1)))
                };
                holder.memory_used = sample.memory_used.map(prorate_memory);
            }
            holder.usage.add(&DeviceSample {
                memory_used: holder.memory_used,
                energy_joules: sample.energy_joules.map(prorate),
                power_watts: sample.power_watts.map(prorate),
                ..sample.clone()
            });
        }
    }

    /// Returns how many thousandths of a device are held.
    pub(crate) fn held_thousandths(&self, uuid: &str) -> u32 {
        self.on_device(uuid).iter().map(|holder| holder.share.unwrap_or(WHOLE_GPU)).sum()
    }

    /// Records a reading of a device, unless it is no longer shared.
    pub(crate) fn record_share_reading(&mut self, uuid: &str, reading: SharedDeviceReading) {
        let holders = self.holders.get_mut(uuid).into_iter().flatten();
        let mut is_shared = false;
        for holder in holders.filter(|holder| holder.share.is_some()) {
            holder.memory_used = reading.memory_used.get(&holder.worker).copied();
            holder.usage.add_memory(holder.memory_used);
            is_shared = true;
        }
        if is_shared {
            self.readings.insert(uuid.to_owned(), reading);
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::ProjectName;

    use super::*;
    use crate::WorkerDeviceUsage;

    fn key(stage: &str) -> WorkerKey {
        let text = format!("s-1/{stage}.1:0");
        WorkerKey::parse(&ProjectName::default_project(), &text).expect("a key")
    }

    fn shared() -> DeviceHolders {
        let mut holders = DeviceHolders::default();
        for (stage, share) in [("a", 500), ("b", 250), ("a", 500)] {
            let (since, usage) = (TimestampMs(0), UsageAccumulator::default());
            let (worker, share) = (key(stage), Some(share));
            holders.hold("GPU-1", DeviceHolder { worker, since, share, memory_used: None, usage });
        }
        holders
    }

    #[test]
    fn releasing_a_share_keeps_its_neighbour_and_the_last_clears_the_reading() {
        let mut holders = shared();
        assert_eq!(holders.held_thousandths("GPU-1"), 750);
        holders.record_share_reading(
            "GPU-1",
            SharedDeviceReading { is_memory_unattributed: true, ..Default::default() },
        );
        holders.release("GPU-1", |worker| *worker == key("a"));
        assert_eq!(holders.held_thousandths("GPU-1"), 250);
        assert!(holders.share_reading("GPU-1").is_some());
        holders.release("GPU-1", |worker| *worker == key("b"));
        holders.record_share_reading("GPU-1", SharedDeviceReading::default());
        assert!(holders.on_device("GPU-1").is_empty() && holders.share_reading("GPU-1").is_none());
    }

    #[test]
    fn share_gets_its_part_of_the_energy_and_only_its_own_memory() {
        let mut holders = shared();
        let info = DeviceInfo { uuid: "GPU-1".into(), ..DeviceInfo::default() };
        for second in 1..=3 {
            let sample = DeviceSample {
                at: TimestampMs(second * 1_000),
                energy_joules: Some(second as f64 * 400.0),
                memory_used: Some(ByteSize(70)),
                ..DeviceSample::default()
            };
            holders.add_sample(&info, &sample);
        }
        let memory_used = BTreeMap::from([(key("b"), ByteSize(20))]);
        holders.record_share_reading(
            "GPU-1",
            SharedDeviceReading { memory_used, ..Default::default() },
        );
        let usage = |at: usize| {
            let holder_usage =
                BTreeMap::from([("GPU-1".into(), holders.on_device("GPU-1")[at].usage.clone())]);
            let sum = WorkerDeviceUsage(holder_usage).summaries().remove(0);
            (sum.energy_joules, sum.memory_peak)
        };
        assert_eq!([usage(0), usage(1)], [(Some(400.0), None), (Some(200.0), Some(ByteSize(20)))]);
    }
}
