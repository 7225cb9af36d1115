//! What a shim stands on: the namespaces it begins in, and its power over the processes in them.
//!
//! A shim is the first process of its stage's PID namespace. So it reaps what the stage leaves
//! behind, one `kill` reaches all of it, and whatever ends the shim ends the stage: by the kernel. What lives on without
//! a process, as System V's shared memory does, ends with an IPC namespace.

use std::io;
use std::time::Duration;

use nix::libc;
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Gid, Pid, Uid};

use super::mounts;
use crate::cgroup::short;
use crate::processes;
use crate::spec::IsolationMode;
use crate::sys::{self, SingleThreaded};

/// Between two looks at what does not die.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Which namespaces a shim begins in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NamespaceLevel {
    /// PID, mount and IPC namespace, as root.
    Root,
    /// The same inside a user namespace.
    User,
    /// None: a subreaper that walks `/proc`.
    Bare,
}

/// What a shim begins with.
#[derive(Debug)]
pub(super) struct ShimSetup {
    pub(super) level: NamespaceLevel,
    /// Why no more was to be had, in words of the status.
    pub(super) missing: Vec<String>,
    /// Its process number, as the host counts.
    pub(super) pid: u32,
}

/// Runs `shim` to its end, in a process at the best level that works here. False: it was killed.
pub(super) fn run(
    proof: SingleThreaded,
    isolate: IsolationMode,
    stack: &mut [u8],
    mut shim: impl FnMut(ShimSetup),
) -> io::Result<bool> {
    let ids = (Uid::effective(), Gid::effective());
    let mut missing = Vec::new();
    for &level in NamespaceLevel::ladder(isolate) {
        let mut refused = None;
        let ended = sys::run_beside(proof, level.flags(), stack, &mut || {
            // The host's `/proc` is still there.
            let pid = host_pid();
            match level.settle(ids) {
                Ok(()) => {
                    missing.extend(level.separate_ipc().err());
                    shim(ShimSetup { level, missing: std::mem::take(&mut missing), pid });
                }
                Err(why) => refused = Some(why),
            }
        });
        match (ended, refused) {
            (Ok(_), Some(why)) => missing.push(why),
            (Err(e), _) if level != NamespaceLevel::Bare => missing.push(level.refused(&e)),
            (ended, _) => return ended,
        }
    }
    Err(io::Error::other(missing.join(" ")))
}

fn host_pid() -> u32 {
    let link = std::fs::read_link("/proc/self").ok();
    let number = link.and_then(|link| link.to_str()?.parse().ok());
    number.unwrap_or_else(std::process::id)
}

/// Reaps the shim, and kills before whatever one without a PID namespace has left to its parent, which it does when it
/// was `killed` itself: as long as something of it lives, it is seen to have been killed (`WorkerDir::is_dying`).
pub(super) fn sweep(killed: bool) {
    let mut pause = Duration::from_micros(200);
    while (killed && !processes::descendants(Pid::this()).is_empty()) || !reap_all() {
        processes::kill_descendants(Pid::this());
        std::thread::sleep(pause);
        // What is stuck in the kernel may stay for hours, and each round walks through all processes of the host.
        pause = (pause * 2).min(SWEEP_INTERVAL_MAX);
    }
}

/// True when no child is left.
fn reap_all() -> bool {
    loop {
        match sys::wait(-1, libc::WNOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => return false,
            Err(_) => return true,
        }
    }
}

impl NamespaceLevel {
    /// What to try, best first.
    fn ladder(isolate: IsolationMode) -> &'static [Self] {
        match isolate {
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

    fn refused(self, e: &io::Error) -> String {
        let of = if self == Self::User { "user" } else { "root" };
        format!("no-{of}-namespaces:{}", short(e))
    }

    /// Makes a fresh process one that can be a shim. `Err` says what is missing: a namespace can be
    /// had and be of no use, where `/proc` can't be mounted, for one.
    fn settle(self, ids: (Uid, Gid)) -> Result<(), String> {
        if self == Self::Bare {
            // What the stage leaves comes to us.
            return prctl::set_child_subreaper(true).map_err(|e| format!("no-subreaper:{e:?}"));
        }
        if self == Self::User {
            map_ids(ids).map_err(|e| self.refused(&e))?;
        }
        mounts::separate()
    }

    /// Gives the stage shared memory, semaphores and message queues of its own. A kernel may have no such namespace,
    /// and the others are worth having without it.
    fn separate_ipc(self) -> Result<(), String> {
        if self == Self::Bare {
            return Ok(());
        }
        unshare(CloneFlags::CLONE_NEWIPC).map_err(|e| format!("no-ipc-namespace:{e:?}"))
    }

    /// Signals all processes of the stage.
    pub(super) fn signal_all(self, signal: Signal) {
        match self {
            Self::Bare if signal == Signal::SIGKILL => processes::kill_descendants(Pid::this()),
            Self::Bare => {
                for p in processes::descendants(Pid::this()) {
                    let _ = kill(p, signal);
                }
            }
            // The first of a PID namespace reaches all in it but itself, and nothing outside.
            Self::Root | Self::User => drop(kill(Pid::from_raw(-1), signal)),
        }
    }
}

/// The shim and its stage keep their user and group: each is mapped onto itself.
fn map_ids((uid, gid): (Uid, Gid)) -> io::Result<()> {
    // Only a process that may be traced can write them, and the zygote has seen to it that we are none. For the
    // time of these three writes we are one, and our keeper with us, since the memory is one: then any process of
    // this user can open our memory and the file in which the worker's secrets wait, and keeps what it has opened.
    // So against somebody who waits for this moment, A29 is promised only where no user namespace is needed.
    prctl::set_dumpable(true)?;
    let mapped = std::fs::write("/proc/self/setgroups", "deny")
        .and_then(|()| std::fs::write("/proc/self/uid_map", format!("{uid} {uid} 1\n")))
        .and_then(|()| std::fs::write("/proc/self/gid_map", format!("{gid} {gid} 1\n")));
    // Whether it worked or not: the next level has the same memory.
    prctl::set_dumpable(false)?;
    mapped
}
