//! The memory of a process through which secrets go is its own.

use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Has no other process of its user read this one's memory and variables, and no crash leave them on the disk. For agents and
/// coordinators, whose user may have started whatever else runs as him.
///
/// What `/proc` has of this process belongs to root from now on: the process itself may still look at most of it, and others at
/// what all may see.
pub(crate) fn keep_memory_private() {
    let no_dump = getrlimit(Resource::RLIMIT_CORE)
        // Stages may want one of their own, and can't have more than this process may.
        .and_then(|(_, most)| setrlimit(Resource::RLIMIT_CORE, 0, most));
    if let Err(error) = no_dump.and_then(|()| prctl::set_dumpable(false)) {
        tracing::warn!(%error, "others of this user can read the memory of this process, and secrets in it");
    }
}
