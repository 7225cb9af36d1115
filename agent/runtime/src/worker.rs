//! The agent's handle on one worker: its directory and the shim that may be running in it.

mod kill;
mod pool;
mod remove;
mod shim_client;

pub use pool::WorkerDirPool;
pub use remove::sync_file_system;
pub use shim_client::PingResponse;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use fs_err as fs;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::Pid;

use crate::cgroup::WorkerCgroups;
use crate::clock::boot_id;
use crate::processes::{self, LeftoverProcess, StageProcess};
use crate::spec::{SpecError, WorkerSpec};
use crate::spool::SpoolReader;
use crate::status::{ExitStatus, StatusError};

/// How often `wait` checks the state, regardless of the shim's socket.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An error from an operation on a worker.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// A file system operation failed. The message includes the path.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The spec is malformed or invalid.
    #[error("worker {uid}")]
    Spec {
        /// The worker's unique ID.
        uid: String,
        /// The parse or validation error.
        source: SpecError,
    },
    /// The status file is corrupt.
    #[error("worker {uid}")]
    Status {
        /// The worker's unique ID.
        uid: String,
        /// The parse error.
        source: StatusError,
    },
    /// The shim did not respond, and the cause is not on the caller's side.
    #[error("the shim of worker {uid} did not respond to `{command}`")]
    Unresponsive {
        /// The worker's unique ID.
        uid: String,
        /// The command.
        command: String,
        /// The underlying socket error.
        source: io::Error,
    },
    /// The shim rejected a command.
    #[error("the shim of worker {uid} rejected `{command}`: {reason}")]
    Refused {
        /// The worker's unique ID.
        uid: String,
        /// The command.
        command: String,
        /// The shim's error message.
        reason: String,
    },
    /// The worker still has processes.
    #[error("worker {uid} is {state:?}: stop it first")]
    Alive {
        /// The worker's unique ID.
        uid: String,
        /// The worker's state.
        state: WorkerDirState,
    },
}

/// A worker's state, derived from its directory alone, so it stays correct across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerDirState {
    /// The directory exists, but no shim has started.
    Prepared,
    /// The shim is alive and the stage has no result yet.
    Running,
    /// The stage has a result, but some of the worker's processes are still alive.
    Finished,
    /// The stage has a result and no process is left.
    Released,
    /// The shim died without a result, because it was killed or the machine went down.
    Lost {
        /// The shim ran in an earlier boot, so none of its processes can be left.
        rebooted: bool,
    },
}

/// A handle on a worker's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerDir {
    path: PathBuf,
    uid: String,
}

impl WorkerDir {
    /// Creates the worker's directory in `root`, named by its unique ID, with its spec. The
    /// directory is renamed into place, so it appears atomically.
    pub fn create(root: &Path, spec: &WorkerSpec) -> Result<Self, WorkerError> {
        let invalid_spec = |source| WorkerError::Spec { uid: spec.uid.clone(), source };
        spec.check().map_err(invalid_spec)?;

        let path = root.join(&spec.uid);
        let temporary = root.join(format!(".{}.new", spec.uid));
        let _ = fs::remove_dir_all(&temporary);
        create_private_dir(&temporary)?;
        create_private_dir(&temporary.join("spool"))?;
        fs::write(temporary.join("spec"), spec.encode())?;
        fs::rename(&temporary, &path)?;
        Ok(Self { path, uid: spec.uid.clone() })
    }

    /// Adopts an existing worker directory, for example one created by an earlier agent.
    pub fn adopt(path: &Path) -> Result<Self, WorkerError> {
        let uid =
            path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        crate::spec::check_worker_uid(&uid)
            .map_err(|source| WorkerError::Spec { uid: uid.clone(), source })?;
        fs::metadata(path.join("spec"))?;
        Ok(Self { path: path.to_path_buf(), uid })
    }

    /// Returns all workers under `root`, sorted by unique ID. Other entries are skipped.
    pub fn scan(root: &Path) -> Result<Vec<Self>, WorkerError> {
        let mut workers = Vec::new();
        for entry in fs::read_dir(root)? {
            workers.extend(Self::adopt(&entry?.path()).ok());
        }
        workers.sort_by(|a, b| a.uid.cmp(&b.uid));
        Ok(workers)
    }

    /// Returns the worker's unique ID.
    pub fn uid(&self) -> &str {
        &self.uid
    }

    /// Returns the path of the worker's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the worker's spec.
    pub fn spec(&self) -> Result<WorkerSpec, WorkerError> {
        let bytes = fs::read(self.path.join("spec"))?;
        WorkerSpec::decode(&bytes)
            .map_err(|source| WorkerError::Spec { uid: self.uid.clone(), source })
    }

    /// Returns a reader positioned at the start of the worker's output.
    pub fn output_reader(&self) -> SpoolReader {
        SpoolReader::open(self.path.join("spool"))
    }

    /// Returns whether the shim is alive, by testing its lock rather than its PID, which may have
    /// been reused (F30 in `docs/reference/faults.md`).
    pub fn is_alive(&self) -> Result<bool, WorkerError> {
        let Some(file) = self.lock_file()? else { return Ok(false) };
        match Flock::lock(file, FlockArg::LockSharedNonblock) {
            Ok(_) => Ok(false),
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => Ok(true),
            Err((_, error)) => Err(io::Error::from(error).into()),
        }
    }

    /// Returns the worker's current state.
    pub fn state(&self) -> Result<WorkerDirState, WorkerError> {
        // Check the lock first. A shim writes its status before unlocking, so a missing status
        // after a free lock cannot be a race.
        let is_alive = self.is_alive()?;
        let has_status = self.path.join("status").exists();
        Ok(match (is_alive, has_status) {
            (true, false) => WorkerDirState::Running,
            (true, true) => WorkerDirState::Finished,
            (false, true) => WorkerDirState::Released,
            (false, false) => match self.lock_record()? {
                None => WorkerDirState::Prepared,
                Some(record) => WorkerDirState::Lost { rebooted: record.boot_id != boot_id() },
            },
        })
    }

    /// Returns how the worker ended, or `None` if it has not. After a reboot or a lost shim there
    /// may never be a status; see [`Self::state`].
    pub fn status(&self) -> Result<Option<ExitStatus>, WorkerError> {
        let text = match fs::read_to_string(self.path.join("status")) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let corrupt = |source| WorkerError::Status { uid: self.uid.clone(), source };
        ExitStatus::decode(&text).map(Some).map_err(corrupt)
    }

    /// Blocks until the worker is released or lost, or `timeout` expires. Returns the
    /// state at that point.
    pub fn wait(&self, timeout: Duration) -> Result<WorkerDirState, WorkerError> {
        let deadline = Instant::now() + timeout;
        loop {
            let state = self.state()?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            let is_done = matches!(state, WorkerDirState::Released | WorkerDirState::Lost { .. });
            if is_done || remaining.is_zero() {
                return Ok(state);
            }

            // Wait on the socket rather than on a new inotify instance. Closing one waits for all
            // CPUs, which takes about ten milliseconds.
            if !self.wait_for_shim_hangup(remaining.min(POLL_INTERVAL)) {
                std::thread::sleep(remaining.min(Duration::from_micros(200)));
            }
        }
    }

    /// Kills the processes that a lost shim left behind, and waits up to `timeout` for them to
    /// exit. Returns those that remain; an empty result means that the worker is released. If the
    /// shim is alive, nothing is killed.
    pub fn kill_leftovers(&self, timeout: Duration) -> Result<Vec<LeftoverProcess>, WorkerError> {
        let cgroups = WorkerCgroups::planned(&self.spec()?.cgroups);
        let deadline = Instant::now() + timeout;
        let mut is_last_scan = false;

        loop {
            // A live shim manages its own processes, and a shim from an earlier boot has none left.
            let is_lost = match self.state()? {
                WorkerDirState::Lost { rebooted: true } => return Ok(Vec::new()),
                WorkerDirState::Lost { rebooted: false } => true,
                _ => false,
            };
            if is_lost {
                cgroups.kill();
            }

            let mut member_pids = cgroups.members();
            if is_lost {
                // If the shim's parent (the keeper) was killed too, or there was none, the lock was
                // released before the rest of the namespace died. Some of those processes may be
                // unidentifiable, so wait for the shim, which as PID 1 exits last.
                member_pids.extend(self.verified_shim_pid()?);
            }

            // Normally the kernel has killed everything by now. Scanning all processes is expensive
            // on a busy host, so that case needs only one scan.
            let leftovers = processes::worker_processes(&self.uid, &member_pids);
            if leftovers.is_empty() && is_lost {
                cgroups.remove();
            }
            if leftovers.is_empty() || is_last_scan {
                return Ok(leftovers);
            }

            if is_lost {
                processes::kill_marked_processes(&self.uid);
            }
            is_last_scan = Instant::now() >= deadline;
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns the worker's live processes, found by their marker variable and cgroup.
    pub fn live_processes(&self) -> Result<Vec<LeftoverProcess>, WorkerError> {
        let cgroups = WorkerCgroups::planned(&self.spec()?.cgroups);
        Ok(processes::worker_processes(&self.uid, &cgroups.members()))
    }

    /// Returns the stage's processes, oldest first, with the values of their numeric `variables`.
    /// Exec sessions are left out. May block on a process that is stuck in the kernel.
    pub fn stage_processes(
        &self,
        variables: &[&'static str],
    ) -> Result<Vec<StageProcess>, WorkerError> {
        let is_containerized = !self.spec()?.container_env.is_empty();
        let since_boot = 0;
        let pids = match self.verified_shim_pid()? {
            _ if is_containerized => processes::container_processes(&self.uid, since_boot),
            Some(shim) => processes::descendants(Pid::from_raw(shim)),
            None => Vec::new(),
        };

        let mut snapshots: Vec<_> =
            pids.iter().filter_map(|pid| StageProcess::read(pid.as_raw(), variables)).collect();
        snapshots.sort_by_key(|process| (process.started_ticks, process.pid));
        Ok(snapshots)
    }

    fn lock_file(&self) -> Result<Option<File>, WorkerError> {
        match fs::File::open(self.path.join("lock")) {
            Ok(file) => Ok(Some(file.into_parts().0)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns when the shim started, in Unix milliseconds, or `None` if it has not.
    pub fn started_ms(&self) -> Result<Option<u64>, WorkerError> {
        Ok(self.lock_record()?.and_then(|record| record.started_ms))
    }

    /// Reads the record that the shim wrote to the lock file.
    fn lock_record(&self) -> Result<Option<LockRecord>, WorkerError> {
        let Some(mut file) = self.lock_file()? else { return Ok(None) };
        let mut text = String::new();
        file.read_to_string(&mut text)?;

        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let word = |index: usize| words.get(index).copied().unwrap_or_default();
        Ok(word(0).parse().ok().map(|pid| LockRecord {
            pid,
            boot_id: word(1).to_string(),
            started_ms: word(2).parse().ok(),
            started_ticks: word(3).parse().ok(),
        }))
    }

    /// Returns the PID that the shim had when it started. For display only: a PID alone is never
    /// enough to send a signal.
    pub fn shim_pid(&self) -> Result<Option<u32>, WorkerError> {
        Ok(self.lock_record()?.map(|record| record.pid))
    }
}

/// The contents of a worker's lock file.
#[derive(Debug)]
struct LockRecord {
    /// The shim's PID in the host's namespace.
    pid: u32,
    boot_id: String,
    /// When the shim started, in Unix milliseconds.
    started_ms: Option<u64>,
    /// The shim's process start time in clock ticks. Older shims do not record it.
    started_ticks: Option<u64>,
}

fn create_private_dir(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().mode(0o700).create(path).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot create directory {}: {error}", path.display()))
    })
}
