//! Generates the `triggers:` block. It is commented out if a triggered run could not succeed.

use std::collections::BTreeSet;

use super::yaml;
use crate::options::ScriptOption;
use crate::repository::Repository;

/// Formats the block. `uploads` are the paths of the `file:` inputs, which are only generated for
/// data that is not in git.
pub(super) fn block(
    repository: &Repository,
    uploads: &BTreeSet<String>,
    params: &[ScriptOption],
) -> String {
    let mut obstacles = String::new();
    let missing: BTreeSet<&String> = uploads.iter().chain(&repository.untracked_data).collect();
    if !missing.is_empty() {
        obstacles.push_str(&format!(
            "# A triggered run sees only what is in git, and this data is not: {}.\n\
             # Commit it (with Git LFS if it is large) or use a `mount:` input.\n",
            quoted(missing)
        ));
    }
    let required: Vec<_> = params.iter().filter(|p| !yaml::fits(p)).map(|p| &p.name).collect();
    if !required.is_empty() {
        obstacles.push_str(&format!(
            "# A triggered run needs a value for {}.\n\
             # Add a default, or set it under each trigger's `params:`.\n",
            quoted(required)
        ));
    }
    let branch = yaml::text(&literal(repository.default_branch.as_deref().unwrap_or("main")));
    let (lead, prefix) = match obstacles.is_empty() {
        true => (String::new(), ""),
        false => (format!("{obstacles}# Then uncomment these lines.\n"), "# "),
    };
    format!(
        "\n# What starts a run once the repository is connected with `runyard repos add URL`.\n\
         {lead}{prefix}triggers:\n{prefix}  push: {{ branches: [{branch}] }}\n\
         {prefix}  pull_request: {{}}\n"
    )
}

/// Formats names for a one-line comment.
fn quoted<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names: Vec<_> =
        names.into_iter().map(|name| format!("`{}`", yaml::comment(name))).collect();
    names.join(", ")
}

/// Escapes the characters that git allows in a branch name but that are special in a pattern.
fn literal(branch: &str) -> String {
    branch.replace('!', "\\!").replace('{', "\\{").replace('}', "\\}")
}
