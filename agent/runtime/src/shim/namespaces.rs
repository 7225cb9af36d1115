//! Creates a shim's namespaces, and controls the processes in them.
//!
//! A shim is PID 1 of its stage's PID namespace. It therefore reaps the stage's orphans, one `kill`
//! reaches all of the stage's processes, and the kernel kills the stage whenever the shim dies. An
//! IPC namespace removes objects that outlive processes, such as System V shared memory.
//!
//! A shim's parent is called its *keeper*, and the process that forks keepers the *zygote*.

use std::io;
use std::time::Duration;

use nix::libc;
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Gid, Pid, Uid};

use super::mounts;
use crate::cgroup::errno_name;
use crate::processes;
use crate::spec::IsolationMode;
use crate::sys::{self, SingleThreaded};

/// Maximum interval between checks on processes that will not die.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The namespaces in which a shim starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NamespaceLevel {
    /// PID, mount and IPC namespaces, created as root.
    Root,
    /// PID, mount and IPC namespaces inside a user namespace.
    User,
    /// No namespaces. The shim is a subreaper and finds processes through `/proc`.
    Bare,
}

/// The isolation that a new shim was started with.
#[derive(Debug)]
pub(super) struct ShimSetup {
    pub(super) level: NamespaceLevel,
    /// Why better isolation was unavailable, as words for the exit status: `no-FEATURE:REASON`.
    pub(super) missing_features: Vec<String>,
    /// The shim's PID in the host's namespace.
    pub(super) pid: u32,
}

/// Runs `shim` to completion in a new process, at the best isolation level that works. Returns
/// `false` if that process was killed.
pub(super) fn run_isolated(
    single_threaded: SingleThreaded,
    isolation: IsolationMode,
    stack: &mut [u8],
    mut shim: impl FnMut(ShimSetup),
) -> io::Result<bool> {
    let (uid, gid) = (Uid::effective(), Gid::effective());
    let mut missing = Vec::new();
    for &level in NamespaceLevel::fallback_levels(isolation) {
        let mut setup_error = None;
        let outcome =
            sys::run_in_shared_memory_process(single_threaded, level.flags(), stack, &mut || {
                // The host's `/proc` is still mounted at this point.
                let pid = host_pid();
                match level.prepare_process(uid, gid) {
                    Ok(()) => {
                        missing.extend(level.unshare_ipc_namespace().err());
                        shim(ShimSetup {
                            level,
                            missing_features: std::mem::take(&mut missing),
                            pid,
                        });
                    }
                    Err(word) => setup_error = Some(word),
                }
            });

        match (outcome, setup_error) {
            (Ok(_), Some(word)) => missing.push(word),
            (Err(error), _) if level != NamespaceLevel::Bare => {
                missing.push(level.failure_word(&error))
            }
            (outcome, _) => return outcome,
        }
    }
    Err(io::Error::other(missing.join(" ")))
}

fn host_pid() -> u32 {
    let link = std::fs::read_link("/proc/self").ok();
    let number = link.and_then(|link| link.to_str()?.parse().ok());
    number.unwrap_or_else(std::process::id)
}

/// Reaps the shim and kills any processes that it left to the keeper, as a killed shim without a
/// PID namespace does.
///
/// A killed shim is reaped last, so that it is seen as killed for as long as any of its processes
/// is alive (`WorkerDir::is_dying`).
pub(super) fn reap_and_kill_leftovers(was_killed: bool) {
    let mut pause = Duration::from_micros(200);
    while (was_killed && !processes::descendants(Pid::this()).is_empty()) || !reap_all() {
        processes::kill_descendants(Pid::this());
        std::thread::sleep(pause);
        // Back off, because a process stuck in the kernel may stay for hours and each round scans
        // all processes on the host.
        pause = (pause * 2).min(SWEEP_INTERVAL_MAX);
    }
}

/// Reaps exited children. Returns `true` if no child is left.
fn reap_all() -> bool {
    loop {
        match sys::waitpid(-1, libc::WNOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => return false,
            Err(_) => return true,
        }
    }
}

impl NamespaceLevel {
    /// Returns the levels to try, best first.
    fn fallback_levels(isolation: IsolationMode) -> &'static [Self] {
        match isolation {
            IsolationMode::Auto if Uid::effective().is_root() => {
                &[Self::Root, Self::User, Self::Bare]
            }
            IsolationMode::Auto | IsolationMode::User => &[Self::User, Self::Bare],
            IsolationMode::None => &[Self::Bare],
        }
    }

    fn flags(self) -> libc::c_int {
        let namespaces = libc::CLONE_NEWPID | libc::CLONE_NEWNS;
        match self {
            Self::Root => namespaces,
            Self::User => namespaces | libc::CLONE_NEWUSER,
            Self::Bare => 0,
        }
    }

    fn failure_word(self, error: &io::Error) -> String {
        let kind = if self == Self::User { "user" } else { "root" };
        format!("no-{kind}-namespaces:{}", errno_name(error))
    }

    /// Prepares a new process to be a shim at this level. On failure, returns a status word for the
    /// missing feature. A namespace can be created and still be unusable, for example if `/proc`
    /// cannot be mounted.
    fn prepare_process(self, uid: Uid, gid: Gid) -> Result<(), String> {
        if self == Self::Bare {
            // Adopt the stage's orphans.
            return prctl::set_child_subreaper(true)
                .map_err(|error| format!("no-subreaper:{error:?}"));
        }

        if self == Self::User {
            map_ids(uid, gid).map_err(|error| self.failure_word(&error))?;
        }
        mounts::prepare_stage_namespaces()
    }

    /// Gives the stage its own shared memory, semaphores and message queues. System V IPC objects
    /// and POSIX message queues belong to no process, so without this namespace every killed stage
    /// would leak them until reboot.
    ///
    /// This is a separate step because a kernel may lack IPC namespaces, and the other namespaces
    /// are still useful.
    fn unshare_ipc_namespace(self) -> Result<(), String> {
        if self == Self::Bare {
            return Ok(());
        }
        unshare(CloneFlags::CLONE_NEWIPC).map_err(|error| format!("no-ipc-namespace:{error:?}"))
    }

    /// Signals all processes of the stage.
    pub(super) fn signal_all(self, signal: Signal) {
        match self {
            Self::Bare if signal == Signal::SIGKILL => processes::kill_descendants(Pid::this()),
            Self::Bare => {
                for pid in processes::descendants(Pid::this()) {
                    let _ = kill(pid, signal);
                }
            }
            // From PID 1 of a namespace, `kill(-1)` reaches every other process inside it and
            // nothing outside.
            Self::Root | Self::User => drop(kill(Pid::from_raw(-1), signal)),
        }
    }
}

/// Maps the UID and GID to themselves, so that the shim and its stage keep their identity.
fn map_ids(uid: Uid, gid: Gid) -> io::Result<()> {
    // Only a dumpable process can write these files, and the zygote made us non-dumpable. During
    // these three writes we are dumpable, and so is the keeper, which shares our memory. Any
    // process of this user can then open our memory and the worker's secrets file, and keep them
    // open. Against an attacker who waits for this moment, secrets are therefore protected only
    // where no user namespace is needed (A29 in docs/reference/faults.md).
    prctl::set_dumpable(true)?;
    let mapped = std::fs::write("/proc/self/setgroups", "deny")
        .and_then(|()| std::fs::write("/proc/self/uid_map", format!("{uid} {uid} 1\n")))
        .and_then(|()| std::fs::write("/proc/self/gid_map", format!("{gid} {gid} 1\n")));
    // Reset this even on failure, because the next level uses the same memory.
    prctl::set_dumpable(false)?;
    mapped
}
