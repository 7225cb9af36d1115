//! A command in the room of a worker that runs: its namespaces and cgroups, its folder, user and variables.
//!
//! Of a process with several threads, as the agent is one, none can enter a namespace. So this very binary is started for
//! each command: it enters, starts the command, passes signals on to it, and ends as it does.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, setns};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, Uid, fchown, getppid, setsid};

use crate::cgroup::WorkerCgroups;
use crate::processes::{self, MARK, ProcessHandle};
use crate::shim::StageCommand;
use crate::spec::WorkerSpec;
use crate::sys::{self, SingleThreaded, exit_now};
use crate::worker::WorkerDir;

/// The hidden first argument that makes the binary enter a worker.
const ENTER: &str = "__enter";
/// The word for a command that has a terminal, and for one that has none.
const TERMINAL: &str = "terminal";
const PIPES: &str = "pipes";
/// Stands before the names of the command's own variables until it is there: on the way no loader or library goes by them.
const OWN: &str = "OWN_";
/// The exit code where the worker can't be entered, and where the command can't be started; others have the same.
const NOT_ENTERED: i32 = 125;
const NOT_STARTED: i32 = 127;
/// What a command is passed. HUP says that whoever asked for it has left.
const PASSED: [Signal; 6] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];
/// Between that HUP and KILL.
const GRACE: Duration = Duration::from_secs(2);
/// Between two looks at a process that has no descriptor.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes of the stack on which a command begins.
const STACK: usize = 256 << 10;

/// The arguments and variables by which the binary starts `argv` in the room of a worker.
pub(crate) fn ask(
    command: &mut Command,
    worker: &WorkerDir,
    argv: &[String],
    env: &BTreeMap<String, String>,
    has_terminal: bool,
) {
    command.arg(ENTER).arg(worker.path()).arg(if has_terminal { TERMINAL } else { PIPES });
    command.args(argv).env_clear();
    command.envs(env.iter().map(|(name, value)| (format!("{OWN}{name}"), value)));
}

/// Enters a worker when the command line says so, and ends with the command; returns otherwise.
pub(crate) fn dispatch() {
    let mut args = std::env::args_os().skip(1);
    if args.next().as_deref() != Some(OsStr::new(ENTER)) {
        return;
    }
    let code = enter(args).unwrap_or_else(|why| {
        say(&why);
        NOT_ENTERED
    });
    exit_now(code)
}

/// Tells whoever asked for the command, by its standard error.
fn say(text: &str) {
    let _ = writeln!(io::stderr(), "runyard: {text}");
}

fn enter(mut args: impl Iterator<Item = OsString>) -> Result<i32, String> {
    let proof = SingleThreaded::check().map_err(|error| error.to_string())?;
    let (Some(dir), Some(terminal)) = (args.next(), args.next()) else {
        return Err("only an agent starts this".into());
    };
    // Nobody of the same user may look into this process (A29): it has the stage's variables, secrets among them.
    prctl::set_dumpable(false).map_err(|error| error.to_string())?;
    let (room, stage) = ExecTarget::of(Path::new(&dir), args.collect())?;
    let agent = agent();
    // From before the command on, so that its end is not missed.
    let mut mask = SigSet::empty();
    PASSED.into_iter().chain([Signal::SIGCHLD]).for_each(|signal| mask.add(signal));
    let signals = mask
        .thread_block()
        .and_then(|()| SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK))
        .map_err(|error| format!("cannot wait for the command: {error}"))?;
    let nothing = File::open("/dev/null").map_err(|error| format!("/dev/null: {error}"))?;
    let command = match room.begin(proof, terminal == TERMINAL)? {
        Ok(command) => command,
        Err(why) => {
            say(&why);
            return Ok(NOT_STARTED);
        }
    };
    // Whoever writes to it is to learn when the command has closed it.
    let _ = nix::unistd::dup2_stdin(&nothing);
    Ok(ExecSupervisor { command, signals, stage: Some(stage), agent, kill_at: None }.run())
}

/// Where the command goes.
struct ExecTarget {
    /// The worker's, but for what is run.
    spec: WorkerSpec,
    env: Vec<CString>,
    /// The namespaces that are not ours, in the order in which they are entered.
    namespaces: Vec<(&'static str, File)>,
}

impl ExecTarget {
    /// The room of the worker whose folder this is, and a handle on the stage's main process: with that all in it ends.
    fn of(dir: &Path, argv: Vec<OsString>) -> Result<(Self, ProcessHandle), String> {
        let worker = WorkerDir::adopt(dir).map_err(|error| error.to_string())?;
        let ended = || format!("{} has ended", worker.uid());
        let looked = worker.main().map_err(|error| error.to_string())?;
        let main = looked.ok_or_else(ended)?;
        let stage = ProcessHandle::open(Pid::from_raw(main)).map_err(|_| ended())?;
        let spec = worker.spec().map_err(|error| error.to_string())?;
        let room = Self {
            env: variables(&spec, main),
            namespaces: namespaces(main)
                .map_err(|error| format!("cannot find its room: {error}"))?,
            spec: WorkerSpec { argv, direct: Vec::new(), ..spec },
        };
        // If the number is still its own, all that was read by it was.
        match worker.main() {
            Ok(Some(still)) if still == main => Ok((room, stage)),
            _ => Err(ended()),
        }
    }

    /// Starts the command; the inner error is its own.
    fn begin(
        self,
        proof: SingleThreaded,
        has_terminal: bool,
    ) -> Result<Result<Pid, String>, String> {
        let Self { spec, env, mut namespaces } = self;
        let lost = |error| format!("its output: {error}");
        let stdout = io::stdout().as_fd().try_clone_to_owned().map_err(lost)?;
        let stderr = io::stderr().as_fd().try_clone_to_owned().map_err(lost)?;
        let entrances = WorkerCgroups::planned(&spec.cgroups).entrances();
        // That of the mounts is for the command alone: here the host's processes are to be seen.
        let mounts = namespaces.pop_if(|(name, _)| *name == "mnt");
        let join = |(name, namespace): &(&str, File)| {
            setns(namespace, CloneFlags::empty())
                .map_err(|error| format!("cannot enter its {name} namespace: {error}"))
        };
        namespaces.iter().try_for_each(join)?;
        let mut stage = StageCommand { spec: &spec, env, entrances, stdin: None, stdout, stderr };
        let mut failed = None;
        let command = sys::fork_to_exec(proof, &mut vec![0; STACK], || {
            let mut words = Vec::new();
            let ready = mounts
                .iter()
                .try_for_each(join)
                .and_then(|()| if has_terminal { take_terminal(&spec) } else { Ok(()) })
                .and_then(|()| stage.prepare(&mut words));
            failed = Some(match ready {
                Ok(()) if words.is_empty() => stage.exec(),
                // Outside of them it would have what the stage may not.
                Ok(()) => format!("cannot enter its cgroups: {}", words.join(" ")),
                Err(why) => why,
            });
            NOT_STARTED
        });
        let command = command.map_err(|error| format!("cannot start a process: {error}"))?;
        Ok(failed.map_or(Ok(command), Err))
    }
}

/// Makes standard input the terminal by which the command is controlled.
fn take_terminal(spec: &WorkerSpec) -> Result<(), String> {
    let terminal = io::stdin();
    let owner = spec.user.as_ref().map(|user| Uid::from_raw(user.uid));
    setsid()
        .and_then(|_| if owner.is_some() { fchown(&terminal, owner, None) } else { Ok(()) })
        .map_err(io::Error::from)
        .and_then(|()| sys::set_controlling_terminal(terminal.as_fd()))
        .map_err(|error| format!("cannot take the terminal: {error}"))
}

/// The stage's variables, and the command's own. Secrets are in no file: they come from the stage itself.
fn variables(spec: &WorkerSpec, main: i32) -> Vec<CString> {
    let mut all = BTreeMap::new();
    let begun_with = std::fs::read(format!("/proc/{main}/environ")).unwrap_or_default();
    for pair in begun_with.split(|byte| *byte == 0) {
        // A program may have written other things there.
        if let Some((name, value)) = split(pair).filter(|(name, _)| is_name(name)) {
            all.insert(name.to_vec(), value.to_vec());
        }
    }
    for (name, value) in &spec.env {
        all.insert(name.as_bytes().to_vec(), value.as_bytes().to_vec());
    }
    for (name, value) in std::env::vars_os() {
        if let Some(name) = name.as_bytes().strip_prefix(OWN.as_bytes()) {
            all.insert(name.to_vec(), value.into_vec());
        }
    }
    all.insert(MARK.into(), spec.uid.clone().into());
    let pair = |(name, value): (Vec<u8>, Vec<u8>)| CString::new([&name[..], b"=", &value].concat());
    all.into_iter().filter_map(|one| pair(one).ok()).collect()
}

fn split(pair: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = pair.iter().position(|byte| *byte == b'=')?;
    Some((&pair[..at], &pair[at + 1..]))
}

fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// The namespaces of a process that are not ours. The user's comes first, since it gives the right to enter the others.
fn namespaces(main: i32) -> io::Result<Vec<(&'static str, File)>> {
    let mut found = Vec::new();
    for name in ["user", "ipc", "uts", "net", "pid", "mnt"] {
        let theirs = match File::open(format!("/proc/{main}/ns/{name}")) {
            // The kernel knows none of this kind.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            theirs => theirs?,
        };
        let ours = std::fs::metadata(format!("/proc/self/ns/{name}"))?;
        if theirs.metadata()?.ino() != ours.ino() {
            found.push((name, theirs));
        }
    }
    Ok(found)
}

/// A handle on the agent that has started us. (PR_SET_PDEATHSIG would tell of the end of its thread.)
fn agent() -> Option<ProcessHandle> {
    let parent = getppid();
    ProcessHandle::open(parent).ok().filter(|_| getppid() == parent)
}

/// Waits for the command.
struct ExecSupervisor {
    command: Pid,
    signals: SignalFd,
    /// `None` once it has ended, as for the agent.
    stage: Option<ProcessHandle>,
    agent: Option<ProcessHandle>,
    kill_at: Option<Instant>,
}

impl ExecSupervisor {
    /// To its end; the exit code is the command's, 128 + n for signal n.
    fn run(mut self) -> i32 {
        loop {
            if let Ok(Some((_, status))) = sys::wait(self.command.as_raw(), libc::WNOHANG) {
                if libc::WIFEXITED(status) {
                    return libc::WEXITSTATUS(status);
                }
                if self.stage.as_ref().is_none_or(ProcessHandle::has_ended) {
                    say("the stage has ended, and with it all that was started beside it");
                }
                return 128 + libc::WTERMSIG(status);
            }
            if self.kill_at.is_some_and(|at| at <= Instant::now()) {
                self.kill();
                self.kill_at = Some(Instant::now() + GRACE);
            }
            self.turn();
        }
    }

    fn turn(&mut self) {
        let handles = || self.stage.iter().chain(&self.agent);
        let left = self.kill_at.map(|at| at.saturating_duration_since(Instant::now()));
        let look = handles().any(|process| process.fd().is_none()).then_some(POLL_INTERVAL);
        let timeout = left.into_iter().chain(look).min().map_or(PollTimeout::NONE, |left| {
            PollTimeout::try_from(left.as_millis() as i32 + 1).unwrap_or(PollTimeout::ZERO)
        });
        let on = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let mut fds = vec![on(self.signals.as_fd())];
        fds.extend(handles().filter_map(ProcessHandle::fd).map(on));
        if let Err(error) = poll(&mut fds, timeout)
            && error != Errno::EINTR
        {
            // Out of memory: nothing of ours can be wrong with the descriptors.
            std::thread::sleep(Duration::from_millis(10));
        }
        while let Ok(Some(came)) = self.signals.read_signal() {
            match Signal::try_from(came.ssi_signo.cast_signed()) {
                Ok(Signal::SIGCHLD) | Err(_) => {}
                Ok(Signal::SIGHUP) => self.hang_up(),
                Ok(signal) => drop(killpg(self.command, signal)),
            }
        }
        // Where the kernel does not do it, all in the room of a stage ends with it all the same.
        if self.stage.take_if(|stage| stage.has_ended()).is_some() {
            self.kill();
            self.kill_at = Some(Instant::now() + GRACE);
        }
        if self.agent.take_if(|agent| agent.has_ended()).is_some() {
            self.hang_up();
        }
    }

    /// Nobody is there any more for whom it runs.
    fn hang_up(&mut self) {
        let _ = killpg(self.command, Signal::SIGHUP);
        let _ = killpg(self.command, Signal::SIGCONT);
        self.kill_at.get_or_insert(Instant::now() + GRACE);
    }

    fn kill(&self) {
        processes::kill_descendants(self.command);
        let _ = kill(self.command, Signal::SIGKILL);
    }
}
