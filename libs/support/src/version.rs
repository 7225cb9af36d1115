//! The version that this binary reports and writes into snapshots and backups.

/// The version of this binary. For upgrade tests, the `next-version` feature builds a binary that
/// reports a different version.
pub const VERSION: &str = if cfg!(feature = "next-version") {
    concat!(env!("CARGO_PKG_VERSION"), "+next")
} else {
    env!("CARGO_PKG_VERSION")
};

/// The oldest release whose coordinators the CLI supports.
pub const OLDEST_SUPPORTED_VERSION: &str = "0.6.0";

/// Compares releases by their numbers.
pub fn is_older(version: &str, other: &str) -> bool {
    let numbers = |text: &str| -> Vec<u32> {
        text.split(['.', '-', '+']).take(3).map_while(|number| number.parse().ok()).collect()
    };
    numbers(version) < numbers(other)
}
