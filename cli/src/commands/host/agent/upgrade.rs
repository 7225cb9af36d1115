//! `runyard agent upgrade`: replaces the binary of this host's agent, and rolls back if the new
//! version fails.

use std::fs::File;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_client::CommandContext;
use runyard_daemon::UpgradeRecord;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use serde_json::json;

use super::status_file::AgentProcessInfo;
use super::systemd_unit::SystemdUnit;
use super::{AgentDirArgs, reexec};
use crate::commands::build_info::probe_binary_version;
use crate::commands::host;

/// Flags of `agent upgrade`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    dir: AgentDirArgs,
    /// Path of the new `runyard` binary [default: this binary]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Seconds that the new version may take to start, and to reconnect if the old one was
    /// connected
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    within: u64,
    /// Upgrade only if the new binary reports this version
    #[arg(long, value_name = "VERSION")]
    expect: Option<String>,
    /// The number of the cluster's upgrade order, under which the outcome is recorded
    #[arg(long, value_name = "NUMBER", hide = true)]
    order: Option<u64>,
}

/// How often the agent's status file is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// An agent that waits this long for its gateway's requests hangs.
const PENDING_RESTART_MAX: Duration = Duration::from_secs(120);

pub(super) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let dir = args.dir.resolve()?;
    let order = args.order;
    let record_outcome = |done, failure| match order {
        Some(order) => UpgradeRecord { order, done, failed: failure }
            .save(&dir)
            .context(CliErrorKind::Failed, || {
                "failed to record the upgrade result for the cluster".into()
            }),
        None => Ok(()),
    };

    // Neither done nor failed means that the upgrade is in progress.
    record_outcome(/* done */ false, /* failure */ String::new())?;
    let upgraded = upgrade(&dir, args.file, args.expect, Duration::from_secs(args.within)).await;
    let failure = upgraded.as_ref().err().map(CliError::to_single_line).unwrap_or_default();
    record_outcome(upgraded.is_ok(), failure)?;

    let UpgradeSummary { from, to, program } = upgraded?;
    if env.printer.is_structured_format() {
        env.printer.show_if_structured(&json!({ "from": from, "to": to, "program": program }))?;
    } else {
        env.printer.write_stdout(format!("{from} → {to}  {}\n", program.display()).as_bytes())?;
    }
    Ok(ExitOutcome::OK)
}

struct UpgradeSummary {
    from: String,
    to: String,
    program: PathBuf,
}

async fn upgrade(
    dir: &Path,
    file: Option<PathBuf>,
    expected: Option<String>,
    timeout: Duration,
) -> Result<UpgradeSummary> {
    let old = AgentProcessInfo::read(dir)?.filter(|agent| agent.process.is_alive()).ok_or_else(|| {
        CliError::new(CliErrorKind::NotFound, format!("no agent is running in `{}`", dir.display()))
            .help("use --dir DIR to choose another directory; to upgrade a stopped agent, start it with the \
                 new binary")
    })?;
    let _upgrade_lock = lock_upgrades(dir)?;

    let file = match file {
        Some(file) => file,
        None => host::full_binary()?,
    };
    let binary = BinaryPaths::new(&old.program);
    let version = binary.stage(&file).await?;
    if let Some(expected) = expected.filter(|expected| *expected != version) {
        binary.remove_new_binary();
        let message = format!("`{}` is version {version}, not {expected}", file.display());
        return Err(CliError::failed(message)
            .help("upload the binary again, or specify its actual version"));
    }

    binary.install()?;
    // Look up the unit while the old process is alive. The rollback needs it, because systemd does
    // not always restart an agent that exited.
    let unit = SystemdUnit::of_process(old.process.pid);
    let restarted = match request_reexec(&old) {
        Ok(()) => wait_for_restart(dir, &old, &version, timeout).await,
        Err(reason) => Err(reason),
    };
    if let Err(reason) = restarted {
        return Err(roll_back(dir, &old, &binary, unit.as_ref(), &reason, timeout).await);
    }

    binary.remove_old_binary();
    Ok(UpgradeSummary { from: old.version, to: version, program: old.program })
}

/// Locks out concurrent upgrades of the same agent, which would each mistake the other's binary for
/// the old one.
fn lock_upgrades(dir: &Path) -> Result<Flock<File>> {
    let file = File::options().create(true).append(true).open(dir.join("upgrade.lock"));
    let file = file.context(CliErrorKind::Failed, || {
        format!("cannot upgrade the agent in `{}`", dir.display())
    })?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| {
        CliError::new(CliErrorKind::Conflict, "an upgrade of this agent is already in progress")
            .because(std::io::Error::from(errno))
            .help("wait a minute for it to finish or roll back")
    })
}

/// Sends SIGUSR2 to make an agent re-execute its binary.
fn request_reexec(agent: &AgentProcessInfo) -> Result<(), String> {
    let pid = agent.process.pid;
    if !agent.process.is_alive() {
        return Err(format!("process {pid} has exited"));
    }
    kill(Pid::from_raw(pid), Signal::SIGUSR2)
        .map_err(|errno| format!("failed to signal process {pid}: {}", errno.desc()))
}

/// Waits until the agent has restarted as `version`, and has reconnected if `old` was connected.
async fn wait_for_restart(
    dir: &Path,
    old: &AgentProcessInfo,
    version: &str,
    timeout: Duration,
) -> Result<(), String> {
    let requested_at = Instant::now();
    let mut deadline = requested_at + timeout;
    loop {
        // The timeout is for the new version, so it begins when the old one has stopped.
        if reexec::pending_file(dir).exists()
            && old.process.is_alive()
            && requested_at.elapsed() < PENDING_RESTART_MAX
        {
            deadline = Instant::now() + timeout;
        }

        let current = AgentProcessInfo::read(dir).ok().flatten();
        let new = current.filter(|current| current.started_ms != old.started_ms);
        match &new {
            Some(new) if new.version == version && (new.connected || !old.connected) => {
                return Ok(());
            }
            _ if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            Some(_) => {
                return Err(format!(
                    "it did not connect to a coordinator within {} s",
                    timeout.as_secs()
                ));
            }
            None => return Err(format!("it did not start within {} s", timeout.as_secs())),
        }
    }
}

/// Rolls back: restores the old binary and restarts the agent.
async fn roll_back(
    dir: &Path,
    old: &AgentProcessInfo,
    binary: &BinaryPaths,
    unit: Option<&SystemdUnit>,
    reason: &str,
    timeout: Duration,
) -> CliError {
    let failure = CliError::failed(format!("failed to upgrade the agent: {reason}"));
    if let Err(error) = binary.restore() {
        return failure.because(error).help(format!(
            "restore the old binary by moving `{}` to `{}`",
            binary.old.display(),
            binary.path.display()
        ));
    }

    let current = AgentProcessInfo::read(dir).ok().flatten().unwrap_or_else(|| old.clone());
    // If the new version has exited, the service manager may have given up on it.
    if request_reexec(&current).is_err()
        && let Some(unit) = unit
    {
        unit.start().await;
    }

    match wait_for_restart(dir, &current, &old.version, timeout).await {
        Ok(()) => failure.help("rolled back to the old version; see the agent's log for details"),
        Err(_) => failure.help(format!(
            "`{}` was rolled back to the old version, but the agent is down and must be started; its \
             workers keep running",
            binary.path.display()
        )),
    }
}

/// The path of an agent's binary, and the paths of its backup and its staged replacement.
#[derive(Debug)]
struct BinaryPaths {
    path: PathBuf,
    old: PathBuf,
    new: PathBuf,
}

impl BinaryPaths {
    fn new(path: &Path) -> Self {
        // Replace a symlink's target, not the symlink.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_path_buf());
        Self { old: path.with_extension("old"), new: path.with_extension("new"), path }
    }

    /// Stages a copy of `file` next to the binary, where execution is allowed, and returns its
    /// version.
    async fn stage(&self, file: &Path) -> Result<String> {
        let copy = || {
            fs_err::copy(file, &self.new)?;
            fs_err::set_permissions(&self.new, std::fs::Permissions::from_mode(0o755))?;
            fs_err::File::open(&self.new)?.sync_all()
        };
        let version = match copy() {
            Ok(()) => probe_binary_version(&self.new, file).await,
            Err(error) => Err(binary_install_error(error)),
        };
        version.inspect_err(|_| self.remove_new_binary())
    }

    /// Atomically replaces the binary with the staged copy, keeping a backup.
    fn install(&self) -> Result<()> {
        let install = || {
            let _ = fs_err::remove_file(&self.old);
            fs_err::hard_link(&self.path, &self.old)?;
            fs_err::rename(&self.new, &self.path)
        };
        install().map_err(|error| {
            self.remove_new_binary();
            binary_install_error(error)
        })
    }

    fn restore(&self) -> std::io::Result<()> {
        fs_err::rename(&self.old, &self.path)
    }

    fn remove_old_binary(&self) {
        let _ = fs_err::remove_file(&self.old);
    }

    fn remove_new_binary(&self) {
        let _ = fs_err::remove_file(&self.new);
    }
}

fn binary_install_error(error: std::io::Error) -> CliError {
    CliError::failed("failed to install the new binary; the running agent is unchanged")
        .because(error)
        .help("run this command as the binary's owner, usually root")
}
