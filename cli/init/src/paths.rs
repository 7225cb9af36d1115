//! Checks the paths that scripts mention.

/// Returns whether `path` could be a path inside the repository.
pub(crate) fn is_relative(path: &str) -> bool {
    let tame = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
    !path.is_empty()
        && !path.starts_with('/')
        && path.chars().all(tame)
        && !path.split('/').any(|part| part == "..")
}
