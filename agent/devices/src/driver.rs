//! The agent's client for the driver helper process: spawns it, sends requests, kills it on
//! timeout, and restarts it with backoff.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use crate::helper::{HELPER_ARGUMENT, HelperMessage};
use crate::kernel_log::{KernelLog, LoggedXid};
use crate::monitor_event::MonitorEvent;

/// A driver that takes longer than this to respond is considered hung.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first response takes longer because the devices have to wake up.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial delay before restarting the helper. It doubles each time, up to `RESTART_DELAY_MAX`.
const RESTART_DELAY: Duration = Duration::from_secs(1);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum number of killed helpers stuck in the driver. At this limit no new helper starts, so
/// they cannot pile up.
const STUCK_MAX: usize = 3;

/// Talks to the GPU driver through a helper process.
#[derive(Debug)]
pub(crate) struct DriverClient {
    helper_exe: PathBuf,
    /// The driver library that the helper loads instead of the system's.
    library: Option<PathBuf>,
    inbox: Sender<MonitorEvent>,
    helper: Option<HelperProcess>,
    /// Number of helpers started so far, which also identifies the current one.
    helpers_started: u32,
    /// Number of consecutive helper exits without a response in between.
    consecutive_failures: u32,
    restart_at: Instant,
    killed_helpers: Vec<Child>,
    /// The kernel log, where the driver reports errors even while no helper is listening.
    log: Option<KernelLog>,
}

#[derive(Debug)]
struct HelperProcess {
    child: Child,
    stdin: ChildStdin,
    has_responded: bool,
}

impl DriverClient {
    /// Creates a client without starting a helper. Helper messages are sent to `inbox`.
    pub(crate) fn new(
        helper_exe: PathBuf,
        library: Option<PathBuf>,
        inbox: Sender<MonitorEvent>,
        log: Option<KernelLog>,
    ) -> Self {
        Self {
            helper_exe,
            library,
            inbox,
            helper: None,
            helpers_started: 0,
            consecutive_failures: 0,
            restart_at: Instant::now(),
            killed_helpers: Vec::new(),
            log,
        }
    }

    /// Returns the errors that the kernel has logged since the last call.
    pub(crate) fn read_kernel_errors(&mut self) -> Vec<LoggedXid> {
        self.log.as_mut().map(KernelLog::read_new_errors).unwrap_or_default()
    }

    /// Requests a poll of all devices and returns the deadline for the response. Returns `None` if
    /// no helper is available.
    pub(crate) fn request_poll(&mut self) -> Option<Instant> {
        self.killed_helpers.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        if self.helper.is_none() {
            self.start_helper();
        }

        let helper = self.helper.as_mut()?;
        if helper.stdin.write_all(b"\n").is_err() {
            self.kill_helper();
            return None;
        }

        let timeout = if helper.has_responded { RESPONSE_TIMEOUT } else { FIRST_RESPONSE_TIMEOUT };
        Some(Instant::now() + timeout)
    }

    /// Returns the earliest time at which the next helper may start.
    pub(crate) fn restart_at(&self) -> Instant {
        self.restart_at
    }

    /// Returns whether `helper_id` identifies the current helper rather than an earlier one.
    pub(crate) fn is_current_helper(&self, helper_id: u32) -> bool {
        self.helper.is_some() && helper_id == self.helpers_started
    }

    /// Records that the helper responded, which resets the backoff.
    pub(crate) fn record_response(&mut self) {
        self.consecutive_failures = 0;
        if let Some(helper) = &mut self.helper {
            helper.has_responded = true;
        }
    }

    /// Kills the helper and schedules a restart with exponential backoff.
    pub(crate) fn kill_helper(&mut self) {
        let delay = RESTART_DELAY * (1 << self.consecutive_failures.min(6));
        self.consecutive_failures += 1;
        self.restart_at = Instant::now() + delay.min(RESTART_DELAY_MAX);

        if let Some(HelperProcess { mut child, .. }) = self.helper.take() {
            // The helper may already have exited.
            let _ = child.kill();
            self.killed_helpers.push(child);
        }
    }

    fn start_helper(&mut self) {
        if Instant::now() < self.restart_at || self.killed_helpers.len() >= STUCK_MAX {
            return;
        }
        if self.library.is_none() && !may_have_driver() {
            // There is no helper to kill, so this only schedules the next try.
            return self.kill_helper();
        }

        let mut command = Command::new(&self.helper_exe);
        command
            .arg(HELPER_ARGUMENT)
            .args(&self.library)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        // Shield the helper from the terminal's Ctrl-C: the agent still reports on devices while it
        // closes its session.
        command.process_group(0);
        let (mut child, stdin, stdout) = match command.spawn() {
            Ok(mut child) => match (child.stdin.take(), child.stdout.take()) {
                (Some(stdin), Some(stdout)) => (child, stdin, stdout),
                _ => return,
            },
            Err(error) => {
                tracing::warn!(%error, "failed to start GPU driver helper");
                return self.kill_helper();
            }
        };

        self.helpers_started += 1;
        let (helper_id, inbox) = (self.helpers_started, self.inbox.clone());
        let reader = std::thread::Builder::new().name("devices-heard".into());
        let spawned = reader.spawn(move || {
            forward_messages(helper_id, File::from(std::os::fd::OwnedFd::from(stdout)), &inbox)
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "failed to start reader thread for GPU driver helper");
            let _ = child.kill();
        }
        self.helper = Some(HelperProcess { child, stdin, has_responded: false });
    }
}

impl Drop for DriverClient {
    fn drop(&mut self) {
        if let Some(helper) = &mut self.helper {
            let _ = helper.child.kill();
            // A killed helper normally exits at once. If it is stuck in the driver, another process
            // reaps it later.
            let _ = helper.child.try_wait();
        }
    }
}

/// Returns whether the host shows any sign of an NVIDIA device or driver. Otherwise starting a
/// helper is pointless.
fn may_have_driver() -> bool {
    let is_nvidia = |entry: std::io::Result<std::fs::DirEntry>| {
        let vendor = entry.and_then(|entry| std::fs::read_to_string(entry.path().join("vendor")));
        vendor.is_ok_and(|vendor| vendor.trim() == "0x10de")
    };
    // `/dev/dxg` is the GPU device under WSL.
    ["/dev/nvidiactl", "/dev/dxg"].iter().any(|path| Path::new(path).exists())
        || std::fs::read_dir("/sys/bus/pci/devices").is_ok_and(|mut entries| entries.any(is_nvidia))
}

/// Forwards a helper's messages to `inbox` until the helper exits.
fn forward_messages(helper_id: u32, stdout: File, inbox: &Sender<MonitorEvent>) {
    for line in BufReader::new(stdout).lines() {
        let Ok(line) = line else { break };
        match serde_json::from_str::<HelperMessage>(&line) {
            Ok(message) => {
                if inbox.send(MonitorEvent::HelperMessage(helper_id, message)).is_err() {
                    return;
                }
            }
            Err(error) => tracing::debug!(%error, "malformed message from GPU driver helper"),
        }
    }
    // The receiver is gone once the devices are closed.
    let _ = inbox.send(MonitorEvent::HelperExited(helper_id));
}
