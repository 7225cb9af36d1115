//! Selects the files of an input with `include:` patterns.
//!
//! `*` stops at `/` and `**` does not. A pattern without `/` matches a name at any depth, and a
//! pattern that matches a directory selects everything in it. A pattern that starts with `!`
//! excludes what it matches, and the last matching pattern decides.

use globset::{GlobBuilder, GlobSet, GlobSetBuilder};

/// Maximum length of a pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 256;

/// Compiled `include:` patterns.
#[derive(Debug, Clone)]
pub struct IncludeFilter {
    set: GlobSet,
    /// Whether each glob of `set` includes or excludes what it matches.
    includes: Vec<bool>,
    /// Whether a path that no pattern matches is selected, as it is if no pattern includes.
    selects_others: bool,
}

impl IncludeFilter {
    /// Compiles the patterns. An empty list selects every file.
    ///
    /// # Errors
    /// Returns a message that names the first invalid pattern.
    pub fn new(patterns: &[String]) -> Result<Self, String> {
        let mut builder = GlobSetBuilder::new();
        let mut includes = Vec::new();
        for pattern in patterns {
            let invalid = |reason: &str| {
                format!("invalid pattern `{}`: {reason}", crate::diagnostic::excerpt(pattern))
            };
            let body = pattern.strip_prefix('!').unwrap_or(pattern);
            let rooted = rooted(body).map_err(invalid)?;
            let contents = format!("{rooted}/**");
            let globs = (!body.ends_with('/')).then_some(&rooted).into_iter().chain([&contents]);
            for glob in globs {
                let glob =
                    GlobBuilder::new(glob).literal_separator(true).backslash_escape(true).build();
                builder.add(glob.map_err(|error| invalid(&error.kind().to_string()))?);
                includes.push(!pattern.starts_with('!'));
            }
        }
        let set = builder.build().map_err(|_| "the patterns are too complex".to_owned())?;
        Ok(Self { set, selects_others: !includes.contains(&true), includes })
    }

    /// Returns whether the file at `path`, relative to the input, is selected.
    pub fn matches(&self, path: &str) -> bool {
        let last = self.set.matches(path).into_iter().max();
        last.and_then(|last| self.includes.get(last).copied()).unwrap_or(self.selects_others)
    }
}

/// Returns the glob for a pattern, relative to the input's root and without a trailing `/`.
fn rooted(pattern: &str) -> Result<String, &'static str> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err("it is longer than 256 bytes");
    }
    if pattern.contains(char::is_control) {
        return Err("it contains a control character");
    }
    let pattern = pattern.strip_suffix('/').unwrap_or(pattern);
    let body = pattern.strip_prefix("./").or(pattern.strip_prefix('/')).unwrap_or(pattern);
    if body.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err("it has an empty, `.` or `..` component");
    }
    Ok(if pattern.contains('/') { body.to_owned() } else { format!("**/{body}") })
}

/// Returns whether `patterns` select the file at `path`. Invalid patterns select nothing.
///
/// This compiles the patterns on each call; use [`IncludeFilter`] for many paths.
pub fn include_matches(patterns: &[String], path: &str) -> bool {
    patterns.is_empty() || IncludeFilter::new(patterns).is_ok_and(|filter| filter.matches(path))
}
