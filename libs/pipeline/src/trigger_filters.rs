//! Decides which branches, tags, changed paths and commit messages start a run.

use crate::model::{PullRequestTrigger, PushTrigger};
use crate::patterns::{PathPatterns, PatternDialect, PatternError};
use crate::trigger_paths::selects_any;

/// Returns whether a push to `full_ref` (`refs/heads/…` or `refs/tags/…`) starts a run.
pub fn matches_ref(trigger: &PushTrigger, full_ref: &str) -> bool {
    if let Some(branch) = full_ref.strip_prefix("refs/heads/") {
        let is_unfiltered = trigger.branches.is_empty() && trigger.tags.is_empty();
        return is_unfiltered || matches_patterns(&trigger.branches, branch);
    }
    full_ref.strip_prefix("refs/tags/").is_some_and(|tag| matches_patterns(&trigger.tags, tag))
}

/// Returns whether a pull request into `branch` starts a run.
pub fn matches_base(trigger: &PullRequestTrigger, branch: &str) -> bool {
    trigger.branches.is_empty() || matches_patterns(&trigger.branches, branch)
}

/// Returns whether `patterns` select `name`. An empty list selects nothing.
pub fn matches_patterns(patterns: &[String], name: &str) -> bool {
    PathPatterns::lenient(PatternDialect::Trigger, patterns).matches(name)
}

/// Returns whether `patterns` select at least one of `paths`. An empty list accepts any change.
/// A path that ends in `/` is a submodule, and stands for every path below it.
pub fn any_path_matches(patterns: &[String], paths: &[String]) -> bool {
    patterns.is_empty() || selects_any(patterns, paths)
}

/// Checks the syntax of a pattern.
///
/// # Errors
/// Returns the reason why the pattern is invalid, without the pattern itself.
pub fn check_pattern(pattern: &str) -> Result<(), String> {
    match PathPatterns::new(PatternDialect::Trigger, &[pattern]) {
        Ok(_) => Ok(()),
        Err(PatternError::Invalid { reason, .. }) => Err(reason),
        Err(PatternError::TooComplex) => Err("the pattern is too complex".to_owned()),
    }
}

/// Returns whether a commit message contains `[skip ci]`, `[ci skip]` or `[no ci]`, in any case.
pub fn skips_ci(commit_message: &str) -> bool {
    let message = commit_message.to_ascii_lowercase();
    ["[skip ci]", "[ci skip]", "[no ci]"].iter().any(|marker| message.contains(marker))
}
