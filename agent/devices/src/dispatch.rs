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
    let verb = args.next();
    let mut library = || args.next().map(PathBuf::from);
    match verb.as_deref().and_then(OsStr::to_str) {
        Some(helper::VERB) => helper::serve(library()),
        Some(self_test::VERB) => self_test::serve(library().as_deref(), false),
        Some(self_test::PROBE_VERB) => self_test::serve(library().as_deref(), true),
        _ => return,
    }
    std::process::exit(0);
}
