//! Runs GPU self-tests between jobs. Each test is a child process that is killed on timeout, or
//! when a worker is assigned the device.

use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_types::{ByteSize, TimestampMs};

use crate::health::Symptom;
use crate::self_test::SelfTestResult;

/// Timeout for a self-test. A test normally takes a second or two, but an idle driver has to wake
/// up first.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the test process is polled. This bounds how long a test delays a worker.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A killed process that has not exited after this long is stuck in the driver.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Copy bandwidth, in bytes per second, below which a device counts as slow. This is less than one
/// PCIe 3 lane.
const SLOW_COPY_RATE: u64 = 900_000_000;

/// The result of a device's self-test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceCheck {
    pub at: TimestampMs,
    /// Whether the device computed and copied correctly. `None` if the test could not run, which
    /// implies nothing about the device.
    pub passed: Option<bool>,
    /// Human-readable description of the result.
    pub summary: String,
    /// Host-to-device copy bandwidth per second.
    pub copy_rate: Option<ByteSize>,
}

/// Spawns and supervises self-test processes.
#[derive(Debug)]
pub(crate) struct DeviceChecker {
    exe: PathBuf,
    /// The CUDA library to load instead of the system's.
    library: Option<PathBuf>,
    /// The argument that selects the test: a full self-test or a CUDA probe.
    mode_argument: &'static str,
    /// Killed test processes that have not exited because they are stuck in the driver.
    stuck: Mutex<Vec<Child>>,
}

impl DeviceChecker {
    pub(crate) fn new(exe: PathBuf, library: Option<PathBuf>, mode_argument: &'static str) -> Self {
        Self { exe, library, mode_argument, stuck: Mutex::default() }
    }

    /// Runs a self-test on a device. Blocks until the test finishes, `is_cancelled` returns `true`,
    /// or the test times out. A timeout is itself a symptom.
    pub(crate) fn check(&self, uuid: &str, is_cancelled: impl Fn() -> bool) -> CheckOutcome {
        let mut stuck = self.stuck.lock().unwrap_or_else(PoisonError::into_inner);
        stuck.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        if !stuck.is_empty() {
            return CheckOutcome::NotRun("a previous self-test is still hung".into());
        }
        drop(stuck);

        let mut child = match self.spawn_child(uuid) {
            Ok(child) => child,
            Err(error) => {
                return CheckOutcome::NotRun(format!("failed to start the self-test: {error}"));
            }
        };

        let started = Instant::now();
        let early_outcome = loop {
            match child.try_wait() {
                Ok(Some(_)) => break None,
                Ok(None) if is_cancelled() => break Some(CheckOutcome::Cancelled),
                // CPU starvation on the host is not the device's fault, so `has_test_timed_out`
                // discounts it.
                Ok(None) if has_test_timed_out(started.elapsed(), &child) => {
                    let detail = format!("after {} s", CHECK_TIMEOUT.as_secs());
                    break Some(CheckOutcome::with_symptom(Symptom::CheckHangs, detail));
                }
                Ok(None) => std::thread::sleep(POLL_INTERVAL),
                Err(error) => {
                    break Some(CheckOutcome::NotRun(format!(
                        "failed to wait for the self-test: {error}"
                    )));
                }
            }
        };
        if let Some(early_outcome) = early_outcome {
            self.kill_child(child);
            return early_outcome;
        }

        let mut output = String::new();
        // A process that crashed or was OOM-killed leaves no output.
        let _ = child.stdout.take().map(|mut stdout| stdout.read_to_string(&mut output));
        match serde_json::from_str::<SelfTestResult>(&output) {
            Ok(result) => result.into(),
            Err(_) => CheckOutcome::NotRun("the self-test process died".into()),
        }
    }

    /// Kills an abandoned test process, and records it as stuck if it does not exit.
    fn kill_child(&self, mut child: Child) {
        let _ = child.kill();
        let killed_at = Instant::now();
        while killed_at.elapsed() < KILL_TIMEOUT {
            if !matches!(child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.stuck.lock().unwrap_or_else(PoisonError::into_inner).push(child);
    }

    fn spawn_child(&self, uuid: &str) -> std::io::Result<Child> {
        let mut command = Command::new(&self.exe);
        command.arg(self.mode_argument).args(&self.library).env("CUDA_VISIBLE_DEVICES", uuid);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()
    }
}

/// Returns whether a test has timed out, not counting the time it spent waiting for a CPU.
fn has_test_timed_out(elapsed: Duration, child: &Child) -> bool {
    elapsed >= CHECK_TIMEOUT && elapsed >= CHECK_TIMEOUT + cpu_wait_time(child)
}

/// Returns how long a process has been runnable without running.
fn cpu_wait_time(child: &Child) -> Duration {
    // The second field, in nanoseconds. Kernels without scheduler statistics do not have this file.
    let schedstat = std::fs::read_to_string(format!("/proc/{}/schedstat", child.id())).ok();
    let waited_ns: Option<u64> =
        schedstat.and_then(|text| text.split_whitespace().nth(1)?.parse().ok());
    Duration::from_nanos(waited_ns.unwrap_or(0))
}

/// The outcome of a self-test.
#[derive(Debug)]
pub(crate) enum CheckOutcome {
    Done {
        /// Host-to-device copy bandwidth in bytes per second.
        copy_rate: Option<u64>,
        /// The symptom found, if any, with its details.
        symptom: Option<(Symptom, String)>,
    },
    /// The test could not be run.
    NotRun(String),
    /// The test was cancelled because a worker was assigned the device.
    Cancelled,
}

impl CheckOutcome {
    fn with_symptom(symptom: Symptom, detail: String) -> Self {
        Self::Done { copy_rate: None, symptom: Some((symptom, detail)) }
    }
}

impl From<SelfTestResult> for CheckOutcome {
    fn from(result: SelfTestResult) -> Self {
        match result {
            SelfTestResult::Passed { copied_per_second: copy_rate } => {
                let slow = || (Symptom::SlowCopies, format!("{} a second", ByteSize(copy_rate)));
                Self::Done {
                    copy_rate: Some(copy_rate),
                    symptom: (copy_rate < SLOW_COPY_RATE).then(slow),
                }
            }
            SelfTestResult::Wrong { detail } => Self::with_symptom(Symptom::WrongResults, detail),
            SelfTestResult::Failed { reason } => Self::with_symptom(Symptom::CheckFails, reason),
            SelfTestResult::CudaNotReady { reason } => {
                Self::with_symptom(Symptom::CudaNotReady, reason)
            }
            SelfTestResult::CudaStarted => Self::Done { copy_rate: None, symptom: None },
            SelfTestResult::Unchecked { reason } => Self::NotRun(reason),
        }
    }
}
