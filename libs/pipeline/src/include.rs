//! Selects the files of an input with `include:` patterns, and finds the patterns that match none.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::diagnostic::excerpt;
use crate::model::Input;
use crate::patterns::{PathPatterns, PatternDialect};

/// Maximum number of patterns that one warning names.
const PATTERNS_SHOWN_MAX: usize = 10;

/// Compiled `include:` patterns, in the dialect [`PatternDialect::Include`].
///
/// A filter and its clones remember which patterns have matched a path, so that a listing that is
/// filtered page by page needs no second pass.
#[derive(Debug, Clone)]
pub struct IncludeFilter {
    patterns: PathPatterns,
    each_pattern: Arc<[TrackedPattern]>,
}

#[derive(Debug)]
struct TrackedPattern {
    text: String,
    /// A list of only this pattern.
    alone: PathPatterns,
    has_matched: AtomicBool,
}

impl IncludeFilter {
    /// Compiles the patterns. An empty list selects every file.
    ///
    /// # Errors
    /// Returns a message that names the first invalid pattern.
    pub fn new(patterns: &[String]) -> Result<Self, String> {
        let compile = |patterns: &[String]| {
            PathPatterns::new(PatternDialect::Include, patterns).map_err(|error| error.to_string())
        };
        let track = |text: &String| -> Result<TrackedPattern, String> {
            let alone = compile(std::slice::from_ref(text))?;
            Ok(TrackedPattern { text: text.clone(), alone, has_matched: AtomicBool::new(false) })
        };

        Ok(Self {
            patterns: compile(patterns)?,
            each_pattern: patterns.iter().map(track).collect::<Result<_, _>>()?,
        })
    }

    /// Returns whether the file at `path`, relative to the input, is selected.
    pub fn matches(&self, path: &str) -> bool {
        // Alone, a `!` pattern selects the paths that it does not match.
        for pattern in self.unmatched() {
            if pattern.alone.matches(path) != pattern.text.starts_with('!') {
                pattern.has_matched.store(true, Ordering::Relaxed);
            }
        }
        self.patterns.matches(path)
    }

    /// Returns a warning that names the patterns which matched none of the paths given to
    /// [`Self::matches`]. `key` is where the user wrote them, such as `--include`, and `candidate`
    /// what they should have matched, such as `file of reviews@4`.
    pub fn unmatched_warning(&self, key: &str, candidate: &str) -> Option<String> {
        let quote = |pattern: &TrackedPattern| format!("`{}`", excerpt(&pattern.text));
        let shown: Vec<_> = self.unmatched().take(PATTERNS_SHOWN_MAX).map(quote).collect();
        let list = shown.join(", ");
        let subject = match self.unmatched().count() {
            0 => return None,
            1 => format!("pattern {list} matches"),
            2..=PATTERNS_SHOWN_MAX => format!("patterns {list} match"),
            total => format!("patterns {list} and {} more match", total - PATTERNS_SHOWN_MAX),
        };
        Some(format!("the {key} {subject} no {candidate}"))
    }

    /// Checks the `include:` of `input` once the filter has seen all its files. Returns a warning
    /// about the patterns that may match nothing, and did.
    ///
    /// # Errors
    /// Returns the cause and the remedy if the stage would get only a part of its data.
    pub fn require_matches(&self, input: &Input, subject: &str) -> Result<Option<String>, String> {
        // A window is stored as one pattern for each day, of which the last is the chosen one.
        let shape = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "0");
        let is_earlier_day =
            |text: &str| input.chosen_patterns.iter().any(|day| shape(day) == shape(text));

        for TrackedPattern { text, .. } in self.unmatched().filter(|_| !input.optional) {
            if input.chosen_patterns.contains(text) {
                return Err(format!(
                    "{subject} has no data in `{text}`; {}",
                    Input::NO_DATA_REMEDY
                ));
            }
            if !text.starts_with('!') && !is_earlier_day(text) {
                return Err(format!(
                    "the `include` pattern `{}` matches no file of {subject}; correct or remove it, \
                     or give the input `optional: true`",
                    excerpt(text)
                ));
            }
        }
        Ok(self.unmatched_warning("`include`", &format!("file of {subject}")))
    }

    /// Returns the cause and the remedy if a pattern of a check's `files` that selects has matched no
    /// table, which would then go unchecked.
    pub fn unchecked_tables(&self) -> Option<String> {
        let pattern = excerpt(&self.unmatched().find(|it| !it.text.starts_with('!'))?.text);
        Some(format!("the `files` pattern `{pattern}` matches no table; correct or remove it"))
    }

    fn unmatched(&self) -> impl Iterator<Item = &TrackedPattern> {
        self.each_pattern.iter().filter(|pattern| !pattern.has_matched.load(Ordering::Relaxed))
    }
}

/// Returns whether `patterns` select the file at `path`. Invalid patterns select nothing.
///
/// This compiles the patterns on each call; use [`IncludeFilter`] for many paths.
pub fn include_matches(patterns: &[String], path: &str) -> bool {
    patterns.is_empty() || IncludeFilter::new(patterns).is_ok_and(|filter| filter.matches(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(patterns: &[&str]) -> Option<String> {
        let patterns: Vec<_> = patterns.iter().map(ToString::to_string).collect();
        let filter = IncludeFilter::new(&patterns).expect("valid");
        for path in ["english/1.txt", "german/1.txt"] {
            filter.matches(path);
        }
        filter.unmatched_warning("`include`", "file")
    }

    #[test]
    fn only_exclusions_earlier_days_and_optional_inputs_may_match_nothing() {
        let check = |keys: &str| {
            let source = format!(
                "version: 3\nname: t\nparams: {{ day: '2026-03-02' }}\nstages:\n  \
                 a: {{ run: x, inputs: {{ d: {{ from: 'dataset://d', {keys} }} }} }}\n"
            );
            let pipeline = crate::parse("", &source).expect("valid").pipeline;
            let input = &pipeline.stages[0].inputs["d"];
            let filter = IncludeFilter::new(&input.include).expect("valid");
            filter.matches("2026-03-02/a.csv");
            filter.require_matches(input, "d")
        };
        assert_eq!(check("include: '*.csv'"), Ok(None));
        for keys in [
            "include: ['*.csv', '!tmp/']",
            "include: '${{ days(params.day, 30) }}/'",
            "include: ['*.csv', deutsch/], optional: true",
        ] {
            assert!(check(keys).is_ok_and(|warning| warning.is_some()), "{keys}");
        }
        for (keys, expected) in [
            ("include: ['*.csv', deutsch/]", "`deutsch/` matches no file of d"),
            ("include: ['${{ days(params.day, 2) }}/', labels/]", "`labels/` matches no file"),
            ("include: ['${{ params.day }}/', 'y/${{ params.day }}']", "no data in `y/2026-03-02`"),
        ] {
            assert!(check(keys).is_err_and(|reason| reason.contains(expected)), "{keys}");
        }
    }

    #[test]
    fn patterns_that_match_no_path_are_named_but_overridden_ones_are_not() {
        assert_eq!(warning(&[]), None);
        assert_eq!(warning(&["german/", "*.txt", "!german/"]), None);
        assert_eq!(
            warning(&["english/", "deutsch/"]).as_deref(),
            Some("the `include` pattern `deutsch/` matches no file")
        );
        assert_eq!(
            warning(&["*.csv", "!tset/"]).as_deref(),
            Some("the `include` patterns `*.csv`, `!tset/` match no file")
        );
        assert!(warning(&["x"; 12]).is_some_and(|text| text.contains("`x` and 2 more match")));
    }
}
