//! The agent's fatal errors.

use std::io;
use std::path::PathBuf;

/// An error that prevents the agent from starting or forces it to stop.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// Another agent holds the lock on the state directory.
    #[error("another agent is using `{}`; stop it, or give this agent its own state directory", .0.display())]
    StateDirLocked(PathBuf),
    /// The state directory is a copy of another one on this host.
    #[error(
        "`{}` is a copy of `{original}` made since the last boot: an agent using it would treat the \
         original's workers as dead and kill them. Give this agent its own state directory and join token. \
         If the directory was moved and no agent runs at the old path, remove `{}` and try again",
        path.display(), marker.display()
    )]
    StateDirCopied {
        /// The state directory.
        path: PathBuf,
        /// The directory that it was copied from.
        original: String,
        /// The marker file that revealed the copy.
        marker: PathBuf,
    },
    /// An I/O operation on the state directory failed.
    #[error("cannot {operation} `{}`", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The path operated on.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// Stages cannot run as the configured stage user.
    #[error(
        "cannot run stages as `{user}` ({reason}); let that user traverse every directory leading to `{}` \
         (chmod o+x), or choose another user with --stage-user",
        path.display()
    )]
    StageUser {
        /// The user's name.
        user: String,
        /// The reason why a no-op worker failed to run as that user.
        reason: String,
        /// The directory that holds the workspaces.
        path: PathBuf,
    },
    /// The agent has neither an identity nor a join token.
    #[error(
        "this agent has not joined a cluster yet; create a token with `runyard token create agent` and \
         start the agent with `--join TOKEN@HOST:PORT`"
    )]
    NotJoined,
    /// The state directory belongs to another node.
    #[error("`{}` belongs to node {stored}, not {configured}; use that node's name or a different state directory", path.display())]
    OtherNode {
        /// The state directory.
        path: PathBuf,
        /// The node name in the stored certificate.
        stored: String,
        /// The configured node name.
        configured: String,
    },
    /// Worker directories exist, but the file that distinguishes this agent's workers from others
    /// is unreadable.
    #[error(
        "failed to read `{}` ({reason}), which is needed to identify the workers in `{}`; restore the file or, \
         if none of them is still running, move that directory away",
        path.display(), workers_dir.display()
    )]
    StateUnreadable {
        /// The unreadable file.
        path: PathBuf,
        /// The parent of the worker directories.
        workers_dir: PathBuf,
        /// The read error.
        reason: io::Error,
    },
    /// The state directory and the join token belong to different clusters.
    #[error(
        "`{}` belongs to a different cluster than the join token; give this agent its own state directory",
        .0.display()
    )]
    OtherCluster(PathBuf),
    /// The cluster rejected the join request.
    #[error("failed to join the cluster: {0}")]
    JoinRefused(String),
    /// The cluster already has a node with this name, so a different token would not help.
    #[error("failed to join the cluster: {0}")]
    NameTaken(String),
    /// The cluster is unreachable.
    #[error(transparent)]
    Dial(#[from] runyard_transport::DialError),
    /// The identity cannot be read, created or saved.
    #[error(transparent)]
    Identity(#[from] runyard_transport::identity::IdentityError),
    /// The devices cannot be opened.
    #[error(transparent)]
    Devices(#[from] runyard_devices::DevicesError),
    /// The binary that runs shims cannot be launched.
    #[error(transparent)]
    Launch(#[from] runyard_runtime::LaunchError),
    /// Probing the host's isolation failed.
    #[error(transparent)]
    Probe(#[from] runyard_runtime::ProbeError),
    /// The input cache cannot be opened.
    #[error(transparent)]
    Cache(#[from] runyard_blobs::cache::CacheError),
    /// The `/metrics` listener cannot be started.
    #[error("cannot serve `/metrics` on {address}")]
    Metrics {
        /// The listen address.
        address: std::net::SocketAddr,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The listener for stages' MLflow clients cannot be started.
    #[error("cannot listen on 127.0.0.1 for the MLflow clients of stages")]
    Mlflow(#[source] io::Error),
    /// The gateway failed.
    #[error(transparent)]
    Gateway(#[from] runyard_gateway::GatewayError),
    /// The operator's certificate for the gateway cannot be used.
    #[error(transparent)]
    GatewayTls(#[from] crate::gateway_tls::GatewayTlsError),
    /// An operation on this node's worker directories failed.
    #[error(transparent)]
    Workers(#[from] runyard_runtime::WorkerError),
}

impl AgentError {
    pub(crate) fn io(
        operation: &'static str,
        path: &std::path::Path,
    ) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |source| {
            let source = runyard_transport::explain_denied(&path, source);
            Self::Io { operation, path, source }
        }
    }
}
