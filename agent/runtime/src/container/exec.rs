//! Runs an additional command in a worker's container, for interactive access.
//!
//! The engine writes a command's arguments and environment to disk, and other users can read them
//! from the process list. The stage's variables, which include secrets, are therefore passed
//! through a named pipe in a directory that is read-only in the container.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;

use super::engine::ContainerEngine;
use crate::processes::{self, EXEC_MARKER, WORKER_MARKER};
use crate::shim::push_export_line;

/// A variable that identifies the stage's process: every stage has it, and no earlier process in
/// the container does.
const STAGE_VARIABLE: &[u8] = b"RUNYARD_STAGE=";
/// A variable of the processes that have the environment which the image's entrypoint set up.
pub const AFTER_ENTRYPOINT_VARIABLE: &str = "RUNYARD_AFTER_ENTRYPOINT";
/// A script that reads the variables from the given pipe and executes the command. If they cannot
/// be read, it runs nothing.
const ENTRY_SCRIPT: &str = r#"eval "$(cat "$1" || echo exit 125)"; shift; exec "$@""#;
/// Timeout for the engine to start the command.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check whether the pipe has a reader.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Grace period between SIGHUP and SIGKILL for the remaining processes of an exec session.
const GRACE: Duration = Duration::from_secs(2);

/// Describes a command to run in a worker's container.
#[derive(Debug, Clone, Copy)]
pub struct ContainerExec<'a> {
    /// The worker's unique ID.
    pub worker_uid: &'a str,
    /// The name of the worker's agent.
    pub agent: &'a str,
    /// The directory for the named pipes. It must be mounted read-only at the same path in the
    /// container, or the stage could use a symlink to choose where the agent writes.
    pub fifo_dir: &'a Path,
    /// The UID and GID of the container's processes. Set if this process is root, so that it makes
    /// them the pipe's owner.
    pub user: Option<(u32, u32)>,
    /// The command's working directory.
    pub cwd: &'a Path,
    /// The command and its arguments.
    pub argv: &'a [String],
    /// Variables that extend or override the stage's environment.
    pub env: &'a BTreeMap<String, String>,
    /// Whether the command's standard streams are a terminal.
    pub has_terminal: bool,
}

/// The processes started in containers by one exec session, or by all sessions of an agent. A
/// signal to the engine's client would not reach them. Holds the prefix that their `EXEC_MARKER`
/// variables share.
#[derive(Debug, Clone)]
pub struct ExecProcesses(String);

impl ContainerEngine {
    /// Builds a command that runs `exec` in a worker's container, with the stage's environment. It
    /// has the inner command's standard streams and exit code. `client_env` is the complete environment
    /// of the engine's client.
    pub fn exec_command(
        &self,
        exec: &ContainerExec<'_>,
        client_env: Vec<(OsString, OsString)>,
    ) -> io::Result<(Command, ExecProcesses)> {
        static NEXT_SESSION_NUMBER: AtomicU64 = AtomicU64::new(0);
        let name = format!(
            "{}-{}",
            std::process::id(),
            NEXT_SESSION_NUMBER.fetch_add(1, Ordering::Relaxed)
        );
        let fifo = exec.fifo_dir.join(&name);
        create_env_fifo(&fifo, exec.user, export_script(exec))?;

        let session_processes =
            ExecProcesses(format!("{}{name}/", ExecProcesses::for_agent(exec.agent).0));
        let mut command = Command::new(self.program());
        command.args(["exec", "--interactive"]).env_clear().envs(client_env);
        if exec.has_terminal {
            command.arg("--tty");
        }
        // Clear the stage's marker variable, so that signals for the stage do not reach the exec
        // session.
        command
            .arg(format!("--env={WORKER_MARKER}="))
            .arg(format!("--env={EXEC_MARKER}={}{}", session_processes.0, exec.worker_uid));
        command.arg("--workdir").arg(exec.cwd).arg(Self::container_name(exec.worker_uid));
        command.args(["/bin/sh", "-c", ENTRY_SCRIPT, "sh"]).arg(fifo).args(exec.argv);
        Ok((command, session_processes))
    }
}

impl ExecProcesses {
    /// Selects the processes of all of an agent's exec sessions, including those from before a
    /// restart.
    pub fn for_agent(agent: &str) -> Self {
        Self(format!("{agent}/"))
    }

    /// Sends a signal to all selected processes. Blocks while scanning for them.
    pub fn signal(&self, signal: Signal) {
        processes::signal_exec_processes(&self.0, signal);
    }

    /// Terminates the processes after their client has disconnected: SIGHUP first, then SIGKILL.
    /// Blocks for the grace period.
    pub fn hang_up(&self) {
        self.signal(Signal::SIGHUP);
        self.signal(Signal::SIGCONT);
        std::thread::sleep(GRACE);
        self.signal(Signal::SIGKILL);
    }
}

/// Creates a named pipe at `fifo` that delivers `text` to its first reader. Only its owner (`user`,
/// if given) and root can read it.
fn create_env_fifo(fifo: &Path, user: Option<(u32, u32)>, text: Vec<u8>) -> io::Result<()> {
    // An earlier agent with the same PID may have left a pipe of this name.
    let _ = std::fs::remove_file(fifo);
    nix::unistd::mkfifo(fifo, Mode::S_IRUSR | Mode::S_IWUSR)?;
    if let Some((uid, gid)) = user {
        std::os::unix::fs::chown(fifo, Some(uid), Some(gid))?;
    }

    let fifo = fifo.to_owned();
    let deliver = move || {
        if let Err(error) = write_and_wipe(&fifo, text) {
            // The command at the other end reports the failure too.
            tracing::warn!(%error, "failed to pass environment variables to command in container");
        }
        let _ = std::fs::remove_file(&fifo);
    };
    std::thread::Builder::new().name("variables".to_owned()).spawn(deliver).map(drop)
}

fn write_and_wipe(fifo: &Path, mut text: Vec<u8>) -> io::Result<()> {
    let written = wait_for_fifo_reader(fifo).and_then(|mut pipe| pipe.write_all(&text));
    text.fill(0);
    std::hint::black_box(&mut text);
    written
}

fn wait_for_fifo_reader(fifo: &Path) -> io::Result<File> {
    let deadline = Instant::now() + START_TIMEOUT;
    // A blocking open could wait forever.
    let flags = OFlag::O_NONBLOCK.bits();
    loop {
        match OpenOptions::new().write(true).custom_flags(flags).open(fifo) {
            Ok(pipe) => {
                fcntl(&pipe, FcntlArg::F_SETFL(OFlag::empty()))?;
                return Ok(pipe);
            }
            Err(error)
                if error.raw_os_error() == Some(Errno::ENXIO as i32)
                    && Instant::now() < deadline =>
            {
                std::thread::sleep(POLL_INTERVAL);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns the stage's variables and the command's own as shell `export` lines.
fn export_script(exec: &ContainerExec<'_>) -> Vec<u8> {
    let mut text = Vec::new();
    let stage_environ = stage_environ(exec.worker_uid);
    let pairs = stage_environ.split(|byte| *byte == 0).filter_map(|pair| {
        let equals = pair.iter().position(|byte| *byte == b'=')?;
        Some((&pair[..equals], &pair[equals + 1..]))
    });
    let overrides = exec.env.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));

    for (name, value) in pairs.chain(overrides) {
        // An invalid name would make the shell exit. The exec session also keeps its own marker
        // variables.
        if is_variable_name(name)
            && name != WORKER_MARKER.as_bytes()
            && name != EXEC_MARKER.as_bytes()
        {
            push_export_line(&mut text, name, value);
        }
    }
    text
}

fn is_variable_name(name: &[u8]) -> bool {
    name.first().is_some_and(|first| !first.is_ascii_digit())
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Reads the environment of the stage in a worker's container from `/proc`, because the engine does
/// not know it.
fn stage_environ(worker_uid: &str) -> Vec<u8> {
    let no_cgroups = &[];
    let pids =
        processes::worker_processes(worker_uid, no_cgroups).into_iter().map(|process| process.pid);
    let environs =
        Vec::from_iter(pids.filter_map(|pid| std::fs::read(format!("/proc/{pid}/environ")).ok()));
    let first_with = |variable: &[u8]| {
        environs
            .iter()
            .find(|it| it.split(|b| *b == 0).any(|pair| pair.starts_with(variable)))
            .cloned()
    };
    first_with(AFTER_ENTRYPOINT_VARIABLE.as_bytes())
        .or_else(|| first_with(STAGE_VARIABLE))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::engine::EngineKind;
    use super::*;

    #[test]
    fn a27_container_exec_passes_secrets_by_pipe_not_argv() {
        let doors = tempfile::tempdir().expect("a folder");
        let env = [("HF_TOKEN", "it's secret"), ("LD_PRELOAD_", "evil"), ("no name", "x")];
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let argv =
            ["/bin/sh", "-c", "printf '%s|' \"$HF_TOKEN\" \"$LD_PRELOAD_\" \"$1\"", "0", "a b"];
        let argv = argv.map(str::to_owned);
        let exec = ContainerExec {
            worker_uid: "nobody",
            agent: "me",
            fifo_dir: doors.path(),
            user: None,
            cwd: Path::new("/w"),
            argv: &argv,
            env: &env,
            has_terminal: false,
        };
        let client = vec![("PATH".into(), "/usr/bin:/bin".into())];
        let (command, _) = ContainerEngine::fake_engine(EngineKind::Podman)
            .exec_command(&exec, client)
            .expect("a command");
        let words: Vec<_> = command.get_args().map(ToOwned::to_owned).collect();
        let seen = |word: &OsString| word.to_string_lossy().into_owned();
        assert!(!words.iter().any(|word| seen(word).contains("secret")), "{words:?}");
        assert!(words.contains(&"--env=RUNYARD_WORKER=".into()), "{words:?}");
        let client_env: Vec<_> =
            command.get_envs().map(|(name, value)| (name.to_str(), value)).collect();
        assert_eq!(client_env, [(Some("PATH"), Some(std::ffi::OsStr::new("/usr/bin:/bin")))]);

        // Run the part of the command that the engine would start in the container.
        let at = words.iter().position(|word| word == "runyard-nobody").expect("the container");
        let out = Command::new(&words[at + 1]).args(&words[at + 2..]).output().expect("it runs");
        assert_eq!(String::from_utf8_lossy(&out.stdout), "it's secret|evil|a b|", "{out:?}");
    }

    #[test]
    fn exec_processes_are_killed_at_session_end_and_agent_start() {
        use std::os::unix::process::ExitStatusExt as _;
        let agent = format!("test-{}", std::process::id());
        let exec = |name: &str| {
            let mut command = Command::new("sleep");
            command.arg("60").env(EXEC_MARKER, format!("{agent}/{name}/")).spawn().expect("it runs")
        };
        let (mut first, mut second) = (exec("1-1"), exec("1-10"));
        // A process's environment appears in `/proc` only after it has called exec.
        let is_ready = |pid: u32| {
            let environ = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environ.windows(agent.len()).any(|part| part == agent.as_bytes())
        };
        while !is_ready(first.id()) || !is_ready(second.id()) {
            std::thread::sleep(POLL_INTERVAL);
        }
        ExecProcesses(format!("{agent}/1-1/")).signal(Signal::SIGKILL);
        assert_eq!(first.wait().expect("waited").signal(), Some(9));
        assert!(second.try_wait().expect("looked").is_none(), "it is of another visit");
        ExecProcesses::for_agent(&agent).signal(Signal::SIGKILL);
        assert_eq!(second.wait().expect("waited").signal(), Some(9));
    }
}
