//! The version that this binary reports and writes into snapshots and backups.

/// The version of the program. The feature `next-version` makes one that claims to be another.
pub const VERSION: &str = if cfg!(feature = "next-version") {
    concat!(env!("CARGO_PKG_VERSION"), "+next")
} else {
    env!("CARGO_PKG_VERSION")
};
