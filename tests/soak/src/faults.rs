//! Fault injection for workers and the cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_fake_driver::{DriverFault, DriverScenario, XidEvent};
use runyard_harness::{SeededRng, wait_for};
use runyard_runtime::WorkerDir;
use serde_json::Value;

use crate::cluster::{GPUS, SoakCluster};
use crate::workload::Termination;

/// Timeout for detecting a host's fault, which takes seconds unless the host is overloaded.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(120);
/// XID errors that make a GPU unusable until it is reset.
const XIDS: [u64; 7] = [46, 48, 62, 74, 79, 95, 119];
/// Interval for repeating an XID error, since a listener that has just registered misses earlier
/// ones.
const XID_REPEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Cancels a run or kills a random subset of its current workers, according to `death`.
pub(crate) fn strike(site: &SoakCluster, run: &str, death: Termination, dice: &mut SeededRng) {
    if death == Termination::Cancelled {
        // The run may have finished already.
        let _ = site.group.cli(site.group.root(), &["cancel", run]);
        return;
    }
    for worker in workers(site, &format!("{run}-")) {
        if dice.between(0, 2) == 0 {
            continue;
        }
        match death {
            Termination::ShimKilled => kill_shim(&worker),
            Termination::ProcessKilled => kill_process(&worker, dice),
            Termination::Cancelled | Termination::Overdue => {}
        }
    }
}

/// Returns the workers on all hosts whose names start with `prefix`.
fn workers(site: &SoakCluster, prefix: &str) -> Vec<WorkerDir> {
    let all = site.hosts.iter().flat_map(|host| {
        // Ignore errors: a worker's directory may disappear during the scan.
        WorkerDir::scan(&site.workers(&host.name)).unwrap_or_default()
    });
    all.filter(|worker| worker.uid().starts_with(prefix)).collect()
}

fn kill_shim(worker: &WorkerDir) {
    // While the shim holds its lock, its PID cannot have been reused.
    if let (Ok(true), Ok(Some(pid))) = (worker.is_alive(), worker.shim_pid()) {
        signal(pid);
    }
}

fn kill_process(worker: &WorkerDir, dice: &mut SeededRng) {
    let all = worker.live_processes().unwrap_or_default();
    if !all.is_empty() {
        let one = &all[dice.between(0, all.len() as u64) as usize];
        signal(one.pid.cast_unsigned());
    }
}

fn signal(pid: u32) {
    // The process may have exited meanwhile.
    let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
}

/// Injects cluster faults one at a time, each for a random duration.
pub(crate) struct FaultInjector {
    /// Whether the only fault is killing agents.
    only_agents: bool,
    next: Instant,
    now: Option<Fault>,
    /// Number of faults injected, by kind.
    pub(crate) count: BTreeMap<&'static str, u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The host's agent is killed.
    Agent(usize),
    /// The host's agent is stopped gracefully, as for a restart.
    Restart(usize),
    /// The agent's binary is replaced, and the agent continues with the new one.
    Upgrade(usize),
    /// A coordinator is killed.
    Coordinator(usize),
    /// One of the host's GPUs is unusable until it is reset.
    Gpu(usize),
    /// The driver hangs, or crashes the calling process.
    Driver(usize, DriverFault),
    /// Random shims of any run are killed.
    Shims,
}

impl Fault {
    fn word(self) -> &'static str {
        match self {
            Self::Agent(_) => "agent killed",
            Self::Restart(_) => "agent restarted",
            Self::Upgrade(_) => "agent upgraded",
            Self::Coordinator(_) => "coordinator killed",
            Self::Gpu(_) => "GPU failed",
            Self::Driver(_, DriverFault::Hangs) => "driver hangs",
            Self::Driver(_, DriverFault::Crashes) => "driver crashes",
            Self::Shims => "shims killed",
        }
    }
}

impl FaultInjector {
    pub(crate) fn new(only_agents: bool) -> Self {
        Self { only_agents, next: Instant::now(), now: None, count: BTreeMap::new() }
    }

    /// Starts or ends a fault, if one is due.
    pub(crate) fn pass(&mut self, site: &mut SoakCluster, dice: &mut SeededRng) {
        if Instant::now() < self.next {
            return;
        }
        let mut after =
            |low_ms, high_ms| Instant::now() + Duration::from_millis(dice.between(low_ms, high_ms));
        match self.now.take() {
            Some(fault) => {
                heal(site, fault);
                self.next = after(1_000, 15_000);
            }
            None => {
                let lasts = after(0, 8_000);
                let fault = self.any(site, dice);
                *self.count.entry(fault.word()).or_default() += 1;
                begin(site, fault, dice);
                (self.now, self.next) = (Some(fault), lasts);
            }
        }
    }

    /// Ends the current fault.
    pub(crate) fn heal(&mut self, site: &mut SoakCluster) {
        if let Some(fault) = self.now.take() {
            heal(site, fault);
        }
    }

    fn any(&self, site: &SoakCluster, dice: &mut SeededRng) -> Fault {
        let host = dice.between(0, site.hosts.len() as u64) as usize;
        match dice.between(0, if self.only_agents { 1 } else { 12 }) {
            0 | 1 => Fault::Agent(host),
            2 => Fault::Restart(host),
            3 => Fault::Upgrade(host),
            4 | 5 => Fault::Coordinator(dice.between(0, site.group.names().len() as u64) as usize),
            6 | 7 => Fault::Gpu(host),
            8 => Fault::Driver(host, DriverFault::Hangs),
            9 => Fault::Driver(host, DriverFault::Crashes),
            _ => Fault::Shims,
        }
    }
}

fn begin(site: &mut SoakCluster, fault: Fault, dice: &mut SeededRng) {
    match fault {
        Fault::Agent(host) => site.group.kill(&site.hosts[host].name),
        Fault::Restart(host) => {
            let name = &site.hosts[host].name;
            site.group.signal(name, Signal::SIGTERM);
            site.group.wait_end(name, DETECTION_TIMEOUT);
        }
        Fault::Upgrade(host) => {
            let home = site.group.home(&site.hosts[host].name).display().to_string();
            let file = site.given.display().to_string();
            let args = ["agent", "upgrade", "--dir", &home, &file, "--within", "300"];
            site.group.cli(site.group.root(), &args).exits(0);
        }
        Fault::Coordinator(peer) => {
            let name = site.group.names()[peer].clone();
            site.group.kill(&name);
        }
        Fault::Gpu(host) => {
            let uuid =
                site.hosts[host].scene.gpus[dice.between(0, GPUS.into()) as usize].uuid.clone();
            let number = XIDS[dice.between(0, XIDS.len() as u64) as usize];
            let mut told: Option<Instant> = None;
            wait_health(site, host, false, |scene| {
                if told.is_none_or(|at| at.elapsed() >= XID_REPEAT_INTERVAL) {
                    scene.xids.push(XidEvent { uuid: uuid.clone(), number });
                    told = Some(Instant::now());
                }
            });
        }
        Fault::Driver(host, trouble) => {
            site.hosts[host].play(|scene| scene.trouble = Some(trouble))
        }
        Fault::Shims => {
            let all = workers(site, &site.word);
            all.iter().filter(|_| dice.between(0, 4) == 0).for_each(kill_shim);
        }
    }
}

/// Waits until the cluster's view of a host's health matches `is_well`. Applies `change` to the
/// driver scenario before each poll.
fn wait_health(
    site: &mut SoakCluster,
    host: usize,
    is_well: bool,
    mut change: impl FnMut(&mut DriverScenario),
) {
    let name = site.hosts[host].name.clone();
    wait_for(&format!("the health of {name}"), DETECTION_TIMEOUT, || {
        site.hosts[host].play(&mut change);
        let said = site.group.cli(site.group.root(), &["nodes", "get", &name, "-o", "json"]);
        let is_so = said.code == Some(0) && (said.json()["health"] == "ok") == is_well;
        if is_so { Ok(()) } else { Err(said.to_string()) }
    });
}

/// Waits until the newly started agent on a host has a session.
fn wait_back(site: &SoakCluster, name: &str) {
    let file = site.group.home(name).join("running.json");
    wait_for(&format!("the agent of {name} to be back"), DETECTION_TIMEOUT, || {
        let text = fs_err::read(&file).map_err(|error| error.to_string())?;
        // The file may have been written by the previous agent process.
        let said: Value = serde_json::from_slice(&text).map_err(|error| error.to_string())?;
        let is_back = said["process"]["pid"] == site.group.pid(name) && said["connected"] == true;
        if is_back { Ok(()) } else { Err(said.to_string()) }
    });
}

fn heal(site: &mut SoakCluster, fault: Fault) {
    match fault {
        Fault::Agent(host) | Fault::Restart(host) => {
            let name = site.hosts[host].name.clone();
            site.group.begin_agent(&name);
            wait_back(site, &name);
        }
        Fault::Coordinator(peer) => {
            let name = site.group.names()[peer].clone();
            site.group.begin(&name);
        }
        // Simulate a reset by lowering the energy counters. Repeat it, since an error may be
        // noticed late.
        Fault::Gpu(host) => wait_health(site, host, true, |scene| {
            for gpu in &mut scene.gpus {
                gpu.millijoules = gpu.millijoules.map(|energy| energy - 1);
            }
        }),
        Fault::Driver(host, _) => site.hosts[host].play(|scene| scene.trouble = None),
        Fault::Upgrade(_) | Fault::Shims => {}
    }
}
