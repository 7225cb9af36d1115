//! Tracks a process by PID and start time, so that a supervisor can adopt an earlier supervisor's
//! children.

use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::{ClusterError, ClusterLayout, replace_file};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Identifies a process despite PID reuse: a reused PID has a different start time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessIdentity {
    pub pid: i32,
    /// Start time in clock ticks since boot, from `/proc/PID/stat`.
    pub started: u64,
    /// The ID of the boot that `started` counts from.
    #[serde(rename = "boot")]
    pub(crate) boot_id: String,
}

/// A cluster process, either spawned or adopted by this supervisor.
#[derive(Debug)]
pub struct ManagedProcess {
    pub identity: ProcessIdentity,
    /// The child to reap. `None` for an adopted process, which init reaps.
    child: Option<Child>,
    /// How the process exited, once observed.
    exit_status: Option<String>,
}

impl ProcessIdentity {
    /// Returns the identity of the process `pid`, if it exists.
    pub fn from_pid(pid: i32) -> Option<Self> {
        let (started, _) = read_start_time_and_state(pid)?;
        Some(Self { pid, started, boot_id: boot_id() })
    }

    /// Returns whether the process is running. A zombie is not.
    pub fn is_alive(&self) -> bool {
        self.boot_id == boot_id()
            && read_start_time_and_state(self.pid) == Some((self.started, true))
    }
}

impl ClusterLayout {
    /// Spawns `command`, and records it as the process `name`.
    pub fn spawn(&self, name: &str, mut command: Command) -> Result<ManagedProcess, ClusterError> {
        let child =
            command.spawn().map_err(ClusterError::io("start", Path::new(command.get_program())))?;
        let mut process = ManagedProcess::from_child(child);
        let text = serde_json::to_string(&process.identity)
            .expect("a process identity serializes to JSON");
        // Nothing could stop an unrecorded process later.
        replace_file(&self.pid_file(name), &text)
            .inspect_err(|_| process.signal(Signal::SIGKILL))?;
        Ok(process)
    }

    /// Returns the process that was recorded as `name`, if it is still running.
    pub fn running_process(&self, name: &str) -> Option<ManagedProcess> {
        let text = fs_err::read(self.pid_file(name)).ok()?;
        let identity: ProcessIdentity = serde_json::from_slice(&text).ok()?;
        identity.is_alive().then_some(ManagedProcess { identity, child: None, exit_status: None })
    }
}

impl ManagedProcess {
    /// Wraps a newly spawned child.
    pub fn from_child(child: Child) -> Self {
        let pid = child.id().cast_signed();
        // An unreaped child keeps its PID, so the identity is correct even if the child has already
        // exited.
        let identity = ProcessIdentity::from_pid(pid).unwrap_or_else(|| ProcessIdentity {
            pid,
            started: 0,
            boot_id: boot_id(),
        });
        Self { identity, child: Some(child), exit_status: None }
    }

    pub fn pid(&self) -> i32 {
        self.identity.pid
    }

    /// Returns how the process exited, or `None` while it runs.
    pub fn exit_status(&mut self) -> Option<String> {
        if self.exit_status.is_none() {
            self.exit_status = match &mut self.child {
                Some(child) => match child.try_wait() {
                    Ok(Some(status)) => Some(status.to_string()),
                    Ok(None) => None,
                    Err(error) => Some(format!("failed to get exit status: {error}")),
                },
                None => (!self.identity.is_alive()).then(|| "exit status unknown".to_owned()),
            };
        }
        self.exit_status.clone()
    }

    /// Sends a signal if the process is still running.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_none() {
            // The process may exit after the check. A child's PID cannot be reused until it is
            // reaped. For an adopted process, the race window is the time between two system calls.
            let _ = kill(Pid::from_raw(self.identity.pid), signal);
        }
    }

    /// Waits for the process to exit. Returns false on timeout.
    pub fn wait(&mut self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while self.exit_status().is_none() {
            if Instant::now() >= deadline {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }
}

/// Reads a process's start time, and whether any of its threads is left.
fn read_start_time_and_state(pid: i32) -> Option<(u64, bool)> {
    let bytes = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    // The command name may contain spaces and parentheses, so it ends at the last `)`.
    let mut fields = text[text.rfind(')')? + 1..].split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    // These are fields 20 and 22; `fields` began at field 3.
    let (thread_count, started) = (fields.nth(16)?.parse::<u32>().ok()?, fields.nth(1)?);
    // The state is the main thread's. Ports and locks are held until the last thread has exited.
    Some((started.parse().ok()?, !matches!(state, 'Z' | 'X') || thread_count > 1))
}

fn boot_id() -> String {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    id.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_identity_includes_start_time_and_exit_is_detected() {
        let child = std::process::Command::new("sleep").arg("100").spawn().expect("sleep");
        let mut process = ManagedProcess::from_child(child);
        assert!(process.identity.is_alive() && process.exit_status().is_none());
        let other =
            ProcessIdentity { started: process.identity.started + 1, ..process.identity.clone() };
        assert!(!other.is_alive(), "the same number with another start is another process");
        let other = ProcessIdentity { boot_id: "another".into(), ..process.identity.clone() };
        assert!(!other.is_alive());
        process.signal(Signal::SIGKILL);
        assert!(process.wait(runyard_testkit::scaled_timeout(Duration::from_secs(10))));
        assert!(process.exit_status().is_some_and(|how| how.contains("signal: 9")));
        assert!(!process.identity.is_alive());
    }

    #[test]
    fn process_is_alive_until_its_last_thread_has_exited() {
        let script = "import ctypes, os, threading\n\
            threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start()\n\
            ctypes.CDLL(None).pthread_exit(None)";
        let stdin = std::process::Stdio::piped();
        let Ok(mut child) = Command::new("python3").args(["-c", script]).stdin(stdin).spawn()
        else {
            runyard_testkit::skip("no python3");
            return;
        };
        let identity = ProcessIdentity::from_pid(child.id().cast_signed()).expect("it exists");
        runyard_testkit::wait_for("the main thread's exit", Duration::from_secs(30), || {
            let stat =
                fs_err::read_to_string(format!("/proc/{}/stat", identity.pid)).expect("read");
            if stat.contains(") Z ") { Ok(()) } else { Err(stat) }
        });
        assert!(identity.is_alive());

        // This closes its standard input.
        child.wait().expect("it exits");
        assert!(!identity.is_alive());
    }
}
