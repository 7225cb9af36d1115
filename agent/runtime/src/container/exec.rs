//! A command beside those that run in a worker's container.
//!
//! An engine writes to disk what it is told of a command, and others read it from the list of processes. So the stage's
//! variables, with its secrets, go another way: by a pipe with a name, in a folder that the container only reads.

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
use crate::processes::{self, MARK, VISIT};
use crate::shim::export;

/// A variable that every stage has, and nothing else in its container before it begins.
const STAGE: &[u8] = b"RUNYARD_STAGE=";
/// Takes the variables from the pipe that it is given, and becomes the command. Without them nothing is run.
const ENTER: &str = r#"eval "$(cat "$1" || echo exit 125)"; shift; exec "$@""#;
/// An engine that has not started the command by then hangs.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Between looks whether somebody reads.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Between asking what is left of a visit to end, and killing it.
const GRACE: Duration = Duration::from_secs(2);

/// A command that enters the container of a worker.
#[derive(Debug, Clone, Copy)]
pub struct ContainerExec<'a> {
    /// The worker.
    pub uid: &'a str,
    /// Its agent.
    pub agent: &'a str,
    /// A folder that the container has at the same path, and can't write to: by a link in its place the stage would choose
    /// where the agent writes.
    pub doors: &'a Path,
    /// Who the container's processes are, if this process is root and gives it to them.
    pub user: Option<(u32, u32)>,
    /// Where the command begins.
    pub cwd: &'a Path,
    /// The command and its arguments.
    pub argv: &'a [String],
    /// What it has beyond the stage's variables, or in place of them.
    pub env: &'a BTreeMap<String, String>,
    /// Its standard streams are a terminal.
    pub has_terminal: bool,
}

/// Whatever was started in containers by one visit, or by all that an agent has let in. A signal to the engine's client
/// would reach none of it.
#[derive(Debug, Clone)]
pub struct ExecProcesses(String);

impl ContainerEngine {
    /// What starts a command in the container of a worker, with the stage's variables. Its standard streams and its exit code
    /// are the command's. `client` is all that the engine's own program goes by.
    pub fn exec(
        &self,
        visit: &ContainerExec<'_>,
        client: Vec<(OsString, OsString)>,
    ) -> io::Result<(Command, ExecProcesses)> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name = format!("{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let door = visit.doors.join(&name);
        open_door(&door, visit.user, variables(visit))?;
        let visitors = ExecProcesses(format!("{}{name}/", ExecProcesses::of(visit.agent).0));
        let mut command = Command::new(self.program());
        command.args(["exec", "--interactive"]).env_clear().envs(client);
        if visit.has_terminal {
            command.arg("--tty");
        }
        // The container's own mark is the stage's: what is sent to the stage is not for visitors.
        command.arg(format!("--env={MARK}=")).arg(format!("--env={VISIT}={}", visitors.0));
        command.arg("--workdir").arg(visit.cwd).arg(Self::container(visit.uid));
        command.args(["/bin/sh", "-c", ENTER, "sh"]).arg(door).args(visit.argv);
        Ok((command, visitors))
    }
}

impl ExecProcesses {
    /// All that an agent has let in, also before it was started again.
    pub fn of(agent: &str) -> Self {
        Self(format!("{agent}/"))
    }

    /// Sends a signal to all of them. Blocks while it looks for them.
    pub fn signal(&self, signal: Signal) {
        processes::signal_exec_processes(&self.0, signal);
    }

    /// Ends them: nobody is there any more for whom they run. Blocks for their grace.
    pub fn hang_up(&self) {
        self.signal(Signal::SIGHUP);
        self.signal(Signal::SIGCONT);
        std::thread::sleep(GRACE);
        self.signal(Signal::SIGKILL);
    }
}

/// Makes a pipe of this name, whose first reader gets the text: this user, or root.
fn open_door(door: &Path, user: Option<(u32, u32)>, text: Vec<u8>) -> io::Result<()> {
    // An agent of the same number may have left one.
    let _ = std::fs::remove_file(door);
    nix::unistd::mkfifo(door, Mode::S_IRUSR | Mode::S_IWUSR)?;
    if let Some((uid, gid)) = user {
        std::os::unix::fs::chown(door, Some(uid), Some(gid))?;
    }
    let door = door.to_owned();
    let give = move || {
        if let Err(error) = hand_over(&door, text) {
            // Whoever waits at the other end says it, too.
            tracing::warn!(%error, "a command in a container did not get its variables");
        }
        let _ = std::fs::remove_file(&door);
    };
    std::thread::Builder::new().name("variables".to_owned()).spawn(give).map(drop)
}

fn hand_over(door: &Path, mut text: Vec<u8>) -> io::Result<()> {
    let given = first_reader(door).and_then(|mut pipe| pipe.write_all(&text));
    text.fill(0);
    std::hint::black_box(&mut text);
    given
}

fn first_reader(door: &Path) -> io::Result<File> {
    let until = Instant::now() + START_TIMEOUT;
    // To wait in the call itself could be for ever.
    let flags = OFlag::O_NONBLOCK.bits();
    loop {
        match OpenOptions::new().write(true).custom_flags(flags).open(door) {
            Ok(pipe) => {
                fcntl(&pipe, FcntlArg::F_SETFL(OFlag::empty()))?;
                return Ok(pipe);
            }
            Err(error)
                if error.raw_os_error() == Some(Errno::ENXIO as i32) && Instant::now() < until =>
            {
                std::thread::sleep(POLL_INTERVAL);
            }
            Err(error) => return Err(error),
        }
    }
}

/// The stage's variables and the command's own, as lines of a shell.
fn variables(visit: &ContainerExec<'_>) -> Vec<u8> {
    let mut text = Vec::new();
    let of_stage = of_stage(visit.uid);
    let pairs = of_stage.split(|byte| *byte == 0).filter_map(|pair| {
        let at = pair.iter().position(|byte| *byte == b'=')?;
        Some((&pair[..at], &pair[at + 1..]))
    });
    let own = visit.env.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    for (name, value) in pairs.chain(own) {
        // A shell ends at a name that it does not take. And a visitor keeps his own mark.
        if is_name(name) && name != MARK.as_bytes() && name != VISIT.as_bytes() {
            export(&mut text, name, value);
        }
    }
    text
}

fn is_name(name: &[u8]) -> bool {
    name.first().is_some_and(|first| !first.is_ascii_digit())
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// The variables of the stage that runs in a worker's container: no engine knows them.
fn of_stage(uid: &str) -> Vec<u8> {
    let pids = processes::leftover_processes(uid, &[]).into_iter().map(|one| one.pid);
    let mut read = pids.filter_map(|pid| std::fs::read(format!("/proc/{pid}/environ")).ok());
    let is_stage =
        |environ: &Vec<u8>| environ.split(|b| *b == 0).any(|pair| pair.starts_with(STAGE));
    read.find(is_stage).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::super::engine::EngineKind;
    use super::*;

    #[test]
    fn a27_a_visitor_gets_secrets_by_a_pipe_and_by_no_argument() {
        let doors = tempfile::tempdir().expect("a folder");
        let env = [("HF_TOKEN", "it's secret"), ("LD_PRELOAD_", "evil"), ("no name", "x")];
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let argv =
            ["/bin/sh", "-c", "printf '%s|' \"$HF_TOKEN\" \"$LD_PRELOAD_\" \"$1\"", "0", "a b"];
        let argv = argv.map(str::to_owned);
        let visit = ContainerExec {
            uid: "nobody",
            agent: "me",
            doors: doors.path(),
            user: None,
            cwd: Path::new("/w"),
            argv: &argv,
            env: &env,
            has_terminal: false,
        };
        let client = vec![("PATH".into(), "/usr/bin:/bin".into())];
        let (command, _) =
            ContainerEngine::of_test(EngineKind::Podman).exec(&visit, client).expect("a command");
        let words: Vec<_> = command.get_args().map(ToOwned::to_owned).collect();
        let seen = |word: &OsString| word.to_string_lossy().into_owned();
        assert!(!words.iter().any(|word| seen(word).contains("secret")), "{words:?}");
        assert!(words.contains(&"--env=RUNYARD_WORKER=".into()), "{words:?}");
        let own: Vec<_> = command.get_envs().map(|(name, value)| (name.to_str(), value)).collect();
        assert_eq!(own, [(Some("PATH"), Some(std::ffi::OsStr::new("/usr/bin:/bin")))]);

        // What the engine would start in the container.
        let at = words.iter().position(|word| word == "runyard-nobody").expect("the container");
        let out = Command::new(&words[at + 1]).args(&words[at + 2..]).output().expect("it runs");
        assert_eq!(String::from_utf8_lossy(&out.stdout), "it's secret|evil|a b|", "{out:?}");
    }

    #[test]
    fn visitors_end_with_their_visit_and_all_at_the_agents_start() {
        use std::os::unix::process::ExitStatusExt as _;
        let agent = format!("test-{}", std::process::id());
        let visit = |name: &str| {
            let mut command = Command::new("sleep");
            command.arg("60").env(VISIT, format!("{agent}/{name}/")).spawn().expect("it runs")
        };
        let (mut one, mut other) = (visit("1-1"), visit("1-10"));
        // Its variables are there once it has become another program.
        let is_ready = |pid: u32| {
            let environ = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environ.windows(agent.len()).any(|part| part == agent.as_bytes())
        };
        while !is_ready(one.id()) || !is_ready(other.id()) {
            std::thread::sleep(POLL_INTERVAL);
        }
        ExecProcesses(format!("{agent}/1-1/")).signal(Signal::SIGKILL);
        assert_eq!(one.wait().expect("waited").signal(), Some(9));
        assert!(other.try_wait().expect("looked").is_none(), "it is of another visit");
        ExecProcesses::of(&agent).signal(Signal::SIGKILL);
        assert_eq!(other.wait().expect("waited").signal(), Some(9));
    }
}
