//! Errors from starting and stopping a local cluster's processes.

use std::io;
use std::path::PathBuf;

/// An error from managing a local cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Another supervisor holds the directory's lock.
    #[error("another `runyard dev` works on `{}`; stop it, or use another directory with --dir", .0.display())]
    Locked(PathBuf),
    /// A file operation or system call failed.
    #[error("cannot {what} `{}`", path.display())]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A `runyard` command run by the supervisor failed.
    #[error("`runyard {verb}` failed: {said}")]
    Verb { verb: String, said: String },
    /// A process exited before it became ready.
    #[error("the {name} ended before it was ready ({how}); the end of `{}`:\n{tail}", log.display())]
    Ended { name: String, how: String, log: PathBuf, tail: String },
    /// A process did not become ready within the timeout.
    #[error("the {name} is not ready after {seconds} s; the end of `{}`:\n{tail}", log.display())]
    Slow { name: String, seconds: u64, log: PathBuf, tail: String },
    /// A file in the cluster's directory is corrupt.
    #[error("`{}` is damaged: {why}; remove the directory to begin anew", path.display())]
    Damaged { path: PathBuf, why: String },
    /// A process is still alive after SIGKILL.
    #[error("process {pid} ({name}) does not end, not even by SIGKILL")]
    Undying { name: String, pid: i32 },
}

impl ClusterError {
    pub(super) fn io(
        what: &'static str,
        path: &std::path::Path,
    ) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |source| Self::Io { what, path, source }
    }
}
