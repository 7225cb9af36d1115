//! What an agent is told when it starts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use runyard_transport::token::JoinToken;
use runyard_types::{ByteSize, CpuMilli, NodeName, Taint};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::agent_log::AgentLogBuffer;
use crate::host::SyncFile;
use crate::stage_users::StageUsers;
use crate::upgrade::UpgradeBinary;

/// How far an agent has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AgentPhase {
    /// It may still have to join, and has not looked for workers yet.
    #[default]
    Starting,
    /// It has taken over what ran, and has no session with a coordinator.
    Alone,
    /// It has a session.
    Connected,
}

/// Between two checks of a GPU, where nothing else is said.
const GPU_CHECKS: Duration = Duration::from_secs(3_600);

/// For so long nobody has used what is not kept any more, where nothing else is said: a quarter's work finds it.
const CACHE_AGE: Duration = Duration::from_secs(90 * 24 * 3_600);

/// What an agent is told when it starts.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// The agent's own folder: identity, workers, caches. One agent at a time.
    pub state_dir: PathBuf,
    /// Coordinators, as `host:port`. May be empty when the agent has joined before.
    pub addresses: Vec<String>,
    /// Lets the agent in at its first start; not looked at once it has an identity.
    pub join: Option<JoinToken>,
    /// The node's name.
    pub node: NodeName,
    /// This many simulated devices instead of the host's own.
    pub simulated_devices: Option<u32>,
    /// CPU to offer; `None`: all that this process may use.
    pub cpu: Option<CpuMilli>,
    /// Memory to offer; `None`: all of the host's.
    pub memory: Option<ByteSize>,
    /// Labels that stages can ask for.
    pub labels: BTreeMap<String, String>,
    /// Each keeps away what does not tolerate it.
    pub taints: Vec<Taint>,
    /// Names of networks within which gangs can form.
    pub networks: Vec<String>,
    /// Where other nodes reach this one; `None`: the local address of its way to the coordinators.
    pub address: Option<String>,
    /// Where its gateway listens; `None`: it has none.
    pub gateway: Option<SocketAddr>,
    /// Where `/metrics` is answered, to anybody who gets there; `None`: nowhere.
    pub metrics: Option<SocketAddr>,
    /// Between two checks of a GPU; `None`: none is checked.
    pub gpu_checks: Option<Duration>,
    /// As whom stages run that are processes of this host. Others than the agent's own user take root.
    pub stage_users: StageUsers,
    /// When this host goes, as at the end of a Slurm job, in ms since 1970; 0: it stays.
    pub until_ms: u64,
    /// Folders of the host below which `mount:` inputs may lie.
    pub mounts: Vec<PathBuf>,
    /// Bytes that the cache of inputs and code may take, and again as many for Python environments.
    pub cache_bytes: u64,
    /// Code, inputs, environments and images go that nobody has used for so long; `None`: none goes for its age.
    pub cache_age: Option<Duration>,
    /// Where Python environments are kept, which agents of one host may share; `None`: in the agent's folder.
    pub environments: Option<PathBuf>,
    /// A cgroup beside the agent's own, by its name, for those of its workers (v2); `None`: they lie in its own.
    pub workers_cgroup: Option<String>,
    /// Cancelled when the host is about to go: the group has all that is here leave, and then the agent ends.
    pub leave: CancellationToken,
    /// How far it has come; whoever looks after the process subscribes.
    pub phase: watch::Sender<AgentPhase>,
    /// What the process logs, for who asks through the coordinator; whoever starts the log writes to a clone.
    pub log: AgentLogBuffer,
    /// Makes durable what workers wrote; a test may hold it up.
    pub sync: SyncFile,
    /// Takes programs that the group wants here, and notes what came of them ([`crate::UpgradeRecord`]). `None`: whoever looks
    /// after this host does that himself.
    pub upgrades: Option<mpsc::Sender<UpgradeBinary>>,
    /// What this program says that it is.
    pub version: String,
    /// The binary that becomes a shim; its `main` calls [`crate::dispatch`] first. `None`: this one.
    pub exe: Option<PathBuf>,
}

impl AgentConfig {
    /// A configuration with everything of the host offered, no gateway and a cache of 20 GiB.
    pub fn new(state_dir: PathBuf, addresses: Vec<String>, node: NodeName) -> Self {
        Self {
            state_dir,
            addresses,
            join: None,
            node,
            simulated_devices: None,
            cpu: None,
            memory: None,
            labels: BTreeMap::new(),
            taints: Vec::new(),
            networks: Vec::new(),
            address: None,
            gateway: None,
            metrics: None,
            gpu_checks: Some(GPU_CHECKS),
            stage_users: StageUsers::default(),
            until_ms: 0,
            mounts: Vec::new(),
            cache_bytes: 20 << 30,
            cache_age: Some(CACHE_AGE),
            environments: None,
            workers_cgroup: None,
            leave: CancellationToken::new(),
            phase: watch::Sender::default(),
            log: AgentLogBuffer::default(),
            sync: crate::host::sync,
            upgrades: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            exe: None,
        }
    }

    /// Where other nodes reach this one, as far as it is known.
    pub(crate) fn reached_at(&self) -> &str {
        self.address.as_deref().unwrap_or("127.0.0.1")
    }
}
