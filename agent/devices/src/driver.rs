//! The helper as its agent sees it: started, asked, killed when it does not answer, and started anew.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use crate::helper::{HelperMessage, VERB};
use crate::kernel_log::{KernelLog, LoggedXid};
use crate::monitor::MonitorEvent;

/// A driver that takes longer for an answer hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first answer waits until the devices are awake.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Between the end of a helper and the start of the next: doubled each time, up to the second.
const RESTART_DELAY: Duration = Duration::from_secs(1);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(60);
/// Helpers that were killed and do not end, as the driver holds them: with more there would be no end of them.
const STUCK_MAX: usize = 3;

/// The way to the driver.
#[derive(Debug)]
pub(crate) struct DriverClient {
    exe: PathBuf,
    library: Option<PathBuf>,
    inbox: Sender<MonitorEvent>,
    helper: Option<HelperProcess>,
    /// How many were started: the number of the present one.
    started: u32,
    /// Ends without an answer in between.
    failed: u32,
    again_at: Instant,
    ended: Vec<Child>,
    /// Where the driver tells of its errors though no helper listens.
    log: Option<KernelLog>,
}

#[derive(Debug)]
struct HelperProcess {
    child: Child,
    ask: ChildStdin,
    answered: bool,
}

impl DriverClient {
    /// Starts nothing yet. What the helper says goes to `inbox`.
    pub(crate) fn new(
        exe: PathBuf,
        library: Option<PathBuf>,
        inbox: Sender<MonitorEvent>,
        log: Option<KernelLog>,
    ) -> Self {
        Self {
            exe,
            library,
            inbox,
            helper: None,
            started: 0,
            failed: 0,
            again_at: Instant::now(),
            ended: Vec::new(),
            log,
        }
    }

    /// The errors that the kernel has logged since the last time.
    pub(crate) fn logged(&mut self) -> Vec<LoggedXid> {
        self.log.as_mut().map(KernelLog::news).unwrap_or_default()
    }

    /// Asks for all devices; answers until when the answer must be there. `None`: nobody can be asked now.
    pub(crate) fn ask(&mut self) -> Option<Instant> {
        self.ended.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        if self.helper.is_none() {
            self.start();
        }
        let helper = self.helper.as_mut()?;
        if helper.ask.write_all(b"\n").is_err() {
            self.drop_helper();
            return None;
        }
        let within = if helper.answered { RESPONSE_TIMEOUT } else { FIRST_RESPONSE_TIMEOUT };
        Some(Instant::now() + within)
    }

    /// When the next helper may be started.
    pub(crate) fn again_at(&self) -> Instant {
        self.again_at
    }

    /// Whether a word is the present helper's, not that of one before it.
    pub(crate) fn is_from(&self, number: u32) -> bool {
        self.helper.is_some() && number == self.started
    }

    /// It has answered: it works.
    pub(crate) fn answered(&mut self) {
        self.failed = 0;
        if let Some(helper) = &mut self.helper {
            helper.answered = true;
        }
    }

    /// Ends the helper; the next one comes a while later.
    pub(crate) fn drop_helper(&mut self) {
        let wait = RESTART_DELAY * (1 << self.failed.min(6));
        self.failed += 1;
        self.again_at = Instant::now() + wait.min(RESTART_DELAY_MAX);
        if let Some(HelperProcess { mut child, .. }) = self.helper.take() {
            // One that ended by itself is gone already.
            let _ = child.kill();
            self.ended.push(child);
        }
    }

    fn start(&mut self) {
        if Instant::now() < self.again_at || self.ended.len() >= STUCK_MAX {
            return;
        }
        if self.library.is_none() && !may_have_driver() {
            return self.drop_helper();
        }
        let mut command = Command::new(&self.exe);
        command.arg(VERB).args(&self.library).stdin(Stdio::piped()).stdout(Stdio::piped());
        // A terminal's Ctrl-C is its agent's, who still tells of the devices while it closes its session.
        command.process_group(0);
        let (mut child, ask, said) = match command.spawn() {
            Ok(mut child) => match (child.stdin.take(), child.stdout.take()) {
                (Some(ask), Some(said)) => (child, ask, said),
                _ => return,
            },
            Err(error) => {
                tracing::warn!(%error, "the process that asks the GPU driver does not start");
                return self.drop_helper();
            }
        };
        self.started += 1;
        let (number, inbox) = (self.started, self.inbox.clone());
        let listen = std::thread::Builder::new().name("devices-heard".into());
        let listening = listen
            .spawn(move || hear(number, File::from(std::os::fd::OwnedFd::from(said)), &inbox));
        if let Err(error) = listening {
            tracing::warn!(%error, "no thread for what the GPU driver says");
            let _ = child.kill();
        }
        self.helper = Some(HelperProcess { child, ask, answered: false });
    }
}

impl Drop for DriverClient {
    fn drop(&mut self) {
        if let Some(helper) = &mut self.helper {
            let _ = helper.child.kill();
            // Killed, and not in the driver as a rule; if it is, somebody else reaps it.
            let _ = helper.child.try_wait();
        }
    }
}

/// Whether the host has a sign of NVIDIA's devices or driver. On all others a helper would be started in vain.
fn may_have_driver() -> bool {
    let is_nvidia = |entry: std::io::Result<std::fs::DirEntry>| {
        let vendor = entry.and_then(|entry| std::fs::read_to_string(entry.path().join("vendor")));
        vendor.is_ok_and(|vendor| vendor.trim() == "0x10de")
    };
    // The second is what Windows gives its Linux.
    ["/dev/nvidiactl", "/dev/dxg"].iter().any(|path| Path::new(path).exists())
        || std::fs::read_dir("/sys/bus/pci/devices").is_ok_and(|mut all| all.any(is_nvidia))
}

/// Hands on what a helper says, until it ends.
fn hear(number: u32, said: File, inbox: &Sender<MonitorEvent>) {
    for line in BufReader::new(said).lines() {
        let Ok(line) = line else { break };
        match serde_json::from_str::<HelperMessage>(&line) {
            Ok(said) => {
                if inbox.send(MonitorEvent::Said(number, said)).is_err() {
                    return;
                }
            }
            Err(error) => tracing::debug!(%error, "the GPU driver's helper says something odd"),
        }
    }
    // Nobody listens any more once the devices are closed.
    let _ = inbox.send(MonitorEvent::Over(number));
}
