//! `runyard server`, which runs a coordinator. `server init` creates a cluster, and `server join`
//! adds a coordinator to one.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use runyard_client::CommandContext;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_server::{
    ExternalCa, InitError, JoinClusterError, NodeTimeouts, RunningServer, ServerConfig,
    ServerError, SharedBlobDirError, ShutdownReason,
};
use runyard_types::{ByteSize, DurationMs};

use super::agent::{current_binary, exec_binary, parse_join_argument};
use super::allocator::start_jemalloc_background_thread;
use super::hardening::keep_memory_private;
use super::logging::start_daemon_logging;
use super::sd_notify::ServiceNotifier;
use super::signals;
use crate::commands::build_info::COMMIT;
use crate::commands::external_ca::ExternalCaArgs;
use crate::commands::value_parsers::parse_size;

/// Flags of `server`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Option<ServerCommand>,
    #[command(flatten)]
    serve: ServeArgs,
}

#[derive(Debug, clap::Subcommand)]
enum ServerCommand {
    /// Create a new cluster, with its keys, an empty log and an admin token
    Init {
        #[command(flatten)]
        dir: ServerDirArgs,
        #[command(flatten)]
        external_ca: ExternalCaArgs,
    },
    /// Prepare the directory of an additional coordinator; start it afterwards with
    /// `runyard server`
    Join {
        #[command(flatten)]
        dir: ServerDirArgs,
        /// The join token and cluster address that `runyard cluster add` prints
        #[arg(value_name = "TOKEN@HOST:PORT", env = "RUNYARD_JOIN", hide_env_values = true)]
        join: String,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct ServerDirArgs {
    /// The coordinator's data directory [default: $XDG_STATE_HOME/runyard/server]
    #[arg(long, value_name = "DIR", env = "RUNYARD_SERVER_DIR", hide_env_values = true)]
    dir: Option<PathBuf>,
}

impl ExternalCaArgs {
    pub(super) fn into_external_ca(self) -> Option<ExternalCa> {
        self.into_files().map(|(certificates, key)| ExternalCa { certificates, key })
    }
}

#[derive(Debug, clap::Args)]
struct ServeArgs {
    #[command(flatten)]
    dir: ServerDirArgs,
    /// Address to listen on for users and agents; port 0 picks a free port
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:7443")]
    listen: SocketAddr,
    /// A host name or address of this coordinator, to include in its certificate; may be repeated
    #[arg(long = "host", value_name = "HOST")]
    hosts: Vec<String>,
    /// Memory limit; near it, the coordinator rejects new work [default: the cgroup's limit or the
    /// host's memory]
    #[arg(long, value_name = "SIZE", value_parser = parse_size, env = "RUNYARD_SERVER_MEMORY", hide_env_values = true)]
    memory: Option<ByteSize>,
    /// Blob store shared by all coordinators: a directory, for example on NFS, or
    /// s3://BUCKET/PREFIX with the AWS_* variables. Needed only once: it is remembered, and local
    /// blobs are copied there first [default: the previous setting; for a first coordinator, a
    /// local directory]
    #[arg(long, value_name = "DIR")]
    blobs: Option<PathBuf>,
    /// Address to listen on for other coordinators, once the cluster can have any; port 0 picks a
    /// free port
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:7444")]
    peer_listen: SocketAddr,
    /// Mark a node unreachable after this long without a heartbeat, from 5s to 10m [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout, env = "RUNYARD_NODE_UNREACHABLE_AFTER", hide_env_values = true)]
    node_unreachable_after: Option<DurationMs>,
    /// Mark an unreachable node lost after this much more time, from 5s to 24h [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout, env = "RUNYARD_NODE_LOST_AFTER", hide_env_values = true)]
    node_lost_after: Option<DurationMs>,
}

fn parse_timeout(text: &str) -> std::result::Result<DurationMs, String> {
    DurationMs::parse(text).map_err(|error| error.to_string())
}

/// Runs `runyard server`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let (global, _) = env.flags_and_config();
    start_daemon_logging(global.verbose, global.color, /* log buffer */ None);
    match args.verb {
        Some(ServerCommand::Init { dir, external_ca }) => {
            init(&dir.resolve()?, external_ca.into_external_ca().as_ref(), env)
        }
        Some(ServerCommand::Join { dir, join }) => join_cluster(&dir.resolve()?, &join, env).await,
        None => serve(args.serve, env).await,
    }
}

impl ServerDirArgs {
    pub(super) fn resolve(self) -> Result<PathBuf> {
        match self.dir {
            Some(dir) => Ok(dir),
            None => default_state_dir("server"),
        }
    }
}

/// Returns the default state directory, `$XDG_STATE_HOME/runyard/COMPONENT`.
pub(super) fn default_state_dir(component: &str) -> Result<PathBuf> {
    let absolute =
        |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    absolute("XDG_STATE_HOME")
        .or_else(|| absolute("HOME").map(|home| home.join(".local/state")))
        .map(|state| state.join("runyard").join(component))
        .ok_or_else(|| {
            CliError::usage("neither XDG_STATE_HOME nor HOME is set")
                .help("specify a directory with --dir DIR")
        })
}

fn init(dir: &Path, external_ca: Option<&ExternalCa>, env: &CommandContext) -> Result<ExitOutcome> {
    let cluster = runyard_server::init_cluster_with_ca(dir, external_ca)
        .map_err(|error| server_error(error.into()))?;
    let dir = dir.display();

    if env.printer.is_structured_format() {
        let value = serde_json::json!({
            "group": cluster.cluster_id,
            "pin": cluster.ca_pin,
            "admin_token_file": cluster.admin_token_file,
            "sealing_key_file": cluster.sealing_key_file,
            "dir": dir.to_string(),
            "ca_pem": cluster.ca_pem,
        });
        env.printer.show_if_structured(&value)?;
        return Ok(ExitOutcome::OK);
    }

    env.printer.write_stdout(
        format!(
            "cluster      {}\ndirectory    {dir}\npin          {}\nadmin token  {} (mode 0600; keep it \
             safe)\nsealing key  {} (mode 0600; keep a copy elsewhere: it decrypts backups)\n",
            cluster.cluster_id,
            cluster.ca_pin,
            cluster.admin_token_file.display(),
            cluster.sealing_key_file.display()
        )
        .as_bytes(),
    )?;
    env.printer.suggest_command(&format!("runyard server --dir {dir}"));
    env.printer.suggest_command(&format!(
        "runyard login HOST:7443 --pin {} < {}",
        cluster.ca_pin,
        cluster.admin_token_file.display()
    ));
    Ok(ExitOutcome::OK)
}

async fn join_cluster(dir: &Path, join: &str, env: &CommandContext) -> Result<ExitOutcome> {
    let (token, addresses) = parse_join_argument(join, "peer")?;
    // `enter` redeems the token with the cluster and prepares the data directory.
    let joined = runyard_server::enter(dir, &token, &addresses).await.map_err(join_error)?;
    let dir = dir.display();
    let peer = format!("{:016x}", joined.peer);

    if env.printer.is_structured_format() {
        let value =
            serde_json::json!({ "group": joined.cluster_id, "peer": peer, "dir": dir.to_string() });
        env.printer.show_if_structured(&value)?;
        return Ok(ExitOutcome::OK);
    }

    let text = format!("cluster    {}\npeer       {peer}\ndirectory  {dir}\n", joined.cluster_id);
    env.printer.write_stdout(text.as_bytes())?;
    env.printer.suggest_command(&format!("runyard server --dir {dir} --host HOST"));
    Ok(ExitOutcome::OK)
}

async fn serve(args: ServeArgs, env: &CommandContext) -> Result<ExitOutcome> {
    keep_memory_private();
    let node_timeouts = NodeTimeouts::new(args.node_unreachable_after, args.node_lost_after)
        .map_err(|error| CliError::usage(error.to_string()).help(error.remedy()))?;
    let dir = args.dir.resolve()?;

    // An immediate exit is safe: the log is always consistent, and the agents are not child
    // processes.
    let stop = signals::stop_on_signals(/* allows_forced_exit */ true)?;
    // The coordinator runs this binary again to compute a gate's statistics.
    let program = super::full_binary()?;
    let reexec_binary = current_binary()?;
    let mut hosts = args.hosts;
    if hosts.is_empty() {
        hosts = advertised_host_names(args.listen);
    }

    start_jemalloc_background_thread();
    let config = ServerConfig {
        dir: dir.clone(),
        listen: args.listen,
        hosts,
        program,
        memory_bytes: args.memory.map(ByteSize::get),
        blobs: args.blobs,
        peer_listen: args.peer_listen,
        node_timeouts,
        commit: COMMIT,
    };

    let notifier = ServiceNotifier::from_environment();
    // After a re-exec, the service manager already expects watchdog pings.
    notifier.start_watchdog_pings();
    let server = runyard_server::start(config, stop).await.map_err(server_error)?;
    write_address_file(&dir, &server)?;
    notifier.notify_ready(&format!("serving on {}", server.address));
    env.printer.note(&format!("serving on {}; web UI at {}", server.address, server.web_ui_url()));

    let shutdown = server.wait().await.map_err(server_error);
    // Remove the address file so that it does not point to a stopped server.
    let _ = fs_err::remove_file(address_file(&dir));
    match shutdown? {
        ShutdownReason::RestartRequired => Err(exec_binary(&reexec_binary)),
        ShutdownReason::Stopped => Ok(ExitOutcome::OK),
    }
}

/// Returns the file in which a running coordinator publishes its address. Supervisors and tests
/// wait for it.
pub(super) fn address_file(dir: &Path) -> PathBuf {
    dir.join("address.json")
}

fn write_address_file(dir: &Path, server: &RunningServer) -> Result<()> {
    let path = address_file(dir);
    let text = serde_json::json!({
        "pid": std::process::id(),
        "address": server.address.to_string(),
        "page": server.web_ui_url(),
        "peer_address": server.peer_address.map(|address| address.to_string()),
    });

    match runyard_support::replace_file(&path, 0o666, format!("{text}\n").as_bytes()) {
        // Keep serving: requests that end work and free disk space must still reach the
        // coordinator.
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
            tracing::warn!(%error, "failed to write address file: disk is full");
            Ok(())
        }
        written => written
            .context(CliErrorKind::Failed, || "failed to write the server's address file".into()),
    }
}

/// Returns the names under which others may reach this host: the listen address if it is specific,
/// otherwise the outbound address, the host name and loopback.
fn advertised_host_names(listen: SocketAddr) -> Vec<String> {
    if !listen.ip().is_unspecified() {
        return vec![listen.ip().to_string()];
    }

    let mut hosts = Vec::new();
    // Connecting a UDP socket sends nothing; it only makes the kernel choose a source address.
    let outbound = std::net::UdpSocket::bind("0.0.0.0:0").and_then(|socket| {
        socket.connect("192.0.2.1:9")?;
        socket.local_addr()
    });
    hosts.extend(outbound.ok().map(|address| address.ip().to_string()));
    let name = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    hosts.extend(name.filter(|name| !name.is_empty()));
    hosts.push("127.0.0.1".into());
    hosts
}

/// Converts a failure to join a cluster into a user-facing error with a hint.
fn join_error(error: JoinClusterError) -> CliError {
    let (kind, help) = match error {
        JoinClusterError::Init(error) => return server_error(error.into()),
        JoinClusterError::Dial(error) => return error.into(),
        JoinClusterError::Refused(_) => (
            CliErrorKind::Auth,
            "join tokens are single-use and short-lived; create a new one with `runyard cluster add`",
        ),
        JoinClusterError::Standalone => {
            (CliErrorKind::Conflict, "nothing was changed, and the token is still valid")
        }
        JoinClusterError::NoKey => {
            (CliErrorKind::Conflict, "upgrade the cluster, then join with a new token")
        }
    };
    CliError::new(kind, error.to_string()).help(help)
}

/// The hint for a coordinator that lost its data. It cannot rejoin with an empty log, because it
/// would have forgotten entries that it acknowledged.
const LOST_DATA_HELP: &str = "a coordinator that lost its data cannot rejoin its cluster: run `runyard cluster replace ID` against \
     the other coordinators to get the `runyard server join` command for a replacement (`runyard cluster \
     status` lists the IDs); if it was the only coordinator, use `runyard backup restore`";

/// The other ways for a restored coordinator whose blob store another cluster is using.
pub(super) const OTHER_RESTORES_HELP: &str = "restore into an empty directory with --rehearse, for a read-only copy, or with --take-over, to \
     lock that cluster out";

/// Converts a coordinator error into a user-facing error with a hint.
fn server_error(error: ServerError) -> CliError {
    let (kind, help) = match &error {
        ServerError::Init(InitError::Missing { dir }) => (
            CliErrorKind::NotFound,
            format!(
                "create a new cluster with `runyard server init --dir {}`; {LOST_DATA_HELP}",
                dir.display()
            ),
        ),
        ServerError::Init(InitError::Exists { .. }) => (
            CliErrorKind::Conflict,
            "a cluster is initialized only once; the existing cluster was not modified".into(),
        ),
        ServerError::Init(InitError::Authority { .. }) => {
            (CliErrorKind::Usage, "nothing was created".into())
        }
        ServerError::Init(InitError::Io { .. } | InitError::Log { .. }) => (
            CliErrorKind::Failed,
            "the directory must be writable by this user; use --dir to choose another".into(),
        ),
        // The systemd unit does not restart after this exit code.
        ServerError::SharedBlobDir(
            SharedBlobDirError::InUse { .. } | SharedBlobDirError::WasInUse { .. },
        ) => (
            CliErrorKind::Usage,
            format!(
                "to replace that cluster, stop all its coordinators, run `runyard cluster recover \
                 --reclaim-blobs` with this --dir, and start again; or {OTHER_RESTORES_HELP}"
            ),
        ),
        ServerError::Listen(_) => (
            CliErrorKind::Conflict,
            "use --listen IP:PORT to choose another address; port 0 picks a free port".into(),
        ),
        error if error.has_lost_log() => (CliErrorKind::Failed, LOST_DATA_HELP.into()),
        error if error.has_unreadable_state() => {
            (CliErrorKind::Failed, "No data was lost or changed".into())
        }
        ServerError::Consensus { .. } => (
            CliErrorKind::Conflict,
            "only one server can use a directory at a time; use --dir to choose another".into(),
        ),
        _ => (CliErrorKind::Failed, String::new()),
    };

    let message = error.to_string();
    let cli_error = CliError::new(kind, message).because(error);
    if help.is_empty() { cli_error } else { cli_error.help(help) }
}
