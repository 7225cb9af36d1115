//! Checks of devices between jobs: each is a process that is killed when it takes too long, or when a worker comes.

use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_types::{ByteSize, TimestampMs};

use crate::health::Symptom;
use crate::self_test::{SelfTestResult, VERB};

/// One takes a second or two; a driver that is asleep wakes first.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two looks at it: so long it holds up a worker at most.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Who was killed and is still there after so long hangs in the driver.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Less than one lane of PCIe 3 carries, in bytes a second.
const SLOW: u64 = 900_000_000;

/// What a check of a device has shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceCheck {
    pub at: TimestampMs,
    /// Whether it computed and copied right; `None`: it could not be checked, which says nothing of it.
    pub passed: Option<bool>,
    /// What was found, for people.
    pub found: String,
    /// What it copies from the host's memory in a second.
    pub copied: Option<ByteSize>,
}

/// Starts checks.
#[derive(Debug)]
pub(crate) struct DeviceChecker {
    exe: PathBuf,
    library: Option<PathBuf>,
    /// Those that were killed and do not end, as the driver holds them.
    stuck: Mutex<Vec<Child>>,
}

impl DeviceChecker {
    pub(crate) fn new(exe: PathBuf, library: Option<PathBuf>) -> Self {
        Self { exe, library, stuck: Mutex::default() }
    }

    /// Checks a device. It blocks until that is done, is `unwanted`, or takes too long: then it is a sign, too.
    pub(crate) fn check(&self, uuid: &str, unwanted: impl Fn() -> bool) -> CheckOutcome {
        let mut stuck = self.stuck.lock().unwrap_or_else(PoisonError::into_inner);
        stuck.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        if !stuck.is_empty() {
            return CheckOutcome::Unknown("a check before this one still hangs".into());
        }
        drop(stuck);
        let mut child = match self.start(uuid) {
            Ok(child) => child,
            Err(error) => {
                return CheckOutcome::Unknown(format!("no check can be started: {error}"));
            }
        };
        let begun = Instant::now();
        let given_up = loop {
            match child.try_wait() {
                Ok(Some(_)) => break None,
                Ok(None) if unwanted() => break Some(CheckOutcome::Unwanted),
                // That the host has no processor for it says nothing of the device.
                Ok(None) if hangs(begun.elapsed(), &child) => {
                    let took = format!("after {} s", CHECK_TIMEOUT.as_secs());
                    break Some(CheckOutcome::bad(Symptom::CheckHangs, took));
                }
                Ok(None) => std::thread::sleep(POLL_INTERVAL),
                Err(error) => {
                    break Some(CheckOutcome::Unknown(format!("it can't be waited for: {error}")));
                }
            }
        };
        if let Some(given_up) = given_up {
            self.end(child);
            return given_up;
        }
        let mut said = String::new();
        // One that was killed for want of memory, as one that crashed, has said nothing.
        let _ = child.stdout.take().map(|mut stdout| stdout.read_to_string(&mut said));
        match serde_json::from_str::<SelfTestResult>(&said) {
            Ok(found) => found.into(),
            Err(_) => CheckOutcome::Unknown("the process that was to check it died".into()),
        }
    }

    /// Kills one that is not wanted any more.
    fn end(&self, mut child: Child) {
        let _ = child.kill();
        let killed = Instant::now();
        while killed.elapsed() < KILL_TIMEOUT {
            if !matches!(child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.stuck.lock().unwrap_or_else(PoisonError::into_inner).push(child);
    }

    fn start(&self, uuid: &str) -> std::io::Result<Child> {
        let mut command = Command::new(&self.exe);
        command.arg(VERB).args(&self.library).env("CUDA_VISIBLE_DEVICES", uuid);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()
    }
}

/// Whether a check takes too long, also without the time for which others had the processors.
fn hangs(took: Duration, child: &Child) -> bool {
    took >= CHECK_TIMEOUT && took >= CHECK_TIMEOUT + starved(child)
}

/// For how long a process could have run and did not.
fn starved(child: &Child) -> Duration {
    // Its second number, in ns; kernels that don't count have no such file.
    let told = std::fs::read_to_string(format!("/proc/{}/schedstat", child.id())).ok();
    let waited_ns: Option<u64> = told.and_then(|text| text.split_whitespace().nth(1)?.parse().ok());
    Duration::from_nanos(waited_ns.unwrap_or(0))
}

/// What follows from a check.
#[derive(Debug)]
pub(crate) enum CheckOutcome {
    Done {
        /// Bytes that it copies from the host's memory in a second.
        copied: Option<u64>,
        /// What is wrong with it.
        sign: Option<(Symptom, String)>,
    },
    /// It could not be made.
    Unknown(String),
    /// A worker came.
    Unwanted,
}

impl CheckOutcome {
    fn bad(sign: Symptom, detail: String) -> Self {
        Self::Done { copied: None, sign: Some((sign, detail)) }
    }
}

impl From<SelfTestResult> for CheckOutcome {
    fn from(found: SelfTestResult) -> Self {
        match found {
            SelfTestResult::Right { copied_per_second: copied } => {
                let slow = || (Symptom::SlowCopies, format!("{} a second", ByteSize(copied)));
                Self::Done { copied: Some(copied), sign: (copied < SLOW).then(slow) }
            }
            SelfTestResult::Wrong { what } => Self::bad(Symptom::WrongResults, what),
            SelfTestResult::Failed { why } => Self::bad(Symptom::CheckFails, why),
            SelfTestResult::NoCuda { why } => Self::bad(Symptom::NoCuda, why),
            SelfTestResult::Unchecked { why } => Self::Unknown(why),
        }
    }
}
