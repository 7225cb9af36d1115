//! Lets end-to-end tests pause a garbage collection between two steps. Release builds never pause.

use std::path::PathBuf;
use std::time::Duration;

/// Names a directory. While it has a file named after a step, collections wait after that step,
/// and say so by creating `STEP.reached`.
const PAUSE_DIR_VARIABLE: &str = "RUNYARD_TEST_COLLECTION_PAUSES";

pub(super) async fn wait(step: &str) {
    if !cfg!(debug_assertions) {
        return;
    }
    let Some(dir) = std::env::var_os(PAUSE_DIR_VARIABLE) else { return };

    let file = PathBuf::from(dir).join(step);
    if file.exists() && fs_err::write(file.with_extension("reached"), "").is_ok() {
        while file.exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
