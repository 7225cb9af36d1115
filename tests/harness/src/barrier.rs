//! A barrier that lets stages wait for a signal from the test instead of for a fixed time.

use std::path::{Path, PathBuf};

/// The directory, under the test's root, that a cluster's nodes allow as a `mount:`.
pub(crate) const FOLDER: &str = "hold";

/// A file that stages wait for. A pipeline refers to its directory as `HOLD`:
///
/// ```yaml
/// run: while [ ! -e hold/go ]; do sleep 0.1; done
/// inputs: { hold: { from: "mount:HOLD", at: hold } }
/// ```
#[derive(Debug, Clone)]
pub struct StageBarrier {
    folder: PathBuf,
}

impl StageBarrier {
    /// Returns the barrier of the cluster whose files are under `root`.
    pub(crate) fn below(root: &Path) -> Self {
        Self { folder: root.join(FOLDER) }
    }

    /// Returns `pipeline` with `HOLD` replaced by the barrier's directory.
    pub fn named_in(&self, pipeline: &str) -> String {
        pipeline.replace("HOLD", &self.folder.display().to_string())
    }

    /// Releases all current and future waiting stages.
    ///
    /// # Panics
    /// Panics if the file cannot be written.
    pub fn release(&self) {
        fs_err::write(self.folder.join("go"), "").expect("a file");
    }
}
