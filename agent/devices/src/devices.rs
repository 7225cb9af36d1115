//! The devices that an agent offers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use runyard_types::{ByteSize, TimestampMs, WorkerKey};

use crate::check::DeviceChecker;
use crate::device_files;
use crate::driver::DriverClient;
use crate::health::WorkloadImpact;
use crate::kernel_log::{self, DeviceErrorCount, KernelLog};
use crate::monitor::{self, DeviceSource, MonitorEvent};
use crate::registry::{DeviceHolder, DeviceRegistry};
use crate::simulated::SimulatedDevices;
use crate::usage::{UsageAccumulator, WorkerDeviceUsage};
use crate::{DeviceCheck, DeviceInfo, DeviceProcess, DeviceSample};

/// Names the driver's library where it is not the system's, e.g. on NixOS or in tests.
pub const NVML_LIB_VARIABLE: &str = "RUNYARD_NVML_LIB";
/// The same of CUDA's, by which devices are checked.
pub const CUDA_LIB_VARIABLE: &str = "RUNYARD_CUDA_LIB";

/// Simulated devices of one host at most.
const SIMULATED_MAX: u32 = 64;
/// For how long the first look is waited for; devices that are seen later are offered then.
pub const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// The same of any other, which may have to wait for the one before it.
const POLL_TIMEOUT: Duration = Duration::from_secs(12);
/// For how long the thread is waited for that looks, once it is to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the devices could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum DevicesError {
    /// Too many simulated devices.
    #[error("{0} simulated devices were asked for; at most {SIMULATED_MAX} can be had")]
    TooMany(u32),
    /// A library was named and is of no use; that it is absent by default is no error.
    #[error(
        "`{NVML_LIB_VARIABLE}` names `{}`, which cannot be used as the NVIDIA driver's library ({why}); unset it or name another",
        path.display()
    )]
    Library {
        /// The library.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The thread that looks at them can't be had.
    #[error("cannot start the thread that looks at the devices")]
    Thread(#[source] std::io::Error),
}

/// Which devices to offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DevicesConfig {
    /// This many simulated devices instead of the host's own.
    pub simulated: Option<u32>,
    /// The memory of each simulated device.
    pub simulated_memory: ByteSize,
    /// The node's name, which makes the uuids of simulated devices differ between nodes.
    pub node: String,
    /// The driver's library, if not the system's.
    pub nvml_library: Option<PathBuf>,
    /// That of CUDA, if not the system's.
    pub cuda_library: Option<PathBuf>,
    /// The program that becomes the process that calls the driver; its `main` calls [`crate::dispatch`] first.
    pub exe: PathBuf,
    /// Where faults are noted that outlast an agent; `None`: nowhere.
    pub records: Option<PathBuf>,
    /// Where the kernel logs the driver's errors; it may be unreadable.
    pub kernel_log: PathBuf,
    /// An agent of this host offers the devices, and notes their faults: these are read and left as they are.
    pub beside_agent: bool,
}

impl DevicesConfig {
    /// The host's own devices, with the library that the environment names; this program calls the driver.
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

/// The devices of this host, as they were seen a second ago at most.
#[derive(Debug)]
pub struct DeviceManager {
    inner: Arc<MonitorShared>,
    inbox: Sender<MonitorEvent>,
    checker: DeviceChecker,
    /// The driver's library, if it was named.
    library: Option<PathBuf>,
    kernel_log: PathBuf,
    beside_agent: bool,
}

/// What the thread that looks shares with everybody else.
#[derive(Debug)]
pub(crate) struct MonitorShared {
    state: Mutex<MonitorState>,
    changed: Condvar,
}

#[derive(Debug)]
struct MonitorState {
    known: DeviceRegistry,
    /// Looks that were begun, and the newest of them that is done.
    begun: u64,
    done: u64,
    /// Moves with every look and every word of the driver.
    news: u64,
    /// Why the driver's library can't be opened.
    library: Option<String>,
    /// Nobody looks any more.
    closed: bool,
}

impl DeviceManager {
    /// Opens the devices of `config`. A host without a driver has none, which is no error; they are offered once
    /// it is there. It waits for the first look, up to ten seconds: call it on a thread that may block.
    ///
    /// # Errors
    /// More simulated devices than there can be, and a library that was named and is none.
    pub fn open(config: &DevicesConfig) -> Result<Self, DevicesError> {
        let devices = Self::begin(config)?;
        devices.first_look(FIRST_POLL_TIMEOUT)?;
        Ok(devices)
    }

    /// The same without waiting: until [`Self::first_look`] there are no devices, but those of which an earlier agent has noted
    /// a fault.
    ///
    /// # Errors
    /// More simulated devices than there can be.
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
        let known = DeviceRegistry::load(records, logged, now());
        let state = MonitorState {
            known: if config.beside_agent { known.unkept() } else { known },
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
        let checker = DeviceChecker::new(config.exe.clone(), config.cuda_library.clone());
        Ok(Self {
            inner,
            inbox,
            checker,
            library: config.nvml_library.clone(),
            kernel_log: config.kernel_log.clone(),
            beside_agent: config.beside_agent,
        })
    }

    /// Blocks until all devices have been looked at once, or the time is over.
    ///
    /// # Errors
    /// A library that was named and is none.
    pub fn first_look(&self, within: Duration) -> Result<(), DevicesError> {
        let first = self.inner.until(within, |state| state.done > 0);
        match (&self.library, &first.library) {
            (Some(path), Some(why)) => {
                Err(DevicesError::Library { path: path.clone(), why: why.clone() })
            }
            _ => Ok(()),
        }
    }

    /// All devices, in the driver's order.
    pub fn inventory(&self) -> Vec<DeviceInfo> {
        self.inner.lock().known.inventory()
    }

    /// Whether no hardware is behind a device; also of one that is not here.
    pub fn is_simulated(&self, uuid: &str) -> bool {
        self.inner.lock().known.is_simulated(uuid)
    }

    /// The files of devices that somebody who has these has no business with: those of all other devices of this host.
    pub fn files_of_others(&self, own: &[String]) -> Vec<PathBuf> {
        let mut files = self.inner.lock().known.files_of_others(own);
        if own.is_empty() {
            // The driver may not have named them yet.
            files.extend(device_files::of_all_devices());
            files.sort();
            files.dedup();
        }
        files
    }

    /// The last reading of each device.
    pub fn samples(&self) -> Vec<DeviceSample> {
        self.inner.lock().known.samples()
    }

    /// Looks at all devices now. It blocks until that is done; a driver that hangs is given up.
    pub fn look(&self) {
        let wanted = self.inner.lock().begun + 1;
        // The thread lives as long as we do.
        let _ = self.inbox.send(MonitorEvent::Look);
        drop(self.inner.until(POLL_TIMEOUT, |state| state.done >= wanted));
    }

    /// Blocks until there is news after `seen`, or for two seconds; answers what is to be given next time.
    pub fn wait(&self, seen: u64) -> u64 {
        self.inner.until(Duration::from_secs(2), |state| state.news > seen).news
    }

    /// Why nothing new should run on this host at all, if a device is so ill.
    pub fn drains(&self) -> Option<String> {
        self.inner.lock().known.drains()
    }

    /// What the devices of a worker have shown since it has them, if that says something of its work; with the
    /// device and the sign in words.
    pub fn work(&self, worker: &WorkerKey) -> Option<(WorkloadImpact, String)> {
        self.inner.lock().known.work(worker)
    }

    /// What a worker has made of its devices since it has them.
    pub fn uses(&self, worker: &WorkerKey) -> WorkerDeviceUsage {
        self.inner.lock().known.uses(worker)
    }

    /// What was left on a device at the last look, in words and with the processes that the driver names. `None`: it
    /// is empty, or nobody can tell.
    pub fn left_on(&self, uuid: &str) -> Option<(Vec<DeviceProcess>, String)> {
        self.inner.lock().known.left_on(uuid)
    }

    /// Has a device compute and copy for a moment, and notes what that shows; it blocks until then. It ends at once when
    /// a worker is given the device meanwhile. Nobody else is to use it.
    pub fn check(&self, uuid: &str) {
        let holder = || self.inner.lock().known.holders.get(uuid).map(|one| one.worker.clone());
        let before = holder();
        if self.is_simulated(uuid) {
            return;
        }
        if !self.inner.lock().known.checking.insert(uuid.to_owned()) {
            return;
        }
        let checked = self.checker.check(uuid, || holder() != before);
        // The first reading without its process.
        self.look();
        tracing::info!(uuid, ?checked, "a device was checked");
        self.inner.told(|known| {
            known.checking.remove(uuid);
            known.checked(uuid, checked, now());
        });
        self.inner.keep();
    }

    /// What the last check of each device has shown, by uuid.
    pub fn checks(&self) -> BTreeMap<String, DeviceCheck> {
        self.inner.lock().known.checks.clone()
    }

    /// Errors of devices since the host was started, as far as the kernel's log still has them, whatever was done about them;
    /// `None` where it can't be read.
    pub fn past_errors(&self) -> Option<Vec<DeviceErrorCount>> {
        let mut log = KernelLog::open(&self.kernel_log)?;
        Some(kernel_log::past(&mut log, &self.inventory()))
    }

    /// Whether a device is withheld, and a check can show that it need not be any more. Only one by its agent has it offered
    /// again.
    pub fn awaits_check(&self, uuid: &str) -> bool {
        !self.beside_agent && self.inner.lock().known.awaits_check(uuid)
    }

    /// Tells who has a device. Simulated devices look busy while held; a uuid that is not here is
    /// remembered and shown nowhere.
    pub fn set_holder(&self, uuid: &str, worker: Option<WorkerKey>) {
        self.set_holder_at(uuid, worker, now(), &WorkerDeviceUsage::default());
    }

    /// The same of a worker that has the device since a time, as one that ran before this agent: faults count for
    /// it from then on. `before`: what it had made of its devices by the word of an earlier agent.
    pub fn set_holder_at(
        &self,
        uuid: &str,
        worker: Option<WorkerKey>,
        since: TimestampMs,
        before: &WorkerDeviceUsage,
    ) {
        let holders = &mut self.inner.lock().known.holders;
        match worker {
            None => drop(holders.remove(uuid)),
            // Said again, it holds since it was first said.
            Some(worker) if holders.get(uuid).is_some_and(|holder| holder.worker == worker) => {}
            Some(worker) => {
                let usage =
                    before.0.get(uuid).cloned().unwrap_or_else(|| UsageAccumulator::since(since));
                drop(holders.insert(uuid.into(), DeviceHolder { worker, since, usage }))
            }
        }
    }
}

impl Drop for DeviceManager {
    fn drop(&mut self) {
        let _ = self.inbox.send(MonitorEvent::Stop);
        // Whoever opens them next reads what is still being written down.
        drop(self.inner.until(SHUTDOWN_TIMEOUT, |state| state.closed));
    }
}

impl MonitorShared {
    fn lock(&self) -> MutexGuard<'_, MonitorState> {
        // Each section replaces whole values, so a panic elsewhere leaves them whole.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state once something is true of it, or when the time is over.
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

    /// A look begins.
    pub(crate) fn begin(&self) {
        self.lock().begun += 1;
    }

    /// It is done, and this was found.
    pub(crate) fn looked(&self, take: impl FnOnce(&mut DeviceRegistry)) {
        self.change(|state| {
            take(&mut state.known);
            state.done = state.begun;
        });
    }

    /// The driver says something by itself.
    pub(crate) fn told(&self, take: impl FnOnce(&mut DeviceRegistry)) {
        self.change(|state| take(&mut state.known));
    }

    /// Writes down what a restart must not forget. Nobody waits for the disk meanwhile.
    pub(crate) fn keep(&self) {
        let Some(unwritten) = self.lock().known.unwritten() else { return };
        if let Some(mark) = unwritten.write() {
            self.lock().known.written = mark;
        }
    }

    /// The driver does not answer.
    pub(crate) fn silent(&self, why: &str) {
        tracing::warn!(why, "the GPU driver does not answer");
        self.looked(|known| known.silent(why, now()));
    }

    /// There is no driver, or no more.
    pub(crate) fn no_driver(&self, why: &str, library: bool) {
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
    fn simulated_devices_say_what_they_are() {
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
    fn a_holder_is_shown_and_taken_away() {
        let devices = DeviceManager::open(&simulated(2)).expect("opened");
        let uuid = devices.inventory()[1].uuid.clone();
        devices.set_holder(&uuid, Some(worker()));
        let held: Vec<_> = devices.inventory().into_iter().map(|device| device.held_by).collect();
        assert_eq!(held, [None, Some(worker())]);
        devices.set_holder(&uuid, None);
        assert!(devices.inventory().iter().all(|device| device.held_by.is_none()));
    }

    #[test]
    fn a_holder_named_again_keeps_its_beginning() {
        let devices = DeviceManager::open(&simulated(1)).expect("opened");
        let uuid = devices.inventory()[0].uuid.clone();
        for since in [1_000, 9_000] {
            devices.set_holder_at(
                &uuid,
                Some(worker()),
                TimestampMs(since),
                &WorkerDeviceUsage::default(),
            );
        }
        assert_eq!(devices.inner.lock().known.holders[&uuid].since, TimestampMs(1_000));
    }
}
