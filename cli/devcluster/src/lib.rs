//! A small cluster of local processes: starts, watches, kills, adopts and stops them.
//!
//! `runyard dev`, `runyard demo` and the test harness all use this supervisor, so tests exercise
//! the code that users run.
//!
//! Invariant: this crate knows the `runyard` binary only through its command line and its files.

mod error;
mod layout;
mod ports;
mod process;
mod start;
mod watch;
pub mod workers;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::Signal;

pub use error::ClusterError;
pub use layout::ClusterLayout;
pub use ports::reserve_address;
pub use process::{ManagedProcess, ProcessIdentity};
pub use watch::SupervisorEvent;

use ports::ClusterPorts;

#[cfg(test)]
runyard_testkit::kill_descendants_on_exit!();

/// The process name of the coordinator.
pub const COORDINATOR: &str = "coordinator";

/// How long a process may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a process may take to shut down after SIGTERM.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a process may take to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration of a local cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The `runyard` binary.
    pub binary: PathBuf,
    /// The cluster's directory.
    pub dir: PathBuf,
    /// The coordinator's listen address. Port 0 picks a free port, which is reused on later starts.
    pub listen: SocketAddr,
    pub agents: Vec<AgentOptions>,
    /// The directory of Python environments, shared with the user's other clusters.
    pub environments: PathBuf,
    /// The log filter of the processes.
    pub log_filter: String,
    /// Environment variables for the processes, in addition to the inherited ones.
    pub env: BTreeMap<String, String>,
    /// Further environment variables that only the coordinator gets.
    pub coordinator_env: BTreeMap<String, String>,
    /// Further flags of `runyard server`.
    pub coordinator_flags: Vec<String>,
}

/// The configuration of one agent.
#[derive(Debug, Clone, Default)]
pub struct AgentOptions {
    /// The node's name.
    pub name: String,
    /// CPU to offer, in thousandths of a core. `None` offers all.
    pub cpu_milli: Option<u64>,
    /// Memory to offer. `None` offers all.
    pub memory_bytes: Option<u64>,
    /// `None` offers the host's real GPUs.
    pub simulated_gpus: Option<u32>,
    /// The gateway's listen address, if this agent runs one. Port 0 picks a free port, which is
    /// reused on later starts.
    pub gateway: Option<SocketAddr>,
    /// Directories under which `mount:` inputs are allowed.
    pub mounts: Vec<PathBuf>,
    /// Extra flags for `runyard agent`.
    pub flags: Vec<String>,
}

/// The supervisor of a local cluster. Holds the lock on the cluster's directory.
#[derive(Debug)]
pub struct Cluster {
    options: ClusterOptions,
    layout: ClusterLayout,
    ports: ClusterPorts,
    /// The processes that should be running, by name.
    processes: BTreeMap<String, watch::SupervisedProcess>,
    _lock: Flock<std::fs::File>,
}

impl Cluster {
    /// Locks the directory, initializes a cluster in it if there is none, and adopts its running
    /// processes.
    pub fn open(options: ClusterOptions) -> Result<Self, ClusterError> {
        let io_error = ClusterError::io;
        std::fs::create_dir_all(&options.dir)
            .map_err(io_error("create directory", &options.dir))?;
        let root = options.dir.canonicalize().map_err(io_error("open", &options.dir))?;
        let layout = ClusterLayout { root };
        let lock = lock(&layout)?;

        for folder in ["logs", "pids", "agents"].map(|name| layout.root.join(name)) {
            std::fs::create_dir_all(&folder).map_err(io_error("create directory", &folder))?;
        }

        let ports = ClusterPorts::load(&layout.ports_file())?;
        let mut cluster = Self { options, layout, ports, processes: BTreeMap::new(), _lock: lock };
        if !cluster.layout.token_file().exists() {
            cluster.initialize()?;
        }

        for name in cluster.process_names() {
            if let Some(process) = cluster.layout.running_process(&name) {
                cluster.processes.insert(name, watch::SupervisedProcess::new(process));
            }
        }
        Ok(cluster)
    }

    /// Starts the processes that are not running: the coordinator, then the agents. Returns the
    /// names of those already running. If the coordinator's port changes, all are restarted.
    pub fn start(&mut self) -> Result<Vec<String>, ClusterError> {
        // A port of 0 has not been chosen yet.
        let (configured_port, saved_port) = (self.options.listen.port(), self.ports.coordinator);
        if configured_port != 0 && saved_port != 0 && configured_port != saved_port {
            self.ports.has_coordinator_moved = true;
            for name in self.process_names().iter().rev() {
                self.terminate(name)?;
            }
        }

        let adopted: Vec<String> = self.processes.keys().cloned().collect();
        for name in self.process_names() {
            if !self.processes.contains_key(&name) {
                self.start_process(&name)?;
            }
        }

        if adopted.iter().any(|name| name == COORDINATOR) {
            self.write_credentials()?;
        }
        Ok(adopted)
    }

    /// Replaces the coordinator and the agents, whose workers keep running. A saved port that
    /// another program has taken is replaced too.
    pub fn restart_all(&mut self) -> Result<(), ClusterError> {
        for name in self.process_names().iter().rev() {
            self.terminate(name)?;
        }
        self.ports.forget_taken(self.options.listen.ip());
        self.start().map(drop)
    }

    /// Returns the names of all processes, in start order.
    pub fn process_names(&self) -> Vec<String> {
        let agents = self.options.agents.iter().map(|agent| agent.name.clone());
        std::iter::once(COORDINATOR.to_owned()).chain(agents).collect()
    }

    pub fn layout(&self) -> &ClusterLayout {
        &self.layout
    }

    /// Returns the coordinator's address.
    pub fn address(&self) -> String {
        format!("{}:{}", self.options.listen.ip(), self.ports.coordinator)
    }

    /// Returns the gateway's address, if there is a gateway.
    pub fn gateway(&self) -> Option<SocketAddr> {
        self.options.agents.iter().find_map(|agent| {
            let address = agent.gateway?;
            Some(SocketAddr::new(address.ip(), *self.ports.gateways.get(&agent.name)?))
        })
    }

    /// Returns a process's PID if it is running.
    pub fn pid(&mut self, name: &str) -> Option<i32> {
        let supervised = self.processes.get_mut(name)?;
        supervised.process.exit_status().is_none().then(|| supervised.process.pid())
    }

    /// Kills a process with SIGKILL, so it cannot clean up, as in a power failure. It stays down
    /// until [`Cluster::start_process`].
    pub fn kill(&mut self, name: &str) -> Result<Option<i32>, ClusterError> {
        let Some(mut supervised) = self.processes.remove(name) else { return Ok(None) };
        let pid = supervised.process.pid();
        supervised.process.signal(Signal::SIGKILL);
        if supervised.process.wait(KILL_TIMEOUT) {
            Ok(Some(pid))
        } else {
            Err(ClusterError::SurvivedSigkill { name: name.to_owned(), pid })
        }
    }

    /// Stops a process with SIGTERM, and kills it after a timeout.
    pub fn terminate(&mut self, name: &str) -> Result<(), ClusterError> {
        if let Some(supervised) = self.processes.get_mut(name) {
            supervised.process.signal(Signal::SIGTERM);
            supervised.process.wait(TERMINATE_TIMEOUT);
        }
        self.kill(name)?;
        let _ = std::fs::remove_file(self.layout.pid_file(name));
        Ok(())
    }

    /// Returns the PIDs of the running shims on a node.
    pub fn shim_pids(&self, name: &str) -> Vec<i32> {
        workers::running_shim_pids(&self.layout.workers_dir(name))
    }

    /// Stops the cluster, continuing after errors.
    ///
    /// The agents stop first so that no new work starts. Their workers follow (SIGTERM, then
    /// SIGKILL after `grace`), then the coordinator.
    pub fn stop(&mut self, grace: Duration) -> Result<(), ClusterError> {
        let mut outcome = Ok(());
        let agents: Vec<String> =
            self.options.agents.iter().map(|agent| agent.name.clone()).collect();
        for name in &agents {
            if let Some(supervised) = self.processes.get_mut(name) {
                supervised.process.signal(Signal::SIGTERM);
            }
        }

        for name in &agents {
            outcome = outcome.and(self.terminate(name));
        }

        let worker_roots: Vec<PathBuf> =
            agents.iter().map(|name| self.layout.workers_dir(name)).collect();
        workers::stop_all(&worker_roots, grace);
        outcome.and(self.terminate(COORDINATOR))
    }
}

/// Returns whether the cluster that wrote the `credentials` file is stopped, so that only the next
/// `runyard dev` will start its coordinator.
pub fn is_stopped(credentials: &Path) -> bool {
    let Some(root) = credentials.parent() else { return false };
    let pid_file = ClusterLayout { root: root.to_owned() }.pid_file(COORDINATOR);
    let coordinator = fs_err::read(pid_file).ok();
    let coordinator =
        coordinator.and_then(|text| serde_json::from_slice::<ProcessIdentity>(&text).ok());
    let this_process = ProcessIdentity::from_pid(std::process::id().cast_signed());

    // A crashed coordinator keeps its PID file while `dev` restarts it. After a reboot, no `dev` is
    // running.
    coordinator.is_none_or(|coordinator| {
        this_process.is_some_and(|this_process| this_process.boot_id != coordinator.boot_id)
    })
}

fn lock(layout: &ClusterLayout) -> Result<Flock<std::fs::File>, ClusterError> {
    let path = layout.lock_file();
    let file = std::fs::File::options()
        .create(true)
        .append(true)
        .open(&path)
        .map_err(ClusterError::io("open", &path))?;

    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err((_, nix::errno::Errno::EWOULDBLOCK)) => Err(ClusterError::Locked(layout.root.clone())),
        Err((_, errno)) => Err(ClusterError::io("lock", &path)(errno.into())),
    }
}

/// Replaces a file atomically.
fn replace_file(path: &Path, text: &str) -> Result<(), ClusterError> {
    let temporary = path.with_extension("new");
    runyard_support::write_atomically(path, &temporary, 0o666, |file| {
        file.write_all(text.as_bytes())
    })
    .map_err(ClusterError::io("write", path))
}
