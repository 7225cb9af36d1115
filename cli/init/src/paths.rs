//! Checks the paths that scripts mention.

/// Returns whether `path` could be a path inside the repository.
pub(crate) fn is_plain_relative(path: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
    !path.is_empty()
        && !path.starts_with('/')
        && path.chars().all(is_plain)
        && !path.split('/').any(|part| part == "..")
}
