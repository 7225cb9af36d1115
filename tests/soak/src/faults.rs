//! What befalls workers and the group.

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

/// What befalls a host is seen within seconds, unless it has too much to do.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(120);
/// Errors that take a GPU out of use until it is reset.
const XIDS: [u64; 7] = [46, 48, 62, 74, 79, 95, 119];
/// Between two times that the driver tells of one: whoever has just begun to listen knows of none before.
const XID_REPEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Kills what a run has on the hosts now, by its kind of death, each worker or not.
pub(crate) fn strike(site: &SoakCluster, run: &str, death: Termination, dice: &mut SeededRng) {
    if death == Termination::Cancelled {
        // It may be over by itself.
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

/// The workers on all hosts whose names begin so.
fn workers(site: &SoakCluster, prefix: &str) -> Vec<WorkerDir> {
    let all = site.hosts.iter().flat_map(|host| {
        // They come and go, and a folder that has gone while it was looked at is none.
        WorkerDir::scan(&site.workers(&host.name)).unwrap_or_default()
    });
    all.filter(|worker| worker.uid().starts_with(prefix)).collect()
}

fn kill_shim(worker: &WorkerDir) {
    // As long as it holds its lock, the number is its own.
    if let (Ok(true), Ok(Some(pid))) = (worker.is_alive(), worker.shim_pid()) {
        signal(pid);
    }
}

fn kill_process(worker: &WorkerDir, dice: &mut SeededRng) {
    let all = worker.remains().unwrap_or_default();
    if !all.is_empty() {
        let one = &all[dice.between(0, all.len() as u64) as usize];
        signal(one.pid.cast_unsigned());
    }
}

fn signal(pid: u32) {
    // It may have ended in between.
    let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
}

/// What befalls the group, one after the other, each for a while.
pub(crate) struct FaultInjector {
    /// Only agents die.
    only_agents: bool,
    next: Instant,
    now: Option<Fault>,
    /// How often each kind has come.
    pub(crate) count: BTreeMap<&'static str, u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// This host's agent is dead.
    Agent(usize),
    /// It was told to end, as by who starts it anew.
    Restart(usize),
    /// Another file is in its program's place, and it goes on as that.
    Upgrade(usize),
    /// A coordinator is dead.
    Coordinator(usize),
    /// A GPU of it can't be used until it is reset.
    Gpu(usize),
    /// The driver hangs, or each call kills its caller.
    Driver(usize, DriverFault),
    /// Some shims die, whoever they are of.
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

    /// Begins or ends one, if it is time.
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

    /// Ends the one that is there.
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

/// Waits until the group sees a host well, or not so; before each look its driver and devices change.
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

/// Waits until the agent that was started on a host has a session.
fn wait_back(site: &SoakCluster, name: &str) {
    let file = site.group.home(name).join("running.json");
    wait_for(&format!("the agent of {name} to be back"), DETECTION_TIMEOUT, || {
        let text = fs_err::read(&file).map_err(|error| error.to_string())?;
        // The one before may have said something, too.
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
        // A reset: their energy is less than it was. Again and again, for an error may be heard late.
        Fault::Gpu(host) => wait_health(site, host, true, |scene| {
            for gpu in &mut scene.gpus {
                gpu.millijoules = gpu.millijoules.map(|energy| energy - 1);
            }
        }),
        Fault::Driver(host, _) => site.hosts[host].play(|scene| scene.trouble = None),
        Fault::Upgrade(_) | Fault::Shims => {}
    }
}
