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
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::Signal;

pub use error::ClusterError;
pub use layout::ClusterLayout;
pub use process::{ManagedProcess, ProcessIdentity};
pub use watch::SupervisorEvent;

use ports::ClusterPorts;

/// The coordinator's name among the processes.
pub const COORDINATOR: &str = "coordinator";

/// How long a process may take to get ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a process may take to end in order.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the kernel may take to end a killed one.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// What to start.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The program.
    pub binary: PathBuf,
    /// The cluster's directory.
    pub dir: PathBuf,
    /// The coordinator's address; port 0 takes a free one, which stays the same from then on.
    pub listen: SocketAddr,
    pub agents: Vec<AgentOptions>,
    /// Where Python environments are kept, shared with other clusters of this user.
    pub environments: PathBuf,
    /// The log filter of the processes.
    pub log: String,
    /// Variables that the processes get besides this process's own.
    pub env: BTreeMap<String, String>,
}

/// One agent.
#[derive(Debug, Clone, Default)]
pub struct AgentOptions {
    /// The node's name.
    pub name: String,
    /// Thousandths of a CPU to offer; `None`: all.
    pub cpu_milli: Option<u64>,
    /// Memory to offer; `None`: all.
    pub memory_bytes: Option<u64>,
    pub simulated_gpus: u32,
    /// Whether it runs the gateway, and where; port 0 takes a free one, which stays the same.
    pub gateway: Option<SocketAddr>,
    /// Folders below which `mount:` inputs may lie.
    pub mounts: Vec<PathBuf>,
    /// Further flags.
    pub flags: Vec<String>,
}

/// The processes, and the right to manage them.
#[derive(Debug)]
pub struct Cluster {
    options: ClusterOptions,
    layout: ClusterLayout,
    ports: ClusterPorts,
    /// By name; what is here should run.
    processes: BTreeMap<String, watch::SupervisedProcess>,
    _lock: Flock<std::fs::File>,
}

impl Cluster {
    /// Takes the directory, makes a group in it if there is none, and adopts what lives of it.
    pub fn open(options: ClusterOptions) -> Result<Self, ClusterError> {
        let io = ClusterError::io;
        std::fs::create_dir_all(&options.dir).map_err(io("make the directory", &options.dir))?;
        let root = options.dir.canonicalize().map_err(io("open", &options.dir))?;
        let layout = ClusterLayout { root };
        let lock = lock(&layout)?;
        for folder in ["logs", "pids", "agents"].map(|name| layout.root.join(name)) {
            std::fs::create_dir_all(&folder).map_err(io("make the directory", &folder))?;
        }
        let ports = ClusterPorts::load(&layout.ports())?;
        let mut cluster = Self { options, layout, ports, processes: BTreeMap::new(), _lock: lock };
        if !cluster.layout.token().exists() {
            cluster.found()?;
        }
        for name in cluster.names() {
            if let Some(process) = ManagedProcess::adopt(&cluster.layout.pid(&name)) {
                cluster.processes.insert(name, watch::SupervisedProcess::new(process));
            }
        }
        Ok(cluster)
    }

    /// Starts what does not run: the coordinator, then the agents. Returns what was found running.
    pub fn start(&mut self) -> Result<Vec<String>, ClusterError> {
        let adopted: Vec<String> = self.processes.keys().cloned().collect();
        for name in self.names() {
            if !self.processes.contains_key(&name) {
                self.start_one(&name)?;
            }
        }
        if adopted.iter().any(|name| name == COORDINATOR) {
            self.write_credentials()?;
        }
        Ok(adopted)
    }

    /// The names of all processes, in the order of their start.
    pub fn names(&self) -> Vec<String> {
        let agents = self.options.agents.iter().map(|agent| agent.name.clone());
        std::iter::once(COORDINATOR.to_owned()).chain(agents).collect()
    }

    pub fn layout(&self) -> &ClusterLayout {
        &self.layout
    }

    /// Where the coordinator answers.
    pub fn address(&self) -> String {
        format!("{}:{}", self.options.listen.ip(), self.ports.coordinator)
    }

    /// Where the gateway answers, if there is one.
    pub fn gateway(&self) -> Option<SocketAddr> {
        self.options.agents.iter().find_map(|agent| {
            let address = agent.gateway?;
            Some(SocketAddr::new(address.ip(), *self.ports.gateways.get(&agent.name)?))
        })
    }

    /// The process number, while it lives.
    pub fn pid(&mut self, name: &str) -> Option<i32> {
        let watched = self.processes.get_mut(name)?;
        watched.process.ended().is_none().then(|| watched.process.pid())
    }

    /// Kills a process as a power cut would: nothing is put in order. It stays down until
    /// [`Cluster::start_one`].
    pub fn kill(&mut self, name: &str) -> Result<Option<i32>, ClusterError> {
        let Some(mut watched) = self.processes.remove(name) else { return Ok(None) };
        let pid = watched.process.pid();
        watched.process.signal(Signal::SIGKILL);
        match watched.process.wait(KILL_TIMEOUT) {
            true => Ok(Some(pid)),
            false => Err(ClusterError::Undying { name: name.to_owned(), pid }),
        }
    }

    /// Stops a process in order, and kills it when it takes too long.
    pub fn terminate(&mut self, name: &str) -> Result<(), ClusterError> {
        if let Some(watched) = self.processes.get_mut(name) {
            watched.process.signal(Signal::SIGTERM);
            watched.process.wait(TERMINATE_TIMEOUT);
        }
        self.kill(name)?;
        let _ = std::fs::remove_file(self.layout.pid(name));
        Ok(())
    }

    /// The shims that live on a node.
    pub fn shims(&self, name: &str) -> Vec<i32> {
        workers::living_shims(&self.layout.workers(name))
    }

    /// Stops everything: the agents first, so that nothing new is begun, then what their workers
    /// left running (TERM, after `grace` KILL), then the coordinator. Goes on after an error.
    pub fn stop(&mut self, grace: Duration) -> Result<(), ClusterError> {
        let mut outcome = Ok(());
        let agents: Vec<String> = self.options.agents.iter().map(|a| a.name.clone()).collect();
        for name in &agents {
            if let Some(watched) = self.processes.get_mut(name) {
                watched.process.signal(Signal::SIGTERM);
            }
        }
        for name in &agents {
            outcome = outcome.and(self.terminate(name));
        }
        let roots: Vec<PathBuf> = agents.iter().map(|name| self.layout.workers(name)).collect();
        workers::stop_all(&roots, grace);
        outcome.and(self.terminate(COORDINATOR))
    }
}

/// Whether a cluster was stopped, of which this is the file for clients: its coordinator comes back with the next `dev` only.
pub fn is_stopped(credentials: &Path) -> bool {
    let Some(root) = credentials.parent() else { return false };
    let file = ClusterLayout { root: root.to_owned() }.pid(COORDINATOR);
    let known = fs_err::read(file).ok();
    let known = known.and_then(|text| serde_json::from_slice::<ProcessIdentity>(&text).ok());
    let own = ProcessIdentity::of(std::process::id().cast_signed());
    // One that died is started again by its `dev`, and has its file meanwhile. After a start of the host there is no `dev`.
    known.is_none_or(|known| own.is_some_and(|own| own.boot != known.boot))
}

fn lock(layout: &ClusterLayout) -> Result<Flock<std::fs::File>, ClusterError> {
    let path = layout.lock();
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

/// Writes a file whole.
fn replace(path: &Path, text: &str) -> Result<(), ClusterError> {
    let aside = path.with_extension("new");
    std::fs::write(&aside, text)
        .and_then(|()| std::fs::rename(&aside, path))
        .map_err(ClusterError::io("write", path))
}
