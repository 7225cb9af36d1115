//! `DeviceManager`, the agent's interface to the devices that it offers.
//!
//! A *self-test* computes and copies on an idle device. A *CUDA probe* is a lighter check that CUDA
//! can use the device.

mod cuda_probe;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use runyard_types::{ByteSize, TimestampMs, WorkerKey};

use crate::check::DeviceChecker;
use crate::clock::now;
use crate::driver::DriverClient;
use crate::health::WorkloadImpact;
use crate::holders::{DeviceHolder, SharedDeviceReading};
use crate::kernel_log::{self, DeviceErrorCount, KernelLog};
use crate::monitor::{self, DeviceSource};
use crate::monitor_event::MonitorEvent;
use crate::monitor_state::MonitorShared;
use crate::policy::GpuPolicy;
use crate::registry::DeviceRegistry;
use crate::simulated::SimulatedDevices;
use crate::usage::{UsageAccumulator, WorkerDeviceUsage};
use crate::{DeviceCheck, DeviceInfo, DeviceProcess, DeviceSample, device_files, self_test};

/// Environment variable that overrides the path of the NVML library, for example on NixOS or in
/// tests.
pub const NVML_LIB_VARIABLE: &str = "RUNYARD_NVML_LIB";
/// Environment variable that overrides the path of the CUDA library, which self-tests use.
pub const CUDA_LIB_VARIABLE: &str = "RUNYARD_CUDA_LIB";

/// Maximum number of simulated devices per host.
const SIMULATED_MAX: u32 = 64;
/// Timeout for the first poll. Devices that are discovered later are offered from then on.
pub const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for later polls, which may have to wait for the previous poll to finish.
const POLL_TIMEOUT: Duration = Duration::from_secs(12);
/// How long to wait for the monitor thread to exit on shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the devices could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DevicesError {
    /// Too many simulated devices were requested.
    #[error("{0} simulated devices requested; the maximum is {SIMULATED_MAX}")]
    TooMany(u32),
    /// An explicitly configured library is unusable. A missing default library is not an error.
    #[error(
        "`{NVML_LIB_VARIABLE}` points to `{}`, which is not a usable NVIDIA driver library ({reason}); unset \
         or change it",
        path.display()
    )]
    Library {
        /// The configured path.
        path: PathBuf,
        /// Why the library is unusable.
        reason: String,
    },
    /// The monitor thread could not be started.
    #[error("failed to start the device monitor thread")]
    Thread(#[source] std::io::Error),
}

/// Configures which devices to offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DevicesConfig {
    /// Offer this many simulated devices instead of the host's real ones.
    pub simulated_count: Option<u32>,
    /// The memory size of each simulated device.
    pub simulated_memory: ByteSize,
    /// Which real devices are offered, and when they are busy.
    pub policy: GpuPolicy,
    /// The node name, used to give simulated devices different UUIDs on each node.
    pub node: String,
    /// Path of the NVML library, if not the system default.
    pub nvml_library: Option<PathBuf>,
    /// Path of the CUDA library, if not the system default.
    pub cuda_library: Option<PathBuf>,
    /// The binary to run as the driver helper process. Its `main` must call [`crate::dispatch`]
    /// first.
    pub helper_binary: PathBuf,
    /// Where to persist faults across agent restarts. `None` disables persistence.
    pub health_records_file: Option<PathBuf>,
    /// Path of the kernel log, where the driver logs its errors. It may be unreadable.
    pub kernel_log: PathBuf,
    /// Set if an agent on this host already offers the devices and persists their faults. The fault
    /// records are then read but never modified.
    pub is_read_only: bool,
    /// Interval between readings of the devices.
    pub poll_interval: Duration,
}

impl DevicesConfig {
    /// Returns a configuration for the host's real devices, with library paths from the environment
    /// and the current binary as the driver helper.
    pub fn from_environment(node: &str) -> Self {
        let path_from = |variable: &str| {
            let path = std::env::var_os(variable).filter(|path| !path.is_empty());
            path.map(PathBuf::from)
        };
        Self {
            simulated_count: None,
            simulated_memory: ByteSize(16 << 30),
            policy: GpuPolicy::default(),
            node: node.into(),
            nvml_library: path_from(NVML_LIB_VARIABLE),
            cuda_library: path_from(CUDA_LIB_VARIABLE),
            helper_binary: "/proc/self/exe".into(),
            health_records_file: None,
            kernel_log: "/dev/kmsg".into(),
            is_read_only: false,
            poll_interval: Duration::from_secs(1),
        }
    }
}

/// Tracks the devices on this host. Its view is at most one second old.
#[derive(Debug)]
pub struct DeviceManager {
    shared: Arc<MonitorShared>,
    inbox: Sender<MonitorEvent>,
    checker: DeviceChecker,
    cuda_prober: Arc<DeviceChecker>,
    /// The path of the NVML library, if configured explicitly.
    library: Option<PathBuf>,
    kernel_log: PathBuf,
    is_read_only: bool,
}

impl DeviceManager {
    /// Opens the devices described by `config`. A host without a driver has no devices, which is
    /// not an error; they are offered once the driver appears.
    ///
    /// Blocks for up to ten seconds until the first poll completes, so call it on a thread that may
    /// block.
    ///
    /// # Errors
    /// Fails if too many simulated devices are requested, or if an explicitly configured library is
    /// unusable.
    pub fn open(config: &DevicesConfig) -> Result<Self, DevicesError> {
        let devices = Self::start(config)?;
        devices.wait_for_first_poll(FIRST_POLL_TIMEOUT)?;
        Ok(devices)
    }

    /// Starts monitoring the devices without waiting for the first poll. Until
    /// [`Self::wait_for_first_poll`] returns, the only known devices are those for which an earlier
    /// agent recorded a fault.
    ///
    /// # Errors
    /// Fails if too many simulated devices are requested.
    pub fn start(config: &DevicesConfig) -> Result<Self, DevicesError> {
        let (inbox, events) = mpsc::channel();
        let is_real = config.simulated_count.is_none();
        let mut log = is_real.then(|| KernelLog::open(&config.kernel_log)).flatten();
        let logged_errors = log.as_mut().map(KernelLog::read_new_errors);

        let source = match config.simulated_count {
            Some(count) if count > SIMULATED_MAX => return Err(DevicesError::TooMany(count)),
            Some(count) => DeviceSource::Simulated(SimulatedDevices::new(
                &config.node,
                count,
                config.simulated_memory,
            )),
            None => {
                let (exe, library) = (config.helper_binary.clone(), config.nvml_library.clone());
                DeviceSource::Driver(Box::new(DriverClient::new(exe, library, inbox.clone(), log)))
            }
        };

        let records = if is_real { config.health_records_file.clone() } else { None };
        let mut registry = DeviceRegistry::load(records, logged_errors, now());
        if is_real {
            registry.policy = config.policy.clone();
        }
        let probes_cuda = is_real && !config.is_read_only;
        registry.last_cuda_probes = probes_cuda.then(BTreeMap::new);
        let registry = if config.is_read_only { registry.without_persistence() } else { registry };
        let shared = Arc::new(MonitorShared::new(registry));

        let (monitor_shared, poll_interval) = (shared.clone(), config.poll_interval);
        std::thread::Builder::new()
            .name("devices".into())
            .spawn(move || {
                monitor::run(&monitor_shared, source, &events, poll_interval);
                monitor_shared.update(|state| state.is_closed = true);
            })
            .map_err(DevicesError::Thread)?;

        let checker = |mode_argument| {
            DeviceChecker::new(
                config.helper_binary.clone(),
                config.cuda_library.clone(),
                mode_argument,
            )
        };
        let devices = Self {
            shared,
            inbox,
            checker: checker(self_test::SELF_TEST_ARGUMENT),
            cuda_prober: Arc::new(checker(self_test::PROBE_ARGUMENT)),
            library: config.nvml_library.clone(),
            kernel_log: config.kernel_log.clone(),
            is_read_only: config.is_read_only,
        };
        if probes_cuda {
            devices.start_cuda_probes().map_err(DevicesError::Thread)?;
        }
        Ok(devices)
    }

    /// Blocks until all devices have been polled once and real ones have had their CUDA probe, or
    /// until `timeout` expires.
    ///
    /// # Errors
    /// Fails if an explicitly configured library is unusable.
    pub fn wait_for_first_poll(&self, timeout: Duration) -> Result<(), DevicesError> {
        let state = self.shared.wait_until(timeout, |state| {
            state.polls_done > 0 && state.registry.due_cuda_probes().is_empty()
        });
        match (&self.library, &state.library_error) {
            (Some(path), Some(reason)) => {
                Err(DevicesError::Library { path: path.clone(), reason: reason.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Returns the selected devices, and others that a worker still holds, in the driver's order.
    pub fn inventory(&self) -> Vec<DeviceInfo> {
        let state = self.shared.lock();
        let mut devices = state.registry.inventory();
        devices.retain(|info| info.held_by.is_some() || state.registry.is_selected(info));
        devices
    }

    /// Returns all devices, selected or not, in the driver's order.
    pub fn host_devices(&self) -> Vec<DeviceInfo> {
        self.shared.lock().registry.inventory()
    }

    /// Returns the policy in effect.
    pub fn policy(&self) -> GpuPolicy {
        self.shared.lock().registry.policy.clone()
    }

    /// Returns the selection's names that denote no device, or several.
    pub fn unmatched_names(&self) -> Vec<String> {
        self.shared.lock().registry.unmatched_names()
    }

    /// Returns the driver's reason for not starting. A host without its library has none.
    pub fn driver_error(&self) -> Option<String> {
        self.shared.lock().registry.driver_error.clone()
    }

    /// Returns whether `uuid` denotes a simulated device. Also works for a device that is not
    /// present.
    pub fn is_simulated(&self, uuid: &str) -> bool {
        self.shared.lock().registry.is_simulated(uuid)
    }

    /// Returns the device files that the holder of the devices `held_uuids` must not access: those
    /// of all other devices on this host.
    pub fn files_of_other_devices(&self, held_uuids: &[String]) -> Vec<PathBuf> {
        let mut files = self.shared.lock().registry.files_of_other_devices(held_uuids);
        if held_uuids.is_empty() {
            // The driver may not have reported the devices yet.
            files.extend(device_files::all_gpu_device_files());
            files.sort();
            files.dedup();
        }
        files
    }

    /// Returns the latest sample of each device.
    pub fn samples(&self) -> Vec<DeviceSample> {
        self.shared.lock().registry.samples()
    }

    /// Polls all devices now. Blocks until the poll completes, or until a timeout if the driver
    /// hangs.
    pub fn poll_now(&self) {
        let awaited_poll = self.shared.lock().polls_started + 1;
        // The monitor thread lives as long as `self`.
        let _ = self.inbox.send(MonitorEvent::PollNow);
        drop(self.shared.wait_until(POLL_TIMEOUT, |state| state.polls_done >= awaited_poll));
    }

    /// Blocks until the change counter exceeds `last_change_count`, for at most two seconds.
    /// Returns the value to pass to the next call.
    pub fn wait_for_change(&self, last_change_count: u64) -> u64 {
        self.shared
            .wait_until(Duration::from_secs(2), |state| state.change_count > last_change_count)
            .change_count
    }

    /// Returns the reason to drain this host, if a device fault is severe enough that no new work
    /// should start on it.
    pub fn drain_reason(&self) -> Option<String> {
        self.shared.lock().registry.drain_reason()
    }

    /// Returns how symptoms seen since `worker` acquired its devices affect its workload, if at
    /// all, with a description of the device and the symptom.
    pub fn workload_impact(&self, worker: &WorkerKey) -> Option<(WorkloadImpact, String)> {
        self.shared.lock().registry.workload_impact(worker)
    }

    /// Returns the device utilization of `worker` since it acquired its devices.
    pub fn worker_usage(&self, worker: &WorkerKey) -> WorkerDeviceUsage {
        self.shared.lock().registry.worker_usage(worker)
    }

    /// Returns the processes that occupied a device at the last poll, by the policy's limits, with a
    /// description of the use. Returns `None` if nothing occupies it or its state is unknown.
    pub fn occupying_processes(&self, uuid: &str) -> Option<(Vec<DeviceProcess>, String)> {
        self.shared.lock().registry.occupying_processes(uuid)
    }

    /// Runs a brief compute and copy self-test on a device and records the result. Blocks until the
    /// test ends, and cancels it immediately if a worker is assigned the device. The device must
    /// otherwise be idle.
    pub fn run_self_test(&self, uuid: &str) {
        let newest_holder = || {
            self.shared
                .lock()
                .registry
                .holders
                .on_device(uuid)
                .last()
                .map(|entry| entry.worker.clone())
        };
        let initial_holder = newest_holder();
        if self.is_simulated(uuid) {
            return;
        }
        if !self.shared.lock().registry.under_test.insert(uuid.to_owned()) {
            return;
        }

        let outcome = self.checker.check(uuid, || newest_holder() != initial_holder);
        // Take a fresh sample that no longer includes the test process.
        self.poll_now();
        tracing::info!(uuid, checked = ?outcome, "device self-test finished");

        self.shared.apply_event(|registry| {
            registry.under_test.remove(uuid);
            registry.record_self_test(uuid, outcome, now());
        });
        self.shared.persist();
    }

    /// Returns the latest self-test result of each device, by UUID.
    pub fn self_test_results(&self) -> BTreeMap<String, DeviceCheck> {
        self.shared.lock().registry.self_test_results.clone()
    }

    /// Returns the device errors since boot that are still in the kernel log, including resolved
    /// ones. Returns `None` if the log is unreadable.
    pub fn past_errors(&self) -> Option<Vec<DeviceErrorCount>> {
        let mut log = KernelLog::open(&self.kernel_log)?;
        Some(kernel_log::count_errors(&mut log, &self.host_devices()))
    }

    /// Returns whether a device is cordoned and a passing self-test would clear that. Only a test
    /// run by the device's own agent makes it available again.
    pub fn awaits_self_test(&self, uuid: &str) -> bool {
        !self.is_read_only && self.shared.lock().registry.awaits_self_test(uuid)
    }

    /// Sets or clears the worker that holds a device. Simulated devices appear busy while held. An
    /// unknown UUID is remembered but not reported anywhere.
    pub fn set_holder(&self, uuid: &str, worker: Option<WorkerKey>) {
        match worker {
            Some(worker) => {
                let whole_device = None;
                self.add_holder(uuid, worker, whole_device, now(), &WorkerDeviceUsage::default());
            }
            None => self.shared.lock().registry.holders.release(uuid, |_any_worker| true),
        }
    }

    /// Records that a worker has held a device, or `share` thousandths of it, from `since`,
    /// possibly before this agent started. Faults from that time on are attributed to the worker.
    /// `earlier_usage` is its utilization so far, as recorded by an earlier agent. A repeated call
    /// changes nothing.
    pub fn add_holder(
        &self,
        uuid: &str,
        worker: WorkerKey,
        share: Option<u32>,
        since: TimestampMs,
        earlier_usage: &WorkerDeviceUsage,
    ) {
        let usage = earlier_usage
            .0
            .get(uuid)
            .cloned()
            .unwrap_or_else(|| UsageAccumulator::starting_at(since));
        let holder = DeviceHolder { worker, since, share, memory_used: None, usage };
        self.shared.lock().registry.holders.hold(uuid, holder);
    }

    /// Ends a worker's hold on a device. Other workers keep their shares.
    pub fn release(&self, uuid: &str, worker: &WorkerKey) {
        self.shared.lock().registry.holders.release(uuid, |holder| holder == worker);
    }

    /// Returns whether a worker other than `worker` holds a part of the device.
    pub fn has_other_holder(&self, uuid: &str, worker: &WorkerKey) -> bool {
        self.shared
            .lock()
            .registry
            .holders
            .on_device(uuid)
            .iter()
            .any(|holder| holder.worker != *worker)
    }

    /// Records who uses how much of a shared device.
    pub fn record_shares(&self, uuid: &str, reading: SharedDeviceReading) {
        self.shared.lock().registry.holders.record_share_reading(uuid, reading);
    }
}

impl Drop for DeviceManager {
    fn drop(&mut self) {
        let _ = self.inbox.send(MonitorEvent::Stop);
        // Wait for pending writes, because the next manager to open the devices reads the fault
        // records.
        drop(self.shared.wait_until(SHUTDOWN_TIMEOUT, |state| state.is_closed));
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::ProjectName;

    use super::*;
    use crate::HealthStatus;

    fn simulated(count: u32) -> DevicesConfig {
        DevicesConfig {
            simulated_count: Some(count),
            nvml_library: None,
            ..DevicesConfig::from_environment("a")
        }
    }

    fn worker() -> WorkerKey {
        WorkerKey::parse(&ProjectName::default_project(), "digits-1/train.1:0").expect("a key")
    }

    #[test]
    fn simulated_devices_are_marked_simulated_in_inventory() {
        let devices = DeviceManager::open(&simulated(2)).expect("opened");
        let inventory = devices.inventory();
        assert_eq!(inventory.len(), 2);
        for (index, device) in inventory.iter().enumerate() {
            assert_eq!(device.index as usize, index);
            assert!(device.simulated && device.driver.is_none());
            assert_eq!(device.model, "simulated-gpu");
            assert!(device.uuid.starts_with("SIM-"), "{}", device.uuid);
            assert_eq!(
                (device.memory, &device.health),
                (Some(ByteSize(16 << 30)), &HealthStatus::Ok)
            );
        }
        assert!(matches!(DeviceManager::open(&simulated(65)), Err(DevicesError::TooMany(65))));
        assert!(DeviceManager::open(&simulated(0)).expect("opened").inventory().is_empty());
    }

    #[test]
    fn uuids_differ_between_nodes_and_not_between_starts() {
        let uuids = |node: &str| -> Vec<String> {
            let config = DevicesConfig { node: node.into(), ..simulated(2) };
            let inventory = DeviceManager::open(&config).expect("opened").inventory();
            inventory.into_iter().map(|device| device.uuid).collect()
        };
        assert_eq!(uuids("a"), uuids("a"));
        let all: std::collections::BTreeSet<String> =
            [uuids("a"), uuids("b")].into_iter().flatten().collect();
        assert_eq!(all.len(), 4);
    }

    #[test]
    fn device_holder_is_set_and_cleared_in_inventory() {
        let devices = DeviceManager::open(&simulated(2)).expect("opened");
        let uuid = devices.inventory()[1].uuid.clone();
        devices.set_holder(&uuid, Some(worker()));
        let held: Vec<_> = devices.inventory().into_iter().map(|device| device.held_by).collect();
        assert_eq!(held, [None, Some(worker())]);
        devices.set_holder(&uuid, None);
        assert!(devices.inventory().iter().all(|device| device.held_by.is_none()));
    }

    #[test]
    fn setting_same_device_holder_again_keeps_start_time() {
        let devices = DeviceManager::open(&simulated(1)).expect("opened");
        let uuid = devices.inventory()[0].uuid.clone();
        for since in [1_000, 9_000] {
            devices.add_holder(
                &uuid,
                worker(),
                None,
                TimestampMs(since),
                &WorkerDeviceUsage::default(),
            );
        }
        assert_eq!(
            devices.shared.lock().registry.holders.on_device(&uuid)[0].since,
            TimestampMs(1_000)
        );
    }
}
