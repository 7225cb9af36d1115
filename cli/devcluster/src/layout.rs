//! The layout of a local cluster's directory.

use std::path::{Path, PathBuf};

/// Paths within a local cluster's directory.
#[derive(Debug, Clone)]
pub struct ClusterLayout {
    pub root: PathBuf,
}

impl ClusterLayout {
    /// Returns the supervisor's lock file.
    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// Returns the coordinator's data directory.
    pub fn coordinator(&self) -> PathBuf {
        self.root.join("coordinator")
    }

    /// Returns an agent's data directory.
    pub fn agent(&self, name: &str) -> PathBuf {
        self.root.join("agents").join(name)
    }

    /// Returns the parent of an agent's worker directories.
    pub fn workers(&self, name: &str) -> PathBuf {
        self.agent(name).join("workers")
    }

    /// Returns the file that captures a process's stdout and stderr.
    pub fn log(&self, name: &str) -> PathBuf {
        self.root.join("logs").join(format!("{name}.log"))
    }

    /// Returns the file that stores a process's `ProcessIdentity`.
    pub fn pid(&self, name: &str) -> PathBuf {
        self.root.join("pids").join(format!("{name}.json"))
    }

    /// Returns the file that persists the ports across restarts.
    pub fn ports(&self) -> PathBuf {
        self.root.join("ports.json")
    }

    /// Returns the credentials file for clients: addresses, CA and admin token.
    pub fn credentials(&self) -> PathBuf {
        self.root.join("credentials.toml")
    }

    /// Returns the CA certificate file.
    pub fn ca(&self) -> PathBuf {
        self.root.join("ca.pem")
    }

    /// Returns the admin token file.
    pub fn token(&self) -> PathBuf {
        self.coordinator().join("admin.token")
    }
}

/// Returns the last `line_count` lines of a file, for an error message.
pub(crate) fn tail(path: &Path, line_count: usize) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(line_count)..].join("\n")
}
