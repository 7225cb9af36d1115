//! Processes that a test started, also those that outlive who started them.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait_for;

/// How long the kernel and a loaded host may take to end what was told to.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a look is taken.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// Number and command line of each process that belongs to a folder.
fn of(folder: &Path) -> Vec<(i32, String)> {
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

/// The command lines of processes that belong to a folder: named in their arguments, or workers that
/// name it in their environment.
pub fn processes_of(folder: &Path) -> Vec<String> {
    of(folder).into_iter().map(|(_, line)| line).collect()
}

/// A copy of a program that a test may have replaced. It is smaller: with all that a debugger wants to know it would be sent and
/// kept many times over.
///
/// # Panics
/// When there is no room for it.
pub fn program_copy(program: &Path, to: PathBuf) -> PathBuf {
    let stripped = Command::new("strip").arg("-o").arg(&to).arg(program).status();
    if !stripped.is_ok_and(|status| status.success()) {
        fs_err::copy(program, &to).expect("copied");
    }
    to
}

/// Waits until no process belongs to a folder: one that was killed may take a moment to be gone.
///
/// # Panics
/// When some stay; they are in the message.
#[track_caller]
pub fn wait_none_left(folder: &Path) {
    wait_for("nothing to be left behind", EXIT_TIMEOUT, || match processes_of(folder) {
        left if left.is_empty() => Ok(()),
        left => Err(left.join("\n")),
    });
}

/// Kills, when it is dropped, what still belongs to a folder: a test that fails half-way leaves no daemon
/// that disturbs the next one.
#[derive(Debug)]
pub struct ProcessSweeper(PathBuf);

impl ProcessSweeper {
    /// Of this folder, which nobody but the test knows.
    pub fn of(folder: impl Into<PathBuf>) -> Self {
        Self(folder.into())
    }
}

impl Drop for ProcessSweeper {
    fn drop(&mut self) {
        let give_up = Instant::now() + EXIT_TIMEOUT;
        loop {
            let left = of(&self.0);
            if left.is_empty() || Instant::now() >= give_up {
                return;
            }
            // Again and again: those that live may start others until they are gone themselves.
            for (pid, _) in left {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// A call of the command line that goes on beside the test, and ends with it at the latest.
#[derive(Debug)]
pub struct BackgroundCommand(Option<Child>);

impl BackgroundCommand {
    pub(crate) fn new(child: Child) -> Self {
        Self(Some(child))
    }

    /// Waits for its end, and returns what it said.
    ///
    /// # Panics
    /// When it can't be waited for.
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
            // One that has ended already is only waited for.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
