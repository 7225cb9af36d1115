//! Errors from starting and stopping a local cluster's processes.

use std::io;
use std::path::PathBuf;

/// An error from managing a local cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Another supervisor holds the directory's lock.
    #[error("another `runyard dev` is using `{}`; stop it, or choose another directory with --dir", .0.display())]
    Locked(PathBuf),
    /// A file operation or system call failed.
    #[error("cannot {operation} `{}`", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A `runyard` command run by the supervisor failed.
    #[error("`runyard {verb}` failed: {message}")]
    CommandFailed { verb: String, message: String },
    /// A process exited before it became ready.
    #[error("the {name} exited before it was ready ({exit_status}); last lines of `{}`:\n{tail}", log.display())]
    ExitedEarly { name: String, exit_status: String, log: PathBuf, tail: String },
    /// A process did not become ready within the timeout.
    #[error("timed out after {seconds} s waiting for the {name} to become ready; last lines of `{}`:\n{tail}", log.display())]
    ReadyTimeout { name: String, seconds: u64, log: PathBuf, tail: String },
    /// A file in the cluster's directory is corrupt.
    #[error("`{}` is corrupt: {reason}; remove the directory to start over", path.display())]
    Corrupt { path: PathBuf, reason: String },
    /// A process is still alive after SIGKILL.
    #[error("process {pid} ({name}) is still running after SIGKILL")]
    SurvivedSigkill { name: String, pid: i32 },
}

impl ClusterError {
    pub(super) fn io(
        operation: &'static str,
        path: &std::path::Path,
    ) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |source| Self::Io { operation, path, source }
    }
}
