//! Runs a cancellable, possibly long-running host command and streams its output.
//!
//! Such a command is called a *step*.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::processes;
use crate::stall::{CommandActivity, STALL_TIMEOUT};

/// Interval in milliseconds between checks for cancellation.
pub(crate) const CANCEL_POLL_MS: u16 = 100;
/// Number of final output lines included in a failed step's error.
const TAIL_LINES: usize = 30;
/// Maximum line length in bytes. Longer lines are split.
const LINE_MAX: usize = 8 << 10;

/// A command could not be run.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {program}")]
pub struct StepError {
    /// The operation that failed.
    pub operation: &'static str,
    /// The command's executable.
    pub program: PathBuf,
    /// The underlying error.
    pub source: io::Error,
}

/// How a step ended.
pub(crate) enum StepOutcome {
    /// The command exited with this status and these final output lines.
    Exited(ExitStatus, String),
    /// The log callback cancelled the command.
    Cancelled,
}

/// Runs a command in its own process group and passes each output line to `log`, or periodically an
/// empty line while there is no output. Kills a command that is idle for [`STALL_TIMEOUT`].
///
/// `lock` becomes the command's stdin. If this process is killed, the lock on whatever the command
/// builds thus stays held until the command has exited too.
pub(crate) fn run(
    command: &mut Command,
    lock: &File,
    log: &mut impl FnMut(&str) -> ControlFlow<()>,
) -> Result<StepOutcome, StepError> {
    let program = PathBuf::from(command.get_program());
    let step_error = |operation| {
        let program = program.clone();
        move |source| StepError { operation, program, source }
    };

    let (reader, writer) = io::pipe().map_err(step_error("create a pipe for"))?;
    let stderr_writer = writer.try_clone().map_err(step_error("create a pipe for"))?;
    let lock = lock.try_clone().map_err(step_error("share the lock with"))?;
    command.stdin(lock).stdout(writer).stderr(stderr_writer).process_group(0);
    let mut child = command.spawn().map_err(step_error("run"))?;
    // Compiling a package may need more memory than training does.
    processes::drop_oom_protection(child.id());
    // `Command` still holds the pipe's write ends. Drop them, so that the reader sees EOF when the
    // child exits.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());

    let mut lines = LineSplitter { log, partial_line: Vec::new(), tail: VecDeque::new() };
    let streamed = stream_output(child.id(), reader, &mut lines);
    if !matches!(streamed, Ok(ControlFlow::Continue(()))) {
        kill_command_process_group(&mut child);
    }

    let status = child.wait().map_err(step_error("wait for"))?;
    Ok(match streamed.map_err(step_error("finish running"))? {
        ControlFlow::Break(()) => StepOutcome::Cancelled,
        ControlFlow::Continue(()) => {
            StepOutcome::Exited(status, lines.tail.make_contiguous().join("\n"))
        }
    })
}

fn stream_output<L>(
    pid: u32,
    mut reader: io::PipeReader,
    lines: &mut LineSplitter<'_, L>,
) -> io::Result<ControlFlow<()>>
where
    L: FnMut(&str) -> ControlFlow<()>,
{
    let mut bytes = [0; LINE_MAX];
    let mut activity = CommandActivity::new(pid, Instant::now());
    loop {
        let mut fds = [PollFd::new(reader.as_fd(), PollFlags::POLLIN)];
        let ready = match poll(&mut fds, PollTimeout::from(CANCEL_POLL_MS)) {
            Ok(ready) => ready,
            Err(nix::errno::Errno::EINTR) => continue,
            Err(error) => return Err(error.into()),
        };

        if ready > 0 {
            activity.record_output(Instant::now());
        } else if activity.has_stalled(Instant::now()) {
            let message = format!(
                "it has not printed, computed or transferred anything for {} min; check that this \
                 node can reach the servers that it uses",
                STALL_TIMEOUT.as_secs() / 60
            );
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        }

        let flow = match ready {
            0 => (lines.log)(""),
            _ => match reader.read(&mut bytes)? {
                0 => return Ok(lines.finish()),
                len => lines.feed(&bytes[..len]),
            },
        };
        if flow.is_break() {
            return Ok(flow);
        }
    }
}

/// Kills the command's process group, which includes children such as the compilers that pip
/// starts.
fn kill_command_process_group(child: &mut Child) {
    let group = i32::try_from(child.id()).map(Pid::from_raw);
    if !group.is_ok_and(|group| killpg(group, Signal::SIGKILL).is_ok()) {
        // The child may already have exited. The caller waits for it either way.
        let _ = child.kill();
    }
}

struct LineSplitter<'a, L> {
    log: &'a mut L,
    partial_line: Vec<u8>,
    tail: VecDeque<String>,
}

impl<L: FnMut(&str) -> ControlFlow<()>> LineSplitter<'_, L> {
    fn feed(&mut self, mut bytes: &[u8]) -> ControlFlow<()> {
        while let Some(newline) = bytes.iter().position(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(&bytes[..newline]);
            bytes = &bytes[newline + 1..];
            self.emit_line()?;
        }
        self.partial_line.extend_from_slice(bytes);
        if self.partial_line.len() >= LINE_MAX {
            self.emit_line()
        } else {
            ControlFlow::Continue(())
        }
    }

    fn finish(&mut self) -> ControlFlow<()> {
        if self.partial_line.is_empty() { ControlFlow::Continue(()) } else { self.emit_line() }
    }

    fn emit_line(&mut self) -> ControlFlow<()> {
        let text = String::from_utf8_lossy(&self.partial_line).trim_end().to_string();
        self.partial_line.clear();
        (self.log)(&text)?;
        if self.tail.len() == TAIL_LINES {
            self.tail.pop_front();
        }
        self.tail.push_back(text);
        ControlFlow::Continue(())
    }
}
