//! The cache of Python environments. Concurrent requests for the same environment share one build.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nix::fcntl::{Flock, FlockArg};

use super::build::{COMPLETE_MARKER, build, open_complete};
use super::credentials::TextMasker;
use super::files::{io_error, scratch_dir};
use super::plan::BuildHost;
use super::step_runner::StepRunner;
use super::variables::BuildVariables;
use super::{
    Activation, BuildSecrets, CacheScope, EnvironmentError, EnvironmentSpec, PythonInterpreter,
};
use crate::account::Account;
use crate::step::CANCEL_POLL_MS;
use crate::workspace::remove_all;

/// A node's cache of Python environments.
#[derive(Debug, Clone)]
pub struct EnvironmentCache {
    pub(super) dir: PathBuf,
    pub(super) host: BuildHost,
}

/// A built environment that is pinned for use.
#[derive(Debug)]
pub struct BuiltEnvironment {
    /// The environment's content key.
    pub key: String,
    /// The environment's directory. Executables are in its `bin` subdirectory.
    pub path: PathBuf,
    /// The interpreter that the environment was built with. Its fields are empty for a conda
    /// environment without Python.
    pub python: PythonInterpreter,
    /// The variables that a process needs besides `PATH` to use the environment.
    pub activation: Activation,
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
        let variables =
            BuildVariables(std::env::vars_os().chain(crate::host_cas::uv_variables()).collect());
        Self { dir, host: BuildHost { variables, build_user: None, scope: None, secrets: None } }
    }

    /// Finds tools and their configuration through `variables` instead of this process's own.
    #[must_use]
    pub fn with_host_variables(mut self, variables: Vec<(OsString, OsString)>) -> Self {
        self.host.variables = BuildVariables(variables.into_iter().collect());
        self
    }

    /// Gives builds these secrets as variables. Only environments that were built with secrets of
    /// the same project and names are then looked up.
    #[must_use]
    pub fn with_secrets(mut self, secrets: Option<BuildSecrets>) -> Self {
        self.host.secrets = secrets;
        self
    }

    /// Builds environments as the given user, with the given home directory, because installing
    /// packages can run their code. Only that user's environments are then looked up. Finished
    /// environments are read-only for stages, even those that run as the same user. Requires root.
    #[must_use]
    pub fn with_build_user(mut self, builder: Option<(Account, PathBuf)>) -> Self {
        self.host.build_user = builder;
        self
    }

    /// Looks up and builds only the environments of `scope`. They are evicted like any other.
    #[must_use]
    pub fn with_scope(mut self, scope: Option<CacheScope>) -> Self {
        self.host.scope = scope;
        self
    }

    /// Protects the environment at `path` from eviction, for example for a worker that predates
    /// this process. Returns `None` if the path is not in this cache or the environment is being
    /// removed.
    pub fn pin(&self, path: &Path) -> Option<(String, EnvironmentPin)> {
        let key = path.strip_prefix(&self.dir).ok()?.to_str()?;
        if key.is_empty() || key.contains('/') {
            return None;
        }

        let lock = self.try_lock(key, FlockArg::LockSharedNonblock).ok()??;
        Some((key.to_owned(), EnvironmentPin(lock)))
    }

    /// Returns the environment for `spec`, building it if it is not cached. Blocks, also while
    /// another process builds the same environment.
    ///
    /// Each line of build output is passed to `log`, or periodically an empty line while there is
    /// no output. Returning `Break` from `log` cancels the build.
    pub fn get_or_build(
        &self,
        spec: &EnvironmentSpec,
        mut log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<BuiltEnvironment, EnvironmentError> {
        let plan = self.host.plan(spec)?;
        let key = &plan.key;
        let path = &self.dir.join(key);
        let to_environment = |(python, activation), lock, cached| BuiltEnvironment {
            key: key.clone(),
            path: path.clone(),
            python,
            activation,
            cached,
            pin: EnvironmentPin(lock),
        };

        std::fs::create_dir_all(&self.dir).map_err(io_error("create", &self.dir))?;
        loop {
            let lock = self.wait_for_lock(key, FlockArg::LockSharedNonblock, &mut log)?;
            if let Some(complete) = open_complete(path) {
                touch(&path.join(COMPLETE_MARKER)).map_err(io_error("stamp", path))?;
                let cached = true;
                return Ok(to_environment(complete, lock, cached));
            }
            drop(lock);

            let lock = self.wait_for_lock(key, FlockArg::LockExclusiveNonblock, &mut log)?;
            if open_complete(path).is_some() {
                continue;
            }

            remove_environment(path)?;
            let host = &self.host;
            let scratch = &scratch_dir(path);
            let masker = TextMasker::new(host.secrets.as_ref());
            let mut runner = StepRunner {
                key,
                environment_dir: path,
                scratch,
                host,
                masker,
                lock: &lock,
                log: &mut log,
            };
            let result = build(&mut runner, spec, &plan)
                .and_then(|()| remove_all(scratch).map_err(io_error("remove", scratch)));
            if let Err(error) = result {
                let _ = remove_environment(path);
                return Err(error);
            }

            // Downgrade to a shared lock rather than unlocking, so that the environment is not
            // exposed to eviction. The conversion is not atomic, but only another requester can get
            // the lock in the gap.
            lock.relock(FlockArg::LockShared)
                .map_err(|errno| io_error("lock", path)(io::Error::from(errno)))?;
            if let Some(complete) = open_complete(path) {
                let cached = false;
                return Ok(to_environment(complete, lock, cached));
            }
        }
    }

    /// Waits for an environment's lock, unless `log` cancels the wait.
    fn wait_for_lock(
        &self,
        key: &str,
        mode: FlockArg,
        log: &mut impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<Flock<File>, EnvironmentError> {
        loop {
            if let Some(lock) = self.try_lock(key, mode)? {
                return Ok(lock);
            }
            if log("").is_break() {
                return Err(EnvironmentError::Cancelled { key: key.to_owned() });
            }
            std::thread::sleep(Duration::from_millis(CANCEL_POLL_MS.into()));
        }
    }

    /// Tries to take an environment's lock. Returns `None` if it is held.
    pub(super) fn try_lock(
        &self,
        key: &str,
        mode: FlockArg,
    ) -> Result<Option<Flock<File>>, EnvironmentError> {
        let path = self.dir.join(format!("{key}.lock"));
        // The lock file is also the stdin of each build step, so it must be readable and stays
        // empty.
        let file = File::options().create(true).read(true).append(true).open(&path);
        match Flock::lock(file.map_err(io_error("open", &path))?, mode) {
            Ok(lock) => Ok(Some(lock)),
            Err((_, nix::errno::Errno::EWOULDBLOCK | nix::errno::Errno::EINTR)) => Ok(None),
            Err((_, errno)) => Err(io_error("lock", &path)(errno.into())),
        }
    }
}

/// Removes an environment and the temporary files of its build, as far as they exist.
pub(super) fn remove_environment(path: &Path) -> Result<(), EnvironmentError> {
    // Remove the marker first, so that a partly removed environment does not look complete.
    let _ = std::fs::remove_file(path.join(COMPLETE_MARKER));
    for folder in [scratch_dir(path).as_path(), path].into_iter().filter(|folder| folder.exists()) {
        remove_all(folder).map_err(io_error("remove", folder))?;
    }
    Ok(())
}

fn touch(path: &Path) -> io::Result<()> {
    File::options().append(true).open(path)?.set_modified(SystemTime::now())
}
