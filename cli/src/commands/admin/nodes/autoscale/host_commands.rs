//! Gets hosts with the user's own start and stop commands, which run in the background.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use runyard_output::Printer;
use runyard_transport::retry::Backoff;

use super::phase::{HostStatus, Phase};
use super::record::{Job, PoolFolder};

const STOP_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// A stop command that takes longer is killed and repeated.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct HostCommands {
    start: String,
    stop: String,
    agent_flags: String,
    /// The start command of each host. It may run for as long as the agent does.
    starts: BTreeMap<String, Child>,
    stops: BTreeMap<String, StopAttempts>,
}

struct StopAttempts {
    running: Option<Child>,
    /// When the running command times out, or else when the next one starts.
    due_at: Instant,
    failures: u32,
}

impl HostCommands {
    pub(super) fn new(start: String, stop: String, agent_flags: &[String]) -> Self {
        let agent_flags = agent_flags.join(" ");
        Self { start, stop, agent_flags, starts: BTreeMap::new(), stops: BTreeMap::new() }
    }

    pub(super) fn start(&mut self, folder: &PoolFolder, job: &Job, joins: &[String]) -> Result<()> {
        for (host, join) in job.hosts.iter().zip(joins) {
            let flags = format!("--supervise --node={} {}", host.name, self.agent_flags);
            let mut command = shell(&self.start, &host.name);
            command.env("RUNYARD_JOIN", join).env("RUNYARD_AGENT_FLAGS", flags);
            let child = spawn(command, &folder.output_file(job))
                .context(CliErrorKind::Failed, || "failed to run the start command".into())?;
            self.starts.insert(host.name.clone(), child);
        }
        Ok(())
    }

    pub(super) fn poll(
        &mut self,
        printer: &Printer,
        folder: &PoolFolder,
        jobs: &[Job],
    ) -> BTreeMap<String, HostStatus> {
        let mut statuses = BTreeMap::new();
        for job in jobs {
            for host in job.hosts.iter().filter(|host| host.phase != Phase::Stopped) {
                let status = if host.phase == Phase::Stopping {
                    self.poll_stop(&host.name, &folder.output_file(job)).unwrap_or_else(|error| {
                        let (name, output) = (&host.name, folder.output_tail(job));
                        printer.warn(&format!("failed to stop {name}; retrying: {error}{output}"));
                        HostStatus::Running
                    })
                } else {
                    match self.starts.get_mut(&host.name).map(Child::try_wait) {
                        Some(Ok(Some(exit))) if !exit.success() => HostStatus::StartFailed,
                        _ => HostStatus::Running,
                    }
                };
                statuses.insert(host.name.clone(), status);
            }
        }
        statuses
    }

    /// Runs the stop command if it is due. Fails once for each run of it that has failed.
    fn poll_stop(&mut self, host: &str, output: &Path) -> io::Result<HostStatus> {
        // A start command that is still running could create the host after it was stopped.
        if let Some(mut start) = self.starts.remove(host) {
            kill(&mut start);
        }

        let now = Instant::now();
        let first = StopAttempts { running: None, due_at: now, failures: 0 };
        let attempts = self.stops.entry(host.to_owned()).or_insert(first);
        let is_due = attempts.due_at <= now;
        let result = match &mut attempts.running {
            None if is_due => spawn(shell(&self.stop, host), output).map(|child| {
                (attempts.running, attempts.due_at) = (Some(child), now + STOP_TIMEOUT);
                None
            }),
            None => Ok(None),
            Some(child) => {
                if is_due {
                    kill(child);
                }
                child.try_wait()
            }
        };

        let error = match result {
            Ok(None) => return Ok(HostStatus::Running),
            Ok(Some(exit)) if exit.success() => {
                self.stops.remove(host);
                return Ok(HostStatus::Ended);
            }
            Ok(Some(exit)) => io::Error::other(exit.to_string()),
            Err(error) => error,
        };
        attempts.running = None;
        attempts.due_at = now + STOP_BACKOFF.delay_without_jitter(attempts.failures);
        attempts.failures = attempts.failures.saturating_add(1);
        Err(error)
    }
}

fn shell(script: &str, host: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(script).env("RUNYARD_HOST", host);
    command.env_remove("RUNYARD_TOKEN").env_remove("RUNYARD_JOIN");
    command
}

/// Starts a command in its own process group, so that Ctrl-C does not interrupt it.
fn spawn(mut command: Command, output: &Path) -> io::Result<Child> {
    output.parent().map(std::fs::create_dir_all).transpose()?;
    let file = File::options().create(true).append(true).open(output)?;
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).process_group(0).spawn()
}

/// Kills a command that is still running, with its children.
fn kill(child: &mut Child) {
    if matches!(child.try_wait(), Ok(None)) {
        // The child has not been reaped, so its ID cannot have been reused.
        let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
        let _ = child.wait();
    }
}
