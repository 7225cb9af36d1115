//! Generates `triggers:` and `experiments:`. The triggers are commented out if a triggered run could not
//! succeed.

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
    let data_outside_git: BTreeSet<&String> =
        uploads.iter().chain(&repository.untracked_data).collect();
    if !data_outside_git.is_empty() {
        obstacles.push_str(&format!(
            "# A triggered run sees only what is in git, and this data is not: {}.\n\
             # Commit it (with Git LFS if it is large) or use a `mount:` input.\n",
            format_names(data_outside_git)
        ));
    }

    let required_params: Vec<_> = params
        .iter()
        .filter(|param| !yaml::has_typed_default(param))
        .map(|param| &param.name)
        .collect();
    if !required_params.is_empty() {
        obstacles.push_str(&format!(
            "# A triggered run needs a value for {}.\n\
             # Add a default, or set it under each trigger's `params:`.\n",
            format_names(required_params)
        ));
    }

    let branch =
        yaml::string(&escape_pattern(repository.default_branch.as_deref().unwrap_or("main")));
    let (explanation, prefix) = if obstacles.is_empty() {
        (String::new(), "")
    } else {
        (format!("{obstacles}# Then uncomment these lines.\n"), "# ")
    };
    format!(
        "\n# What starts a run once the repository is connected with `runyard repos add URL`.\n\
         {explanation}{prefix}triggers:\n{prefix}  push: {{ branches: [{branch}] }}\n\
         {prefix}  pull_request: {{ checkout: merge }}\n\
         \n# Once it is connected, a run of uncommitted or unmerged code is judged, but releases nothing\n\
         # without `runyard run --release`.\nexperiments: judge\n"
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
