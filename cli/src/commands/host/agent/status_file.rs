//! The status file that an agent writes to its directory, for `agent upgrade` to read.

use std::path::{Path, PathBuf};

use runyard_daemon::AgentPhase;
use runyard_devcluster::ProcessIdentity;
use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use serde::{Deserialize, Serialize};

/// The status of a running agent process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AgentProcessInfo {
    pub(super) process: ProcessIdentity,
    /// The binary that the agent re-executes.
    pub(super) program: PathBuf,
    pub(super) version: String,
    /// Start time in Unix milliseconds. One process can start several times, by re-executing
    /// different binaries.
    pub(super) started_ms: u64,
    /// Whether the agent has a session with a coordinator.
    pub(super) connected: bool,
}

impl AgentProcessInfo {
    /// Describes this process. Returns `None` if there is no `/proc` to identify it by.
    pub(super) fn current(program: &Path) -> Option<Self> {
        Some(Self {
            process: ProcessIdentity::from_pid(std::process::id().cast_signed())?,
            program: program.to_path_buf(),
            version: runyard_support::VERSION.to_owned(),
            started_ms: runyard_output::now_ms(),
            connected: false,
        })
    }

    fn path(dir: &Path) -> PathBuf {
        dir.join("running.json")
    }

    /// Reads the status file in an agent's directory. The process may have exited since it wrote
    /// the file.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>> {
        let path = Self::path(dir);
        let text = match fs_err::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            text => text.context(CliErrorKind::Failed, || {
                "failed to read the agent's status file".into()
            })?,
        };
        let parsed = serde_json::from_slice(&text);
        parsed
            .context(CliErrorKind::Failed, || format!("`{}` is corrupt", path.display()))
            .map(Some)
    }

    /// Writes the status file for the given phase.
    pub(super) fn write(&mut self, dir: &Path, phase: AgentPhase) {
        self.connected = phase == AgentPhase::Connected;
        let path = Self::path(dir);
        let text = serde_json::to_vec(self).expect("plain data serializes to JSON");

        if let Err(error) = runyard_support::replace_file(&path, 0o666, &text) {
            // The agent still works; only an upgrade would fail to find it.
            tracing::warn!(%error, "failed to write agent status file");
        }
    }
}
