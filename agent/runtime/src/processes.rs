//! Finds and signals processes through `/proc`, by ancestry or by a marker variable in their
//! environment.

mod activity;
mod exit_trap;
mod snapshot;

pub(crate) use activity::is_exec_marker_of;
pub use activity::{cpu_ticks, exec_session_pids};
pub use snapshot::StageProcess;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::sys::{pidfd_open, pidfd_signal};

/// Returns whether this process has a negative OOM score adjustment, which its children inherit.
pub(crate) fn is_oom_protected() -> bool {
    static IS_PROTECTED: OnceLock<bool> = OnceLock::new();
    let read = || {
        std::fs::read_to_string(oom_score_adj_path("self"))
            .is_ok_and(|score| score.starts_with('-'))
    };
    *IS_PROTECTED.get_or_init(read)
}

/// Removes inherited OOM protection from a PID or `self`. User code may use all memory, and other
/// processes would then be killed in its place.
pub(crate) fn drop_oom_protection(process: impl Display) {
    if is_oom_protected() {
        // The process may have exited.
        let _ = std::fs::write(oom_score_adj_path(process), "0");
    }
}

/// Returns the path of a process's OOM score adjustment, which ranges from -1000 (never killed) to
/// 1000.
fn oom_score_adj_path(process: impl Display) -> String {
    format!("/proc/{process}/oom_score_adj")
}

/// The marker variable that identifies a worker's processes, regardless of their parent.
pub const WORKER_MARKER: &str = "RUNYARD_WORKER";

/// The environment entry that marks a launcher such as torchrun, but not its ranks. A launcher gets
/// no checkpoint signal, because it would end the ranks or forward it to shells that die of it.
pub const RANK_LAUNCHER_MARK: &str = "RUNYARD_LAUNCHER=1";

/// The marker variable of processes that users start in a worker. Its value ends with `/` and the
/// worker's unique ID. In a container it replaces [`WORKER_MARKER`], and starts with the name of the
/// exec session.
pub(crate) const EXEC_MARKER: &str = "RUNYARD_VISIT";

/// A living process of a worker. It is a leftover once the worker has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftoverProcess {
    /// The current PID.
    pub pid: i32,
    /// The process name, as `ps` shows it.
    pub name: String,
    /// The state letter. A process in state `D` cannot be killed.
    pub state: char,
}

#[derive(Debug)]
struct ProcStat {
    name: String,
    state: char,
    parent: i32,
    started_ticks: u64,
}

impl ProcStat {
    /// Returns whether the process is neither a zombie nor dead.
    fn is_alive(&self) -> bool {
        self.state != 'Z' && self.state != 'X'
    }
}

/// A handle on a process that is safe against PID reuse (F30 in `docs/reference/faults.md`).
#[derive(Debug)]
pub(crate) enum ProcessHandle {
    Pidfd(OwnedFd),
    /// The PID and start time. A fallback before Linux 5.3, or where a container engine blocks
    /// `pidfd_open`.
    PidAndStart(Pid, u64),
}

impl ProcessHandle {
    pub(crate) fn open(pid: Pid) -> io::Result<Self> {
        match pidfd_open(pid) {
            // Older container engines reject unknown system calls with EPERM.
            Err(error)
                if [Errno::ENOSYS, Errno::EPERM]
                    .iter()
                    .any(|errno| error.raw_os_error() == Some(*errno as i32)) =>
            {
                Ok(Self::PidAndStart(pid, start_ticks(pid.as_raw()).ok_or(Errno::ESRCH)?))
            }
            opened => opened.map(Self::Pidfd),
        }
    }

    /// Returns a descriptor that becomes readable when the process exits. If it returns `None`, the
    /// caller must poll.
    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Self::Pidfd(handle) => Some(handle.as_fd()),
            Self::PidAndStart(..) => None,
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        match self {
            Self::Pidfd(handle) => {
                let mut handle = [PollFd::new(handle.as_fd(), PollFlags::POLLIN)];
                poll(&mut handle, PollTimeout::ZERO) != Ok(0)
            }
            Self::PidAndStart(pid, started_ticks) => read_proc_stat(pid.as_raw())
                .is_none_or(|stat| stat.started_ticks != *started_ticks || !stat.is_alive()),
        }
    }

    pub(crate) fn signal(&self, signal: Signal) -> io::Result<()> {
        match self {
            Self::Pidfd(handle) => pidfd_signal(handle, signal),
            // PIDs are allocated sequentially, so this one cannot be reused between the check and
            // the signal.
            Self::PidAndStart(pid, started_ticks)
                if start_ticks(pid.as_raw()) == Some(*started_ticks) =>
            {
                kill(*pid, signal).map_err(io::Error::from)
            }
            Self::PidAndStart(..) => Err(Errno::ESRCH.into()),
        }
    }
}

/// Returns a process's start time in clock ticks since boot, which distinguishes processes that
/// reuse a PID. Returns `None` if there is no such process.
pub(crate) fn start_ticks(pid: i32) -> Option<u64> {
    read_proc_stat(pid).map(|stat| stat.started_ticks)
}

/// Returns the PID of a process's parent, which is 0 if it has none in this PID namespace. Returns
/// `None` if there is no such process.
pub(crate) fn parent(pid: i32) -> Option<i32> {
    read_proc_stat(pid).map(|stat| stat.parent)
}

/// Returns a process's effective user ID, or `None` if there is no such process.
pub(crate) fn user_id(pid: i32) -> Option<u32> {
    status_field(&read_proc_status(pid), "Uid:")?.split('\t').nth(1)?.parse().ok()
}

/// Returns the oldest child of a process, if that child is still alive.
pub(crate) fn oldest_child(parent: i32) -> Option<i32> {
    let children = pids().into_iter().filter_map(|pid| Some((read_proc_stat(pid)?, pid)));
    let (oldest, pid) = children
        .filter(|(stat, _)| stat.parent == parent)
        .min_by_key(|(stat, pid)| (stat.started_ticks, *pid))?;
    oldest.is_alive().then_some(pid)
}

/// Returns whether a process has been killed. It may be stuck while exiting, or waiting for other
/// processes.
pub(crate) fn is_dying(pid: i32) -> bool {
    let status = read_proc_status(pid);
    let has_pending_kill = |set| signal_set_contains(&status, set, Signal::SIGKILL);
    // An exiting process releases its memory first.
    let has_no_memory = !status.is_empty() && status_field(&status, "VmSize:").is_none();
    has_no_memory || has_pending_kill("SigPnd:") || has_pending_kill("ShdPnd:")
}

/// Returns the contents of `/proc/PID/status`, or an empty string if there is no such process.
fn read_proc_status(pid: i32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default()
}

fn status_field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// Returns whether the signal set named `set` in a process's status contains `signal`.
fn signal_set_contains(status: &str, set: &str, signal: Signal) -> bool {
    let set =
        status_field(status, set).and_then(|hex| u64::from_str_radix(hex, 16).ok()).unwrap_or(0);
    set & (1 << (signal as i32 - 1)) != 0
}

/// Sends a signal to the descendants of a process that handle or block it. Returns how many were
/// signalled.
pub(crate) fn notify_descendants(ancestor: Pid, signal: Signal) -> usize {
    notify(descendants(ancestor), signal)
}

/// Sends a signal to a worker's containerized processes that handle or block it. Returns how many
/// were signalled.
pub(crate) fn notify_container_processes(worker_uid: &str, signal: Signal) -> usize {
    let since_boot = 0;
    notify(container_processes(worker_uid, since_boot), signal)
}

/// Returns a worker's containerized processes that started at or after `since_ticks`, oldest first. The
/// other marked processes, the engine's client and init, are excluded because they would forward
/// signals to processes that might die of them.
pub(crate) fn container_processes(worker_uid: &str, since_ticks: u64) -> Vec<Pid> {
    const INITS: [&str; 5] = ["catatonit", "podman-init", "docker-init", "tini", "dumb-init"];
    let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/pid")).ok();
    let our_namespace = namespace("self");
    let is_in_other_namespace =
        |pid: i32| namespace(&pid.to_string()).is_some_and(|theirs| Some(theirs) != our_namespace);

    let processes = pids().into_iter().filter_map(|pid| Some((read_proc_stat(pid)?, pid)));
    // Check the marker last, because reading the environment of a process that is stuck in the
    // kernel may block.
    let marked = processes.filter(|(stat, pid)| {
        stat.is_alive()
            && stat.started_ticks >= since_ticks
            && !INITS.contains(&stat.name.as_str())
            && is_in_other_namespace(*pid)
            && is_marked(*pid, worker_uid)
    });

    let mut by_age: Vec<_> = marked.map(|(stat, pid)| (stat.started_ticks, pid)).collect();
    by_age.sort_unstable();
    by_age.into_iter().map(|(_, pid)| Pid::from_raw(pid)).collect()
}

/// Signals only the processes that handle or block `signal`, because it could kill the others. For
/// example, the shell that waits for a training script does not handle that script's signals.
fn notify(processes: Vec<Pid>, signal: Signal) -> usize {
    let notified = processes.into_iter().filter(|pid| {
        let started_ticks = start_ticks(pid.as_raw());
        let Ok(handle) = ProcessHandle::open(*pid) else { return false };
        let should_signal =
            handles_signal(*pid, signal) && !has_variable(pid.as_raw(), RANK_LAUNCHER_MARK);
        // Check the start time again, because the PID may have been reused (F30).
        should_signal && start_ticks(pid.as_raw()) == started_ticks && handle.signal(signal).is_ok()
    });
    notified.count()
}

/// Returns whether a process has a handler for `signal`, or blocks it in order to wait for it.
pub(crate) fn handles_signal(pid: Pid, signal: Signal) -> bool {
    let status = read_proc_status(pid.as_raw());
    (signal_set_contains(&status, "SigCgt:", signal)
        || signal_set_contains(&status, "SigBlk:", signal))
        && !exit_trap::dies_of(pid.as_raw(), &status, signal)
}

/// Returns whether a process is PID 1 of its PID namespace.
pub(crate) fn is_init(pid: Pid) -> bool {
    status_field(&read_proc_status(pid.as_raw()), "NSpid:")
        .is_some_and(|numbers| numbers.ends_with("\t1"))
}

pub(crate) fn pids() -> Vec<i32> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

fn read_proc_stat(pid: i32) -> Option<ProcStat> {
    let bytes = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&bytes);

    // The name may contain spaces and parentheses, so the last `)` ends it.
    let (open, close) = (text.find('(')?, text.rfind(')')?);
    let mut rest = text.get(close + 2..)?.split(' ');
    let state = rest.next()?.chars().next()?;
    let parent = rest.next()?.parse().ok()?;
    // The start time is field 22 of the line.
    let started_ticks = rest.nth(17)?.parse().ok()?;
    Some(ProcStat { name: text[open + 1..close].to_string(), state, parent, started_ticks })
}

/// Returns all living descendants of a process. If that process is a subreaper, none can escape its
/// tree.
pub(crate) fn descendants(ancestor: Pid) -> Vec<Pid> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for pid in pids() {
        if let Some(process) = read_proc_stat(pid).filter(ProcStat::is_alive) {
            children.entry(process.parent).or_default().push(pid);
        } else if let Some(process) = read_proc_stat(pid) {
            // A zombie is dead, but its children may not be. The negative PID marks it.
            children.entry(process.parent).or_default().push(-pid);
        }
    }

    let mut descendant_pids = Vec::new();
    let mut pending = vec![ancestor.as_raw()];
    while let Some(pid) = pending.pop() {
        for child in children.get(&pid).into_iter().flatten() {
            pending.push(child.abs());
            if *child > 0 {
                descendant_pids.push(Pid::from_raw(*child));
            }
        }
    }
    descendant_pids
}

/// Kills all descendants of a process. They are first stopped until no new ones appear, so that a
/// process that forks constantly cannot outrun the scan.
pub(crate) fn kill_descendants(ancestor: Pid) {
    let mut stopped = BTreeSet::new();
    for _ in 0..100 {
        let new_pids: Vec<Pid> = descendants(ancestor)
            .into_iter()
            .filter(|pid| !stopped.contains(&pid.as_raw()))
            .collect();
        if new_pids.is_empty() {
            break;
        }
        for pid in new_pids {
            let _ = kill(pid, Signal::SIGSTOP);
            stopped.insert(pid.as_raw());
        }
    }

    for pid in descendants(ancestor) {
        let _ = kill(pid, Signal::SIGKILL);
    }
}

/// Returns the living processes that carry this worker's marker or are among `cgroup_members`.
pub(crate) fn worker_processes(worker_uid: &str, cgroup_members: &[i32]) -> Vec<LeftoverProcess> {
    let mut found = Vec::new();
    for pid in pids() {
        if !cgroup_members.contains(&pid) && !is_marked(pid, worker_uid) {
            continue;
        }
        if let Some(process) = read_proc_stat(pid).filter(ProcStat::is_alive) {
            found.push(LeftoverProcess { pid, name: process.name, state: process.state });
        }
    }
    found
}

/// Kills all processes that carry the marker of the worker `worker_uid`.
pub fn kill_marked_processes(worker_uid: &str) {
    // Scan twice. A child forked during a scan is caught by the second one, or by the caller's next
    // call.
    for _ in 0..2 {
        for pid in pids() {
            if is_marked(pid, worker_uid)
                && let Some(handle) = open_marked_process(pid, worker_uid)
            {
                let _ = handle.signal(Signal::SIGKILL);
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Opens a handle on a process if it carries the worker's marker. The marker is read *after* the
/// handle is opened, so an unrelated process that has reused the PID is never hit (F30).
pub(crate) fn open_marked_process(pid: i32, worker_uid: &str) -> Option<ProcessHandle> {
    let handle = ProcessHandle::open(Pid::from_raw(pid)).ok()?;
    is_marked(pid, worker_uid).then_some(handle)
}

fn is_marked(pid: i32, worker_uid: &str) -> bool {
    has_variable(pid, &format!("{WORKER_MARKER}={worker_uid}"))
}

/// Returns whether a process started with `entry`, a `NAME=value`, in its environment.
fn has_variable(pid: i32, entry: &str) -> bool {
    let Ok(env) = std::fs::read(format!("/proc/{pid}/environ")) else { return false };
    env.split(|byte| *byte == 0).any(|pair| pair == entry.as_bytes())
}

/// Sends a signal, once each, to the processes of all exec sessions whose names start with
/// `session_prefix`, and to their descendants.
pub(crate) fn signal_exec_processes(session_prefix: &str, signal: Signal) {
    let mark = format!("{EXEC_MARKER}={session_prefix}");
    let is_in_session = |pid: i32| {
        let env = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        env.split(|byte| *byte == 0).any(|pair| pair.starts_with(mark.as_bytes()))
    };
    let process_tree = |root: i32| {
        let root = Pid::from_raw(root);
        let mut tree = descendants(root);
        tree.push(root);
        tree
    };

    let mut signalled = BTreeSet::new();
    for member in pids().into_iter().filter(|pid| is_in_session(*pid)) {
        let open = |pid: Pid| Some((pid, ProcessHandle::open(pid).ok()?));
        let handles: Vec<_> = process_tree(member).into_iter().filter_map(open).collect();
        // A PID that is still in the tree was also in it when its handle was opened (F30).
        let current_tree = process_tree(member);
        if !is_in_session(member) {
            continue;
        }

        for (pid, handle) in handles {
            if current_tree.contains(&pid) && signalled.insert(pid) {
                // The process may have exited.
                let _ = handle.signal(signal);
            }
        }
    }
}
