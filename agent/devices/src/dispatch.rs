//! The entry point of the processes that this crate starts.

use std::ffi::OsStr;
use std::path::PathBuf;

use crate::{helper, self_test};

/// Runs the driver helper or a self-test and exits if the command line selects one. Otherwise
/// returns.
///
/// Call this at the start of `main`, along with the dispatch for the agent's other subprocesses.
pub fn dispatch() {
    let mut args = std::env::args_os().skip(1);
    let mode = args.next();
    let mut library_path = || args.next().map(PathBuf::from);
    match mode.as_deref().and_then(OsStr::to_str) {
        Some(helper::HELPER_ARGUMENT) => helper::serve(library_path()),
        Some(mode @ (self_test::SELF_TEST_ARGUMENT | self_test::PROBE_ARGUMENT)) => {
            let is_probe = mode == self_test::PROBE_ARGUMENT;
            self_test::serve(library_path().as_deref(), is_probe);
        }
        _ => return,
    }
    std::process::exit(0);
}
