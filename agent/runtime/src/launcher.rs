//! Launches shims on behalf of the agent, through a zygote process and a pool of keepers.
//!
//! The zygote is a single-threaded process that forks keepers. A keeper forks one shim at a time,
//! waits for it, and then takes the next request.
//!
//! The zygote is executed rather than forked so that it can be replaced after the agent has started
//! threads, and so that it inherits no keys or locks.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IoSlice, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, recv, sendmsg, socketpair,
};
use nix::unistd::pipe2;

use crate::detach::CGROUP_VARIABLE;
use crate::exec_helper;
use crate::secrets::{SECRETS_BYTES_MAX, StageSecrets, create_secret_memfd};
use crate::shim::{IDLE_MESSAGE, PATH_MAX};
use crate::spec::IsolationMode;
use crate::worker::WorkerDir;
use crate::zygote::ZYGOTE_ARGUMENT;

/// Maximum number of attempts per launch. An exiting keeper may cost one attempt, and a dying
/// zygote two: a killed zygote still consumes the request that it was waiting for, and may close
/// that request's descriptors before its socket, so that it is sent another.
const ATTEMPTS_MAX: u32 = 4;

/// Why a worker could not be launched.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// The binary could not be opened or started as a zygote.
    #[error("cannot start the zygote from {binary}")]
    Zygote {
        /// The path of the binary.
        binary: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// No attempt got a response, because zygotes or shims keep dying or the request could not be
    /// sent.
    #[error("cannot start a shim for {dir}: the zygote is not responding")]
    Unresponsive {
        /// The worker's directory.
        dir: PathBuf,
        /// The error of the last attempt.
        source: io::Error,
    },
    /// The shim rejected the worker's directory. Nothing was started.
    #[error("the shim refused {dir}: {reason}")]
    Refused {
        /// The worker's directory.
        dir: PathBuf,
        /// The shim's error message.
        reason: String,
    },
    /// The request is invalid, for example because the path is too long or the secrets are too
    /// large.
    #[error("cannot launch {dir}: {reason}")]
    Request {
        /// The worker's directory.
        dir: PathBuf,
        /// Why the request is invalid.
        reason: String,
    },
}

/// Starts shims through a zygote, and restarts the zygote if it dies.
///
/// Several threads may launch concurrently. Each call blocks until its shim holds the worker's
/// lock, which takes about half a millisecond. In async code, use a blocking thread.
#[derive(Debug)]
pub struct Launcher {
    binary: PathBuf,
    /// Opened at startup, so that shims keep using the running binary even after an upgrade
    /// replaces the file.
    executable: File,
    zygote: Mutex<Option<Zygote>>,
    /// Sockets to all keepers that this launcher has started, whether busy or idle.
    keepers: Mutex<Vec<OwnedFd>>,
    /// The `cgroup.procs` file that each zygote is moved into. Its descendants inherit that cgroup.
    shim_cgroup_procs: OnceLock<PathBuf>,
}

#[derive(Debug)]
struct Zygote {
    socket: OwnedFd,
    child: Child,
}

impl Launcher {
    /// Creates a launcher that runs the current binary, whose `main` must call [`crate::dispatch`]
    /// first.
    pub fn from_this_binary() -> Result<Self, LaunchError> {
        Self::new(Path::new("/proc/self/exe"))
    }

    /// Creates a launcher that runs `binary`, whose `main` must call [`crate::dispatch`] first.
    pub fn new(binary: &Path) -> Result<Self, LaunchError> {
        let zygote_error = |source| LaunchError::Zygote { binary: binary.to_path_buf(), source };
        let executable = File::open(binary).map_err(zygote_error)?;
        let launcher = Self {
            binary: binary.to_path_buf(),
            executable,
            zygote: Mutex::new(None),
            keepers: Mutex::default(),
            shim_cgroup_procs: OnceLock::new(),
        };

        let zygote = launcher.start_zygote()?;
        *launcher.lock() = Some(zygote);
        Ok(launcher)
    }

    /// Runs shims in the given cgroup, so that they are unaffected by whatever happens to the
    /// agent's cgroup. Call this once, before the first launch.
    ///
    /// # Errors
    /// Fails if the kernel rejects the move. Shims then stay in the agent's cgroup.
    pub fn set_shim_cgroup(&self, cgroup: &Path) -> io::Result<()> {
        let shim_cgroup_procs = self.shim_cgroup_procs.get_or_init(|| cgroup.join("cgroup.procs"));
        self.lock().as_ref().map_or(Ok(()), |zygote| zygote.move_to_cgroup(shim_cgroup_procs))
    }

    /// Runs the binary with `arguments` and `stdin`, and waits until it has called [`crate::detach()`].
    ///
    /// # Errors
    /// Returns the process's error output if it fails before that.
    pub fn run_detaching(&self, arguments: &[OsString], stdin: OwnedFd) -> io::Result<()> {
        let cgroup = self.shim_cgroup_procs.get().map(|procs| (CGROUP_VARIABLE, procs));
        let output =
            self.program().args(arguments).env_clear().envs(cgroup).stdin(stdin).output()?;
        if output.status.success() {
            return Ok(());
        }
        let message = String::from_utf8_lossy(&output.stderr);
        Err(io::Error::other(format!("{}: {}", output.status, message.trim())))
    }

    /// Starts the shim for the worker in `dir`. On success the shim holds the lock and has read its
    /// spec, and any later failure is reported in its status.
    ///
    /// `secrets` are added to the stage's environment and masked in its output.
    pub fn launch(&self, dir: &Path, secrets: &[(String, String)]) -> Result<(), LaunchError> {
        let invalid_request =
            |reason: String| LaunchError::Request { dir: dir.to_path_buf(), reason };
        if dir.as_os_str().len() >= PATH_MAX || !dir.is_absolute() {
            return Err(invalid_request("the path is relative or longer than 4095 bytes".into()));
        }

        // Read the isolation mode here, because namespaces are created when the shim is forked,
        // before it reads its spec.
        let isolation =
            IsolationMode::from_encoded_spec(&std::fs::read(dir.join("spec")).unwrap_or_default());
        let mut tries = 0;
        loop {
            let secrets = secret_file(secrets).map_err(&invalid_request)?;
            let is_retry = tries > 0;
            let source = match self.send_request(isolation, dir, secrets.as_ref(), is_retry) {
                Ok(response) if response == "ok\n" => return Ok(()),
                Ok(response) if response.is_empty() => io::ErrorKind::UnexpectedEof.into(),
                Ok(response) => {
                    let reason = response.trim_start_matches("error ").trim_end().to_string();
                    return Err(LaunchError::Refused { dir: dir.to_path_buf(), reason });
                }
                Err(source) => source,
            };

            // No response means that the zygote or the shim died. Retrying is safe, because a
            // worker directory can be started only once.
            tries += 1;
            tracing::debug!(%source, tries, dir = %dir.display(), "no response to launch request");
            if tries == ATTEMPTS_MAX {
                return Err(LaunchError::Unresponsive { dir: dir.to_path_buf(), source });
            }
            self.replace_zygote()?;
        }
    }

    /// Builds a command that runs `argv` inside a running worker, with the stage's environment plus
    /// `env`.
    ///
    /// Its standard streams are passed to the inner command, and with `has_terminal` they become
    /// its controlling terminal. Signals are forwarded; SIGHUP means that the client has
    /// disconnected. The exit code is the inner command's, 128 + n for signal n, 127 if the command
    /// cannot be started, or 125 if the worker cannot be entered. The reason for such a failure is
    /// written to stderr.
    pub fn exec_command(
        &self,
        worker: &WorkerDir,
        argv: &[String],
        env: &BTreeMap<String, String>,
        has_terminal: bool,
    ) -> Command {
        let mut command = self.program();
        exec_helper::configure_command(&mut command, worker, argv, env, has_terminal);
        command
    }

    /// Returns the zygote's PID, for tests and `doctor`.
    pub fn zygote_pid(&self) -> Option<u32> {
        self.lock().as_ref().map(|zygote| zygote.child.id())
    }

    /// Sends one launch request and returns the response line. With `is_retry`, idle keepers are
    /// skipped, because several may be exiting at once.
    fn send_request(
        &self,
        isolation: IsolationMode,
        dir: &Path,
        secrets: Option<&OwnedFd>,
        is_retry: bool,
    ) -> io::Result<String> {
        let (response_reader, response_writer) = pipe2(OFlag::O_CLOEXEC)?;
        let mut fds: Vec<RawFd> = vec![response_writer.as_raw_fd()];
        fds.extend(secrets.map(AsRawFd::as_raw_fd));
        let send = |socket: &OwnedFd, fds: &[RawFd]| {
            let words = [isolation.as_str().as_bytes(), b" ", dir.as_os_str().as_bytes()];
            let slices = words.map(IoSlice::new);
            let rights = [ControlMessage::ScmRights(fds)];
            sendmsg::<()>(socket.as_raw_fd(), &slices, &rights, MsgFlags::MSG_NOSIGNAL, None)
        };

        // Sending fails if a keeper has exited since it reported itself idle. In that case try the
        // next one.
        let mut idle_keepers =
            std::iter::from_fn(|| if is_retry { None } else { self.idle_keeper() });
        let idle = idle_keepers.find(|keeper| send(keeper, &fds).is_ok());
        let keeper = match idle {
            Some(keeper) => keeper,
            None => {
                let (ours, theirs) = seqpacket_socket_pair()?;
                fds.insert(0, theirs.as_raw_fd());
                let mut zygote = self.lock();
                let sent = send(&zygote.as_ref().ok_or(io::ErrorKind::NotConnected)?.socket, &fds);
                // A closing socket briefly rejects requests while it still appears open, so drop
                // the zygote here.
                if let Err(
                    Errno::EPIPE | Errno::ECONNRESET | Errno::ECONNREFUSED | Errno::ENOTCONN,
                ) = sent
                {
                    *zygote = None;
                }
                sent?;
                ours
            }
        };

        drop(response_writer);
        let mut response = String::new();
        // Read only one line, because EOF does not come until the worker ends.
        BufReader::new(File::from(response_reader)).read_line(&mut response)?;
        self.keepers.lock().unwrap_or_else(PoisonError::into_inner).push(keeper);
        Ok(response)
    }

    /// Takes the socket of an idle keeper, and discards those of keepers that have exited.
    fn idle_keeper(&self) -> Option<OwnedFd> {
        let mut keepers = self.keepers.lock().unwrap_or_else(PoisonError::into_inner);
        // Try the most recently used keeper first, because its worker may be as short as the next
        // one.
        for index in (0..keepers.len()).rev() {
            match recv(keepers[index].as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT) {
                Err(Errno::EAGAIN) => {}
                Ok(len) if len == IDLE_MESSAGE.len() => return Some(keepers.swap_remove(index)),
                _ => drop(keepers.swap_remove(index)),
            }
        }
        None
    }

    fn lock(&self) -> MutexGuard<'_, Option<Zygote>> {
        // Nothing panics while holding the lock, so poisoning can be ignored.
        self.zygote.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a new zygote if the current one has closed its socket.
    fn replace_zygote(&self) -> Result<(), LaunchError> {
        let mut slot = self.lock();
        if slot.as_ref().is_some_and(Zygote::is_listening) {
            return Ok(());
        }

        tracing::warn!("zygote died; restarting it");
        *slot = None;
        *slot = Some(self.start_zygote()?);
        Ok(())
    }

    /// Returns a command for the originally opened binary, even if the file has since been
    /// replaced.
    fn program(&self) -> Command {
        Command::new(format!("/proc/self/fd/{}", self.executable.as_raw_fd()))
    }

    fn start_zygote(&self) -> Result<Zygote, LaunchError> {
        let zygote_error = |source| LaunchError::Zygote { binary: self.binary.clone(), source };
        let (ours, theirs) = seqpacket_socket_pair().map_err(zygote_error)?;
        let child = self
            .program()
            .arg(ZYGOTE_ARGUMENT)
            .env_clear()
            .stdin(Stdio::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(zygote_error)?;

        let zygote = Zygote { socket: ours, child };
        if let Some(shim_cgroup_procs) = self.shim_cgroup_procs.get()
            && let Err(error) = zygote.move_to_cgroup(shim_cgroup_procs)
        {
            tracing::warn!(%error, cgroup = %shim_cgroup_procs.display(), "failed to move zygote; shims will start in the agent's cgroup");
        }
        Ok(zygote)
    }
}

impl Zygote {
    fn move_to_cgroup(&self, procs: &Path) -> io::Result<()> {
        // Do not create the file: a missing cgroup is an error.
        let mut procs = File::options().write(true).open(procs)?;
        procs.write_all(self.child.id().to_string().as_bytes())
    }

    /// Returns whether the zygote's end of the socket is still open. The zygote may be dying
    /// nevertheless.
    fn is_listening(&self) -> bool {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_PEEK;
        recv(self.socket.as_raw_fd(), &mut [0], flags) == Err(Errno::EAGAIN)
    }
}

impl Drop for Zygote {
    fn drop(&mut self) {
        // The zygote would exit when the socket closes, but killing it avoids the wait.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn seqpacket_socket_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?)
}

/// Validates the secrets and writes them to an in-memory file. Returns `None` if there are none.
fn secret_file(secrets: &[(String, String)]) -> Result<Option<OwnedFd>, String> {
    if secrets.is_empty() {
        return Ok(None);
    }

    for (name, value) in secrets {
        if name.is_empty() || name.contains(['=', '\0']) {
            return Err(format!("{name:?} is not a valid variable name"));
        }
        if value.contains('\0') {
            return Err(format!(
                "secret {name} contains a NUL byte, which is not allowed in an environment variable"
            ));
        }
    }

    let bytes = StageSecrets::encode(secrets);
    if bytes.len() > SECRETS_BYTES_MAX {
        return Err(format!("the secrets total {} bytes; the limit is 1 MiB", bytes.len()));
    }
    create_secret_memfd(bytes)
        .map(Some)
        .map_err(|error| format!("cannot pass the secrets: {error}"))
}

#[cfg(test)]
mod tests {
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    use nix::unistd::Uid;

    use super::*;

    #[test]
    fn secrets_are_handed_over_by_a_user_who_has_many_pipes() {
        const TEST: &str = "launcher::tests::secrets_are_handed_over_by_a_user_who_has_many_pipes";
        // This branch runs when the test re-executes itself as an unprivileged user.
        if std::env::var_os("HAS_MANY_PIPES").is_some() {
            let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
            setrlimit(Resource::RLIMIT_NOFILE, most, most).expect("raised");
            let (mut pipes, mut size) = (Vec::new(), i32::MAX);
            while size > 8192 {
                let pipe = pipe2(OFlag::O_CLOEXEC).expect("a pipe");
                size = fcntl(&pipe.0, FcntlArg::F_GETPIPE_SZ).expect("a size");
                pipes.push(pipe);
            }
            let file = secret_file(&[("TOKEN".into(), "x".repeat(50_000))]).expect("made");
            let secrets =
                StageSecrets::read_and_truncate(&File::from(file.expect("some"))).expect("read");
            return assert_eq!(secrets.pairs().map(<[u8]>::len).sum::<usize>(), 50_006);
        }
        if !Uid::effective().is_root() {
            return runyard_testkit::skip("many pipes of another user: only root can become one");
        }
        let this = std::env::current_exe().expect("this test");
        let mut other = Command::new("setpriv");
        other.args(["--reuid=65534", "--regid=65534", "--clear-groups", "timeout", "60"]);
        other.arg(this).args(["--exact", TEST]).env("HAS_MANY_PIPES", "1").current_dir("/");
        let output = other.output().expect("it runs");
        if matches!(output.status.code(), Some(126 | 127)) {
            return runyard_testkit::skip("another user's many pipes: he can't run this test");
        }
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && stdout.contains("1 passed"), "{output:?}");
    }
}
