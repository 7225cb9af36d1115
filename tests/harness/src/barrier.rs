//! Stages that wait for the test: what has to outlast something is given a word to go on, not a time.

use std::path::{Path, PathBuf};

/// What a cluster's nodes allow as a `mount:`, below the test's folder.
pub(crate) const FOLDER: &str = "hold";

/// A file for which stages wait. A pipeline names its folder as HOLD:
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
    /// The one of a cluster whose files lie below `root`.
    pub(crate) fn below(root: &Path) -> Self {
        Self { folder: root.join(FOLDER) }
    }

    /// The pipeline with this folder's path.
    pub fn named_in(&self, pipeline: &str) -> String {
        pipeline.replace("HOLD", &self.folder.display().to_string())
    }

    /// Lets all stages go on that wait, and those that will.
    ///
    /// # Panics
    /// When the file can't be written.
    pub fn release(&self) {
        fs_err::write(self.folder.join("go"), "").expect("a file");
    }
}
