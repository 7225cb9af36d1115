//! Generates `triggers:`, which are commented out if a triggered run could not succeed.

use std::collections::BTreeSet;

use super::yaml;
use crate::repository::Repository;

/// Formats the block. `uploads` are the paths of the `file:` inputs, which are only generated for
/// data that is not in git.
pub(super) fn block(repository: &Repository, uploads: &BTreeSet<String>) -> String {
    let branch =
        yaml::string(&escape_pattern(repository.default_branch.as_deref().unwrap_or("main")));
    let (explanation, prefix) = if uploads.is_empty() {
        (String::new(), "")
    } else {
        let explanation = format!(
            "# A triggered run sees only what is in git, and this data is not: {}.\n\
             # Commit it, or make it a dataset with `runyard datasets add` and use that as an input.\n\
             # Then uncomment these lines.\n",
            format_names(uploads)
        );
        (explanation, "# ")
    };
    format!(
        "\n# What starts a run once the repository is connected with `runyard repos add URL`.\n\
         {explanation}{prefix}triggers:\n{prefix}  push: {{ branches: [{branch}] }}\n\
         {prefix}  pull_request: {{}}\n"
    )
}

/// Formats names for a one-line comment.
fn format_names<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<_> =
        names.into_iter().map(|name| format!("`{}`", yaml::comment_text(name))).collect();
    names.join(", ")
}

/// Escapes the characters that git allows in a branch name but that are special in a pattern.
fn escape_pattern(branch: &str) -> String {
    branch.replace('!', "\\!").replace('{', "\\{").replace('}', "\\}")
}
