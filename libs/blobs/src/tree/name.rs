//! Validation of the names and relative paths allowed in a tree.

use std::fmt;

/// The longest name that file systems accept, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Maximum path length in bytes; well below Linux's `PATH_MAX`.
pub(super) const PATH_BYTES_MAX: usize = 3_000;

/// Why a name or path was rejected. The offending text is escaped and truncated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("`{0}` is absolute; use a path relative to the working directory")]
    Absolute(String),
    #[error("`{0}` escapes its directory with `..`")]
    EscapesDirectory(String),
    #[error("`{0}` contains a NUL byte")]
    Nul(String),
    #[error("`{0}` is not a valid file name")]
    NotAName(String),
    #[error("the name `{0}` is not valid UTF-8; rename the file")]
    NotUtf8(String),
    #[error("`{0}…` is too long")]
    TooLong(String),
}

pub(crate) fn escaped(text: &str) -> String {
    text.chars().take(120).flat_map(char::escape_default).collect()
}

/// Validates one path component. It must not be empty, `.` or `..`, exceed 255 bytes, or contain
/// `/` or NUL.
pub fn check_name(name: &str) -> Result<(), NameError> {
    if name.contains('\0') {
        return Err(NameError::Nul(escaped(name)));
    }
    if name == ".." {
        return Err(NameError::EscapesDirectory(escaped(name)));
    }
    if name.is_empty() || name == "." || name.contains('/') {
        return Err(NameError::NotAName(escaped(name)));
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(NameError::TooLong(escaped(name)));
    }
    Ok(())
}

/// A relative path whose components are all valid names. The empty path is the base directory
/// itself.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RelPath(String);

impl RelPath {
    /// Parses and validates a path from a user or program.
    ///
    /// Drops a leading `./`, `.` components and a trailing `/`. Rejects absolute paths, `..` and
    /// NUL. Does not percent-decode.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        if text.starts_with('/') {
            return Err(NameError::Absolute(escaped(text)));
        }

        let mut path = Self::default();
        for part in text.split('/').filter(|part| !part.is_empty() && *part != ".") {
            match check_name(part) {
                Ok(()) => path = path.join(part)?,
                Err(NameError::EscapesDirectory(_)) => {
                    return Err(NameError::EscapesDirectory(escaped(text)));
                }
                Err(NameError::Nul(_)) => return Err(NameError::Nul(escaped(text))),
                Err(error) => return Err(error),
            }
        }
        Ok(path)
    }

    /// Returns this path with `name` appended.
    pub fn join(&self, name: &str) -> Result<Self, NameError> {
        check_name(name)?;
        if self.0.len() + 1 + name.len() > PATH_BYTES_MAX {
            return Err(NameError::TooLong(escaped(&self.0)));
        }
        Ok(Self(if self.0.is_empty() {
            name.to_owned()
        } else {
            [self.0.as_str(), "/", name].concat()
        }))
    }

    /// Returns the path as a string, without a leading or trailing `/`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this is the empty path, meaning the base directory itself.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the path's components, from first to last.
    pub fn components(&self) -> impl Iterator<Item = &str> {
        self.0.split('/').filter(|name| !name.is_empty())
    }

    /// Returns the parent path and the last component, or `None` for the empty path.
    pub fn parent_and_name(&self) -> Option<(RelPath, &str)> {
        match self.0.rsplit_once('/') {
            _ if self.0.is_empty() => None,
            None => Some((Self::default(), &self.0)),
            Some((dir, name)) => Some((Self(dir.to_owned()), name)),
        }
    }
}

impl fmt::Display for RelPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(if self.0.is_empty() { "." } else { &self.0 })
    }
}

impl fmt::Debug for RelPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a10_absolute_parent_nul_and_overlong_paths_are_rejected() {
        for (bad, why) in [
            ("/etc/passwd", "absolute"),
            ("//x", "absolute"),
            ("../x", "`..`"),
            ("a/../../x", "`..`"),
            ("a/..", "`..`"),
            ("a\0b", "NUL"),
            ("a/b\0", "NUL"),
        ] {
            let error = RelPath::parse(bad).expect_err(bad).to_string();
            assert!(error.contains(why), "{bad:?}: {error}");
            assert!(!error.contains('\0'));
        }
        assert!(RelPath::parse(&"x".repeat(256)).is_err());
        assert!(RelPath::parse(&"x/".repeat(2_000)).is_err());
    }

    #[test]
    fn a10_percent_encoding_and_backslashes_in_paths_are_literal() {
        // The caller decodes, exactly once. Here `%2e%2e` and backslashes are ordinary characters.
        for odd in ["%2e%2e", "%252e%252e/x", "..\\..\\x", "...", "a;b"] {
            let path = RelPath::parse(odd).expect(odd);
            assert!(path.components().all(|name| name != ".."));
        }
    }

    #[test]
    fn paths_are_normalised() {
        for (text, path) in [("./out/", "out"), ("a//b/./c", "a/b/c"), (".", ""), ("", "")] {
            assert_eq!(RelPath::parse(text).expect(text).as_str(), path);
        }
    }
}
