//! Checks the paths that scripts mention.

/// Returns whether `path` could be a path inside the repository.
pub(crate) fn is_plain_relative(path: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
    !path.is_empty()
        && !path.starts_with('/')
        && path.chars().all(is_plain)
        && !path.split('/').any(|part| part == "..")
}

/// Returns a relative path without `.` components and extra slashes. The directory itself is `.`.
pub(crate) fn normalize(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if parts.is_empty() { ".".to_owned() } else { parts.join("/") }
}

/// Returns whether a file holds a program's source code.
pub(crate) fn is_source_file(path: &str) -> bool {
    const EXTENSIONS: &[&str] = &[
        "py", "pyx", "ipynb", "sh", "r", "jl", "lua", "c", "cc", "cpp", "cu", "h", "rs", "go",
        "java", "scala", "sql",
    ];
    path.rsplit_once('.')
        .is_some_and(|(_, extension)| EXTENSIONS.contains(&extension.to_ascii_lowercase().as_str()))
}
