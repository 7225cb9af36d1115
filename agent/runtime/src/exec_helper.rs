//! Runs a command inside a running worker, with its namespaces, cgroups, working directory, user
//! and environment.
//!
//! A multi-threaded process such as the agent cannot enter these namespaces. The agent therefore
//! re-executes its own binary as a helper for each command. The helper enters the worker, starts
//! the command, forwards signals to it and exits with its status.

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
use crate::processes::{self, EXEC_MARKER, ProcessHandle, WORKER_MARKER};
use crate::shim::{StageCommand, stage_variables};
use crate::spec::WorkerSpec;
use crate::sys::{self, SingleThreaded, exit_now};
use crate::worker::WorkerDir;

/// The hidden first argument that selects exec helper mode.
const HELPER_ARGUMENT: &str = "__enter";
/// The argument that says whether the command has a terminal or pipes.
const TERMINAL: &str = "terminal";
const PIPES: &str = "pipes";
/// Prefix for the command's own variables while they pass through the helper, so that the helper's
/// loader and libraries do not act on them.
const COMMAND_ENV_PREFIX: &str = "OWN_";
/// Exit codes for failing to enter the worker and for failing to start the command. They match
/// those of `docker exec` and `env`.
const EXIT_NOT_ENTERED: i32 = 125;
const EXIT_NOT_STARTED: i32 = 127;
/// Signals that are forwarded to the command. SIGHUP means that the client has disconnected.
const FORWARDED_SIGNALS: [Signal; 6] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];
/// Grace period between SIGHUP and SIGKILL.
const GRACE: Duration = Duration::from_secs(2);
/// How often to poll a process that has no pidfd.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Size in bytes of the stack that the command's process uses until exec.
const STACK_BYTES: usize = 256 << 10;

/// Sets the arguments and environment that make the helper run `argv` inside a worker.
pub(crate) fn configure_command(
    command: &mut Command,
    worker: &WorkerDir,
    argv: &[String],
    env: &BTreeMap<String, String>,
    has_terminal: bool,
) {
    command.arg(HELPER_ARGUMENT).arg(worker.path()).arg(if has_terminal {
        TERMINAL
    } else {
        PIPES
    });
    command.args(argv).env_clear();
    command.envs(env.iter().map(|(name, value)| (format!("{COMMAND_ENV_PREFIX}{name}"), value)));
}

/// Runs the exec helper and exits with the command's status if the command line selects it.
/// Otherwise returns.
pub(crate) fn dispatch() {
    let mut args = std::env::args_os().skip(1);
    if args.next().as_deref() != Some(OsStr::new(HELPER_ARGUMENT)) {
        return;
    }

    let code = run_helper(args).unwrap_or_else(|reason| {
        report(&reason);
        EXIT_NOT_ENTERED
    });
    exit_now(code)
}

/// Reports a message to the client on stderr.
fn report(text: &str) {
    let _ = writeln!(io::stderr(), "runyard: {text}");
}

fn run_helper(mut args: impl Iterator<Item = OsString>) -> Result<i32, String> {
    let single_threaded = SingleThreaded::check().map_err(|error| error.to_string())?;
    let (Some(dir), Some(terminal)) = (args.next(), args.next()) else {
        return Err("this helper can only be started by an agent".into());
    };

    // Prevent other processes of the same user from inspecting this one. It holds the stage's
    // environment, including secrets (A29 in docs/reference/faults.md).
    prctl::set_dumpable(false).map_err(|error| error.to_string())?;
    let (target, stage) = ExecTarget::inspect(Path::new(&dir), args.collect())?;
    let agent = agent_handle();

    // Block the signals before starting the command, so that its exit is not missed.
    let mut mask = SigSet::empty();
    FORWARDED_SIGNALS.into_iter().chain([Signal::SIGCHLD]).for_each(|signal| mask.add(signal));
    let signals = mask
        .thread_block()
        .and_then(|()| SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK))
        .map_err(|error| format!("cannot wait for the command: {error}"))?;

    let dev_null = File::open("/dev/null").map_err(|error| format!("/dev/null: {error}"))?;
    let command = match target.spawn(single_threaded, terminal == TERMINAL)? {
        Ok(command) => command,
        Err(reason) => {
            report(&reason);
            return Ok(EXIT_NOT_STARTED);
        }
    };

    // Drop our copy of stdin, so that the writer notices when the command closes it.
    let _ = nix::unistd::dup2_stdin(&dev_null);
    Ok(ExecSupervisor { command, signals, stage: Some(stage), agent, kill_at: None }.run())
}

/// The context in which the command runs.
struct ExecTarget {
    /// The worker's spec, with the command replaced.
    spec: WorkerSpec,
    env: Vec<CString>,
    /// The worker's namespaces that differ from ours, in the order in which they are entered.
    namespaces: Vec<(&'static str, File)>,
}

impl ExecTarget {
    /// Reads the context of the worker in `dir`. Also returns a handle on the stage's main process,
    /// whose exit ends everything else in the worker.
    fn inspect(dir: &Path, argv: Vec<OsString>) -> Result<(Self, ProcessHandle), String> {
        let worker = WorkerDir::adopt(dir).map_err(|error| error.to_string())?;
        let ended_error = || format!("{} has ended", worker.uid());
        let main_pid =
            worker.main_pid().map_err(|error| error.to_string())?.ok_or_else(ended_error)?;
        let stage = ProcessHandle::open(Pid::from_raw(main_pid)).map_err(|_| ended_error())?;

        let spec = worker.spec().map_err(|error| error.to_string())?;
        let target = Self {
            env: merged_variables(&spec, main_pid),
            namespaces: namespaces(main_pid)
                .map_err(|error| format!("cannot open the worker's namespaces: {error}"))?,
            // `direct_argv` is the stage's command without its shell, and would be tried first.
            spec: WorkerSpec { argv, direct_argv: Vec::new(), ..spec },
        };

        // If the PID still belongs to the stage, then everything read through it did too.
        match worker.main_pid() {
            Ok(Some(current_pid)) if current_pid == main_pid => Ok((target, stage)),
            _ => Err(ended_error()),
        }
    }

    /// Starts the command. The inner error means that the command itself could not be started.
    fn spawn(
        self,
        single_threaded: SingleThreaded,
        has_terminal: bool,
    ) -> Result<Result<Pid, String>, String> {
        let Self { spec, env, mut namespaces } = self;
        let output_error = |error| format!("cannot set up the command's output: {error}");
        let stdout = io::stdout().as_fd().try_clone_to_owned().map_err(output_error)?;
        let stderr = io::stderr().as_fd().try_clone_to_owned().map_err(output_error)?;
        let procs_files = WorkerCgroups::planned(&spec.cgroups).open_procs_files();

        // Only the command enters the mount namespace, because the helper must still see the host's
        // processes.
        let mount_namespace = namespaces.pop_if(|(name, _)| *name == "mnt");
        let join = |(name, namespace): &(&str, File)| {
            setns(namespace, CloneFlags::empty())
                .map_err(|error| format!("cannot enter the worker's {name} namespace: {error}"))
        };
        namespaces.iter().try_for_each(join)?;

        let mut stage = StageCommand { spec: &spec, env, procs_files, stdin: None, stdout, stderr };
        let mut failure = None;
        let command = sys::fork_to_exec(single_threaded, &mut vec![0; STACK_BYTES], || {
            let mut cgroup_errors = Vec::new();
            let ready = mount_namespace
                .iter()
                .try_for_each(join)
                .and_then(|()| if has_terminal { take_terminal(&spec) } else { Ok(()) })
                .and_then(|()| stage.prepare(&mut cgroup_errors));
            failure = Some(match ready {
                Ok(()) if cgroup_errors.is_empty() => stage.exec(),
                // Refuse to run outside the cgroups, where the command would escape the stage's
                // limits.
                Ok(()) => format!("cannot enter the worker's cgroups: {}", cgroup_errors.join(" ")),
                Err(reason) => reason,
            });
            EXIT_NOT_STARTED
        });

        let command = command.map_err(|error| format!("cannot start a process: {error}"))?;
        Ok(failure.map_or(Ok(command), Err))
    }
}

/// Makes stdin the command's controlling terminal.
fn take_terminal(spec: &WorkerSpec) -> Result<(), String> {
    let terminal = io::stdin();
    let owner = spec.user.as_ref().map(|user| Uid::from_raw(user.uid));
    setsid()
        .and_then(|_| if owner.is_some() { fchown(&terminal, owner, None) } else { Ok(()) })
        .map_err(io::Error::from)
        .and_then(|()| sys::set_controlling_terminal(terminal.as_fd()))
        .map_err(|error| format!("cannot set the controlling terminal: {error}"))
}

/// Returns the stage's environment merged with the command's own. Secrets are not stored in any
/// file, so they are read from the stage's process.
fn merged_variables(spec: &WorkerSpec, main_pid: i32) -> Vec<CString> {
    let mut variables = BTreeMap::new();
    let initial_environ = std::fs::read(format!("/proc/{main_pid}/environ")).unwrap_or_default();
    for pair in initial_environ.split(|byte| *byte == 0) {
        // The process may have overwritten this memory with other data.
        if let Some((name, value)) = split_variable(pair).filter(|(name, _)| is_variable_name(name))
        {
            variables.insert(name.to_vec(), value.to_vec());
        }
    }

    for (name, value) in stage_variables(spec, Path::new(&format!("/proc/{main_pid}/root"))) {
        variables.insert(name.as_bytes().to_vec(), value.as_bytes().to_vec());
    }
    for (name, value) in std::env::vars_os() {
        if let Some(name) = name.as_bytes().strip_prefix(COMMAND_ENV_PREFIX.as_bytes()) {
            variables.insert(name.to_vec(), value.into_vec());
        }
    }
    variables.insert(WORKER_MARKER.into(), spec.uid.clone().into());
    variables.insert(EXEC_MARKER.into(), format!("/{}", spec.uid).into());

    let to_entry =
        |(name, value): (Vec<u8>, Vec<u8>)| CString::new([&name[..], b"=", &value].concat());
    variables.into_iter().filter_map(|variable| to_entry(variable).ok()).collect()
}

fn split_variable(pair: &[u8]) -> Option<(&[u8], &[u8])> {
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    Some((&pair[..equals], &pair[equals + 1..]))
}

fn is_variable_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Opens the namespaces of a process that differ from ours. The user namespace comes first, because
/// it grants the right to enter the others.
fn namespaces(main_pid: i32) -> io::Result<Vec<(&'static str, File)>> {
    let mut namespaces = Vec::new();
    for name in ["user", "ipc", "uts", "net", "pid", "mnt"] {
        let theirs = match File::open(format!("/proc/{main_pid}/ns/{name}")) {
            // The kernel does not support this kind of namespace.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            theirs => theirs?,
        };
        let ours = std::fs::metadata(format!("/proc/self/ns/{name}"))?;
        if theirs.metadata()?.ino() != ours.ino() {
            namespaces.push((name, theirs));
        }
    }
    Ok(namespaces)
}

/// Returns a handle on the agent that started this helper. `PR_SET_PDEATHSIG` is unsuitable because
/// it fires when the parent thread exits.
fn agent_handle() -> Option<ProcessHandle> {
    let parent = getppid();
    let handle = ProcessHandle::open(parent).ok()?;
    (getppid() == parent).then_some(handle)
}

/// Waits for the command and forwards signals to it.
struct ExecSupervisor {
    command: Pid,
    signals: SignalFd,
    /// The stage's main process. Like `agent`, it becomes `None` once the process has exited.
    stage: Option<ProcessHandle>,
    agent: Option<ProcessHandle>,
    kill_at: Option<Instant>,
}

impl ExecSupervisor {
    /// Supervises the command until it exits. Returns its exit code, or 128 + n if it was killed by
    /// signal n.
    fn run(mut self) -> i32 {
        loop {
            if let Ok(Some((_, status))) = sys::waitpid(self.command.as_raw(), libc::WNOHANG) {
                if libc::WIFEXITED(status) {
                    return libc::WEXITSTATUS(status);
                }
                if self.stage.as_ref().is_none_or(ProcessHandle::has_ended) {
                    report("the stage has ended, which also ended all commands started inside it");
                }
                return 128 + libc::WTERMSIG(status);
            }

            if self.kill_at.is_some_and(|deadline| deadline <= Instant::now()) {
                self.kill();
                self.kill_at = Some(Instant::now() + GRACE);
            }
            self.poll_once();
        }
    }

    fn poll_once(&mut self) {
        let handles = || self.stage.iter().chain(&self.agent);
        let remaining =
            self.kill_at.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let poll_interval =
            handles().any(|process| process.fd().is_none()).then_some(POLL_INTERVAL);
        let timeout = remaining.into_iter().chain(poll_interval).min().map_or(
            PollTimeout::NONE,
            |remaining| {
                PollTimeout::try_from(remaining.as_millis() as i32 + 1).unwrap_or(PollTimeout::ZERO)
            },
        );

        let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let mut fds = vec![readable(self.signals.as_fd())];
        fds.extend(handles().filter_map(ProcessHandle::fd).map(readable));
        if let Err(error) = poll(&mut fds, timeout)
            && error != Errno::EINTR
        {
            // This can only be out of memory, because our descriptors are valid.
            std::thread::sleep(Duration::from_millis(10));
        }

        while let Ok(Some(info)) = self.signals.read_signal() {
            match Signal::try_from(info.ssi_signo.cast_signed()) {
                Ok(Signal::SIGCHLD) | Err(_) => {}
                Ok(Signal::SIGHUP) => self.hang_up(),
                Ok(signal) => drop(killpg(self.command, signal)),
            }
        }

        // The command must end with the stage, even without a PID namespace in which the kernel
        // would kill it.
        if self.stage.take_if(|stage| stage.has_ended()).is_some() {
            self.kill();
            self.kill_at = Some(Instant::now() + GRACE);
        }
        if self.agent.take_if(|agent| agent.has_ended()).is_some() {
            self.hang_up();
        }
    }

    /// Sends SIGHUP because the client is gone, and schedules SIGKILL after the grace period.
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
