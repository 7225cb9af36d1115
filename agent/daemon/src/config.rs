//! The agent's startup configuration.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use runyard_devices::GpuPolicy;
use runyard_gateway::ListenerSlot;
use runyard_transport::token::JoinToken;
use runyard_types::{ByteSize, CpuMilli, NodeName, Taint};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::agent_log::AgentLogBuffer;
use crate::gateway_tls::{GatewayCertificate, GatewayUrl};
use crate::host::SyncFile;
use crate::stage_users::StageUsers;
use crate::upgrade::UpgradeBinary;

/// The agent's startup and connection state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AgentPhase {
    /// The agent may still have to join the cluster, and has not scanned for workers yet.
    #[default]
    Starting,
    /// The agent has adopted existing workers but has no session with a coordinator.
    Disconnected,
    /// The agent has a session with a coordinator.
    Connected,
}

/// Default interval between health checks of a GPU.
const DEFAULT_GPU_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// Default time after which an unused cache entry is evicted. Long enough for quarterly jobs to hit
/// the cache.
const DEFAULT_CACHE_AGE: Duration = Duration::from_secs(90 * 24 * 3_600);

/// The configuration that an agent starts with.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// The state directory, which holds the identity, workers and caches. Only one agent may use it
    /// at a time.
    pub state_dir: PathBuf,
    /// Coordinator addresses, as `host:port`. May be empty if the agent has joined before.
    pub addresses: Vec<String>,
    /// The token for joining the cluster on first start. Ignored once the agent has an identity.
    pub join_token: Option<JoinToken>,
    /// The node's name.
    pub node: NodeName,
    /// Number of simulated devices to offer instead of the host's real ones.
    pub simulated_devices: Option<u32>,
    /// Which real GPUs are offered, and when they are busy.
    pub gpu_policy: GpuPolicy,
    /// CPU to offer. `None` offers all that this process may use.
    pub cpu: Option<CpuMilli>,
    /// Memory to offer. `None` offers all of the host's memory.
    pub memory: Option<ByteSize>,
    /// Labels that stages can select nodes by.
    pub labels: BTreeMap<String, String>,
    /// Taints, which keep stages without a matching toleration off this node.
    pub taints: Vec<Taint>,
    /// Names of networks within which gangs can form.
    pub networks: Vec<String>,
    /// The address at which other nodes reach this one. `None` uses the local address of the route
    /// to the coordinators.
    pub address: Option<String>,
    /// The gateway's listen address. `None` disables the gateway.
    pub gateway: Option<SocketAddr>,
    /// The gateway's socket: that of the previous agent at the start, and this agent's after a
    /// [restart](Self::restart).
    pub gateway_listener: ListenerSlot,
    /// The gateway's certificate. With `None`, it serves plain HTTP.
    pub gateway_certificate: Option<GatewayCertificate>,
    /// The URL under which clients reach the gateway. `None` uses its address.
    pub gateway_url: Option<GatewayUrl>,
    /// The address that serves `/metrics`, without authentication. `None` disables it.
    pub metrics: Option<SocketAddr>,
    /// Interval between health checks of a GPU. `None` disables the checks.
    pub gpu_check_interval: Option<Duration>,
    /// The users that stages run as when they are host processes. Any user other than the agent's
    /// own requires root.
    pub stage_users: StageUsers,
    /// On a workstation, the cluster's name for the user that the agent runs as. The runs that this user
    /// starts get their Hugging Face login.
    pub owner: Option<String>,
    /// When this host goes away, for example at the end of a Slurm job, in ms since the Unix epoch.
    /// 0 means never.
    pub available_until_ms: u64,
    /// Host directories under which `mount:` inputs are allowed.
    pub mounts: Vec<PathBuf>,
    /// Size limit in bytes for the cache of inputs and code. Python environments and framework
    /// caches share a separate limit of the same size. With `None`, the first follows the disk, and the
    /// second is 20 GiB.
    pub cache_bytes: Option<u64>,
    /// Code, inputs, environments and images are evicted after being unused for this long. `None`
    /// disables eviction by age.
    pub cache_age: Option<Duration>,
    /// The directory for Python environments, which agents on one host may share. `None` keeps them
    /// in the state directory.
    pub environments: Option<PathBuf>,
    /// Name of a sibling of the agent's cgroup that holds the workers' cgroups (v2). `None` nests
    /// them in the agent's own.
    pub workers_cgroup: Option<String>,
    /// Cancel this when the host is about to shut down. The cluster drains the node, and the agent
    /// then exits.
    pub drain_and_exit: CancellationToken,
    /// The agent cancels `drain_and_exit` itself after this long without workers. If it is not set at
    /// the start, the leader sets it for a pool's node.
    pub leave_after: Arc<OnceLock<Duration>>,
    /// Cancel this if another agent follows at once. The agent stops at a moment when its gateway
    /// has no request in flight.
    pub restart: CancellationToken,
    /// Publishes the agent's phase. The code that supervises the process subscribes to it.
    pub phase: watch::Sender<AgentPhase>,
    /// The buffer from which the agent's log is served through the coordinator. The code that sets
    /// up logging writes to a clone.
    pub log: AgentLogBuffer,
    /// The function that syncs workers' files to disk. Tests replace it to delay syncs.
    pub sync_file: SyncFile,
    /// Receives the binaries that the cluster wants this node to upgrade to; the receiver records
    /// the outcome ([`crate::UpgradeRecord`]). `None` if the host's administrator upgrades the
    /// agent manually.
    pub upgrades: Option<mpsc::Sender<UpgradeBinary>>,
    /// The version that this binary reports.
    pub version: String,
    /// The binary to run as a shim; its `main` must call [`crate::dispatch`] first. `None` uses the
    /// current binary.
    pub shim_exe: Option<PathBuf>,
}

impl AgentConfig {
    /// Creates a configuration that offers all of the host's resources, with no gateway and a 20
    /// GiB cache.
    pub fn new(state_dir: PathBuf, addresses: Vec<String>, node: NodeName) -> Self {
        Self {
            state_dir,
            addresses,
            join_token: None,
            node,
            simulated_devices: None,
            gpu_policy: GpuPolicy::default(),
            cpu: None,
            memory: None,
            labels: BTreeMap::new(),
            taints: Vec::new(),
            networks: Vec::new(),
            address: None,
            gateway: None,
            gateway_listener: ListenerSlot::default(),
            gateway_certificate: None,
            gateway_url: None,
            metrics: None,
            gpu_check_interval: Some(DEFAULT_GPU_CHECK_INTERVAL),
            stage_users: StageUsers::default(),
            owner: None,
            available_until_ms: 0,
            mounts: Vec::new(),
            cache_bytes: None,
            cache_age: Some(DEFAULT_CACHE_AGE),
            environments: None,
            workers_cgroup: None,
            drain_and_exit: CancellationToken::new(),
            leave_after: Arc::default(),
            restart: CancellationToken::new(),
            phase: watch::Sender::default(),
            log: AgentLogBuffer::default(),
            sync_file: crate::host::sync,
            upgrades: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            shim_exe: None,
        }
    }

    /// Returns the URL of the gateway on `listen`, if one is configured or the gateway uses TLS.
    pub(crate) fn public_gateway_url(
        &self,
        listen: SocketAddr,
        node_address: &str,
    ) -> Option<GatewayUrl> {
        let default = || GatewayUrl::https(listen, node_address);
        self.gateway_url.clone().or_else(|| self.gateway_certificate.is_some().then(default))
    }
}
