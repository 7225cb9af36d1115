//! An async wrapper around `Cluster`. Its methods block, so each call runs on a blocking thread.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use runyard_client::{Client, CommandContext, ConnectionConfig, retry};
use runyard_devcluster::{Cluster, ClusterError, ClusterOptions, SupervisorEvent};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_proto::v1;
use runyard_transport::CredentialsFile;
use runyard_transport::task::{BlockingError, blocking};
use runyard_types::states::Liveness;
use tokio_util::sync::CancellationToken;

/// How often the processes are checked.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);

/// A shared handle that serializes access to a local cluster.
#[derive(Debug, Clone)]
pub(crate) struct DevClusterHandle(Arc<Mutex<Cluster>>);

impl DevClusterHandle {
    /// See [`Cluster::open`].
    pub(crate) async fn open(options: ClusterOptions) -> Result<Self> {
        let opened = blocking(move || Cluster::open(options)).await;
        Ok(Self(Arc::new(Mutex::new(opened.map_err(blocking_error)?.map_err(cluster_error)?))))
    }

    /// Runs `work` on a blocking thread. Calls are serialized.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Cluster) -> T + Send + 'static,
    ) -> Result<T> {
        let cluster = Arc::clone(&self.0);
        blocking(move || {
            // Ignore poisoning: an earlier panic does not affect the processes, which are the only
            // state that matters.
            work(&mut cluster.lock().unwrap_or_else(PoisonError::into_inner))
        })
        .await
        .map_err(blocking_error)
    }

    /// Like [`DevClusterHandle::with`], for an operation that can fail.
    pub(crate) async fn try_with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Cluster) -> Result<T, ClusterError> + Send + 'static,
    ) -> Result<T> {
        self.with(work).await?.map_err(cluster_error)
    }

    /// Connects a client with the admin token.
    pub(crate) async fn client(&self, env: &CommandContext) -> Result<Client> {
        let path = self.with(|cluster| cluster.layout().credentials_file()).await?;
        admin_client(&path, env).await
    }

    /// Restarts crashed processes until `stop` is cancelled.
    pub(super) async fn restart_crashed_until(
        &self,
        stop: &CancellationToken,
        env: &CommandContext,
    ) -> Result<()> {
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            for event in self.with(Cluster::restart_crashed).await? {
                env.printer.warn(&match event {
                    SupervisorEvent::Died { name, exit_status: cause, pause: delay } => {
                        format!("✗ {name} died ({cause}); restarting in {} ms", delay.as_millis())
                    }
                    SupervisorEvent::Restarted { name } => format!("✓ {name} restarted"),
                    SupervisorEvent::Failed { name, error } => {
                        format!("✗ {name} failed to start: {error}")
                    }
                });
            }
        }
    }
}

/// Connects with a local cluster's credentials file.
pub(super) async fn admin_client(path: &Path, env: &CommandContext) -> Result<Client> {
    let credentials = CredentialsFile::load(path)?;
    let connection = ConnectionConfig {
        addresses: credentials.addresses,
        ca: credentials.ca,
        token: credentials.token,
        origin: format!("`{}`", path.display()),
        context: None,
        is_dev: true,
        is_stopped_dev: false,
    };
    // The project of a login belongs to another cluster.
    let project = if env.project_context.is_some() { "default" } else { &env.project };
    Client::connect(&connection, project).await
}

/// Describes a node's resources in one line. `gpu_noun` names its kind of GPU.
pub(super) fn describe_node(node: &v1::Node, gpu_noun: &str) -> String {
    format!(
        "{}: {} CPU{}, {}, {}",
        runyard_output::escape_controls(&node.name),
        runyard_output::number(node.cpu_milli as f64 / 1_000.0),
        if node.cpu_milli == 1_000 { "" } else { "s" },
        runyard_output::bytes(node.memory_bytes),
        runyard_output::count(node.devices.len() as u64, gpu_noun)
    )
}

/// Lists all nodes.
pub(crate) async fn list_nodes(client: &Client) -> Result<Vec<v1::Node>> {
    let response = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.list_nodes(v1::ListNodesRequest {}).await }
    });
    Ok(response.await?.items)
}

/// Waits until `count` nodes are ready, and returns all nodes. Fails after `timeout`.
pub(crate) async fn wait_for_ready_nodes(
    client: &Client,
    count: usize,
    timeout: std::time::Duration,
) -> Result<Vec<v1::Node>> {
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        let nodes = list_nodes(client).await?;
        if nodes.iter().filter(|node| node.liveness == Liveness::Ready).count() >= count {
            return Ok(nodes);
        }

        if tokio::time::Instant::now() >= deadline {
            let states: Vec<String> =
                nodes.iter().map(|node| format!("{} is {}", node.name, node.liveness)).collect();
            let states =
                if states.is_empty() { "none has joined".to_owned() } else { states.join(", ") };
            return Err(CliError::failed(format!(
                "timed out waiting for {count} agents to become ready: {states}"
            ))
            .help("their logs are under `logs` in the cluster's directory"));
        }
        tokio::time::sleep(std::time::Duration::from_millis(30)).await;
    }
}

fn blocking_error(error: BlockingError) -> CliError {
    CliError::new(CliErrorKind::Internal, "a dev cluster operation panicked or was cancelled")
        .because(error)
}

/// Converts a supervisor error into a user-facing error with a hint.
pub(crate) fn cluster_error(error: ClusterError) -> CliError {
    let (kind, help) = match &error {
        ClusterError::Locked(_) => {
            (CliErrorKind::Conflict, "only one cluster can use a directory at a time")
        }
        ClusterError::Io { .. } => (
            CliErrorKind::Failed,
            "the directory must be writable by this user; use --dir to choose another",
        ),
        ClusterError::ExitedEarly { .. } | ClusterError::ReadyTimeout { .. } => {
            (CliErrorKind::Failed, "run `runyard doctor` to check this host")
        }
        ClusterError::SurvivedSigkill { .. } => {
            (CliErrorKind::Failed, "the process is blocked in the kernel, usually on disk I/O")
        }
        ClusterError::CommandFailed { .. } | ClusterError::Corrupt { .. } => {
            (CliErrorKind::Failed, "")
        }
    };

    let cli_error = CliError::new(kind, error.to_string()).because(error);
    if help.is_empty() { cli_error } else { cli_error.help(help) }
}
