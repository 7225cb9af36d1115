//! Spawns the stage's main process and prepares it for exec.
//!
//! Until exec, the process shares the shim's memory while the shim waits ([`sys::fork_to_exec`]),
//! so it reports errors through that memory.

use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;

use nix::errno::Errno;
use nix::sys::prctl;
use nix::unistd::{Gid, Pid, Uid};

use crate::processes;
use crate::spec::WorkerSpec;
use crate::sys::{self, SingleThreaded};

/// Everything needed to start a stage, prepared before the fork.
#[derive(Debug)]
pub(crate) struct StageCommand<'a> {
    pub(crate) spec: &'a WorkerSpec,
    /// The environment as `NAME=VALUE` strings, including secrets and the marker variable.
    pub(crate) env: Vec<CString>,
    /// The `cgroup.procs` files of the cgroups to enter.
    pub(crate) entrances: Vec<(String, File)>,
    /// The stage's stdin. `None` gives it no input.
    pub(crate) stdin: Option<OwnedFd>,
    pub(crate) stdout: OwnedFd,
    pub(crate) stderr: OwnedFd,
}

/// Problems encountered while spawning the stage.
#[derive(Debug, Default)]
pub(super) struct SpawnDiagnostics {
    /// Status words for the cgroups that could not be entered.
    pub(super) words: Vec<String>,
    /// Why the stage could not be started. Its process then exits with 127.
    pub(super) failed: Option<String>,
}

impl StageCommand<'_> {
    /// Spawns the stage, using `scratch` as its stack. Returns once exec has succeeded or failed.
    pub(super) fn start(
        mut self,
        proof: SingleThreaded,
        scratch: &mut [u8],
    ) -> io::Result<(Pid, SpawnDiagnostics)> {
        let mut said = SpawnDiagnostics::default();
        let pid = sys::fork_to_exec(proof, scratch, || {
            let why = match self.prepare(&mut said.words) {
                Ok(()) => self.exec(),
                Err(why) => why,
            };
            said.failed = Some(why);
            127
        })?;
        Ok((pid, said))
    }

    /// Sets up the current process as the stage, short of exec. Cgroups that could not be entered
    /// are appended to `words`.
    pub(crate) fn prepare(&self, words: &mut Vec<String>) -> Result<(), String> {
        let spec = self.spec;
        let _ = nix::unistd::setsid();
        for (controller, procs) in &self.entrances {
            if let Err(e) = (&mut &*procs).write_all(b"0") {
                words.push(format!("no-{controller}:entering-{}", crate::cgroup::short(&e)));
            }
        }
        // The agent and its shims may be protected from the OOM killer, but user code must not be.
        processes::drop_oom_protection("self");
        for (resource, soft, hard) in &spec.rlimits {
            sys::set_rlimit(*resource, *soft, *hard)
                .map_err(|e| format!("cannot set resource limit {resource} to {soft}: {e}"))?;
        }
        sys::restore_default_signals();
        if let Some(stdin) = &self.stdin {
            nix::unistd::dup2_stdin(stdin).map_err(|e| format!("standard input: {e}"))?;
        }
        nix::unistd::dup2_stdout(&self.stdout).map_err(|e| format!("standard output: {e}"))?;
        nix::unistd::dup2_stderr(&self.stderr).map_err(|e| format!("standard error: {e}"))?;
        if let Some(user) = &spec.user {
            let failed = |e: Errno| format!("cannot switch to user {}: {e}", user.uid);
            let groups: Vec<Gid> = user.groups.iter().map(|g| Gid::from_raw(*g)).collect();
            nix::unistd::setgroups(&groups).map_err(failed)?;
            let (gid, uid) = (Gid::from_raw(user.gid), Uid::from_raw(user.uid));
            nix::unistd::setresgid(gid, gid, gid).map_err(failed)?;
            nix::unistd::setresuid(uid, uid, uid).map_err(failed)?;
        }
        // Otherwise `sudo` could leave a root process that an unprivileged agent cannot kill. An
        // engine's client is exempt because it may need a setuid binary (newuidmap); it sets the
        // same flag on its container.
        if spec.inner.is_empty() {
            prctl::set_no_new_privs().map_err(|e| format!("cannot set no_new_privs: {e}"))?;
        }
        nix::unistd::chdir(&spec.cwd)
            .map_err(|e| format!("working directory {}: {}", spec.cwd.display(), e.desc()))?;
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        sys::cloexec_from(3).map_err(|e| format!("cannot close descriptors: {e}"))
    }

    /// Executes the stage's command. Returns only on failure, with the reason.
    pub(crate) fn exec(&mut self) -> String {
        if !self.spec.direct.is_empty() {
            // Set `PWD` as the shell would. If the direct exec fails, fall back to the shell, which
            // reports the error in its own way.
            let own = self.env.len();
            if let Ok(cwd) = std::env::current_dir()
                && !self.env.iter().any(|e| e.as_bytes().starts_with(b"PWD="))
            {
                self.env.extend(CString::new([b"PWD=", cwd.as_os_str().as_bytes()].concat()));
            }
            let _ = exec_one(&self.spec.direct, &self.env);
            self.env.truncate(own);
        }
        exec_one(&self.spec.argv, &self.env)
    }
}

fn exec_one(argv: &[OsString], env: &[CString]) -> String {
    let c = |s: &OsString| CString::new(s.as_bytes()).ok();
    let words: Vec<CString> = argv.iter().filter_map(c).collect();
    let (Some(program), Some(name)) = (words.first(), argv.first()) else {
        return "the command is empty".into();
    };
    if program.as_bytes().contains(&b'/') {
        let e = nix::unistd::execve(program, &words, env).unwrap_err_code();
        return format!("cannot execute {}: {}", name.display(), e.desc());
    }
    let path = env.iter().find_map(|e| e.as_bytes().strip_prefix(b"PATH="));
    let path = path.unwrap_or(b"/usr/local/bin:/usr/bin:/bin");
    let mut worst = Errno::ENOENT;
    for dir in path.split(|b| *b == b':') {
        let mut file = if dir.is_empty() { b".".to_vec() } else { dir.to_vec() };
        file.push(b'/');
        file.extend_from_slice(program.as_bytes());
        let Ok(file) = CString::new(file) else { continue };
        match nix::unistd::execve(&file, &words, env).unwrap_err_code() {
            Errno::ENOENT | Errno::ENOTDIR => {}
            // A file of that name exists, and its error is more useful than a later "not found".
            e => worst = e,
        }
    }
    let path = String::from_utf8_lossy(path);
    match worst {
        Errno::ENOENT => format!("command not found: {} (PATH={path})", name.display()),
        e => format!("cannot execute {}: {} (PATH={path})", name.display(), e.desc()),
    }
}

/// Extracts the error from `execve`, which returns only on failure.
trait ExecError {
    fn unwrap_err_code(self) -> Errno;
}

impl<T> ExecError for Result<T, Errno> {
    fn unwrap_err_code(self) -> Errno {
        self.err().unwrap_or(Errno::UnknownErrno)
    }
}
