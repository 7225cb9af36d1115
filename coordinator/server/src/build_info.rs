//! The commit that this binary was built from.

/// The twelve-digit commit hash, with a `-dirty` suffix if tracked files were modified. Empty in
/// development builds.
pub const COMMIT: &str = env!("RUNYARD_COMMIT");
