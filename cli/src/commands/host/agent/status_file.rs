//! What an agent's process says of itself in its folder, for `agent upgrade`.

use std::path::{Path, PathBuf};

use runyard_daemon::AgentPhase;
use runyard_devcluster::ProcessIdentity;
use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use serde::{Deserialize, Serialize};

/// A process at work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AgentProcessInfo {
    pub(super) process: ProcessIdentity,
    /// The file that it is started from again.
    pub(super) program: PathBuf,
    pub(super) version: String,
    /// UTC in ms. One process may start several times, each time as another program.
    pub(super) started_ms: u64,
    /// It has a session with a coordinator.
    pub(super) connected: bool,
}

impl AgentProcessInfo {
    /// This process; `None` where there is no `/proc` to tell it from others by.
    pub(super) fn now(program: &Path) -> Option<Self> {
        Some(Self {
            process: ProcessIdentity::of(std::process::id().cast_signed())?,
            program: program.to_path_buf(),
            version: runyard_server::VERSION.to_owned(),
            started_ms: runyard_output::now_ms(),
            connected: false,
        })
    }

    fn file(dir: &Path) -> PathBuf {
        dir.join("running.json")
    }

    /// What was last said in an agent's folder; who said it may have ended since.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>> {
        let path = Self::file(dir);
        let text = match fs_err::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            text => text.context(CliErrorKind::Failed, || "cannot ask for the agent".into())?,
        };
        let read = serde_json::from_slice(&text);
        read.context(CliErrorKind::Failed, || format!("`{}` is damaged", path.display())).map(Some)
    }

    /// Says how far it is.
    pub(super) fn write(&mut self, dir: &Path, phase: AgentPhase) {
        self.connected = phase == AgentPhase::Connected;
        let (path, text) = (Self::file(dir), serde_json::to_vec(self).expect("plain data is JSON"));
        let aside = path.with_extension("new");
        let said = fs_err::write(&aside, text).and_then(|()| fs_err::rename(&aside, &path));
        if let Err(error) = said {
            // It works all the same; only an upgrade would miss it.
            tracing::warn!(%error, "the agent cannot say that it runs");
        }
    }
}
