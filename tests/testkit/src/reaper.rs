//! Kills the processes that a test binary leaves, however it ends.
//!
//! Before `main`, the binary becomes three processes, each the parent of the next:
//!
//! 1. The original process only passes on the exit code.
//! 2. The *reaper* adopts every orphan below it, so not even a daemon escapes. It has a session of
//!    its own, which signals to the process group do not reach. When either of the other two ends,
//!    it kills all its descendants.
//! 3. The third runs the tests, in the original process group.

#![expect(unsafe_code, reason = "forks and sets a variable before `main`")]

use std::io::{self, Read as _};
use std::process::exit;
use std::time::{Duration, Instant};

use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork, getpid, getppid, setsid};

/// If this variable is set, the tests run in the original process, as a debugger needs.
const NO_REAPER: &str = "RUNYARD_TEST_NO_REAPER";
/// How long to wait for killed processes. One that is stuck in the kernel may never exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Kills all descendants of this test binary when it exits or is killed. Put it in the root module of
/// every test binary that starts processes.
#[macro_export]
macro_rules! kill_descendants_on_exit {
    () => {
        #[allow(unsafe_code, reason = "the test runner has no hook that precedes its threads")]
        #[unsafe(link_section = ".init_array")]
        #[used]
        static START_REAPER: unsafe extern "C" fn() = $crate::start_reaper;
    };
}

/// Forks twice, and returns only in the process that runs the tests.
///
/// # Safety
/// The process must have only one thread.
#[doc(hidden)]
pub unsafe extern "C" fn start_reaper() {
    if std::env::var_os(NO_REAPER).is_some() {
        return;
    }
    // A test that runs its own binary again needs no second reaper, and may rely on the child's PID.
    // SAFETY: there is no other thread.
    unsafe { std::env::set_var(NO_REAPER, "1") };

    let original = getpid();
    // SAFETY: there is no other thread.
    if let ForkResult::Parent { child: reaper } = unsafe { fork() }.expect("the reaper starts") {
        exit(waitpid(reaper, None).map_or(1, exit_code));
    }

    prctl::set_child_subreaper(true).expect("Linux has subreapers");
    let (mut ready_reader, ready_writer) = io::pipe().expect("a pipe");
    // SAFETY: there is no other thread.
    if let ForkResult::Parent { child: tests } = unsafe { fork() }.expect("the tests start") {
        let signals = detach().expect("the reaper leaves the process group");
        drop(ready_writer);

        let code = wait_for_either(original, tests, &signals);
        kill_descendants();
        exit(code);
    }

    drop(ready_writer);
    ready_reader.read_to_end(&mut Vec::new()).expect("the reaper closes the pipe");
}

/// Protects the reaper from signals meant for the tests, and returns the signals that wake it.
fn detach() -> nix::Result<SigSet> {
    let signals = Signal::SIGCHLD | Signal::SIGTERM | Signal::SIGINT;
    signals.thread_block()?;
    setsid()?;
    prctl::set_name(c"test-reaper")?;
    // This signal comes when the parent's thread ends, and the original process has only one.
    prctl::set_pdeathsig(Signal::SIGTERM)?;
    Ok(signals)
}

/// Reaps orphans until the original process or the tests end, and returns the exit code.
fn wait_for_either(original: Pid, tests: Pid, signals: &SigSet) -> i32 {
    while getppid() == original {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => _ = signals.wait(),
            Ok(status) if status.pid() == Some(tests) => return exit_code(status),
            Err(nix::Error::ECHILD) => break,
            Ok(_) | Err(_) => {}
        }
    }
    1
}

/// Returns the exit code as a shell reports it.
fn exit_code(status: WaitStatus) -> i32 {
    match status {
        WaitStatus::Exited(_, code) => code,
        WaitStatus::Signaled(_, signal, _) => 128 + signal as i32,
        _ => 1,
    }
}

/// Kills children until none is left. The children of each killed process become this one's.
fn kill_descendants() {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while waitpid(None, Some(WaitPidFlag::WNOHANG)) != Err(nix::Error::ECHILD) {
        let children = running_children();
        for child in &children {
            // A child's PID is not reused until this process has reaped it.
            let _ = kill(*child, Signal::SIGKILL);
        }

        if Instant::now() >= deadline {
            eprintln!("warning: failed to kill processes that the tests left: {children:?}");
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Reaps the children that have exited, and returns the others.
fn running_children() -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw))
        // `waitpid` fails for any process that is not a child.
        .filter(|pid| waitpid(*pid, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive))
        .collect()
}
