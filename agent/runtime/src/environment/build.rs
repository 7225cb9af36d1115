//! Builds Python environments. Concurrent requests for the same environment share one build.

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::ControlFlow;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use nix::fcntl::{Flock, FlockArg};

use super::key::scoped;
use super::tool::{PythonInterpreter, find_python_for_user, find_uv};
use super::{CacheScope, EnvironmentError, EnvironmentSpec};
use crate::account::Account;
use crate::spec::UnixUser;
use crate::step::{self, CANCEL_POLL_MS, StepOutcome};
use crate::worker::sync_file_system;
use crate::workspace::{give, remove_all};

const COMPLETE: &str = ".complete";

/// A node's cache of Python environments.
#[derive(Debug, Clone)]
pub struct EnvironmentCache {
    pub(super) dir: PathBuf,
    pub(super) builder: Option<(Account, PathBuf)>,
    scope: Option<CacheScope>,
}

/// A built environment that is pinned for use.
#[derive(Debug)]
pub struct BuiltEnvironment {
    /// The environment's content key.
    pub key: String,
    /// The environment's directory. Executables are in its `bin` subdirectory.
    pub path: PathBuf,
    /// The interpreter that the environment was built with.
    pub python: PythonInterpreter,
    /// Whether the environment was already in the cache.
    pub cached: bool,
    /// Protects the environment from eviction.
    pub pin: EnvironmentPin,
}

/// A guard that prevents any process from evicting an environment.
#[derive(Debug)]
pub struct EnvironmentPin(#[expect(dead_code, reason = "held for its lock")] Flock<File>);

impl EnvironmentCache {
    /// Returns the cache in `dir`, which is created when needed.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, builder: None, scope: None }
    }

    /// Builds environments as the given user, with the given home directory, because installing
    /// packages can run their code. Only that user's environments are then looked up. Finished
    /// environments are read-only for stages, even those that run as the same user. Requires root.
    #[must_use]
    pub fn with_build_user(self, builder: Option<(Account, PathBuf)>) -> Self {
        Self { builder, ..self }
    }

    /// Looks up and builds only the environments of `scope`. They are evicted like any other.
    #[must_use]
    pub fn with_scope(self, scope: Option<CacheScope>) -> Self {
        Self { scope, ..self }
    }

    /// Protects the environment at `path` from eviction, for example for a worker that predates
    /// this process. Returns `None` if the path is not in this cache or the environment is being
    /// removed.
    pub fn pin(&self, path: &Path) -> Option<(String, EnvironmentPin)> {
        let key = path.strip_prefix(&self.dir).ok()?.to_str()?;
        let is_one = !key.is_empty() && !key.contains('/');
        let lock = is_one.then(|| self.lock(key, FlockArg::LockSharedNonblock))?;
        Some((key.to_owned(), EnvironmentPin(lock.ok()??)))
    }

    /// Returns the environment for `spec`, building it if it is not cached. Blocks, also while
    /// another process builds the same environment.
    ///
    /// Each line of build output is passed to `log`, or periodically an empty line while there is
    /// no output. Returning `Break` from `log` cancels the build.
    pub fn get(
        &self,
        spec: &EnvironmentSpec,
        mut log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<BuiltEnvironment, EnvironmentError> {
        let user = self.builder.as_ref().map(|(builder, _)| &builder.user);
        let python = find_python_for_user(spec.python.as_deref(), user)?;
        let host_index = std::env::var("PIP_INDEX_URL").unwrap_or_default();
        let interpreter = format!("{} {}", python.version, python.path.display());
        let key = spec.key(&interpreter, &host_index, user.map(|user| user.uid));
        let scope = self.scope.as_ref();
        let key = scope.map(|scope| scoped(&key, &scope.name)).unwrap_or(key);
        let path = self.dir.join(&key);
        std::fs::create_dir_all(&self.dir).map_err(failed("create", &self.dir))?;
        loop {
            let built = |pin, cached| BuiltEnvironment {
                key: key.clone(),
                path: path.clone(),
                python: python.clone(),
                cached,
                pin: EnvironmentPin(pin),
            };
            let lock = self.wait(&key, FlockArg::LockSharedNonblock, &mut log)?;
            if is_complete(&path, &python) {
                touch(&path.join(COMPLETE)).map_err(failed("stamp", &path))?;
                return Ok(built(lock, true));
            }
            drop(lock);
            let lock = self.wait(&key, FlockArg::LockExclusiveNonblock, &mut log)?;
            if is_complete(&path, &python) {
                continue;
            }
            if path.exists() {
                remove_all(&path).map_err(failed("remove", &path))?;
            }
            let builder = self.builder.as_ref();
            let (key, path, python) = (&key, &path, &python);
            let log = &mut log;
            let result =
                EnvironmentBuild { key, path, python, spec, builder, scope, lock: &lock, log }
                    .run();
            if let Err(e) = result {
                let _ = remove_all(path);
                return Err(e);
            }
            // Downgrade to a shared lock rather than unlocking, so that the environment is not
            // exposed to eviction. The conversion is not atomic, but only another requester can get
            // the lock in the gap.
            lock.relock(FlockArg::LockShared)
                .map_err(|e| failed("lock", path)(io::Error::from(e)))?;
            if is_complete(path, python) {
                return Ok(built(lock, false));
            }
        }
    }

    /// Waits for an environment's lock, unless `log` cancels the wait.
    fn wait(
        &self,
        key: &str,
        how: FlockArg,
        log: &mut impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<Flock<File>, EnvironmentError> {
        loop {
            if let Some(lock) = self.lock(key, how)? {
                return Ok(lock);
            }
            if log("").is_break() {
                return Err(EnvironmentError::Cancelled { key: key.to_owned() });
            }
            std::thread::sleep(Duration::from_millis(CANCEL_POLL_MS.into()));
        }
    }

    /// Tries to take an environment's lock. Returns `None` if it is held.
    pub(super) fn lock(
        &self,
        key: &str,
        how: FlockArg,
    ) -> Result<Option<Flock<File>>, EnvironmentError> {
        let path = self.dir.join(format!("{key}.lock"));
        // The lock file is also the stdin of each build step, so it must be readable and stays
        // empty.
        let file = File::options().create(true).read(true).append(true).open(&path);
        match Flock::lock(file.map_err(failed("open", &path))?, how) {
            Ok(lock) => Ok(Some(lock)),
            Err((_, nix::errno::Errno::EWOULDBLOCK | nix::errno::Errno::EINTR)) => Ok(None),
            Err((_, e)) => Err(failed("lock", &path)(e.into())),
        }
    }
}

/// One build of an environment, run under its exclusive lock.
struct EnvironmentBuild<'a, L> {
    key: &'a str,
    path: &'a Path,
    python: &'a PythonInterpreter,
    spec: &'a EnvironmentSpec,
    builder: Option<&'a (Account, PathBuf)>,
    scope: Option<&'a CacheScope>,
    lock: &'a File,
    log: &'a mut L,
}

impl<L: FnMut(&str) -> ControlFlow<()>> EnvironmentBuild<'_, L> {
    fn run(&mut self) -> Result<(), EnvironmentError> {
        if let Some((builder, _)) = self.builder {
            std::fs::create_dir(self.path).map_err(failed("create", self.path))?;
            self.give_to(&builder.user)?;
        }
        let uv = find_uv(self.builder.map(|(builder, _)| builder));
        let bin = self.path.join("bin").join("python");
        let mut make = match &uv {
            Some(uv) => {
                let mut c = Command::new(uv);
                c.args(["venv", "--no-project", "--python"]).arg(&self.python.path);
                c
            }
            None => {
                let mut c = Command::new(&self.python.path);
                c.args(["-m", "venv"]);
                c
            }
        };
        self.step(make.arg(self.path), "venv")?;
        let list = self.path.join("requirements.txt");
        place(&list, &self.spec.requirements).map_err(failed("write", &list))?;
        if has_requirements(&self.spec.requirements) {
            let mut install = match &uv {
                Some(uv) => {
                    let mut c = Command::new(uv);
                    // Copy instead of linking, or a stage could write through a link into uv's own
                    // cache.
                    c.args(["pip", "install", "--link-mode", "copy", "--compile-bytecode"]);
                    c.arg("--python").arg(&bin);
                    // uv reads only its own variables, but users usually set those of pip, so
                    // translate them.
                    for (pip, own) in [
                        ("PIP_INDEX_URL", "UV_DEFAULT_INDEX"),
                        ("PIP_EXTRA_INDEX_URL", "UV_INDEX"),
                        ("PIP_FIND_LINKS", "UV_FIND_LINKS"),
                    ] {
                        if let (Some(value), None) = (std::env::var_os(pip), std::env::var_os(own))
                        {
                            c.env(own, value);
                        }
                    }
                    if std::env::var_os("PIP_NO_INDEX").is_some_and(|v| v != "0") {
                        c.arg("--no-index");
                    }
                    c
                }
                None => {
                    let mut c = Command::new(&bin);
                    c.args(["-m", "pip", "install", "--disable-pip-version-check", "--no-input"]);
                    c.args(["--no-color", "--progress-bar", "off", "--compile"]);
                    c
                }
            };
            if let Some(index) = &self.spec.index {
                install.args(["--index-url", index]);
            }
            if !self.spec.constraints.is_empty() {
                let file = self.path.join("constraints.txt");
                place(&file, &self.spec.constraints).map_err(failed("write", &file))?;
                install.arg("-c").arg(&file);
            }
            self.step(install.arg("-r").arg(&list), "install")?;
        }
        // Precompile bytecode. Stages cannot write here, so anything left would be recompiled on
        // every import.
        let mut compile = Command::new(&bin);
        let lib = self.path.join("lib");
        self.step(compile.args(["-m", "compileall", "-q", "-j", "0"]).arg(lib), "compile")
            .or_else(
                // Ignore failures: some packages ship files that do not compile, such as templates
                // or code for other versions.
                |e| if matches!(e, EnvironmentError::Cancelled { .. }) { Err(e) } else { Ok(()) },
            )?;
        if self.builder.is_some() {
            self.give_to(&UnixUser::default())?;
        }
        // Sync before writing the marker. The contents are never verified again, so a crash must
        // not leave the marker without them.
        sync_file_system(self.path).map_err(failed("sync", self.path))?;
        let mark = self.path.join(COMPLETE);
        let text = format!("{}\n{}\n", self.python.version, self.python.path.display());
        place(&mark, text.as_bytes()).map_err(failed("write", &mark))
    }

    fn give_to(&self, user: &UnixUser) -> Result<(), EnvironmentError> {
        give(self.path, user)
            .map_err(|error| failed("change the owner of", self.path)(io::Error::other(error)))
    }

    /// Runs one build command and streams its output to the log.
    fn step(&mut self, command: &mut Command, name: &str) -> Result<(), EnvironmentError> {
        let program = PathBuf::from(command.get_program());
        command
            .env_remove("PYTHONDONTWRITEBYTECODE")
            .env_remove("PYTHONHOME")
            .env_remove("PYTHONPATH");
        command.env_remove("VIRTUAL_ENV");
        if let Some((builder, home)) = self.builder {
            command.uid(builder.user.uid).gid(builder.user.gid).current_dir(home);
            command.env("HOME", home).env("USER", &builder.name).env_remove("XDG_CACHE_HOME");
        }
        if let Some(scope) = self.scope {
            scope.confine(command);
        }
        command.env("PYTHONUNBUFFERED", "1");
        let (status, tail) = match step::run(command, self.lock, self.log)? {
            StepOutcome::Status(status, tail) => (status, tail),
            StepOutcome::Cancelled => {
                return Err(EnvironmentError::Cancelled { key: self.key.into() });
            }
        };
        if status.success() {
            return Ok(());
        }
        let step = match name {
            "install" => format!("{} install -r requirements.txt", program.display()),
            _ => format!("{} ({name})", program.display()),
        };
        Err(EnvironmentError::Step { key: self.key.into(), step, how: status.to_string(), tail })
    }
}

/// Returns whether a requirements file contains anything but blank lines and comments.
fn has_requirements(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    text.lines().any(|l| !l.trim().is_empty() && !l.trim().starts_with('#'))
}

/// Returns whether an environment is fully built and its interpreter still exists.
fn is_complete(path: &Path, python: &PythonInterpreter) -> bool {
    path.join(COMPLETE).exists() && python.path.exists() && path.join("bin/python").exists()
}

/// Replaces a file without following symlinks, which the build user could have left in the
/// directory.
fn place(path: &Path, bytes: &[u8]) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::create_new(path)?.write_all(bytes),
    }
}

fn touch(path: &Path) -> io::Result<()> {
    File::options().append(true).open(path)?.set_modified(SystemTime::now())
}

pub(super) fn failed<'a>(
    what: &'static str,
    path: &'a Path,
) -> impl FnOnce(io::Error) -> EnvironmentError + 'a {
    move |source| EnvironmentError::Io { what, path: path.to_path_buf(), source }
}
