//! The layout of a local cluster's directory.

use std::path::{Path, PathBuf};

/// Paths within a local cluster's directory.
#[derive(Debug, Clone)]
pub struct ClusterLayout {
    pub root: PathBuf,
}

impl ClusterLayout {
    /// Returns the supervisor's lock file.
    pub fn lock_file(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// Returns the coordinator's data directory.
    pub fn coordinator_dir(&self) -> PathBuf {
        self.root.join("coordinator")
    }

    /// Returns an agent's data directory.
    pub fn agent_dir(&self, name: &str) -> PathBuf {
        self.root.join("agents").join(name)
    }

    /// Returns the parent of an agent's worker directories.
    pub fn workers_dir(&self, name: &str) -> PathBuf {
        self.agent_dir(name).join("workers")
    }

    /// Returns the file that captures a process's stdout and stderr.
    pub fn log_file(&self, name: &str) -> PathBuf {
        self.root.join("logs").join(format!("{name}.log"))
    }

    /// Returns the file that stores a process's `ProcessIdentity`.
    pub fn pid_file(&self, name: &str) -> PathBuf {
        self.root.join("pids").join(format!("{name}.json"))
    }

    /// Returns the file that persists the ports across restarts.
    pub fn ports_file(&self) -> PathBuf {
        self.root.join("ports.json")
    }

    /// Returns the credentials file for clients: addresses, CA and admin token.
    pub fn credentials_file(&self) -> PathBuf {
        self.root.join("credentials.toml")
    }

    /// Returns the CA certificate file.
    pub fn ca_file(&self) -> PathBuf {
        self.root.join("ca.pem")
    }

    /// Returns the admin token file.
    pub fn token_file(&self) -> PathBuf {
        self.coordinator_dir().join("admin.token")
    }
}

/// Returns the last `line_count` lines of a file, for an error message.
pub(crate) fn tail(path: &Path, line_count: usize) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(line_count)..].join("\n")
}
