//! `DeviceManager`, the agent's interface to the devices that it offers.

mod cuda_probe;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use runyard_types::{ByteSize, TimestampMs, WorkerKey};

use crate::check::DeviceChecker;
use crate::driver::DriverClient;
use crate::health::WorkloadImpact;
use crate::holders::{DeviceHolder, SharedDeviceReading};
use crate::kernel_log::{self, DeviceErrorCount, KernelLog};
use crate::monitor::{self, DeviceSource, MonitorEvent};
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
        "`{NVML_LIB_VARIABLE}` points to `{}`, which is not a usable NVIDIA driver library ({why}); unset \
         or change it",
        path.display()
    )]
    Library {
        /// The configured path.
        path: PathBuf,
        /// Why the library is unusable.
        why: String,
    },
    /// The monitor thread could not be started.
    #[error("failed to start the device monitor thread")]
    Thread(#[source] std::io::Error),
}

/// Configures which devices to offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DevicesConfig {
    /// Offer this many simulated devices instead of the host's real ones.
    pub simulated: Option<u32>,
    /// The memory size of each simulated device.
    pub simulated_memory: ByteSize,
    /// The node name, used to give simulated devices different UUIDs on each node.
    pub node: String,
    /// Path of the NVML library, if not the system default.
    pub nvml_library: Option<PathBuf>,
    /// Path of the CUDA library, if not the system default.
    pub cuda_library: Option<PathBuf>,
    /// The binary to run as the driver helper process. Its `main` must call [`crate::dispatch`]
    /// first.
    pub exe: PathBuf,
    /// Where to persist faults across agent restarts. `None` disables persistence.
    pub records: Option<PathBuf>,
    /// Path of the kernel log, where the driver logs its errors. It may be unreadable.
    pub kernel_log: PathBuf,
    /// Set if an agent on this host already offers the devices and persists their faults. The fault
    /// records are then read but never modified.
    pub beside_agent: bool,
}

impl DevicesConfig {
    /// Returns a configuration for the host's real devices, with library paths from the environment
    /// and the current binary as the driver helper.
    pub fn from_environment(node: &str) -> Self {
        let named = |variable: &str| {
            let path = std::env::var_os(variable).filter(|path| !path.is_empty());
            path.map(PathBuf::from)
        };
        Self {
            simulated: None,
            simulated_memory: ByteSize(16 << 30),
            node: node.into(),
            nvml_library: named(NVML_LIB_VARIABLE),
            cuda_library: named(CUDA_LIB_VARIABLE),
            exe: "/proc/self/exe".into(),
            records: None,
            kernel_log: "/dev/kmsg".into(),
            beside_agent: false,
        }
    }
}

/// Tracks the devices on this host. Its view is at most one second old.
#[derive(Debug)]
pub struct DeviceManager {
    inner: Arc<MonitorShared>,
    inbox: Sender<MonitorEvent>,
    checker: DeviceChecker,
    cuda_prober: Arc<DeviceChecker>,
    /// The path of the NVML library, if configured explicitly.
    library: Option<PathBuf>,
    kernel_log: PathBuf,
    beside_agent: bool,
}

/// State shared between the monitor thread and the users of `DeviceManager`.
#[derive(Debug)]
pub(crate) struct MonitorShared {
    state: Mutex<MonitorState>,
    changed: Condvar,
}

#[derive(Debug)]
struct MonitorState {
    known: DeviceRegistry,
    /// Number of polls started. `done` is the number of the latest completed poll.
    begun: u64,
    done: u64,
    /// Change counter, incremented on every poll and every driver event.
    news: u64,
    /// Why the NVML library could not be loaded.
    library: Option<String>,
    /// Whether the monitor thread has exited.
    closed: bool,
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
        let devices = Self::begin(config)?;
        devices.wait_for_first_poll(FIRST_POLL_TIMEOUT)?;
        Ok(devices)
    }

    /// Starts monitoring the devices without waiting for the first poll. Until [`Self::wait_for_first_poll`]
    /// returns, the only known devices are those for which an earlier agent recorded a fault.
    ///
    /// # Errors
    /// Fails if too many simulated devices are requested.
    pub fn begin(config: &DevicesConfig) -> Result<Self, DevicesError> {
        let (inbox, heard) = mpsc::channel();
        let is_real = config.simulated.is_none();
        let mut log = is_real.then(|| KernelLog::open(&config.kernel_log)).flatten();
        let logged = log.as_mut().map(KernelLog::news);
        let source = match config.simulated {
            Some(count) if count > SIMULATED_MAX => return Err(DevicesError::TooMany(count)),
            Some(count) => DeviceSource::Simulated(SimulatedDevices::new(
                &config.node,
                count,
                config.simulated_memory,
            )),
            None => {
                let (exe, library) = (config.exe.clone(), config.nvml_library.clone());
                DeviceSource::Driver(Box::new(DriverClient::new(exe, library, inbox.clone(), log)))
            }
        };
        let records = config.records.clone().filter(|_| is_real);
        let mut known = DeviceRegistry::load(records, logged, now());
        let probes_cuda = is_real && !config.beside_agent;
        known.cuda_probes = probes_cuda.then(BTreeMap::new);
        let state = MonitorState {
            known: if config.beside_agent { known.without_persistence() } else { known },
            begun: 0,
            done: 0,
            news: 0,
            library: None,
            closed: false,
        };
        let inner = Arc::new(MonitorShared { state: Mutex::new(state), changed: Condvar::new() });
        let watched = inner.clone();
        std::thread::Builder::new()
            .name("devices".into())
            .spawn(move || {
                monitor::run(&watched, source, &heard);
                watched.change(|state| state.closed = true);
            })
            .map_err(DevicesError::Thread)?;
        let checker =
            |verb| DeviceChecker::new(config.exe.clone(), config.cuda_library.clone(), verb);
        let devices = Self {
            inner,
            inbox,
            checker: checker(self_test::VERB),
            cuda_prober: Arc::new(checker(self_test::PROBE_VERB)),
            library: config.nvml_library.clone(),
            kernel_log: config.kernel_log.clone(),
            beside_agent: config.beside_agent,
        };
        if probes_cuda {
            devices.start_cuda_probes().map_err(DevicesError::Thread)?;
        }
        Ok(devices)
    }

    /// Blocks until all devices have been polled once and real ones have had their CUDA probe, or
    /// until the timeout `within` expires.
    ///
    /// # Errors
    /// Fails if an explicitly configured library is unusable.
    pub fn wait_for_first_poll(&self, within: Duration) -> Result<(), DevicesError> {
        let first = self
            .inner
            .until(within, |state| state.done > 0 && state.known.due_cuda_probes().is_empty());
        match (&self.library, &first.library) {
            (Some(path), Some(why)) => {
                Err(DevicesError::Library { path: path.clone(), why: why.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Returns all devices, in the driver's order.
    pub fn inventory(&self) -> Vec<DeviceInfo> {
        self.inner.lock().known.inventory()
    }

    /// Returns whether `uuid` denotes a simulated device. Also works for a device that is not
    /// present.
    pub fn is_simulated(&self, uuid: &str) -> bool {
        self.inner.lock().known.is_simulated(uuid)
    }

    /// Returns the device files that the holder of the devices `own` must not access: those of all
    /// other devices on this host.
    pub fn files_of_others(&self, own: &[String]) -> Vec<PathBuf> {
        let mut files = self.inner.lock().known.files_of_others(own);
        if own.is_empty() {
            // The driver may not have reported the devices yet.
            files.extend(device_files::all_gpu_device_files());
            files.sort();
            files.dedup();
        }
        files
    }

    /// Returns the latest sample of each device.
    pub fn samples(&self) -> Vec<DeviceSample> {
        self.inner.lock().known.samples()
    }

    /// Polls all devices now. Blocks until the poll completes, or until a timeout if the driver
    /// hangs.
    pub fn look(&self) {
        let wanted = self.inner.lock().begun + 1;
        // The monitor thread lives as long as `self`.
        let _ = self.inbox.send(MonitorEvent::Look);
        drop(self.inner.until(POLL_TIMEOUT, |state| state.done >= wanted));
    }

    /// Blocks until the change counter exceeds `seen`, for at most two seconds. Returns the value
    /// to pass to the next call.
    pub fn wait(&self, seen: u64) -> u64 {
        self.inner.until(Duration::from_secs(2), |state| state.news > seen).news
    }

    /// Returns the reason to drain this host, if a device fault is severe enough that no new work
    /// should start on it.
    pub fn drains(&self) -> Option<String> {
        self.inner.lock().known.drains()
    }

    /// Returns how symptoms seen since `worker` acquired its devices affect its workload, if at
    /// all, with a description of the device and the symptom.
    pub fn work(&self, worker: &WorkerKey) -> Option<(WorkloadImpact, String)> {
        self.inner.lock().known.work(worker)
    }

    /// Returns the device utilization of `worker` since it acquired its devices.
    pub fn uses(&self, worker: &WorkerKey) -> WorkerDeviceUsage {
        self.inner.lock().known.uses(worker)
    }

    /// Returns the leftover processes on a device at the last poll, with a description of what was
    /// left. Returns `None` if the device is empty or its state is unknown.
    pub fn left_on(&self, uuid: &str) -> Option<(Vec<DeviceProcess>, String)> {
        self.inner.lock().known.left_on(uuid)
    }

    /// Runs a brief compute and copy self-test on a device and records the result. Blocks until the
    /// test ends, and cancels it immediately if a worker is assigned the device. The device must
    /// otherwise be idle.
    pub fn check(&self, uuid: &str) {
        let holder =
            || self.inner.lock().known.holders.of(uuid).last().map(|one| one.worker.clone());
        let before = holder();
        if self.is_simulated(uuid) {
            return;
        }
        if !self.inner.lock().known.checking.insert(uuid.to_owned()) {
            return;
        }
        let checked = self.checker.check(uuid, || holder() != before);
        // Take a fresh sample that no longer includes the test process.
        self.look();
        tracing::info!(uuid, ?checked, "device self-test finished");
        self.inner.told(|known| {
            known.checking.remove(uuid);
            known.checked(uuid, checked, now());
        });
        self.inner.keep();
    }

    /// Returns the latest self-test result of each device, by UUID.
    pub fn checks(&self) -> BTreeMap<String, DeviceCheck> {
        self.inner.lock().known.checks.clone()
    }

    /// Returns the device errors since boot that are still in the kernel log, including resolved
    /// ones. Returns `None` if the log is unreadable.
    pub fn past_errors(&self) -> Option<Vec<DeviceErrorCount>> {
        let mut log = KernelLog::open(&self.kernel_log)?;
        Some(kernel_log::past(&mut log, &self.inventory()))
    }

    /// Returns whether a device is cordoned and a passing self-test would clear that. Only a test
    /// run by the device's own agent makes it available again.
    pub fn awaits_check(&self, uuid: &str) -> bool {
        !self.beside_agent && self.inner.lock().known.awaits_check(uuid)
    }

    /// Sets or clears the worker that holds a device. Simulated devices appear busy while held. An
    /// unknown UUID is remembered but not reported anywhere.
    pub fn set_holder(&self, uuid: &str, worker: Option<WorkerKey>) {
        match worker {
            Some(worker) => self.hold(uuid, worker, None, now(), &WorkerDeviceUsage::default()),
            None => self.inner.lock().known.holders.release(uuid, |_| true),
        }
    }

    /// Records that a worker has held a device, or `share` thousandths of it, from `since`, possibly
    /// before this agent started. Faults from that time on are attributed to the worker. `before`
    /// is its utilization so far, as recorded by an earlier agent. A repeated call changes nothing.
    pub fn hold(
        &self,
        uuid: &str,
        worker: WorkerKey,
        share: Option<u32>,
        since: TimestampMs,
        before: &WorkerDeviceUsage,
    ) {
        let usage = before.0.get(uuid).cloned().unwrap_or_else(|| UsageAccumulator::since(since));
        let holder = DeviceHolder { worker, since, share, memory_used: None, usage };
        self.inner.lock().known.holders.hold(uuid, holder);
    }

    /// Ends a worker's hold on a device. Other workers keep their shares.
    pub fn release(&self, uuid: &str, worker: &WorkerKey) {
        self.inner.lock().known.holders.release(uuid, |holder| holder == worker);
    }

    /// Returns whether a worker other than `worker` holds a part of the device.
    pub fn has_other_holder(&self, uuid: &str, worker: &WorkerKey) -> bool {
        self.inner.lock().known.holders.of(uuid).iter().any(|holder| holder.worker != *worker)
    }

    /// Records who uses how much of a shared device.
    pub fn record_shares(&self, uuid: &str, reading: SharedDeviceReading) {
        self.inner.lock().known.holders.record(uuid, reading);
    }
}

impl Drop for DeviceManager {
    fn drop(&mut self) {
        let _ = self.inbox.send(MonitorEvent::Stop);
        // Wait for pending writes, because the next manager to open the devices reads the fault
        // records.
        drop(self.inner.until(SHUTDOWN_TIMEOUT, |state| state.closed));
    }
}

impl MonitorShared {
    fn lock(&self) -> MutexGuard<'_, MonitorState> {
        // Critical sections only replace whole values, so the state is consistent even after a
        // panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `is_so` holds or the timeout expires, and returns the locked state.
    fn until(
        &self,
        within: Duration,
        is_so: impl Fn(&MonitorState) -> bool,
    ) -> MutexGuard<'_, MonitorState> {
        let until = Instant::now() + within;
        let mut state = self.lock();
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if is_so(&state) || left.is_zero() {
                return state;
            }
            let waited = self.changed.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn change(&self, change: impl FnOnce(&mut MonitorState)) {
        let mut state = self.lock();
        change(&mut state);
        state.news += 1;
        drop(state);
        self.changed.notify_all();
    }

    /// Records the start of a poll.
    pub(crate) fn begin(&self) {
        self.lock().begun += 1;
    }

    /// Records the end of a poll and applies its results.
    pub(crate) fn looked(&self, take: impl FnOnce(&mut DeviceRegistry)) {
        self.change(|state| {
            take(&mut state.known);
            state.done = state.begun;
        });
    }

    /// Applies an update that arrived outside a poll, such as a driver event.
    pub(crate) fn told(&self, take: impl FnOnce(&mut DeviceRegistry)) {
        self.change(|state| take(&mut state.known));
    }

    /// Persists the state that must survive a restart. The lock is not held during disk I/O.
    pub(crate) fn keep(&self) {
        let Some(unwritten) = self.lock().known.unwritten() else { return };
        if let Some(mark) = unwritten.write() {
            self.lock().known.written = mark;
        }
    }

    /// Records that the driver is unresponsive.
    pub(crate) fn silent(&self, why: &str) {
        tracing::warn!(why, "GPU driver is not responding");
        self.looked(|known| known.silent(why, now()));
    }

    /// Records that the driver is missing or has been unloaded.
    pub(crate) fn record_driver_missing(&self, why: &str, library: bool) {
        tracing::debug!(why, "no NVIDIA driver; this node offers no devices");
        self.change(|state| {
            state.library = library.then(|| why.to_owned());
            state.known.silent(why, now());
            state.done = state.begun;
        });
    }
}

pub(crate) fn now() -> TimestampMs {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimestampMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use runyard_types::ProjectName;

    use super::*;
    use crate::HealthStatus;

    fn simulated(count: u32) -> DevicesConfig {
        DevicesConfig {
            simulated: Some(count),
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
            devices.hold(&uuid, worker(), None, TimestampMs(since), &WorkerDeviceUsage::default());
        }
        assert_eq!(devices.inner.lock().known.holders.of(&uuid)[0].since, TimestampMs(1_000));
    }
}
