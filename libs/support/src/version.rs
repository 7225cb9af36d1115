//! The version that this binary reports and writes into snapshots and backups.

/// The version of this binary. For upgrade tests, the `next-version` feature builds a binary that
/// reports a different version.
pub const VERSION: &str = if cfg!(feature = "next-version") {
    concat!(env!("CARGO_PKG_VERSION"), "+next")
} else {
    env!("CARGO_PKG_VERSION")
};
