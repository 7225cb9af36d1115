//! Interprets an output's `path`, which is literal or a pattern.
//!
//! A path with pattern characters is a pattern only if nothing exists under that very name when the
//! stage ends, so an output such as `runs/[v2]` keeps its meaning. A pattern has the
//! [`Plain`](PatternDialect::Plain) dialect, and a directory that matches selects everything in it.

use runyard_text::{looks_like_credentials, numbered_checkpoint};

use crate::patterns::{PathPatterns, PatternDialect, check_glob_syntax};

/// The characters that start a wildcard, a class or a list of alternatives.
const PATTERN_CHARS: [char; 4] = ['*', '?', '[', '{'];

/// Returns whether `path` can be read as a pattern. One with invalid syntax, such as `a[1`, is
/// always literal.
pub fn is_pattern(path: &str) -> bool {
    path.contains(PATTERN_CHARS) && check_glob_syntax(path).is_ok()
}

/// Returns whether a stage starts without the snapshot's files that match `path`. Before the stage
/// has run, a path without `*`, such as `v[1]`, may well be literal.
pub fn clears_matches(path: &str) -> bool {
    path.contains('*') && is_pattern(path)
}

/// Returns the directories of a pattern before its first component with a special character:
/// `out/ckpt` for `out/ckpt/*/model.pt`, and the empty string for `*.pt`. The output's files are
/// stored relative to it. A literal path is returned unchanged.
pub fn literal_dir(path: &str) -> &str {
    if !is_pattern(path) {
        return path;
    }

    let literal_prefix = path.split(|c| c == '\\' || PATTERN_CHARS.contains(&c)).next();
    literal_prefix.and_then(|prefix| prefix.rsplit_once('/')).map_or("", |(dir, _)| dir)
}

/// Returns the path of a written `file` in an output with `with-folder`, if it belongs there. `folder`
/// is the root of that output. The subfolders of the working directory have other purposes.
pub fn path_in_folder<'a>(folder: &str, file: &'a str) -> Option<&'a str> {
    let inner = match folder {
        "" | "." if file.contains('/') => return None,
        "" | "." => file,
        _ => file.strip_prefix(folder)?.strip_prefix('/')?,
    };
    let is_hidden = inner.split('/').any(|name| name.starts_with('.'));
    (!is_hidden && !looks_like_credentials(inner) && numbered_checkpoint(inner).is_none())
        .then_some(inner)
}

/// The paths that an output's `path` can stand for, in either reading.
#[derive(Debug, Clone)]
pub struct OutputMatcher<'a> {
    path: &'a str,
    pattern: Option<PathPatterns>,
}

impl<'a> OutputMatcher<'a> {
    /// Compiles `path`, which is relative to the working directory.
    pub fn new(path: &'a str) -> Self {
        let compile = || PathPatterns::lenient(PatternDialect::Plain, &[path]);
        Self { path, pattern: is_pattern(path).then(compile) }
    }

    /// Compiles `path` to select the snapshot's files that a stage starts without.
    pub(crate) fn for_snapshot(path: &'a str) -> Self {
        if clears_matches(path) { Self::new(path) } else { Self { path, pattern: None } }
    }

    /// Returns whether `candidate`, or a directory above it, is the path or matches it.
    pub fn covers(&self, candidate: &str) -> bool {
        let directories = candidate.match_indices('/').map(|(end, _)| &candidate[..end]);
        directories.chain([candidate]).any(|ancestor| {
            ancestor == self.path
                || self.pattern.as_ref().is_some_and(|pattern| pattern.matches(ancestor))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_is_split_before_its_first_special_component() {
        for (path, dir) in [
            ("*.pt", ""),
            ("out/ckpt-*/model.pt", "out"),
            ("a/b/**", "a/b"),
            ("a/{b/c,d}/e", "a"),
            (r"a/b\[/c*", "a"),
        ] {
            assert_eq!((is_pattern(path), literal_dir(path)), (true, dir), "{path}");
        }
        for path in ["", "out/model.pt", "out/a[1", "out/{a", r"a\b"] {
            assert_eq!((is_pattern(path), literal_dir(path)), (false, path), "{path}");
        }
    }

    #[test]
    fn folder_has_its_subfolders_unless_it_is_the_working_directory() {
        assert_eq!(path_in_folder("m", "m/tokens/a.json"), Some("tokens/a.json"));
        assert_eq!(path_in_folder("", "a.json"), Some("a.json"));
        for (folder, file) in [("", "m/a"), ("m", "m2/a"), ("m", "m/.a"), ("m", "m/epoch_3.pt")] {
            assert_eq!(path_in_folder(folder, file), None, "{file}");
        }
    }

    #[test]
    fn output_covers_its_literal_path_its_matches_and_their_contents() {
        let matcher = OutputMatcher::new("out/[ab]");
        for path in ["out/[ab]", "out/[ab]/x", "out/a", "out/b/x/y"] {
            assert!(matcher.covers(path), "{path}");
        }
        for path in ["out", "out/ab", "x/out/a"] {
            assert!(!matcher.covers(path), "{path}");
        }
    }
}
