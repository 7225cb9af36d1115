//! Tracks whether CUDA initializes on each device, and which devices are due for a CUDA probe.

use std::collections::BTreeSet;

use runyard_types::{DurationMs, TimestampMs};

use super::DeviceRegistry;
use crate::check::CheckOutcome;
use crate::health::{ClearCondition, HealthAction, HealthRecord, Symptom};
use crate::{DeviceInfo, HealthStatus};

/// Number of polls between probes of a device on which CUDA is not ready.
const POLLS_PER_RETRY: u32 = 5;

/// When a device was last probed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastProbe {
    poll: u32,
    /// By the wall clock, which also runs during a suspend.
    at: TimestampMs,
}

impl DeviceRegistry {
    /// Returns those of `uuids` whose last probe is at least `age` old.
    pub(crate) fn with_old_cuda_probe(
        &self,
        uuids: &[String],
        age: DurationMs,
        now: TimestampMs,
    ) -> Vec<String> {
        let Some(probes) = &self.last_cuda_probes else { return Vec::new() };
        let is_old = |probe: &LastProbe| now.get().abs_diff(probe.at.get()) >= age.0;
        let held =
            self.devices.iter().map(|(info, _)| info).filter(|info| uuids.contains(&info.uuid));
        held.filter(|info| probes.get(info.physical_uuid()).is_none_or(is_old))
            .map(|info| info.uuid.clone())
            .collect()
    }

    /// Describes the first of `uuids` on which CUDA did not start.
    pub(crate) fn cuda_fault(&self, uuids: &[String]) -> Option<String> {
        self.inventory().into_iter().filter(|info| uuids.contains(&info.uuid)).find_map(|info| {
            let symptoms = self.health_records.get(info.physical_uuid())?.symptoms();
            match info.health {
                HealthStatus::Faulty(reason) if symptoms.contains(&Symptom::CudaNotReady) => {
                    Some(format!("GPU {}: {reason}", info.index))
                }
                _ => None,
            }
        })
    }

    /// Returns whether a device must still be probed before it is offered.
    pub(super) fn lacks_cuda_probe(&self, info: &DeviceInfo) -> bool {
        // `last_cuda_probes` is `None` if this agent runs no probes.
        self.last_cuda_probes
            .as_ref()
            .is_some_and(|probes| !probes.contains_key(info.physical_uuid()))
    }

    /// Returns the UUIDs of the devices to probe now. One MIG instance stands for its whole device.
    pub(crate) fn due_cuda_probes(&self) -> Vec<String> {
        let Some(probes) = &self.last_cuda_probes else { return Vec::new() };
        let is_due = |info: &DeviceInfo| {
            let record = self.health_records.get(info.physical_uuid());
            let symptoms = record.map(HealthRecord::symptoms).unwrap_or_default();
            // A probe of a lost or broken device could hang, and would not make it available.
            let is_broken = symptoms.iter().map(|symptom| symptom.rule()).any(|rule| {
                rule.action > HealthAction::Warn
                    && matches!(
                        rule.cleared_by,
                        ClearCondition::NoLongerSeen | ClearCondition::Reset
                    )
            });
            let is_retry_due = |last_probe: &LastProbe| {
                symptoms.contains(&Symptom::CudaNotReady)
                    && self.poll_count.saturating_sub(last_probe.poll) >= POLLS_PER_RETRY
            };
            self.is_selected(info)
                && !is_broken
                && probes.get(info.physical_uuid()).is_none_or(is_retry_due)
        };

        let mut covered = BTreeSet::new();
        // A device that is known only from an earlier agent's records has a sample time of 0.
        let sampled = self
            .devices
            .iter()
            .filter(|(info, sample)| !info.is_mig_enabled && sample.at.get() > 0);
        let due = sampled
            .filter(|(info, _)| is_due(info) && covered.insert(info.physical_uuid().to_owned()));
        due.map(|(info, _)| info.uuid.clone()).collect()
    }

    /// Records the outcome of a CUDA probe. A probe that could not run changes no symptom.
    pub(crate) fn record_cuda_probe(&mut self, uuid: &str, outcome: CheckOutcome, at: TimestampMs) {
        let Some((info, _)) = self.devices.iter().find(|(info, _)| info.uuid == uuid) else {
            return;
        };
        if let Some(probes) = &mut self.last_cuda_probes {
            probes.insert(info.physical_uuid().to_owned(), LastProbe { poll: self.poll_count, at });
        }

        let CheckOutcome::Done { symptom, .. } = outcome else { return };
        let record = self.health_records.entry(info.physical_uuid().to_owned()).or_default();
        // Recording the symptom again renews its time, so that a worker placed after it was first
        // seen is not blamed for failing either.
        record.clear(&[Symptom::CudaNotReady]);
        match symptom {
            // Further probes clear this, even if self-tests are disabled.
            Some((Symptom::CheckHangs, detail)) => {
                record.add_symptom(
                    Symptom::CudaNotReady,
                    at,
                    &format!("initialization timed out {detail}"),
                );
            }
            Some((symptom, detail)) => record.add_symptom(symptom, at, &detail),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use runyard_types::ByteSize;

    use super::*;
    use crate::DeviceSample;
    use crate::occupancy::DeviceOccupants;

    fn poll(registry: &mut DeviceRegistry, ms: u64) {
        let (uuid, at) = ("a".to_owned(), TimestampMs(ms));
        let info =
            DeviceInfo { uuid: uuid.clone(), memory: Some(ByteSize(1)), ..Default::default() };
        let sample = DeviceSample { uuid, at, ..DeviceSample::default() };
        registry.apply_poll(vec![(info, sample)], DeviceOccupants::new(), at);
    }

    #[test]
    fn device_is_withheld_until_probed_and_again_after_driver_reload() {
        let mut registry =
            DeviceRegistry { last_cuda_probes: Some(BTreeMap::new()), ..DeviceRegistry::default() };
        let health = |registry: &DeviceRegistry| registry.inventory()[0].health.clone();
        poll(&mut registry, 1_000);
        assert!(matches!(health(&registry), HealthStatus::Busy(_)));
        assert_eq!(registry.due_cuda_probes(), ["a"]);
        registry.record_cuda_probe(
            "a",
            CheckOutcome::NotRun("no library".into()),
            TimestampMs(1_000),
        );
        assert_eq!((health(&registry), registry.due_cuda_probes().len()), (HealthStatus::Ok, 0));

        registry.record_unresponsive("unloaded", TimestampMs(2_000));
        assert_eq!(registry.due_cuda_probes().len(), 0, "the probe could hang");
        poll(&mut registry, 60_000);
        assert!(matches!(health(&registry), HealthStatus::Busy(_)));
        assert_eq!(registry.due_cuda_probes(), ["a"]);
    }
}
