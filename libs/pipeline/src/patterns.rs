//! Compiles the glob patterns of a pipeline. This is the only module that uses the glob library.
//!
//! `docs/reference/files.md` compares the dialects. The meaning of a released dialect must not
//! change, because cache keys depend on the files that it selects.

mod dialect;

use std::path::Path;

use globset::{Glob, GlobSet, GlobSetBuilder};

pub use self::dialect::PatternDialect;
use crate::diagnostic::excerpt;

/// The reason a list of patterns cannot be compiled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// A pattern breaks the rules of its dialect. `reason` does not repeat the pattern.
    #[error("invalid pattern `{}`: {reason}", excerpt(pattern))]
    Invalid { pattern: String, reason: String },
    /// The patterns exceed the matcher's limits on size or nesting.
    #[error("the patterns are too complex")]
    TooComplex,
}

/// A compiled list of patterns in one [`PatternDialect`].
#[derive(Debug, Clone)]
pub struct PathPatterns {
    globs: GlobSet,
    /// For each of `globs`, whether it excludes what it matches.
    is_negated: Vec<bool>,
    /// Whether a path that no glob matches is selected.
    selects_unmatched: bool,
}

impl PathPatterns {
    /// Compiles `patterns`.
    ///
    /// # Errors
    /// Fails on the first invalid pattern, or if the list is too complex.
    pub fn new(
        dialect: PatternDialect,
        patterns: &[impl AsRef<str>],
    ) -> Result<Self, PatternError> {
        Self::compile(dialect, patterns.iter().map(AsRef::as_ref).collect(), OnInvalid::Fail)
    }

    /// Compiles `patterns`, skipping invalid ones. A list that is too complex selects nothing,
    /// except for `code:`, where it selects everything so that no edit gets a stale cached result.
    pub fn lenient(dialect: PatternDialect, patterns: &[impl AsRef<str>]) -> Self {
        let patterns = patterns.iter().map(AsRef::as_ref).collect();
        Self::compile(dialect, patterns, OnInvalid::Skip).unwrap_or_else(|_| Self {
            globs: GlobSet::empty(),
            is_negated: Vec::new(),
            selects_unmatched: dialect == PatternDialect::Code,
        })
    }

    fn compile(
        dialect: PatternDialect,
        patterns: Vec<&str>,
        on_invalid: OnInvalid,
    ) -> Result<Self, PatternError> {
        let mut builder = GlobSetBuilder::new();
        let mut is_negated = Vec::new();
        for pattern in patterns {
            for glob in dialect.globs(pattern) {
                match (glob, on_invalid) {
                    (Ok(glob), _) => {
                        builder.add(glob);
                        is_negated.push(dialect.is_negated(pattern));
                    }
                    (Err(_), OnInvalid::Skip) => {}
                    (Err(reason), OnInvalid::Fail) => {
                        return Err(PatternError::Invalid { pattern: pattern.to_owned(), reason });
                    }
                }
            }
        }

        let globs = builder.build().map_err(|_| PatternError::TooComplex)?;
        let selects_unmatched = dialect == PatternDialect::Include && !is_negated.contains(&false);
        Ok(Self { globs, is_negated, selects_unmatched })
    }

    /// Returns whether the list selects `path`, a relative path or the name of a branch or tag. The
    /// last matching pattern decides.
    pub fn matches(&self, path: impl AsRef<Path>) -> bool {
        // Without negations any match decides, which is cheaper to find than the last one.
        if !self.is_negated.contains(&true) {
            return self.selects_unmatched || self.globs.is_match(path);
        }

        let last_match = self.globs.matches(path).into_iter().max();
        last_match.map_or(self.selects_unmatched, |index| !self.is_negated[index])
    }
}

#[derive(Clone, Copy)]
enum OnInvalid {
    Fail,
    Skip,
}

/// Returns a part of a pattern that matches only `text`.
pub(crate) fn escape(text: &str) -> String {
    let escaped = |c: char| "\\*?[]{},!".contains(c).then_some('\\').into_iter().chain([c]);
    text.chars().flat_map(escaped).collect()
}

/// Checks the syntax that all dialects share, without building a matcher. The error does not repeat
/// the pattern.
pub(crate) fn check_glob_syntax(pattern: &str) -> Result<(), String> {
    Glob::new(pattern).map(drop).map_err(|error| error.kind().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_pattern_that_is_too_complex_selects_every_file() {
        let patterns = [format!("{}a{}", "{b,".repeat(200), "}".repeat(200))];

        let error = PathPatterns::new(PatternDialect::Code, &patterns).unwrap_err();
        assert_eq!(error, PatternError::TooComplex);
        assert!(PathPatterns::lenient(PatternDialect::Code, &patterns).matches("train.py"));
    }
}
