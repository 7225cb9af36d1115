//! Resolves `.` and `..` in relative paths, without asking a file system.

/// A path without `.`, `..` and empty components.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedPath {
    /// The number of `..` components that lead above the root.
    pub levels_above: usize,
    /// The path from the root, or from that many levels above it. It is empty for that directory itself.
    pub path: String,
}

impl ResolvedPath {
    /// Returns the path, unless it leaves the root.
    pub fn inside_root(self) -> Option<String> {
        (self.levels_above == 0).then_some(self.path)
    }
}

/// Resolves `path` against `folder`, which is relative to a root. A leading `/` is ignored, so a caller that
/// refuses absolute paths checks for one itself.
pub fn resolve_path(folder: &str, path: &str) -> ResolvedPath {
    let mut parts = Vec::new();
    let mut levels_above = 0;
    for part in folder.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => levels_above += usize::from(parts.pop().is_none()),
            name => parts.push(name),
        }
    }
    ResolvedPath { levels_above, path: parts.join("/") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dots_are_resolved_and_levels_above_the_root_are_counted() {
        for (folder, path, levels_above, expected) in [
            ("a/b", "../c/./d/", 0, "a/c/d"),
            ("", "/a//...", 0, "a/..."),
            ("a", "..", 0, ""),
            ("a", "../../a/b", 1, "a/b"),
            ("..", "a/../../b", 2, "b"),
        ] {
            let resolved = resolve_path(folder, path);
            assert_eq!(resolved, ResolvedPath { levels_above, path: expected.into() }, "{path}");
            assert_eq!(resolved.inside_root().is_some(), levels_above == 0, "{path}");
        }
    }
}
