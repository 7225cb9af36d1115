//! Selects the files of an input with `include:` patterns.

use crate::patterns::{PathPatterns, PatternDialect};

/// Compiled `include:` patterns, in the dialect [`PatternDialect::Include`].
#[derive(Debug, Clone)]
pub struct IncludeFilter {
    patterns: PathPatterns,
}

impl IncludeFilter {
    /// Compiles the patterns. An empty list selects every file.
    ///
    /// # Errors
    /// Returns a message that names the first invalid pattern.
    pub fn new(patterns: &[String]) -> Result<Self, String> {
        let patterns = PathPatterns::new(PatternDialect::Include, patterns)
            .map_err(|error| error.to_string())?;
        Ok(Self { patterns })
    }

    /// Returns whether the file at `path`, relative to the input, is selected.
    pub fn matches(&self, path: &str) -> bool {
        self.patterns.matches(path)
    }
}

/// Returns whether `patterns` select the file at `path`. Invalid patterns select nothing.
///
/// This compiles the patterns on each call; use [`IncludeFilter`] for many paths.
pub fn include_matches(patterns: &[String], path: &str) -> bool {
    patterns.is_empty() || IncludeFilter::new(patterns).is_ok_and(|filter| filter.matches(path))
}
