//! Finds and cleans up the processes that a test started, including those that outlive their
//! parent.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait_for;

/// How long a signalled process may take to exit on a loaded host.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the process list is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// Returns the PID and command line of each process that belongs to `folder`.
pub(crate) fn of(folder: &Path) -> Vec<(i32, String)> {
    // The product resolves symlinks in the paths that it passes on, and `target` or TMPDIR may be one.
    let resolved = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    let needles = [folder, &resolved].map(|path| path.display().to_string());
    let ours = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        needles.iter().any(|needle| text.contains(needle))
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let words = std::fs::read(entry.path().join("cmdline")).ok()?;
        let environment = std::fs::read(entry.path().join("environ")).unwrap_or_default();
        let worker = String::from_utf8_lossy(&environment).contains("RUNYARD_WORKER=");
        let is = ours(&words) || (worker && ours(&environment));
        is.then(|| (pid, String::from_utf8_lossy(&words).replace('\0', " ")))
    });
    found.collect()
}

/// Returns the command lines of the processes that belong to `folder`: those that name it in their
/// arguments, and workers that name it in their environment.
pub fn processes_of(folder: &Path) -> Vec<String> {
    of(folder).into_iter().map(|(_, line)| line).collect()
}

/// Makes a copy of a binary that a test may replace. The copy is stripped, because debug
/// information would be transferred and stored many times over.
///
/// # Panics
/// Panics if the copy cannot be written.
pub fn program_copy(program: &Path, to: PathBuf) -> PathBuf {
    let stripped = Command::new("strip").arg("-o").arg(&to).arg(program).status();
    if !stripped.is_ok_and(|status| status.success()) {
        fs_err::copy(program, &to).expect("copied");
    }
    to
}

/// Waits until no process belongs to `folder`. A killed process may take a moment to disappear.
///
/// # Panics
/// Panics if any remain, listing them in the message.
#[track_caller]
pub fn wait_none_left(folder: &Path) {
    wait_for("nothing to be left behind", EXIT_TIMEOUT, || match processes_of(folder) {
        left if left.is_empty() => Ok(()),
        left => Err(left.join("\n")),
    });
}

/// Kills, on drop, every process that still belongs to a directory, so that a failed test leaves no
/// daemon to disturb the next one.
#[derive(Debug)]
pub struct ProcessSweeper(PathBuf);

impl ProcessSweeper {
    /// Creates a sweeper for `folder`, which must be private to the test.
    pub fn of(folder: impl Into<PathBuf>) -> Self {
        Self(folder.into())
    }
}

impl Drop for ProcessSweeper {
    fn drop(&mut self) {
        let give_up = Instant::now() + crate::scaled_timeout(EXIT_TIMEOUT);
        loop {
            let left = of(&self.0);
            if left.is_empty() || Instant::now() >= give_up {
                return;
            }
            // Repeat, because live processes may start others until they are killed.
            for (pid, _) in left {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// A CLI process that runs in the background and is killed on drop.
#[derive(Debug)]
pub struct BackgroundCommand(Option<Child>);

impl BackgroundCommand {
    pub(crate) fn new(child: Child) -> Self {
        Self(Some(child))
    }

    /// Waits for the process to exit and returns its output.
    ///
    /// # Panics
    /// Panics if waiting fails.
    pub fn wait_with_output(mut self) -> Output {
        let child = self.0.take().expect("it is there until it is dropped");
        child.wait_with_output().expect("it ends")
    }
}

impl Deref for BackgroundCommand {
    type Target = Child;

    fn deref(&self) -> &Child {
        self.0.as_ref().expect("it is there until it is dropped")
    }
}

impl DerefMut for BackgroundCommand {
    fn deref_mut(&mut self) -> &mut Child {
        self.0.as_mut().expect("it is there until it is dropped")
    }
}

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            // A process that has already exited is just reaped.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
