//! Validates commit IDs and ref names before git sees them, and derives file names from text.

use sha2::{Digest as _, Sha256};

use crate::error::{GitError, GitErrorKind};

/// Length of a SHA-256 object ID. A SHA-1 ID has 40 digits.
pub(crate) const SHA256_DIGITS: usize = 64;

pub(crate) fn is_object_id(id: &str) -> bool {
    matches!(id.len(), 40 | SHA256_DIGITS)
        && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

pub(crate) fn check_commit_ids(ids: &[&str]) -> Result<(), GitError> {
    let Some(id) = ids.iter().find(|id| !is_object_id(id)) else { return Ok(()) };
    let cause = "it is not 40 or 64 lowercase hexadecimal digits";
    Err(GitError::new(GitErrorKind::InvalidName, format_args!("read commit {id:?}"), cause))
}

/// Applies the rules of `git check-ref-format` to a name under `refs/`.
pub(crate) fn is_ref_name(name: &str) -> bool {
    let is_component =
        |part: &str| !part.is_empty() && !part.starts_with('.') && !part.ends_with(".lock");
    name.starts_with("refs/")
        && name.split('/').all(is_component)
        && !name.ends_with('.')
        && !name.contains("..")
        && !name.contains("@{")
        && !name.contains(|c: char| c.is_ascii_control() || " ~^:?*[\\".contains(c))
}

/// Returns a short file name that is unique to `text`.
pub(crate) fn hashed_name(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}

/// Returns the mirror's ref for a ref of the server. Hashing avoids names that are too long for a
/// file, and the conflict between a deleted branch `a` and a new branch `a/b`.
pub(crate) fn mirror_ref(name: &str) -> String {
    format!("refs/runyard/{}", hashed_name(name))
}
