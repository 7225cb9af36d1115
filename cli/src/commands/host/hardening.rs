//! Protects the memory of processes that handle secrets.

use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Prevents other processes of the same user from reading this process's memory and environment,
/// and disables core dumps. For agents and coordinators, whose user may also run untrusted
/// processes.
///
/// Afterwards the process's `/proc` entries belong to root. The process can still read most of
/// them, and other processes only the world-readable ones.
pub(crate) fn keep_memory_private() {
    let no_dump = getrlimit(Resource::RLIMIT_CORE)
        // Keep the hard limit: stages inherit it and may want core dumps of their own.
        .and_then(|(_, hard_limit)| setrlimit(Resource::RLIMIT_CORE, 0, hard_limit));
    if let Err(error) = no_dump.and_then(|()| prctl::set_dumpable(false)) {
        tracing::warn!(%error, "failed to protect process memory; other processes of this user can read it, including secrets");
    }
}
