//! The current state of all devices: latest samples, health records and holders. Health records are
//! persisted across agent restarts.
//!
//! A *holder* is a worker to which a device is allocated. An *occupant* is whatever the driver
//! shows to be using it.
//!
//! A sample whose time is 0 is a placeholder for a device that this agent has not read yet.

mod cuda_readiness;
mod selected;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use runyard_types::{ByteSize, TimestampMs, WorkerKey};
use serde::{Deserialize, Serialize};

use crate::check::CheckOutcome;
use crate::health::{HealthAction, HealthRecord, HealthVerdict, Symptom, WorkloadImpact};
use crate::holders::{DeviceHolder, DeviceHolders};
use crate::kernel_log::LoggedXid;
use crate::occupancy::DeviceOccupants;
use crate::policy::GpuPolicy;
use crate::usage::WorkerDeviceUsage;
use crate::{DeviceCheck, DeviceInfo, DeviceProcess, DeviceSample, DeviceShare, HealthStatus};

/// Number of polls after which a device seen only by an earlier agent is forgotten, unless it
/// requires draining the host. A batch scheduler may give its next job different devices but the
/// same directory.
const RESTORED_POLLS: u32 = 60;
/// A device that the driver has not listed for this long counts as lost. After a driver reload,
/// devices reappear within this time.
const LOST_AFTER_MS: u64 = 10_000;
/// Number of polls between writes of the records file when nothing else changes. This keeps the
/// stored energy counters fresh, because the next agent uses them to detect a reset.
const POLLS_PER_WRITE: u32 = 3_600;
const SHARES_UNCHECKED: &str = "memory shares are not enforced, because the agent cannot attribute device \
    memory to processes; if the agent runs in a container, give it the host's PID namespace";

/// Everything that the agent knows about its devices.
#[derive(Debug, Default)]
pub(crate) struct DeviceRegistry {
    devices: Vec<(DeviceInfo, DeviceSample)>,
    pub(crate) policy: GpuPolicy,
    /// The first GPU seen at each index. If the driver renumbers its GPUs after losing one, a
    /// selected index must not come to mean another GPU.
    first_uuids: BTreeMap<u32, String>,
    /// Why the driver's library, which is installed, does not start.
    pub(crate) driver_error: Option<String>,
    /// Health records, by the UUID of the physical device.
    health_records: BTreeMap<String, HealthRecord>,
    pub(crate) holders: DeviceHolders,
    /// Occupants according to the last sample. `confirmed_occupants` has those confirmed by two
    /// consecutive samples.
    occupants: DeviceOccupants,
    confirmed_occupants: DeviceOccupants,
    poll_count: u32,
    /// Physical devices that the driver no longer lists, with the time at which each went missing.
    missing_since: BTreeMap<String, TimestampMs>,
    /// Devices with a self-test in progress. Processes on them do not count as occupants.
    pub(crate) under_test: BTreeSet<String>,
    /// The latest self-test result of each device, by UUID.
    pub(crate) self_test_results: BTreeMap<String, DeviceCheck>,
    /// The last CUDA probe of each physical device. `None` if devices are offered
    /// without a probe.
    pub(crate) last_cuda_probes: Option<BTreeMap<String, cuda_readiness::LastProbe>>,
    /// Physical devices that an earlier agent saw during this boot, and whether each required
    /// draining the host.
    restored: BTreeMap<String, bool>,
    /// The sequence number of the last kernel log error processed. `None` if the log is unreadable.
    last_log_line: Option<u64>,
    /// The file that stores the records. `saved_version` identifies its current contents.
    file: Option<PathBuf>,
    pub(crate) saved_version: RecordsVersion,
}

/// A summary of the records, compared to decide whether the file needs rewriting.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RecordsVersion {
    /// The symptoms of each device that has any.
    symptoms: Vec<(String, Vec<Symptom>)>,
    last_log_line: Option<u64>,
    /// Increases by one every [`POLLS_PER_WRITE`] polls.
    write_period: u32,
}

/// The on-disk form of the records. They are valid only for the boot in which they were written.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct PersistedRecords {
    #[serde(rename = "boot")]
    boot_id: String,
    /// Devices that were cordoned.
    devices: Vec<DeviceInfo>,
    /// All other devices.
    #[serde(default)]
    offered: Vec<DeviceInfo>,
    records: BTreeMap<String, HealthRecord>,
    #[serde(default, rename = "logged")]
    last_log_line: Option<u64>,
}

/// Records that differ from the file and need to be written.
#[derive(Debug)]
pub(crate) struct UnsavedRecords {
    file: PathBuf,
    persisted: PersistedRecords,
    version: RecordsVersion,
}

impl DeviceRegistry {
    /// Loads the records that an earlier agent wrote during this boot, and applies the errors in
    /// `logged_errors` that occurred after that agent exited. Errors from before the first agent
    /// are ignored, because they may have been dealt with already.
    pub(crate) fn load(
        file: Option<PathBuf>,
        logged_errors: Option<Vec<LoggedXid>>,
        at: TimestampMs,
    ) -> Self {
        let read = |file: &PathBuf| fs_err::read(file).ok();
        let persisted = file.as_ref().and_then(read).and_then(|bytes| {
            serde_json::from_slice::<PersistedRecords>(&bytes)
                .inspect_err(
                    |error| tracing::warn!(%error, "failed to read saved GPU health records"),
                )
                .ok()
        });
        let mut persisted =
            persisted.filter(|persisted| persisted.boot_id == boot_id()).unwrap_or_default();
        let saved_version = RecordsVersion {
            symptoms: symptoms(&persisted.records),
            last_log_line: persisted.last_log_line,
            write_period: 0,
        };

        let is_new = |error: &&LoggedXid| {
            persisted.last_log_line.is_some_and(|last| error.line_number > last)
        };
        for error in logged_errors.iter().flatten().filter(is_new) {
            let saved_devices = persisted.devices.iter().chain(&persisted.offered);
            for info in saved_devices.filter(|info| error.concerns(info)) {
                tracing::warn!(
                    uuid = info.uuid,
                    error = %error.symptom,
                    "GPU error occurred while the agent was down"
                );
                let record = persisted.records.entry(info.uuid.clone()).or_default();
                record.add_symptom(error.symptom, at, &error.detail);
            }
        }

        let newly_withheld =
            persisted.offered.into_iter().filter(|info| is_withheld(&persisted.records, info));
        persisted.devices.extend(newly_withheld);
        let with_empty_sample = |info: DeviceInfo| {
            let sample = DeviceSample { uuid: info.uuid.clone(), ..DeviceSample::default() };
            (info, sample)
        };
        let devices = persisted.devices.into_iter().map(with_empty_sample).collect();

        let drains =
            |(uuid, record): (&String, &HealthRecord)| (uuid.clone(), record.requires_drain());
        let restored = persisted.records.iter().map(drains).collect();
        // If the log has no errors, use 0 so that any later error counts as new.
        let last_log_line =
            logged_errors.map(|errors| errors.last().map_or(0, |error| error.line_number));
        Self {
            devices,
            health_records: persisted.records,
            restored,
            last_log_line,
            file,
            saved_version,
            ..Self::default()
        }
    }

    /// Disables persistence, so that later changes stay in memory.
    pub(crate) fn without_persistence(self) -> Self {
        Self { file: None, ..self }
    }

    /// Applies the result of a poll: the devices that the driver lists and their occupants.
    pub(crate) fn apply_poll(
        &mut self,
        polled: Vec<(DeviceInfo, DeviceSample)>,
        occupants: DeviceOccupants,
        at: TimestampMs,
    ) {
        self.driver_error = None;
        self.update_occupants(occupants);
        for (info, sample) in polled.iter().filter(|(info, _)| info.mig_parent.is_none()) {
            self.health_records.entry(info.uuid.clone()).or_default().apply_sample(sample);
            self.first_uuids.entry(info.index).or_insert_with(|| info.uuid.clone());
        }
        for (info, sample) in &polled {
            self.holders.add_sample(info, sample);
        }

        let is_listed = |uuid: &str| polled.iter().any(|(info, _)| info.uuid == uuid);
        self.poll_count = self.poll_count.saturating_add(1);
        let has_same_devices = polled.is_empty()
            || polled.iter().any(|(info, _)| self.restored.contains_key(info.physical_uuid()));
        let missing = std::mem::take(&mut self.devices).into_iter().filter(|(info, sample)| {
            let was_sampled = sample.at.get() > 0;
            let is_tracked = was_sampled || !self.holders.on_device(&info.uuid).is_empty();
            let requires_drain =
                has_same_devices && self.restored.get(info.physical_uuid()) == Some(&true);
            // If a missing MIG instance's parent is present, the device was repartitioned, so drop
            // the instance.
            !is_listed(&info.uuid)
                && !info.mig_parent.as_deref().is_some_and(is_listed)
                && (is_tracked || requires_drain || self.poll_count < RESTORED_POLLS)
        });
        let missing: Vec<_> = missing.map(|(info, sample)| (info, empty_sample(&sample))).collect();

        self.missing_since
            .retain(|uuid, _| missing.iter().any(|(info, _)| info.physical_uuid() == uuid));
        for (info, _) in &missing {
            let since = *self.missing_since.entry(info.physical_uuid().to_owned()).or_insert(at);
            let record = self.health_records.entry(info.physical_uuid().to_owned()).or_default();
            if at.since(since).0 < LOST_AFTER_MS {
                record.add_symptom(Symptom::Fault, at, "the driver no longer lists it");
            } else {
                record.add_symptom(Symptom::Missing, at, "");
            }
        }

        self.devices = polled;
        self.devices.extend(missing);
        self.devices.sort_by_key(|(info, _)| info.index);
    }

    /// Updates the occupants. A device is busy only after two consecutive samples show an occupant,
    /// because one sample may catch a short-lived process.
    fn update_occupants(&mut self, mut occupants: DeviceOccupants) {
        occupants.retain(|uuid, _| !self.under_test.contains(uuid));
        let was_sampled = |uuid: &str| {
            self.devices.iter().any(|(info, sample)| info.uuid == uuid && sample.at.get() > 0)
        };
        let mut confirmed_occupants = occupants.clone();
        // A device's first sample needs no confirmation.
        confirmed_occupants
            .retain(|uuid, _| self.occupants.contains_key(uuid) || !was_sampled(uuid));
        (self.occupants, self.confirmed_occupants) = (occupants, confirmed_occupants);
    }

    /// Records that the driver is unresponsive.
    pub(crate) fn record_unresponsive(&mut self, reason: &str, at: TimestampMs) {
        self.occupants.clear();
        self.confirmed_occupants.clear();
        // Restart the grace period: a reloaded driver may take a moment to list all devices.
        self.missing_since.clear();
        // The driver that returns may be another version, or lack its fabric manager.
        if let Some(probes) = &mut self.last_cuda_probes {
            probes.clear();
        }

        for (info, sample) in &mut self.devices {
            *sample = empty_sample(sample);
            let record = self.health_records.entry(info.physical_uuid().to_owned()).or_default();
            record.add_symptom(Symptom::DriverUnresponsive, at, reason);
        }
    }

    /// Records an XID reported by the driver.
    pub(crate) fn record_xid(&mut self, uuid: &str, number: u64, at: TimestampMs) {
        self.health_records.entry(uuid.to_owned()).or_default().add_symptom(
            Symptom::Xid(number),
            at,
            "",
        );
    }

    /// Records errors from the kernel log, skipping those that the driver has already reported,
    /// which is most of them.
    pub(crate) fn record_logged_errors(&mut self, errors: &[LoggedXid], at: TimestampMs) {
        for error in errors {
            self.last_log_line = Some(error.line_number);
            for (info, _) in self.devices.iter().filter(|(info, _)| error.concerns(info)) {
                let record = self.health_records.entry(info.uuid.clone()).or_default();
                if !record.is_new_since(error.symptom, error.occurred_after) {
                    record.add_symptom(error.symptom, at, &error.detail);
                }
            }
        }
    }

    /// Records that the driver has lost a device.
    pub(crate) fn record_lost(&mut self, uuid: &str, at: TimestampMs) {
        self.health_records.entry(uuid.to_owned()).or_default().add_symptom(
            Symptom::Missing,
            at,
            "",
        );
        // Skip the grace period.
        self.missing_since.insert(uuid.to_owned(), TimestampMs(0));
    }

    /// Records the outcome of a self-test.
    pub(crate) fn record_self_test(&mut self, uuid: &str, outcome: CheckOutcome, at: TimestampMs) {
        let Some((info, _)) = self.devices.iter().find(|(info, _)| info.uuid == uuid) else {
            return;
        };

        let record = self.health_records.entry(info.physical_uuid().to_owned()).or_default();
        let check = match outcome {
            CheckOutcome::Cancelled => return,
            CheckOutcome::NotRun(summary) => {
                DeviceCheck { at, passed: None, summary, copy_rate: None }
            }
            CheckOutcome::Done { copy_rate, symptom } => {
                record.record_passed_self_test();
                let passed = Some(symptom.is_none());
                let summary = match &symptom {
                    None => "compute and copy tests passed".to_owned(),
                    Some((symptom, detail)) => {
                        record.add_symptom(*symptom, at, detail);
                        format!("{}: {detail}", symptom.rule().summary)
                    }
                };
                DeviceCheck { at, passed, summary, copy_rate: copy_rate.map(ByteSize) }
            }
        };
        self.self_test_results.insert(uuid.to_owned(), check);
    }

    /// Returns whether a passing self-test would make a device available again.
    pub(crate) fn awaits_self_test(&self, uuid: &str) -> bool {
        let device = self.devices.iter().find(|(info, _)| info.uuid == uuid);
        let record = device.and_then(|(info, _)| self.health_records.get(info.physical_uuid()));
        record.is_some_and(HealthRecord::awaits_self_test)
    }

    /// Returns all devices, each with its holder and health status.
    pub(crate) fn inventory(&self) -> Vec<DeviceInfo> {
        let described = self.devices.iter().map(|(info, _)| {
            let holders = self.holders.on_device(&info.uuid);
            let held_by = holders.first().map(|holder| holder.worker.clone());
            let share = |holder: &DeviceHolder| {
                let (worker, memory_used) = (holder.worker.clone(), holder.memory_used);
                Some(DeviceShare { worker, thousandths: holder.share?, memory_used })
            };
            let shares = holders.iter().filter_map(share).collect();

            let verdict =
                self.health_records.get(info.physical_uuid()).and_then(HealthRecord::verdict);
            let symptom = verdict.as_ref().and_then(|verdict| verdict.symptom.clone());
            let health = self.health(info, verdict, held_by.is_some());
            DeviceInfo { held_by, shares, health, symptom, ..info.clone() }
        });
        described.collect()
    }

    fn health(
        &self,
        info: &DeviceInfo,
        verdict: Option<HealthVerdict>,
        is_held: bool,
    ) -> HealthStatus {
        let share_reading = self.holders.share_reading(&info.uuid);
        let occupant = if is_held {
            share_reading.and_then(|reading| reading.occupant.clone())
        } else {
            self.confirmed_occupants.get(&info.uuid).cloned()
        };

        match (verdict, occupant) {
            (Some(verdict), _) if verdict.action > HealthAction::Warn => {
                HealthStatus::Faulty(verdict.reason)
            }
            _ if !self.is_selected(info) => HealthStatus::Busy("no longer selected".into()),
            _ if info.is_mig_enabled => {
                HealthStatus::Busy("partitioned: its MIG instances are offered instead".into())
            }
            (_, Some(occupant)) => HealthStatus::Busy(occupant),
            _ if !is_held && self.lacks_cuda_probe(info) => {
                HealthStatus::Busy("checking that CUDA starts".into())
            }
            (Some(verdict), None) => HealthStatus::Warned(verdict.reason),
            (None, None) if info.memory.is_none() => {
                HealthStatus::Warned("the driver does not report the memory size".into())
            }
            (None, None) if share_reading.is_some_and(|reading| reading.is_memory_unattributed) => {
                HealthStatus::Warned(SHARES_UNCHECKED.into())
            }
            (None, None) => HealthStatus::Ok,
        }
    }

    /// Returns the device files that other devices need and the devices in `held_uuids` do not.
    pub(crate) fn files_of_other_devices(&self, held_uuids: &[String]) -> Vec<PathBuf> {
        let files = |is_held: bool| -> BTreeSet<_> {
            let devices =
                self.devices.iter().filter(|(info, _)| held_uuids.contains(&info.uuid) == is_held);
            devices.flat_map(|(info, _)| info.files.iter().cloned()).collect()
        };
        let (other_files, held_files) = (files(false), files(true));
        other_files.difference(&held_files).cloned().collect()
    }

    pub(crate) fn is_simulated(&self, uuid: &str) -> bool {
        let device = self.devices.iter().find(|(info, _)| info.uuid == uuid);
        device.is_none_or(|(info, _)| info.simulated)
    }

    /// Returns the samples from the last poll.
    pub(crate) fn samples(&self) -> Vec<DeviceSample> {
        let with_xids = |(info, sample): &(DeviceInfo, DeviceSample)| {
            let is_real = !info.simulated && sample.at.get() > 0;
            let record = is_real.then(|| self.health_records.get(info.physical_uuid())).flatten();
            let xids = record.map(|record| record.xids.clone()).unwrap_or_default();
            DeviceSample { last_xid: record.map(HealthRecord::last_xid), xids, ..sample.clone() }
        };
        self.devices.iter().map(with_xids).collect()
    }

    /// Returns the reason to drain the host, if a selected device's health requires it.
    pub(crate) fn drain_reason(&self) -> Option<String> {
        let drain_reason = |(info, _): &(DeviceInfo, DeviceSample)| {
            let record = self
                .health_records
                .get(info.physical_uuid())
                .filter(|record| record.requires_drain())?;
            Some(format!("GPU {}: {}", info.index, record.verdict()?.reason))
        };
        self.devices.iter().filter(|(info, _)| self.is_selected(info)).find_map(drain_reason)
    }

    /// Returns the most severe impact on `worker` of the symptoms seen since it acquired its
    /// devices.
    pub(crate) fn workload_impact(&self, worker: &WorkerKey) -> Option<(WorkloadImpact, String)> {
        let impacts = self.holders.held_by(worker).filter_map(|(uuid, holder)| {
            let (info, _) = self.devices.iter().find(|(info, _)| info.uuid == *uuid)?;
            let record = self.health_records.get(info.physical_uuid())?;
            let (impact, description) =
                record.workload_impact(holder.since, info.mig_parent.is_some())?;
            // The driver does not say which process on a device caused an error.
            let shared = if holder.share.is_some() { ", shared with other tasks" } else { "" };
            Some((impact, format!("GPU {} ({uuid}{shared}): {description}", info.index)))
        });
        impacts.max_by_key(|(impact, _)| *impact)
    }

    /// Returns the device utilization of `worker` so far.
    pub(crate) fn worker_usage(&self, worker: &WorkerKey) -> WorkerDeviceUsage {
        let held = self.holders.held_by(worker);
        WorkerDeviceUsage(held.map(|(uuid, holder)| (uuid.clone(), holder.usage.clone())).collect())
    }

    /// Returns the processes that occupy a device, regardless of owner, with a description. Returns
    /// `None` if nothing occupies it or its state is unknown.
    pub(crate) fn occupying_processes(&self, uuid: &str) -> Option<(Vec<DeviceProcess>, String)> {
        let (_, sample) = self.devices.iter().find(|(info, _)| info.uuid == uuid)?;
        let description = self.occupants.get(uuid)?;
        Some((self.policy.occupants(sample), description.clone()))
    }

    /// Returns the records to write if the file differs from them or is stale.
    pub(crate) fn unsaved_records(&self) -> Option<UnsavedRecords> {
        let file = self.file.clone()?;
        let write_period = self.poll_count.div_ceil(POLLS_PER_WRITE);
        let version = RecordsVersion {
            symptoms: symptoms(&self.health_records),
            last_log_line: self.last_log_line,
            write_period,
        };
        if version == self.saved_version {
            return None;
        }

        let infos = self.devices.iter().map(|(info, _)| info.clone());
        let (devices, offered) = infos.partition(|info| is_withheld(&self.health_records, info));
        let persisted = PersistedRecords {
            boot_id: boot_id(),
            devices,
            offered,
            records: self.health_records.clone(),
            last_log_line: self.last_log_line,
        };
        Some(UnsavedRecords { file, persisted, version })
    }
}

fn is_withheld(records: &BTreeMap<String, HealthRecord>, info: &DeviceInfo) -> bool {
    let verdict = records.get(info.physical_uuid()).and_then(HealthRecord::verdict);
    verdict.is_some_and(|verdict| verdict.action > HealthAction::Warn)
}

impl UnsavedRecords {
    /// Writes the records. Returns the version now on disk, or `None` on failure.
    pub(crate) fn write(self) -> Option<RecordsVersion> {
        match write_records(&self.file, &self.persisted) {
            Ok(()) => Some(self.version),
            Err(error) => {
                tracing::warn!(%error, "failed to save GPU health records; they will be lost if the agent restarts");
                None
            }
        }
    }
}

fn symptoms(records: &BTreeMap<String, HealthRecord>) -> Vec<(String, Vec<Symptom>)> {
    let device_symptoms =
        |(uuid, record): (&String, &HealthRecord)| (uuid.clone(), record.symptoms());
    records.iter().map(device_symptoms).filter(|(_, symptoms)| !symptoms.is_empty()).collect()
}

fn write_records(file: &Path, persisted: &PersistedRecords) -> std::io::Result<()> {
    runyard_support::replace_file(file, 0o666, &serde_json::to_vec(persisted)?)
}

/// Returns an empty sample for a device that could not be read.
fn empty_sample(sample: &DeviceSample) -> DeviceSample {
    DeviceSample { uuid: sample.uuid.clone(), at: sample.at, ..DeviceSample::default() }
}

/// Returns the kernel's boot ID.
fn boot_id() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_at(ms: u64) -> (DeviceInfo, DeviceSample) {
        let info =
            DeviceInfo { uuid: "a".into(), memory: Some(ByteSize(1)), ..DeviceInfo::default() };
        let at = TimestampMs(ms);
        (info, DeviceSample { uuid: "a".into(), at, ..DeviceSample::default() })
    }

    #[test]
    fn a_device_is_busy_when_two_readings_in_a_row_say_so() {
        let used = || DeviceOccupants::from([("a".to_owned(), "pid 7, anna".to_owned())]);
        let busy = HealthStatus::Busy("pid 7, anna".into());
        let mut registry = DeviceRegistry::default();
        let mut health = |in_use: DeviceOccupants, ms: u64| {
            registry.apply_poll(vec![read_at(ms)], in_use, TimestampMs(ms));
            registry.inventory()[0].health.clone()
        };
        assert_eq!(health(used(), 1_000), busy, "the first has none before it");
        assert_eq!(health(DeviceOccupants::new(), 2_000), HealthStatus::Ok);
        assert_eq!(health(used(), 3_000), HealthStatus::Ok);
        assert_eq!(health(used(), 4_000), busy);
    }

    #[test]
    fn shared_mig_device_files_are_accessible_to_each_instance_holder() {
        let device = |uuid: &str, files: &[&str]| {
            let info = DeviceInfo {
                uuid: uuid.into(),
                files: files.iter().map(PathBuf::from).collect(),
                ..DeviceInfo::default()
            };
            (info, DeviceSample::default())
        };
        let devices = vec![
            device("whole", &["gpu0"]),
            device("divided", &["gpu1"]),
            device("one", &["gpu1", "memory", "half"]),
            device("other", &["gpu1", "memory", "other half"]),
        ];
        let registry = DeviceRegistry { devices, ..DeviceRegistry::default() };
        let others = |held_uuid: &str| registry.files_of_other_devices(&[held_uuid.to_owned()]);
        let paths = |files: &[&str]| files.iter().map(PathBuf::from).collect::<Vec<_>>();
        assert_eq!(others("one"), paths(&["gpu0", "other half"]));
        assert_eq!(others("whole"), paths(&["gpu1", "half", "memory", "other half"]));
        assert_eq!(registry.files_of_other_devices(&[]).len(), 5);
    }

    #[test]
    fn restored_device_that_is_never_seen_again_is_forgotten() {
        let mut registry =
            DeviceRegistry { devices: vec![read_at(0)], ..DeviceRegistry::default() };
        for _ in 1..RESTORED_POLLS {
            registry.apply_poll(Vec::new(), DeviceOccupants::new(), TimestampMs(1_000));
        }
        assert!(matches!(registry.inventory()[0].health, HealthStatus::Faulty(_)), "it is missed");
        registry.apply_poll(Vec::new(), DeviceOccupants::new(), TimestampMs(1_000));
        assert_eq!(registry.inventory(), []);
    }

    #[test]
    fn f37_node_drain_for_gpu_off_the_bus_survives_agent_restart() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("devices.json");
        let device = |uuid: &str| {
            let (info, sample) = read_at(1_000);
            let uuid = uuid.to_owned();
            (DeviceInfo { uuid: uuid.clone(), ..info }, DeviceSample { uuid, ..sample })
        };
        let mut before = DeviceRegistry { file: Some(file.clone()), ..DeviceRegistry::default() };
        before.apply_poll(
            vec![device("a"), device("b")],
            DeviceOccupants::new(),
            TimestampMs(1_000),
        );
        before.record_xid("a", 79, TimestampMs(2_000));
        before.unsaved_records().expect("a new sign").write().expect("it is written");

        let next_sees = |uuid: &str| {
            let mut next = DeviceRegistry::load(Some(file.clone()), None, TimestampMs(3_000));
            for look in 0..2 * u64::from(RESTORED_POLLS) {
                next.apply_poll(
                    vec![device(uuid)],
                    DeviceOccupants::new(),
                    TimestampMs(3_000 + look),
                );
            }
            next.drain_reason()
        };
        assert!(next_sees("b").expect("it drains").contains("XID 79"));
        assert_eq!(next_sees("c"), None, "it was given other devices");
    }
}
