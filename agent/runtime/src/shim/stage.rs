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
    /// The environment as `NAME=VALUE` strings, including secrets and the variable that marks the
    /// worker's processes.
    pub(crate) env: Vec<CString>,
    /// The controller name and the `cgroup.procs` file of each cgroup to enter.
    pub(crate) procs_files: Vec<(String, File)>,
    /// The stage's stdin. `None` gives it no input.
    pub(crate) stdin: Option<OwnedFd>,
    pub(crate) stdout: OwnedFd,
    pub(crate) stderr: OwnedFd,
}

/// Problems encountered while spawning the stage.
#[derive(Debug, Default)]
pub(super) struct SpawnDiagnostics {
    /// One `no-CONTROLLER:REASON` for each cgroup that could not be entered.
    pub(super) isolation_report: Vec<String>,
    /// Why the stage could not be started. Its process then exits with 127.
    pub(super) start_error: Option<String>,
}

impl StageCommand<'_> {
    /// Spawns the stage, using `stack` as its stack. Returns once exec has succeeded or failed.
    pub(super) fn start(
        mut self,
        single_threaded: SingleThreaded,
        stack: &mut [u8],
    ) -> io::Result<(Pid, SpawnDiagnostics)> {
        let mut diagnostics = SpawnDiagnostics::default();
        let pid = sys::fork_to_exec(single_threaded, stack, || {
            let message = match self.prepare(&mut diagnostics.isolation_report) {
                Ok(()) => self.exec(),
                Err(message) => message,
            };
            diagnostics.start_error = Some(message);
            127
        })?;
        Ok((pid, diagnostics))
    }

    /// Sets up the current process as the stage, short of exec. Cgroups that could not be entered
    /// are appended to `report`.
    pub(crate) fn prepare(&self, report: &mut Vec<String>) -> Result<(), String> {
        let spec = self.spec;
        let _ = nix::unistd::setsid();

        // Writing `0` moves the writing process into the cgroup.
        for (controller, procs) in &self.procs_files {
            if let Err(error) = (&mut &*procs).write_all(b"0") {
                report.push(format!(
                    "no-{controller}:entering-{}",
                    crate::cgroup::errno_name(&error)
                ));
            }
        }

        // The agent and its shims may be protected from the OOM killer, but user code must not be.
        processes::drop_oom_protection("self");
        for (resource, soft, hard) in &spec.rlimits {
            sys::set_rlimit(*resource, *soft, *hard).map_err(|error| {
                format!("cannot set resource limit {resource} to {soft}: {error}")
            })?;
        }

        sys::restore_default_signals();
        if let Some(stdin) = &self.stdin {
            nix::unistd::dup2_stdin(stdin).map_err(|error| format!("standard input: {error}"))?;
        }
        nix::unistd::dup2_stdout(&self.stdout)
            .map_err(|error| format!("standard output: {error}"))?;
        nix::unistd::dup2_stderr(&self.stderr)
            .map_err(|error| format!("standard error: {error}"))?;

        if let Some(user) = &spec.user {
            let switch_error =
                |error: Errno| format!("cannot switch to user {}: {error}", user.uid);
            let groups: Vec<Gid> = user.groups.iter().map(|group| Gid::from_raw(*group)).collect();
            nix::unistd::setgroups(&groups).map_err(switch_error)?;
            let (gid, uid) = (Gid::from_raw(user.gid), Uid::from_raw(user.uid));
            nix::unistd::setresgid(gid, gid, gid).map_err(switch_error)?;
            nix::unistd::setresuid(uid, uid, uid).map_err(switch_error)?;
        }

        // Otherwise `sudo` could leave a root process that an unprivileged agent cannot kill. An
        // engine's client is exempt because it may need a setuid binary (newuidmap); it sets the
        // same flag on its container.
        let is_host_process = spec.container_env.is_empty();
        if is_host_process {
            prctl::set_no_new_privs()
                .map_err(|error| format!("cannot set no_new_privs: {error}"))?;
        }

        nix::unistd::chdir(&spec.cwd).map_err(|error| {
            format!("working directory {}: {}", spec.cwd.display(), error.desc())
        })?;
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        sys::cloexec_from(3).map_err(|error| format!("cannot close descriptors: {error}"))
    }

    /// Executes the stage's command. Returns only on failure, with the reason.
    pub(crate) fn exec(&mut self) -> String {
        // `direct_argv` is the command without its shell, if it needs none.
        if !self.spec.direct_argv.is_empty() {
            // Set `PWD` as the shell would. If the direct exec fails, fall back to the shell, which
            // reports the error in its own way.
            let original_len = self.env.len();
            if let Ok(cwd) = std::env::current_dir()
                && !self.env.iter().any(|entry| entry.as_bytes().starts_with(b"PWD="))
            {
                self.env.extend(CString::new([b"PWD=", cwd.as_os_str().as_bytes()].concat()));
            }
            let _ = exec_on_path(&self.spec.direct_argv, &self.env);
            self.env.truncate(original_len);
        }
        exec_on_path(&self.spec.argv, &self.env)
    }
}

fn exec_on_path(argv: &[OsString], env: &[CString]) -> String {
    let to_c_string = |argument: &OsString| CString::new(argument.as_bytes()).ok();
    let arguments: Vec<CString> = argv.iter().filter_map(to_c_string).collect();
    let (Some(program), Some(name)) = (arguments.first(), argv.first()) else {
        return "the command is empty".into();
    };

    if program.as_bytes().contains(&b'/') {
        let error = nix::unistd::execve(program, &arguments, env).unwrap_err_code();
        return format!("cannot execute {}: {}", name.display(), error.desc());
    }

    let path = env.iter().find_map(|entry| entry.as_bytes().strip_prefix(b"PATH="));
    let path = path.unwrap_or(b"/usr/local/bin:/usr/bin:/bin");
    let mut reported_error = Errno::ENOENT;
    for dir in path.split(|byte| *byte == b':') {
        let mut file = if dir.is_empty() { b".".to_vec() } else { dir.to_vec() };
        file.push(b'/');
        file.extend_from_slice(program.as_bytes());
        let Ok(file) = CString::new(file) else { continue };
        match nix::unistd::execve(&file, &arguments, env).unwrap_err_code() {
            Errno::ENOENT | Errno::ENOTDIR => {}
            // A file of that name exists, and its error is more useful than a later "not found".
            error => reported_error = error,
        }
    }

    let path = String::from_utf8_lossy(path);
    match reported_error {
        Errno::ENOENT => format!("command not found: {} (PATH={path})", name.display()),
        error => format!("cannot execute {}: {} (PATH={path})", name.display(), error.desc()),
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
