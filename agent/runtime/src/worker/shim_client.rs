//! The client for a running shim's control socket.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::{WorkerDir, WorkerError};
use crate::processes;

/// A shim's event loop responds within microseconds, while a suspended shim never responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the socket, which a shim binds about 40 ms after it starts.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);

/// A shim's response to `ping`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PingResponse {
    /// The shim's PID.
    pub pid: u32,
    /// Bytes of output so far.
    pub log_offset: u64,
    /// Whether the stage's main process has exited.
    pub ended: bool,
}

impl WorkerDir {
    /// Asks the shim to stop the stage, with SIGTERM to all its processes and SIGKILL after
    /// `grace`. Returns once the shim has acknowledged the request. Succeeds if the worker has
    /// already ended.
    pub fn stop(&self, grace: Duration) -> Result<(), WorkerError> {
        match self.call(&format!("stop {}", grace.as_millis())) {
            // The worker ended before the request reached it.
            Err(WorkerError::Io(_) | WorkerError::Unresponsive { .. }) if !self.is_alive()? => {
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// Sets the time at which the shim stops the stage on its own, replacing any earlier deadline.
    /// It uses the boot-time clock ([`crate::clock::boottime_ms`]).
    pub fn set_deadline(&self, boottime_ms: u64) -> Result<(), WorkerError> {
        self.call(&format!("deadline {boottime_ms}")).map(drop)
    }

    /// Sends a signal to the stage's whole process group, including processes that it would kill.
    pub fn signal(&self, number: i32) -> Result<(), WorkerError> {
        self.call(&format!("signal {number}")).map(drop)
    }

    /// Sends a signal such as `USR1` to the stage's processes that handle it. Returns how many were
    /// signalled.
    ///
    /// This bypasses the shim, which may be an older version and can only signal the process group.
    /// A stage counts as containerized if its spec has variables for a container.
    pub fn signal_if_handled(&self, signal: &str) -> Result<usize, WorkerError> {
        let signal: Signal = format!("SIG{signal}").parse().map_err(io::Error::from)?;
        if !self.spec()?.container_env.is_empty() {
            return Ok(processes::notify_container_processes(self.uid(), signal));
        }
        let shim = self.verified_shim_pid()?;
        Ok(shim.map_or(0, |pid| processes::notify_descendants(Pid::from_raw(pid), signal)))
    }

    /// Queries the shim's state.
    pub fn ping(&self) -> Result<PingResponse, WorkerError> {
        let text = self.call("ping")?;
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let number =
            |index: usize| words.get(index).and_then(|word| word.parse::<u64>().ok()).unwrap_or(0);
        let pid = u32::try_from(number(0)).unwrap_or(0);
        Ok(PingResponse { pid, log_offset: number(1), ended: words.get(2) == Some(&"ended") })
    }

    /// Blocks until the shim closes its socket, for at most `timeout`. Returns whether the shim may
    /// still be listening: `false` after a hangup, and at once if connecting fails.
    pub(super) fn wait_for_shim_hangup(&self, timeout: Duration) -> bool {
        let Ok(mut stream) = self.connect() else { return false };
        let configured = stream.set_read_timeout(Some(timeout.max(Duration::from_millis(1))));
        // The shim never writes unprompted, so the read ends only on its exit or on timeout.
        configured.is_ok() && !matches!(std::io::Read::read(&mut stream, &mut [0]), Ok(0))
    }

    /// Sends one command line to the shim, and returns its response without the leading `ok`.
    fn call(&self, command: &str) -> Result<String, WorkerError> {
        let line = self.exchange(command).map_err(|error| self.classify_error(command, error))?;
        match line.strip_prefix("ok") {
            Some(rest) => Ok(rest.trim().to_string()),
            None => Err(WorkerError::Refused {
                uid: self.uid().to_string(),
                command: command.to_string(),
                reason: line.trim_start_matches("error ").trim_end().to_string(),
            }),
        }
    }

    /// Classifies a failed request as either an unresponsive shim or a local I/O error.
    fn classify_error(&self, command: &str, error: io::Error) -> WorkerError {
        use io::ErrorKind::{ConnectionRefused, NotFound, TimedOut, WouldBlock};
        // The socket is missing, nothing is listening on it, or the request timed out.
        if matches!(error.kind(), ConnectionRefused | NotFound | TimedOut | WouldBlock) {
            let (uid, command) = (self.uid().to_owned(), command.to_owned());
            return WorkerError::Unresponsive { uid, command, source: error };
        }

        let socket = self.path().join("sock");
        let message = format!("no response to `{command}` at {}: {error}", socket.display());
        WorkerError::Io(io::Error::new(error.kind(), message))
    }

    fn exchange(&self, command: &str) -> io::Result<String> {
        let mut stream = self.connect_to_live_shim()?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(format!("{command}\n").as_bytes())?;

        let mut line = String::new();
        if BufReader::new(stream).read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(line)
    }

    /// Connects to the shim, waiting for the socket if the shim has only just started.
    fn connect_to_live_shim(&self) -> io::Result<UnixStream> {
        let deadline = Instant::now() + BIND_TIMEOUT;
        loop {
            match self.connect() {
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound && Instant::now() < deadline =>
                {
                    if !self.is_alive().unwrap_or(false) {
                        return Err(error);
                    }
                    std::thread::sleep(Duration::from_millis(2));
                }
                other => return other,
            }
        }
    }

    /// Connects through a directory descriptor, because the full path may be too long for a socket
    /// address.
    fn connect(&self) -> io::Result<UnixStream> {
        let folder = File::open(self.path())?;
        UnixStream::connect(format!("/proc/self/fd/{}/sock", folder.as_raw_fd()))
    }
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn local_io_errors_are_not_classified_as_unresponsive_shim() {
        let worker = WorkerDir { path: "/nowhere/w".into(), uid: "w".into() };
        let is_silent = |errno: Errno| {
            let error = worker.classify_error("stop 0", io::Error::from(errno));
            matches!(error, WorkerError::Unresponsive { .. })
        };
        for theirs in [Errno::EAGAIN, Errno::ECONNREFUSED, Errno::ENOENT, Errno::ETIMEDOUT] {
            assert!(is_silent(theirs), "{theirs}");
        }
        // Too many open files, out of memory, or a connection closed midway by an exiting shim.
        for other in [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::ENOBUFS, Errno::EPIPE] {
            assert!(!is_silent(other), "{other}");
        }
    }
}
