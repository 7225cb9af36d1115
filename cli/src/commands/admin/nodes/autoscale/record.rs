//! The pool's directory, from which a restarted autoscaler continues.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use runyard_client::files::write_file_atomically;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::escape_controls;
use serde::{Deserialize, Serialize};

use super::credential::PoolCredential;
use super::phase::Phase;

/// How much of a failed job's output is reported.
const OUTPUT_BYTES_MAX: u64 = 1_500;

/// What the autoscaler knows. It is saved before anything is started.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PoolRecord {
    pub(super) credential: PoolCredential,
    /// The name of the pool in which the jobs are enrolled.
    pub(super) pool: String,
    pub(super) uses_slurm: bool,
    /// The arguments that determine what a node offers.
    settings: Vec<String>,
    /// The leader's description of the newest node that had these settings.
    pub(super) shape: String,
    pub(super) allocation: Option<Allocation>,
    /// Oldest first.
    pub(super) jobs: Vec<Job>,
    pub(super) failures: Failures,
}

/// What Slurm makes of the user's flags.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Allocation {
    pub(super) lifetime_ms: Option<u64>,
    /// The tasks and the `[TYPE:]COUNT` of GPUs that the flags request for a whole job.
    pub(super) tasks: usize,
    pub(super) gpus: Option<String>,
}

/// The jobs that have failed since a host last joined.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failures {
    pub(super) count: u32,
    pub(super) retry_at_ms: u64,
    pub(super) last: String,
}

impl PoolRecord {
    /// Forgets what was learned, unless jobs with the same settings remain. A start script or a
    /// partition may have changed too.
    pub(super) fn adopt_settings(&mut self, settings: Vec<String>) {
        if settings != self.settings || self.jobs.is_empty() {
            self.settings = settings;
            self.shape.clear();
            self.allocation = None;
            self.failures = Failures::default();
            self.jobs.iter_mut().for_each(|job| job.is_outdated = true);
        }
    }
}

/// Hosts that were requested together.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) name: String,
    pub(super) requested_ms: u64,
    /// Slurm's ID, once it is known.
    pub(super) slurm_id: Option<String>,
    /// Why Slurm has not started it, or else its state.
    #[serde(skip)]
    pub(super) reason: String,
    /// Whether it was started with other settings.
    pub(super) is_outdated: bool,
    /// A host leaves this list once its node is removed.
    pub(super) hosts: Vec<Host>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) phase: Phase,
}

impl Job {
    /// Returns whether a host has yet to join, and none has ended.
    pub(super) fn is_arriving(&self) -> bool {
        self.hosts.iter().any(|host| host.phase.is_arriving())
            && !self.hosts.iter().any(|host| host.phase.is_ending())
    }

    /// Names the job for users.
    pub(super) fn title(&self) -> String {
        match &self.slurm_id {
            Some(id) => format!("Slurm job {id}"),
            None => format!("job {}", self.name),
        }
    }
}

/// The pool's directory, which one autoscaler uses at a time.
pub(super) struct PoolFolder {
    path: PathBuf,
    _lock: File,
}

impl PoolFolder {
    pub(super) fn lock(path: &Path) -> Result<Self> {
        let failure = || format!("failed to use `{}`", path.display());
        let absolute = std::path::absolute(path).context(CliErrorKind::Failed, failure)?;
        create_private_dir(&absolute)?;
        let lock = File::create(absolute.join("lock")).context(CliErrorKind::Failed, failure)?;
        // Some shared file systems have no locks, which is no reason to refuse them.
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            let message = format!("another autoscaler is using `{}`", path.display());
            return Err(CliError::new(CliErrorKind::Conflict, message)
                .help("give a second pool its own --name"));
        }
        Ok(Self { path: absolute, _lock: lock })
    }

    pub(super) fn record_file(&self) -> PathBuf {
        self.path.join("pool.json")
    }

    pub(super) fn load(&self) -> Result<PoolRecord> {
        let file = self.record_file();
        let failure = || format!("failed to read `{}`", file.display());
        if !file.try_exists().context(CliErrorKind::Failed, failure)? {
            return Ok(PoolRecord::default());
        }
        let text = std::fs::read_to_string(&file).context(CliErrorKind::Failed, failure)?;
        serde_json::from_str(&text).context(CliErrorKind::Failed, failure)
    }

    pub(super) fn save(&self, record: &PoolRecord) -> Result<()> {
        let text = serde_json::to_string(record)
            .context(CliErrorKind::Internal, || "failed to encode the pool's record".into())?;
        write_file_atomically(&self.record_file(), &text, 0o600)
    }

    /// Returns the directory of a job's output and, under Slurm, of its tokens and agents.
    pub(super) fn job_dir(&self, job: &Job) -> PathBuf {
        self.path.join("jobs").join(&job.name)
    }

    pub(super) fn output_file(&self, job: &Job) -> PathBuf {
        self.job_dir(job).join("output")
    }

    /// Returns the end of the job's output, each line indented on a new line.
    pub(super) fn output_tail(&self, job: &Job) -> String {
        let mut bytes = Vec::new();
        let mut start = 0;
        if let Ok(mut file) = File::open(self.output_file(job)) {
            start = file.metadata().map_or(0, |it| it.len().saturating_sub(OUTPUT_BYTES_MAX));
            let _ = file.seek(SeekFrom::Start(start));
            let _ = file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes);
        }

        // Other users see this, and a command may have echoed its token, also in a word that is cut off.
        let text = String::from_utf8_lossy(&bytes);
        let text = text.trim_start_matches(|c: char| start > 0 && !c.is_whitespace());
        let mut tail = String::new();
        for line in text.lines() {
            let words = line.split(' ').map(|it| if it.contains("ry1.") { "[token]" } else { it });
            tail.push_str("\n  ");
            tail.push_str(&escape_controls(&words.collect::<Vec<_>>().join(" ")));
        }
        tail
    }
}

pub(super) fn create_private_dir(path: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.context(CliErrorKind::Failed, || format!("failed to create `{}`", path.display()))
}
