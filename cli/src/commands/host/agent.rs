//! `runyard agent`, which offers this host's resources to a cluster, and its `upgrade` subcommand.

mod gateway_flags;
mod gateway_socket;
mod reexec;
mod remote_upgrade;
mod status_file;
mod supervise;
mod systemd_unit;
mod upgrade;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use runyard_client::{CommandContext, split_addresses};
use runyard_daemon::{
    Account, AgentConfig, AgentError, AgentLogBuffer, AgentPhase, StageUsers, diagnostics,
};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_transport::task;
use runyard_transport::token::JoinToken;
use runyard_types::{ByteSize, CpuMilli, NodeName, Price, ProjectName, Taint};
use tokio::sync::watch;

use self::reexec::ReexecRequest;
pub(super) use self::reexec::{current_binary, exec_binary};
use self::status_file::AgentProcessInfo;
use super::allocator::start_jemalloc_background_thread;
use super::gpu_flags::{GPU_FLAGS, GpuArgs};
use super::hardening::keep_memory_private;
use super::logging::start_daemon_logging;
use super::sd_notify::ServiceNotifier;
use super::server::default_state_dir;
use super::signals;
use crate::commands::value_parsers::{parse_duration, parse_size};

/// The directory of the system-wide agent that the packages and the install script set up.
const SYSTEM_AGENT_DIR: &str = "/var/lib/runyard/agent";
/// Minimum interval between GPU checks. A check takes a second or two.
const GPU_CHECK_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Flags of `agent`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Option<AgentCommand>,
    #[command(flatten)]
    run_args: AgentRunArgs,
}

#[derive(Debug, clap::Subcommand)]
enum AgentCommand {
    /// Upgrade this host's agent; workers keep running, and the old version is restored if the new
    /// one fails to start
    Upgrade(upgrade::Args),
}

#[derive(Debug, clap::Args)]
struct AgentDirArgs {
    /// The agent's state directory. If the install script made one for this host, that is used
    /// [default: $XDG_STATE_HOME/runyard/agent]
    #[arg(long, value_name = "DIR", env = "RUNYARD_AGENT_DIR", hide_env_values = true)]
    dir: Option<PathBuf>,
}

impl AgentDirArgs {
    fn resolve(self) -> Result<PathBuf> {
        match self.dir {
            Some(dir) => Ok(dir),
            None => default_agent_dir(),
        }
    }
}

/// Returns the directory of this user's agent. The install script makes one for each host, because
/// hosts may share a home directory.
fn default_agent_dir() -> Result<PathBuf> {
    let host = nix::unistd::gethostname().unwrap_or_default();
    let installed = default_state_dir("hosts")?.join(host).join("agent");
    if installed.is_dir() { Ok(installed) } else { default_state_dir("agent") }
}

#[derive(Debug, clap::Args)]
struct AgentRunArgs {
    #[command(flatten)]
    dir: AgentDirArgs,
    /// Join a cluster; needed only on the first start (see `runyard token create agent`)
    #[arg(long, value_name = "TOKEN@HOST:PORT", env = "RUNYARD_JOIN", hide_env_values = true)]
    join: Option<String>,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Offer N simulated GPUs instead of the host's real ones
    #[arg(long, value_name = "N", conflicts_with = GPU_FLAGS)]
    simulate_gpus: Option<u32>,
    #[command(flatten)]
    gpus: Box<GpuArgs>,
    /// CPUs to offer [default: all]
    #[arg(long, value_name = "N", value_parser = parse_cpus)]
    cpus: Option<CpuMilli>,
    /// Memory to offer, e.g. 64GB [default: all]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    memory: Option<ByteSize>,
    /// A node label, which stages can select with `resources: labels:`; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    /// Run only stages that list this taint under `tolerations:`; may be repeated
    #[arg(long = "taint", value_name = "KEY[=VALUE]")]
    taints: Vec<Taint>,
    /// A network shared with other nodes; may be repeated. A gang is placed within one network, and
    /// stages select it with `network:`. If the name matches an interface of this host, such as
    /// ib0, that interface is used [default: a network shared by all nodes that name none]
    #[arg(long = "network", value_name = "NAME")]
    networks: Vec<String>,
    /// The address at which other nodes reach this one [default: detected from the route to the
    /// coordinators]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// When this host goes away, in Unix seconds, such as the end of a Slurm job; only stages with
    /// `checkpoint:`, or whose `timeout:` expires earlier, are placed here
    #[arg(long, value_name = "TIME")]
    until: Option<u64>,
    /// Leave the cluster and exit after this long without work or uploads
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    leave_after: Option<Duration>,
    #[command(flatten)]
    gateway: Box<gateway_flags::GatewayArgs>,
    /// Serve Prometheus `/metrics` on this address, without authentication
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// How often to run a short health check on idle GPUs: a duration, or `never`
    #[arg(long, value_name = "EVERY", value_parser = parse_gpu_checks, default_value = "1h")]
    gpu_checks: OptionalDuration,
    /// A directory under which `mount:` inputs are allowed; may be repeated
    #[arg(long = "mount", value_name = "DIR")]
    mounts: Vec<PathBuf>,
    /// Size limit of the code and input cache; Python environments and framework caches share a
    /// separate limit of the same size. By default, the first is half of the disk space that other
    /// files leave, and the second is 20GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    cache: Option<ByteSize>,
    /// Evict cached code, inputs, Python environments and stage images that have been unused for
    /// this long: a duration, or `never`
    #[arg(long, value_name = "AGE", value_parser = parse_duration_or_never, default_value = "90d")]
    cache_age: OptionalDuration,
    /// Directory for Python environments; agents on one host may share it [default: in the agent's
    /// directory]
    #[arg(long, value_name = "DIR", env = "RUNYARD_ENVIRONMENTS", hide_env_values = true)]
    environments: Option<PathBuf>,
    /// Name of a sibling cgroup (v2) for the workers, so that a service manager can restart the
    /// agent while they run [default: inside the agent's cgroup]
    #[arg(long, value_name = "NAME", env = "RUNYARD_WORKERS_CGROUP", hide_env_values = true)]
    workers_cgroup: Option<String>,
    /// Run stages as this user (requires root), or with PROJECT= only that project's stages; may be
    /// repeated [default: the agent's user]
    #[arg(
        long = "stage-user",
        value_name = "[PROJECT=]NAME",
        value_delimiter = ',',
        env = "RUNYARD_STAGE_USER",
        hide_env_values = true
    )]
    stage_users: Vec<String>,
    /// The cluster's user whose workstation this is
    #[arg(long, hide = true, value_name = "USER")]
    owner: Option<String>,
    /// Refuse upgrades from the cluster (`runyard nodes upgrade`), leaving them to this host's
    /// administrator
    #[arg(long)]
    no_upgrades: bool,
    /// Restart the agent whenever it exits, and stop its workers when this process ends; for the
    /// main process of a pod or Slurm job
    #[arg(long)]
    supervise: bool,
    /// With --supervise: seconds that workers get to shut down gracefully
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    grace: u64,
    /// Exit successfully, which tells the previous agent that this binary takes over its socket
    #[arg(long, hide = true)]
    check_socket_handover: bool,
}

fn parse_cpus(text: &str) -> Result<CpuMilli, String> {
    CpuMilli::parse(text).map_err(|error| error.to_string())
}

/// A duration, or `None` for `never`.
#[derive(Debug, Clone, Copy)]
struct OptionalDuration(Option<Duration>);

fn parse_duration_or_never(text: &str) -> Result<OptionalDuration, String> {
    match text {
        "never" => Ok(OptionalDuration(None)),
        text => parse_duration(text).map(|duration| OptionalDuration(Some(duration))),
    }
}

fn parse_gpu_checks(text: &str) -> Result<OptionalDuration, String> {
    match parse_duration_or_never(text)? {
        OptionalDuration(Some(interval)) if interval < GPU_CHECK_INTERVAL_MIN => {
            Err(format!("must be at least {GPU_CHECK_INTERVAL_MIN:?}, or `never`"))
        }
        interval => Ok(interval),
    }
}

/// Runs `runyard agent`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let run_args = match args.verb {
        Some(AgentCommand::Upgrade(args)) => return upgrade::run(args, env).await,
        None => args.run_args,
    };
    if run_args.check_socket_handover {
        return Ok(ExitOutcome::OK);
    }
    let (global, _) = env.flags_and_config();
    if run_args.supervise {
        start_daemon_logging(global.verbose, global.color, /* log buffer */ None);
        keep_memory_private();
        let (dir, grace) = (run_args.dir.resolve()?, Duration::from_secs(run_args.grace));
        return supervise::run(dir, grace, run_args.leave_after.is_some()).await;
    }

    reexec::reap_inherited_children();
    let log = AgentLogBuffer::default();
    start_daemon_logging(global.verbose, global.color, Some(log.clone()));
    keep_memory_private();

    // Workers are not the agent's children, so they keep running however it exits.
    let drain = supervise::drain_on_signal()?;
    // `scancel` sends SIGTERM to every process of a job. An agent that may leave has no successor that
    // would upload its workers' logs and results.
    let on_terminate = run_args.leave_after.is_some().then(|| drain.clone());
    let stop = signals::stop_or_drain_on_signals(/* allows_forced_exit */ true, on_terminate)?;
    let accepts_upgrades = !run_args.no_upgrades;
    let mut config = AgentConfig { log, drain_and_exit: drain.clone(), ..build_config(run_args)? };
    if let Some(listener) = gateway_socket::take_inherited(config.gateway) {
        config.gateway_listener.put(listener);
    }
    let reexec_request = ReexecRequest::on_signal(&config)?;
    config.upgrades =
        accepts_upgrades.then(|| remote_upgrade::spawn_upgrader(config.state_dir.clone()));

    let notifier = ServiceNotifier::from_environment();
    notifier.start_watchdog_pings();
    let process_info = AgentProcessInfo::current(reexec_request.program());
    drop(task::spawn(
        "phase",
        report_phases(notifier, process_info, config.phase.subscribe(), config.state_dir.clone()),
    ));

    start_jemalloc_background_thread();
    let left_file = config.state_dir.join(supervise::LEFT_FILE);
    runyard_daemon::run(config, stop.clone()).await.map_err(agent_error)?;
    if drain.is_cancelled() {
        let _ = fs_err::write(left_file, "");
    }
    reexec_request.exec_if_requested(&stop).await?;
    Ok(ExitOutcome::OK)
}

/// Reports each change of the agent's phase to the service manager and the status file.
async fn report_phases(
    notifier: ServiceNotifier,
    mut process_info: Option<AgentProcessInfo>,
    mut phases: watch::Receiver<AgentPhase>,
    dir: PathBuf,
) {
    while phases.changed().await.is_ok() {
        let phase = *phases.borrow_and_update();
        notifier.notify_ready(match phase {
            AgentPhase::Starting => continue,
            AgentPhase::Disconnected => "no coordinator is reachable; workers keep running",
            AgentPhase::Connected => "connected",
        });
        if let Some(process_info) = &mut process_info {
            process_info.write(&dir, phase);
        }
    }
}

/// Returns the directory of this host's agent, unless there is none or `--dir` put it elsewhere. Of
/// several, prefers a running agent, then this user's own.
pub(super) fn find_local_agent_dir() -> Option<PathBuf> {
    let env_dir = std::env::var_os("RUNYARD_AGENT_DIR").filter(|dir| !dir.is_empty());
    let default_dirs = || [Some(SYSTEM_AGENT_DIR.into()), default_agent_dir().ok()];
    let candidates = env_dir.map_or_else(default_dirs, |dir| [Some(dir.into()), None]);
    let is_running = |dir: &PathBuf| {
        AgentProcessInfo::read(dir).ok().flatten().is_some_and(|agent| agent.process.is_alive())
    };
    candidates
        .into_iter()
        .flatten()
        .filter(|dir| diagnostics::is_agent_dir(dir))
        .max_by_key(is_running)
}

fn build_config(args: AgentRunArgs) -> Result<AgentConfig> {
    let dir = args.dir.resolve()?;
    let name = match args.node {
        Some(name) => name,
        None => host_name()?,
    };
    let node = NodeName::new(&name).map_err(|error| {
        CliError::usage(format!("--node: {error}")).help("specify a name with --node NAME")
    })?;
    let (join, addresses) = match &args.join {
        Some(text) => {
            let (token, addresses) = parse_join_argument(text, "agent")?;
            (Some(token), addresses)
        }
        None => (None, Vec::new()),
    };

    for mount in &args.mounts {
        if !mount.is_absolute() {
            return Err(CliError::usage(format!(
                "--mount {}: the path must be absolute",
                mount.display()
            ))
            .help("specify the full path of a directory on this host"));
        }
    }

    let mut config = AgentConfig::new(dir, addresses, node);
    config.join_token = join;
    config.simulated_devices = args.simulate_gpus;
    config.gpu_policy = args.gpus.policy();
    config.cpu = args.cpus;
    config.memory = args.memory;
    config.labels = parse_labels(&args.labels)?;
    config.taints = args.taints;
    config.networks = args.networks;
    config.address = args.advertise;
    config.available_until_ms = args.until.map_or(0, |seconds| seconds.saturating_mul(1_000));
    if let Some(period) = args.leave_after {
        config.leave_after.get_or_init(|| period);
    }
    args.gateway.apply(&mut config)?;
    config.metrics = args.metrics;
    config.gpu_check_interval = args.gpu_checks.0;
    config.mounts = args.mounts;
    config.cache_bytes = args.cache.map(|size| size.0);
    config.cache_age = args.cache_age.0;
    config.environments = args.environments;
    config.workers_cgroup = args.workers_cgroup.map(check_cgroup_name).transpose()?;
    config.version = runyard_support::VERSION.to_owned();
    config.stage_users = parse_stage_users(&args.stage_users)?;
    config.owner.clone_from(&args.owner);
    Ok(config)
}

/// Parses `TOKEN@HOST:PORT[,HOST:PORT]`. `token_kind` is `agent` or `peer`. Errors do not contain
/// the token.
pub(super) fn parse_join_argument(
    text: &str,
    token_kind: &str,
) -> Result<(JoinToken, Vec<String>)> {
    let help = format!("use TOKEN@HOST:PORT with a token from `runyard token create {token_kind}`");
    let (token, addresses) = text
        .trim()
        .split_once('@')
        .ok_or_else(|| CliError::usage("the join string has no address").help(&help))?;
    let token: JoinToken = token
        .parse()
        .context(CliErrorKind::Usage, || "the join string has no valid join token".into())
        .map_err(|error| error.help(&help))?;
    Ok((token, split_addresses(addresses)?))
}

/// Parses the `--stage-user` values, `NAME` and `PROJECT=NAME`. Empty values are ignored.
fn parse_stage_users(values: &[String]) -> Result<StageUsers> {
    let mut users = BTreeMap::new();
    for text in values.iter().filter(|text| !text.is_empty()) {
        let usage_error = |reason: &str| CliError::usage(format!("--stage-user {text}: {reason}"));
        let (project, name) = match text.split_once('=') {
            Some((project, name)) => {
                let project = ProjectName::new(project);
                (Some(project.map_err(|error| usage_error(&error.to_string()))?), name)
            }
            None => (None, text.as_str()),
        };
        if users.insert(project, find_stage_user(name)?).is_some() {
            return Err(usage_error("a user is already set for these stages")
                .help("specify only one of the two"));
        }
    }

    let default_user = users.remove(&None::<ProjectName>);
    let projects: BTreeMap<_, _> =
        users.into_iter().filter_map(|(project, user)| Some((project?, user))).collect();
    match (default_user, projects.is_empty()) {
        // Stages must run as root only by explicit choice, never as the fallback.
        (None, false) => {
            Err(CliError::usage("--stage-user sets no default user for other projects")
                .help("add one without a project: `--stage-user NAME`"))
        }
        (default_user, _) => Ok(StageUsers { default_user: default_user.flatten(), projects }),
    }
}

/// Looks up a stage user. Returns `None` if it is this process's own user.
fn find_stage_user(name: &str) -> Result<Option<Account>> {
    let usage_error = |reason: &str| CliError::usage(format!("--stage-user {name}: {reason}"));
    let account = Account::find(name)
        .context(CliErrorKind::Failed, || "failed to look up users on this host".into())?
        .ok_or_else(|| {
            usage_error("no such user on this host")
                .help(format!(
                    "create it with `useradd --system --shell /bin/bash {name} && usermod --expiredate 1 \
                     {name}`, which allows ssh into its stages but prevents logins to this host"
                ))
        })?;

    let effective_uid = nix::unistd::Uid::effective();
    match (account.user.uid == effective_uid.as_raw(), effective_uid.is_root()) {
        (true, _) => Ok(None),
        (false, true) => Ok(Some(account)),
        (false, false) => Err(usage_error("only root can run stages as another user").help(
            "omit the flag, or leave RUNYARD_STAGE_USER empty, to run stages as the agent's own user",
        )),
    }
}

fn check_cgroup_name(name: String) -> Result<String> {
    if name.is_empty() || name.contains('/') || name.starts_with('.') {
        Err(CliError::usage(format!("--workers-cgroup {name}: invalid name for a sibling cgroup"))
            .help("use a name without a path, such as `runyard-workers.service`"))
    } else {
        Ok(name)
    }
}

fn parse_labels(values: &[String]) -> Result<BTreeMap<String, String>> {
    let pairs =
        values.iter().map(|text| match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => match Price::check_label(key, value) {
                Ok(()) => Ok((key.to_owned(), value.to_owned())),
                Err(error) => {
                    Err(CliError::usage(format!("invalid price in --label {text}")).because(error))
                }
            },
            _ => Err(CliError::usage(format!("--label {text} has no value"))
                .help("use --label KEY=VALUE")),
        });
    pairs.collect()
}

/// Returns the host name up to its first dot, in lower case.
fn host_name() -> Result<String> {
    let name = nix::unistd::gethostname()
        .context(CliErrorKind::Failed, || "failed to get the hostname".into())
        .map_err(|error| error.help("specify a name with --node NAME"))?;
    let name = name.to_string_lossy().to_lowercase();
    Ok(name.split('.').next().unwrap_or_default().to_owned())
}

fn agent_error(error: AgentError) -> CliError {
    let (kind, help) = match &error {
        AgentError::StateDirLocked(_) => {
            (CliErrorKind::Conflict, "use --dir DIR to choose another directory")
        }
        AgentError::Io { .. } => (
            CliErrorKind::Failed,
            "the directory must be writable by this user; use --dir to choose another",
        ),
        AgentError::NotJoined => (
            CliErrorKind::Auth,
            "an admin can create a join token with `runyard token create agent`",
        ),
        AgentError::JoinRefused(_) => (
            CliErrorKind::Auth,
            "join tokens are single-use and short-lived; create a new one with `runyard token create agent`",
        ),
        AgentError::NameTaken(_) => (
            CliErrorKind::Auth,
            "choose another name with --node NAME; if that node is this host and its directory was lost, \
             first remove it with `runyard nodes rm NODE`; the join token is still valid",
        ),
        AgentError::Gateway(_) => {
            (CliErrorKind::Conflict, "use --gateway IP:PORT to choose another address")
        }
        AgentError::GatewayTls(_) => {
            (CliErrorKind::Usage, "check --gateway-cert and --gateway-key")
        }
        AgentError::Metrics { .. } => {
            (CliErrorKind::Conflict, "use --metrics IP:PORT to choose another address")
        }
        AgentError::Dial(_) => (
            CliErrorKind::Unreachable,
            "check that the coordinator is running and the address is correct",
        ),
        _ => (CliErrorKind::Failed, "run `runyard doctor` to check this host"),
    };
    CliError::new(kind, error.to_string()).because(error).help(help)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_string_parses_token_and_addresses_without_leaking_secret() {
        let secret = "5a".repeat(20);
        let token = format!("ry1.{}.0123456789abcdef.{secret}", "00".repeat(32));
        for bad in [token.clone(), format!("{}@h:1", &token[1..]), format!("{token}@nowhere")] {
            let error = parse_join_argument(&bad, "agent").expect_err("is refused").render();
            assert!(!error.contains(&secret), "{error}");
        }
        if let Ok(parsed) = token.parse::<JoinToken>() {
            let (read, addresses) =
                parse_join_argument(&format!("{token}@a:7443,b:7443"), "agent").expect("reads");
            assert_eq!(read.hash(), parsed.hash());
            assert_eq!(addresses, ["a:7443", "b:7443"]);
        } else {
            panic!("the token of this test is none: {token}");
        }
    }

    #[test]
    fn name_taken_error_suggests_nodes_rm_not_new_token() {
        let rendered =
            agent_error(AgentError::NameTaken("there is a node `gpu-7` already".into())).render();
        assert!(
            rendered.contains("runyard nodes rm") && !rendered.contains("token create"),
            "{rendered}"
        );
    }

    #[test]
    fn stage_user_flags_need_one_user_per_project_and_a_default() {
        let current_uid = nix::unistd::Uid::effective().to_string();
        let read = |values: &str| {
            let values = values.replace("OWN", &current_uid);
            let values: Vec<String> = values.split(' ').map(str::to_owned).collect();
            parse_stage_users(&values).map_err(|error| error.render())
        };
        assert_eq!(read(""), Ok(StageUsers::default()));
        assert_eq!(read("OWN"), Ok(StageUsers::default()), "it is who this process is");
        let both = read("vision=OWN OWN").expect("reads");
        assert!(both.default_user.is_none() && both.projects.contains_key("vision"), "{both:?}");
        for (bad, word) in [
            ("vision=OWN", "no default user for other projects"),
            ("OWN OWN", "a user is already set"),
            ("OWN vision=OWN vision=OWN", "a user is already set"),
            ("OWN Vision=OWN", "not a valid project name"),
            ("OWN vision=no-such-user", "no such user"),
        ] {
            let usage_error = read(bad).expect_err(word);
            assert!(usage_error.contains(word), "{usage_error}");
        }
    }

    #[test]
    fn labels_have_a_key_and_a_value() {
        let read = parse_labels(&["a=b".into(), "c=".into()]).expect("reads");
        assert_eq!(
            read.into_iter().collect::<Vec<_>>(),
            [("a".into(), "b".into()), ("c".into(), String::new())]
        );
        for bad in ["=x", "x", "gpu-hour=cheap"] {
            assert!(parse_labels(&[bad.into()]).is_err(), "{bad}");
        }
    }
}
