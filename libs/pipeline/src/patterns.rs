//! Matches branches, tags and changed paths against the patterns of a trigger.
//!
//! `*` stops at `/` and `**` does not. A pattern that starts with `!` excludes what it matches,
//! and the last matching pattern decides.

use globset::{Glob, GlobBuilder, GlobSet, GlobSetBuilder};

use crate::model::{PullRequestTrigger, PushTrigger};

/// Maximum length of a pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 256;

impl PushTrigger {
    /// Returns whether a push to `full_ref` (`refs/heads/…` or `refs/tags/…`) starts a run.
    pub fn matches_ref(&self, full_ref: &str) -> bool {
        if let Some(branch) = full_ref.strip_prefix("refs/heads/") {
            let unfiltered = self.branches.is_empty() && self.tags.is_empty();
            return unfiltered || matches_patterns(&self.branches, branch);
        }
        full_ref.strip_prefix("refs/tags/").is_some_and(|tag| matches_patterns(&self.tags, tag))
    }
}

impl PullRequestTrigger {
    /// Returns whether a pull request into `branch` starts a run.
    pub fn matches_base(&self, branch: &str) -> bool {
        self.branches.is_empty() || matches_patterns(&self.branches, branch)
    }
}

/// Returns whether `patterns` select `name`. An empty list selects nothing.
pub fn matches_patterns(patterns: &[String], name: &str) -> bool {
    PatternList::new(patterns).selects(name)
}

/// Returns whether `patterns` select at least one of `paths`. An empty list accepts any change.
pub fn any_path_matches(patterns: &[String], paths: &[String]) -> bool {
    let list = PatternList::new(patterns);
    patterns.is_empty() || paths.iter().any(|path| list.selects(path))
}

/// Checks the syntax of a pattern.
///
/// # Errors
/// Returns the reason why the pattern is invalid, without the pattern itself.
pub fn check_pattern(pattern: &str) -> Result<(), String> {
    let (glob, _) = compile(pattern)?;
    let set = GlobSetBuilder::new().add(glob).build();
    set.map(drop).map_err(|_| "the pattern is too complex".to_owned())
}

/// Returns whether a commit message contains `[skip ci]`, `[ci skip]` or `[no ci]`, in any case.
pub fn skips_ci(commit_message: &str) -> bool {
    let message = commit_message.to_ascii_lowercase();
    ["[skip ci]", "[ci skip]", "[no ci]"].iter().any(|marker| message.contains(marker))
}

/// A compiled list of patterns. Invalid patterns match nothing.
struct PatternList {
    set: GlobSet,
    /// Whether each pattern of `set` includes or excludes what it matches.
    includes: Vec<bool>,
}

impl PatternList {
    fn new(patterns: &[String]) -> Self {
        let mut builder = GlobSetBuilder::new();
        let mut includes = Vec::new();
        for (glob, include) in patterns.iter().filter_map(|pattern| compile(pattern).ok()) {
            builder.add(glob);
            includes.push(include);
        }
        Self { set: builder.build().unwrap_or_else(|_| GlobSet::empty()), includes }
    }

    fn selects(&self, name: &str) -> bool {
        self.set.matches(name).into_iter().max().is_some_and(|last| self.includes[last])
    }
}

/// Returns the pattern's glob, and whether the pattern includes what it matches.
fn compile(pattern: &str) -> Result<(Glob, bool), String> {
    let (body, include) = pattern.strip_prefix('!').map_or((pattern, true), |rest| (rest, false));
    if body.is_empty() {
        return Err("the pattern is empty".to_owned());
    }
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("the pattern is longer than {PATTERN_BYTES_MAX} bytes"));
    }
    if body.contains(char::is_control) {
        return Err("the pattern contains a control character".to_owned());
    }
    let widened = widen_double_stars(body);
    let glob = GlobBuilder::new(&widened).literal_separator(true).backslash_escape(true).build();
    glob.map(|glob| (glob, include)).map_err(|error| error.kind().to_string())
}

/// Makes `**` cross `/` when it is only part of a component, as in `**.py`. `globset` would read
/// it as `*`.
fn widen_double_stars(pattern: &str) -> String {
    let mut out = String::new();
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\\' {
            out.push(c);
            out.extend(chars.next());
        } else if c == '*' && chars.peek() == Some(&'*') {
            while chars.next_if_eq(&'*').is_some() {}
            let starts = out.is_empty() || out.ends_with('/');
            let ends = matches!(chars.peek(), None | Some('/'));
            out.push_str(if starts && ends { "**" } else { "{*,*/**/*}" });
        } else {
            out.push(c);
        }
    }
    out
}
