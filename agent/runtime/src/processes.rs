//! The processes of this host as `/proc` shows them: descendants, marks, and killing by them.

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

/// Whether others are ended before this process when memory runs out. Its children have that from it.
pub(crate) fn is_oom_protected() -> bool {
    static IS_SPARED: OnceLock<bool> = OnceLock::new();
    let read = || std::fs::read_to_string(oom_score("self")).is_ok_and(|s| s.starts_with('-'));
    *IS_SPARED.get_or_init(read)
}

/// Has a process, or `self`, be no longer spared because its parent is: what users bring may take all the memory there is,
/// and others would be ended for it.
pub(crate) fn drop_oom_protection(process: impl Display) {
    if is_oom_protected() {
        // It may have ended.
        let _ = std::fs::write(oom_score(process), "0");
    }
}

/// How soon the kernel ends a process when memory runs out, from -1000 (never) to 1000.
fn oom_score(process: impl Display) -> String {
    format!("/proc/{process}/oom_score_adj")
}

/// The variable by which a stage's processes are known as ours, whatever their parent is.
pub const MARK: &str = "RUNYARD_WORKER";

/// In the place of [`MARK`], what users have started in a worker's container bears the name of their visit.
pub(crate) const VISIT: &str = "RUNYARD_VISIT";

/// A process that is left of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftoverProcess {
    /// Its number, now.
    pub pid: i32,
    /// Its name, as `ps` shows it.
    pub name: String,
    /// Its state letter; `D` can't be killed.
    pub state: char,
}

#[derive(Debug)]
struct ProcStat {
    name: String,
    state: char,
    parent: i32,
    began: u64,
}

/// A process that no later one of its number is taken for (F30).
#[derive(Debug)]
pub(crate) enum ProcessHandle {
    Pidfd(OwnedFd),
    /// Before Linux 5.3, or where a container's engine refuses the call: its number, and when it began.
    Number(Pid, u64),
}

impl ProcessHandle {
    pub(crate) fn open(pid: Pid) -> io::Result<Self> {
        match pidfd_open(pid) {
            // Older container engines refuse with EPERM what they do not know.
            Err(error)
                if [Errno::ENOSYS, Errno::EPERM]
                    .iter()
                    .any(|known| error.raw_os_error() == Some(*known as i32)) =>
            {
                Ok(Self::Number(pid, began(pid.as_raw()).ok_or(Errno::ESRCH)?))
            }
            opened => opened.map(Self::Pidfd),
        }
    }

    /// What is readable from its end on. `None`: one has to look.
    pub(crate) fn fd(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Self::Pidfd(handle) => Some(handle.as_fd()),
            Self::Number(..) => None,
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        match self {
            Self::Pidfd(handle) => {
                let mut handle = [PollFd::new(handle.as_fd(), PollFlags::POLLIN)];
                poll(&mut handle, PollTimeout::ZERO) != Ok(0)
            }
            Self::Number(pid, since) => stat(pid.as_raw())
                .is_none_or(|now| now.began != *since || now.state == 'Z' || now.state == 'X'),
        }
    }

    pub(crate) fn signal(&self, signal: Signal) -> io::Result<()> {
        match self {
            Self::Pidfd(handle) => pidfd_signal(handle, signal),
            // Numbers are given out in turn: none comes back between this look and the signal.
            Self::Number(pid, since) if began(pid.as_raw()) == Some(*since) => {
                kill(*pid, signal).map_err(io::Error::from)
            }
            Self::Number(..) => Err(Errno::ESRCH.into()),
        }
    }
}

/// When a process began, in ticks since boot: no two of one number share it. `None`: there is none.
pub(crate) fn began(pid: i32) -> Option<u64> {
    stat(pid).map(|stat| stat.began)
}

/// The child that a process had first, if it lives.
pub(crate) fn first_child(of: i32) -> Option<i32> {
    let children = pids().into_iter().filter_map(|pid| Some((stat(pid)?, pid)));
    let (first, pid) = children
        .filter(|(stat, _)| stat.parent == of)
        .min_by_key(|(stat, pid)| (stat.began, *pid))?;
    (first.state != 'Z' && first.state != 'X').then_some(pid)
}

/// Whether a process was killed. It may be stuck on its way out, or wait there for others.
pub(crate) fn is_dying(pid: i32) -> bool {
    let status = status(pid);
    let waits = |set| has_signal(&status, set, Signal::SIGKILL);
    // Its memory is the first thing to go.
    let has_none = !status.is_empty() && field(&status, "VmSize:").is_none();
    has_none || waits("SigPnd:") || waits("ShdPnd:")
}

/// The text of `/proc/PID/status`; empty if there is no such process.
fn status(pid: i32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default()
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// Whether one of a process's sets of signals has this one.
fn has_signal(status: &str, set: &str, signal: Signal) -> bool {
    let set = field(status, set).and_then(|hex| u64::from_str_radix(hex, 16).ok()).unwrap_or(0);
    set & (1 << (signal as i32 - 1)) != 0
}

/// Sends a signal to those descendants of a process that handle it, or wait for it, and answers how many did.
pub(crate) fn notify_descendants(of: Pid, signal: Signal) -> usize {
    notify(descendants(of), signal)
}

/// The same to the processes of a worker that are in a container.
pub(crate) fn notify_contained(uid: &str, signal: Signal) -> usize {
    notify(contained(uid, 0), signal)
}

/// The processes of a worker that are in a container and began `since` then, the oldest first. What else bears its mark hands
/// signals on, to whoever they might end.
pub(crate) fn contained(uid: &str, since: u64) -> Vec<Pid> {
    const INITS: [&str; 5] = ["catatonit", "podman-init", "docker-init", "tini", "dumb-init"];
    let namespace = |of: &str| std::fs::read_link(format!("/proc/{of}/ns/pid")).ok();
    let own = namespace("self");
    let is_apart = |pid: i32| namespace(&pid.to_string()).is_some_and(|theirs| Some(theirs) != own);
    let all = pids().into_iter().filter_map(|pid| Some((stat(pid)?, pid)));
    // The mark last: to read it of a process that is stuck in the kernel may hold us up.
    let marked = all.filter(|(stat, pid)| {
        let lives = stat.state != 'Z' && stat.state != 'X' && stat.began >= since;
        lives && !INITS.contains(&stat.name.as_str()) && is_apart(*pid) && is_marked(*pid, uid)
    });
    let mut found: Vec<_> = marked.map(|(stat, pid)| (stat.began, pid)).collect();
    found.sort_unstable();
    found.into_iter().map(|(_, pid)| Pid::from_raw(pid)).collect()
}

/// All that do not handle it, it might end: the shell that waits for a training knows nothing of its signals.
fn notify(processes: Vec<Pid>, signal: Signal) -> usize {
    let notified = processes.into_iter().filter(|pid| {
        let began = began(pid.as_raw());
        let Ok(handle) = ProcessHandle::open(*pid) else { return false };
        // The number may be another's since (F30).
        handles(*pid, signal) && self::began(pid.as_raw()) == began && handle.signal(signal).is_ok()
    });
    notified.count()
}

/// Whether a process handles this signal, or waits for it.
pub(crate) fn handles(pid: Pid, signal: Signal) -> bool {
    let status = status(pid.as_raw());
    has_signal(&status, "SigCgt:", signal) || has_signal(&status, "SigBlk:", signal)
}

/// Whether a process is the first of its PID namespace.
pub(crate) fn is_init(pid: Pid) -> bool {
    field(&status(pid.as_raw()), "NSpid:").is_some_and(|numbers| numbers.ends_with("\t1"))
}

fn pids() -> Vec<i32> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|e| e.file_name().to_str()?.parse().ok()).collect()
}

fn stat(pid: i32) -> Option<ProcStat> {
    let bytes = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    // The name may contain blanks and parentheses; the last `)` ends it.
    let (open, close) = (text.find('(')?, text.rfind(')')?);
    let mut rest = text.get(close + 2..)?.split(' ');
    let state = rest.next()?.chars().next()?;
    let parent = rest.next()?.parse().ok()?;
    // The 22nd field of all.
    let began = rest.nth(17)?.parse().ok()?;
    Some(ProcStat { name: text[open + 1..close].to_string(), state, parent, began })
}

/// All living descendants of a process. With a subreaper at their head, none can leave its tree.
pub(crate) fn descendants(of: Pid) -> Vec<Pid> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for pid in pids() {
        if let Some(s) = stat(pid).filter(|s| s.state != 'Z' && s.state != 'X') {
            children.entry(s.parent).or_default().push(pid);
        } else if let Some(s) = stat(pid) {
            // A zombie is dead, but its children may not be.
            children.entry(s.parent).or_default().push(-pid);
        }
    }
    let mut found = Vec::new();
    let mut open = vec![of.as_raw()];
    while let Some(pid) = open.pop() {
        for child in children.get(&pid).into_iter().flatten() {
            open.push(child.abs());
            if *child > 0 {
                found.push(Pid::from_raw(*child));
            }
        }
    }
    found
}

/// Kills all descendants. They are stopped first, until no new ones appear, so that something
/// that forks all the time can't outrun us.
pub(crate) fn kill_descendants(of: Pid) {
    let mut stopped = BTreeSet::new();
    for _ in 0..100 {
        let fresh: Vec<Pid> =
            descendants(of).into_iter().filter(|p| !stopped.contains(&p.as_raw())).collect();
        if fresh.is_empty() {
            break;
        }
        for p in fresh {
            let _ = kill(p, Signal::SIGSTOP);
            stopped.insert(p.as_raw());
        }
    }
    for p in descendants(of) {
        let _ = kill(p, Signal::SIGKILL);
    }
}

/// The processes whose environment carries this worker's mark, and those the cgroup names.
pub(crate) fn leftover_processes(uid: &str, members: &[i32]) -> Vec<LeftoverProcess> {
    let mut found = Vec::new();
    for pid in pids() {
        if !members.contains(&pid) && !is_marked(pid, uid) {
            continue;
        }
        if let Some(s) = stat(pid).filter(|s| s.state != 'Z' && s.state != 'X') {
            found.push(LeftoverProcess { pid, name: s.name, state: s.state });
        }
    }
    found
}

/// Kills what carries the mark.
pub fn kill_marked(uid: &str) {
    // Twice: a child forked while we walked is met by the second round, or by the caller's next.
    for _ in 0..2 {
        for pid in pids() {
            if is_marked(pid, uid)
                && let Some(handle) = open_marked(pid, uid)
            {
                let _ = handle.signal(Signal::SIGKILL);
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A handle on a process that carries the mark. That is read *after* the handle was opened, so a number that was taken over
/// by a foreign process meanwhile can't be hit (F30).
pub(crate) fn open_marked(pid: i32, uid: &str) -> Option<ProcessHandle> {
    let handle = ProcessHandle::open(Pid::from_raw(pid)).ok()?;
    is_marked(pid, uid).then_some(handle)
}

fn is_marked(pid: i32, uid: &str) -> bool {
    let Ok(env) = std::fs::read(format!("/proc/{pid}/environ")) else { return false };
    let mark = format!("{MARK}={uid}");
    env.split(|b| *b == 0).any(|pair| pair == mark.as_bytes())
}

/// Sends a signal to the processes of all visits whose names begin so, and to what these have started, each once.
pub(crate) fn signal_exec_processes(visits: &str, signal: Signal) {
    let mark = format!("{VISIT}={visits}");
    let is_visitor = |pid: i32| {
        let env = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        env.split(|b| *b == 0).any(|pair| pair.starts_with(mark.as_bytes()))
    };
    let family = |of: i32| {
        let of = Pid::from_raw(of);
        let mut all = descendants(of);
        all.push(of);
        all
    };
    let mut told = BTreeSet::new();
    for visitor in pids().into_iter().filter(|pid| is_visitor(*pid)) {
        let open = |pid: Pid| Some((pid, ProcessHandle::open(pid).ok()?));
        let handles: Vec<_> = family(visitor).into_iter().filter_map(open).collect();
        // Whoever is still of it was so when its handle was opened (F30).
        let still = family(visitor);
        if !is_visitor(visitor) {
            continue;
        }
        for (pid, handle) in handles {
            if still.contains(&pid) && told.insert(pid) {
                // It may have ended.
                let _ = handle.signal(signal);
            }
        }
    }
}
