//! The agent's way to start shims.

use std::collections::BTreeMap;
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

use crate::exec_helper;
use crate::secrets::{SECRETS_MAX, StageSecrets, in_memory};
use crate::shim::FREE;
use crate::spec::IsolationMode;
use crate::worker::WorkerDir;
use crate::zygote::{PATH_MAX, ZYGOTE};

/// How often a launch is asked for. A keeper that is leaving may cost one request, and a zygote's death two: a killed zygote
/// still takes the request that it was waiting for, and may close what came with it before its socket, so that it is sent another.
const TRIES_MAX: u32 = 4;

/// A worker that was not started.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// The binary could not be opened or started as a zygote.
    #[error("cannot start the zygote from {binary}")]
    Zygote {
        /// The binary.
        binary: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// No request was answered: zygotes or shims die as they come, or none could be sent.
    #[error("no shim for {dir}: the zygote does not answer")]
    Silent {
        /// The worker's folder.
        dir: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The shim refused its folder; nothing was started.
    #[error("the shim refused {dir}: {why}")]
    Refused {
        /// The worker's folder.
        dir: PathBuf,
        /// Its words.
        why: String,
    },
    /// Too long a path, or too many secrets.
    #[error("cannot launch {dir}: {why}")]
    Request {
        /// The worker's folder.
        dir: PathBuf,
        /// What is wrong with it.
        why: String,
    },
}

/// Starts shims through a zygote, and a new zygote when the old one is gone.
///
/// Calls from several threads may overlap; each blocks until its shim holds its lock (about half a
/// millisecond). In async code, call it on a blocking thread.
#[derive(Debug)]
pub struct Launcher {
    binary: PathBuf,
    /// Open from the start, so that shims keep coming from the binary that runs, whatever an
    /// upgrade puts in its place.
    executable: File,
    zygote: Mutex<Option<Zygote>>,
    /// The lines to all keepers that we have started: some have a worker, some wait for one.
    keepers: Mutex<Vec<OwnedFd>>,
    /// The `cgroup.procs` that each zygote enters, and all that it starts with it.
    home: OnceLock<PathBuf>,
}

#[derive(Debug)]
struct Zygote {
    socket: OwnedFd,
    child: Child,
}

impl Launcher {
    /// A launcher that starts this very program, whose `main` calls [`crate::dispatch`] first.
    pub fn from_this_binary() -> Result<Self, LaunchError> {
        Self::new(Path::new("/proc/self/exe"))
    }

    /// A launcher that starts another binary, whose `main` calls [`crate::dispatch`] first.
    pub fn new(binary: &Path) -> Result<Self, LaunchError> {
        let failed = |source| LaunchError::Zygote { binary: binary.to_path_buf(), source };
        let executable = File::open(binary).map_err(failed)?;
        let launcher = Self {
            binary: binary.to_path_buf(),
            executable,
            zygote: Mutex::new(None),
            keepers: Mutex::default(),
            home: OnceLock::new(),
        };
        let zygote = launcher.start_zygote()?;
        *launcher.lock() = Some(zygote);
        Ok(launcher)
    }

    /// Has shims live in this cgroup (v2), apart from the agent: what becomes of its own then can't touch them.
    /// To be called once, before the first launch.
    ///
    /// # Errors
    /// The kernel does not let them in; they stay where the agent is.
    pub fn live_in(&self, cgroup: &Path) -> io::Result<()> {
        let home = self.home.get_or_init(|| cgroup.join("cgroup.procs"));
        self.lock().as_ref().map_or(Ok(()), |zygote| zygote.enter(home))
    }

    /// Starts the shim of a worker's folder. `Ok`: it holds the lock and has read its spec; all
    /// that happens from now on is in its status.
    ///
    /// `secrets` go into the stage's environment and are masked in its output.
    pub fn launch(&self, dir: &Path, secrets: &[(String, String)]) -> Result<(), LaunchError> {
        let request = |why: String| LaunchError::Request { dir: dir.to_path_buf(), why };
        if dir.as_os_str().len() >= PATH_MAX || !dir.is_absolute() {
            return Err(request("its path is relative or longer than 4095 bytes".into()));
        }
        // Its namespaces are a matter of its fork, which is before it reads its spec itself.
        let isolate = IsolationMode::of(&std::fs::read(dir.join("spec")).unwrap_or_default());
        let mut tries = 0;
        loop {
            let secrets = secret_file(secrets).map_err(&request)?;
            let source = match self.ask(isolate, dir, secrets.as_ref(), tries > 0) {
                Ok(answer) if answer == "ok\n" => return Ok(()),
                Ok(answer) if answer.is_empty() => io::ErrorKind::UnexpectedEof.into(),
                Ok(answer) => {
                    let why = answer.trim_start_matches("error ").trim_end().to_string();
                    return Err(LaunchError::Refused { dir: dir.to_path_buf(), why });
                }
                Err(source) => source,
            };
            // No answer: the zygote, or the shim, died. A folder can be started only once, so asking again is safe.
            tries += 1;
            tracing::debug!(%source, tries, dir = %dir.display(), "a launch was not answered");
            if tries == TRIES_MAX {
                return Err(LaunchError::Silent { dir: dir.to_path_buf(), source });
            }
            self.replace_zygote()?;
        }
    }

    /// What starts `argv` in the room of a worker that runs, with the stage's variables and these. Its standard streams
    /// are the command's, with `has_terminal` the terminal that controls it; so are the signals that it is sent, of which
    /// HUP says that nobody wants the command any more, and its exit code: 128 + n for signal n, 127 where the command
    /// can't be started, 125 where the worker can't be entered. Why is then said by its standard error.
    pub fn enter(
        &self,
        worker: &WorkerDir,
        argv: &[String],
        env: &BTreeMap<String, String>,
        has_terminal: bool,
    ) -> Command {
        let mut command = self.program();
        exec_helper::ask(&mut command, worker, argv, env, has_terminal);
        command
    }

    /// The zygote's process number, for tests and `doctor`.
    pub fn zygote_pid(&self) -> Option<u32> {
        self.lock().as_ref().map(|z| z.child.id())
    }

    /// With `anew` no keeper that waits is asked: several may be leaving at once.
    fn ask(
        &self,
        isolate: IsolationMode,
        dir: &Path,
        secrets: Option<&OwnedFd>,
        anew: bool,
    ) -> io::Result<String> {
        let (read, write) = pipe2(OFlag::O_CLOEXEC)?;
        let mut fds: Vec<RawFd> = vec![write.as_raw_fd()];
        fds.extend(secrets.map(AsRawFd::as_raw_fd));
        let send = |socket: &OwnedFd, fds: &[RawFd]| {
            let words = [isolate.word().as_bytes(), b" ", dir.as_os_str().as_bytes()];
            let slices = words.map(IoSlice::new);
            let rights = [ControlMessage::ScmRights(fds)];
            sendmsg::<()>(socket.as_raw_fd(), &slices, &rights, MsgFlags::MSG_NOSIGNAL, None)
        };
        // One that has left since it said that it was free does not take it: then the next is asked.
        let mut waiting = std::iter::from_fn(|| if anew { None } else { self.idle_keeper() });
        let idle = waiting.find(|line| send(line, &fds).is_ok());
        let line = match idle {
            Some(line) => line,
            None => {
                let (ours, theirs) = packets()?;
                fds.insert(0, theirs.as_raw_fd());
                let mut zygote = self.lock();
                let sent = send(&zygote.as_ref().ok_or(io::ErrorKind::NotConnected)?.socket, &fds);
                // A socket that is being closed refuses requests for a moment in which it still seems to listen.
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
        drop(write);
        let mut answer = String::new();
        // Not to its end, which comes with the worker's.
        BufReader::new(File::from(read)).read_line(&mut answer)?;
        self.keepers.lock().unwrap_or_else(PoisonError::into_inner).push(line);
        Ok(answer)
    }

    /// The line to a keeper that waits for a worker. Those that have left are forgotten.
    fn idle_keeper(&self) -> Option<OwnedFd> {
        let mut keepers = self.keepers.lock().unwrap_or_else(PoisonError::into_inner);
        // The last started first: its worker may be as short as the next.
        for at in (0..keepers.len()).rev() {
            match recv(keepers[at].as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT) {
                Err(Errno::EAGAIN) => {}
                Ok(n) if n == FREE.len() => return Some(keepers.swap_remove(at)),
                _ => drop(keepers.swap_remove(at)),
            }
        }
        None
    }

    fn lock(&self) -> MutexGuard<'_, Option<Zygote>> {
        // Nothing panics while it is held; a poisoned one is as good.
        self.zygote.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a new zygote when the present one has closed its socket.
    fn replace_zygote(&self) -> Result<(), LaunchError> {
        let mut slot = self.lock();
        if slot.as_ref().is_some_and(Zygote::listens) {
            return Ok(());
        }
        tracing::warn!("the zygote has died; starting another");
        *slot = None;
        *slot = Some(self.start_zygote()?);
        Ok(())
    }

    /// The binary, whatever lies in its place by now.
    fn program(&self) -> Command {
        Command::new(format!("/proc/self/fd/{}", self.executable.as_raw_fd()))
    }

    fn start_zygote(&self) -> Result<Zygote, LaunchError> {
        let failed = |source| LaunchError::Zygote { binary: self.binary.clone(), source };
        let (ours, theirs) = packets().map_err(failed)?;
        let child = self
            .program()
            .arg(ZYGOTE)
            .env_clear()
            .stdin(Stdio::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(failed)?;
        let zygote = Zygote { socket: ours, child };
        if let Some(home) = self.home.get()
            && let Err(error) = zygote.enter(home)
        {
            tracing::warn!(%error, cgroup = %home.display(), "shims begin in the agent's cgroup");
        }
        Ok(zygote)
    }
}

impl Zygote {
    fn enter(&self, procs: &Path) -> io::Result<()> {
        // No create: a cgroup that is gone is an error.
        let mut procs = File::options().write(true).open(procs)?;
        procs.write_all(self.child.id().to_string().as_bytes())
    }

    /// It has not closed its end. It may be dying all the same.
    fn listens(&self) -> bool {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_PEEK;
        recv(self.socket.as_raw_fd(), &mut [0], flags) == Err(Errno::EAGAIN)
    }
}

impl Drop for Zygote {
    fn drop(&mut self) {
        // It would leave by itself once the socket closes; killing it first spares the wait.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn packets() -> io::Result<(OwnedFd, OwnedFd)> {
    let (kind, flags) = (SockType::SeqPacket, SockFlag::SOCK_CLOEXEC);
    Ok(socketpair(AddressFamily::Unix, kind, None, flags)?)
}

/// A file in memory that holds the secrets.
fn secret_file(secrets: &[(String, String)]) -> Result<Option<OwnedFd>, String> {
    if secrets.is_empty() {
        return Ok(None);
    }
    for (name, value) in secrets {
        if name.is_empty() || name.contains(['=', '\0']) {
            return Err(format!("{name:?} is not the name of a variable"));
        }
        if value.contains('\0') {
            return Err(format!(
                "the secret {name} contains a NUL byte, which no variable can hold"
            ));
        }
    }
    let bytes = StageSecrets::encode(secrets);
    if bytes.len() > SECRETS_MAX {
        return Err(format!("its secrets have {} bytes, 1 MiB fit", bytes.len()));
    }
    in_memory(bytes).map(Some).map_err(|e| format!("cannot pass its secrets: {e}"))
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
        // This test again, as that user.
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
            let secrets = StageSecrets::take(&File::from(file.expect("some"))).expect("read");
            return assert_eq!(secrets.pairs().map(<[u8]>::len).sum::<usize>(), 50_006);
        }
        if !Uid::effective().is_root() {
            return runyard_testkit::skip("many pipes of another user: only root can become one");
        }
        let this = std::env::current_exe().expect("this test");
        let mut other = Command::new("setpriv");
        other.args(["--reuid=65534", "--regid=65534", "--clear-groups", "timeout", "60"]);
        other.arg(this).args(["--exact", TEST]).env("HAS_MANY_PIPES", "1").current_dir("/");
        let done = other.output().expect("it runs");
        if matches!(done.status.code(), Some(126 | 127)) {
            return runyard_testkit::skip("another user's many pipes: he can't run this test");
        }
        let said = String::from_utf8_lossy(&done.stdout);
        assert!(done.status.success() && said.contains("1 passed"), "{done:?}");
    }
}
