//! Removes worker directories, and makes many workers' files durable with one `syncfs`.

use std::io;
use std::path::Path;

use fs_err as fs;

use super::{WorkerDir, WorkerDirState, WorkerError};

impl WorkerDir {
    /// Removes the worker's directory. Fails if the worker still has processes.
    pub fn remove(&self) -> Result<(), WorkerError> {
        let state = self.state()?;
        if matches!(state, WorkerDirState::Running | WorkerDirState::Finished) {
            return Err(WorkerError::Alive { uid: self.uid().to_string(), state });
        }

        // Rename first, so that a crash midway leaves nothing that looks like a worker.
        let renamed = self.path().with_file_name(format!(".{}.old", self.uid()));
        fs::rename(self.path(), &renamed)?;
        fs::remove_dir_all(&renamed)?;
        Ok(())
    }
}

/// Makes all writes to the file system that contains `path` durable. One `syncfs` replaces an fsync
/// for any number of statuses and spools.
pub fn sync_file_system(path: &Path) -> io::Result<()> {
    let file = fs::File::open(path)?;
    nix::unistd::syncfs(file.file())
        .map_err(|errno| io::Error::other(format!("syncfs failed for {}: {errno}", path.display())))
}
