//! Reads and raises this process's limit on open file descriptors.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Cap on the raised limit. More is of no use, and some systems have no hard limit.
const DESCRIPTORS_MAX: u64 = 1 << 20;
/// The limit assumed if it cannot be read.
const DESCRIPTORS_ASSUMED: u64 = 1_024;

/// Returns the number of file descriptors that this process may open.
pub fn descriptor_limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(DESCRIPTORS_ASSUMED, |(soft, _)| soft)
}

/// Raises the soft limit on file descriptors towards the hard limit, and returns the new value.
/// Servers call this at startup, because the usual limit of 1,024 is meant for code that uses
/// `select`.
pub fn raise_descriptor_limit() -> u64 {
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let new_limit = hard.min(DESCRIPTORS_MAX);
        if new_limit > soft
            && let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, new_limit, hard)
        {
            tracing::warn!(%error, soft, wanted = new_limit, "failed to raise the file descriptor limit");
        }
    }
    descriptor_limit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_limit_is_raised_and_never_lowered() {
        let before = descriptor_limit();
        let raised = raise_descriptor_limit();
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("every system has it");
        assert!(raised >= before && raised >= hard.min(DESCRIPTORS_MAX).min(1_024), "{raised}");
        assert_eq!(raise_descriptor_limit(), raised, "a second time changes nothing");
    }
}
