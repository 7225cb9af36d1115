//! Warns about paths that a stage is to write, but that cannot be what their author meant.
//!
//! Such a path would be noticed only when the stage ends, or when a later stage starts.

use std::path::Path;

use crate::diagnostic::excerpt;
use crate::model::{Source, Stage};
use crate::patterns::check_glob_syntax;

/// Returns the warnings about the stage's output, results and checkpoint paths, without its name.
pub(crate) fn path_warnings(stage: &Stage) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, output) in stage.outputs.iter().filter(|(_, output)| output.logged_model.is_none()) {
        let problem = unexpanded_variable(&output.path)
            .or_else(|| invalid_pattern(&output.path))
            .or_else(|| inside_mount(stage, &output.path));
        warnings.extend(problem.map(|problem| {
            format!("the path `{}` of output `{name}` {problem}", excerpt(&output.path))
        }));
    }

    for pattern in stage.results.iter().flat_map(|results| &results.files) {
        let problem = unexpanded_variable(pattern);
        warnings
            .extend(problem.map(|problem| format!("`results: {}` {problem}", excerpt(pattern))));
    }

    if let Some(path) = stage.checkpoint.as_ref().map(|checkpoint| &checkpoint.path) {
        let problem = unexpanded_variable(path).or_else(|| {
            let problem = "is not a pattern, so nothing that matches it is saved; name the \
                           directory that holds the checkpoints";
            path.contains('*').then(|| problem.to_owned())
        });
        warnings.extend(
            problem.map(|problem| format!("the checkpoint path `{}` {problem}", excerpt(path))),
        );
    }
    warnings
}

fn unexpanded_variable(path: &str) -> Option<String> {
    let starts_expansion = |c: char| c.is_ascii_alphabetic() || "_{(".contains(c);
    let has_variable = path.split('$').skip(1).any(|rest| rest.starts_with(starts_expansion));
    has_variable.then(|| {
        "has a variable, which is not expanded there; make the command write to a fixed path"
            .to_owned()
    })
}

fn invalid_pattern(path: &str) -> Option<String> {
    let reason = check_glob_syntax(path).err().filter(|_| path.contains('*'))?;
    Some(format!("is taken literally, because it is not a valid pattern: {reason}"))
}

fn inside_mount(stage: &Stage, path: &str) -> Option<String> {
    let (name, _) = stage.inputs.iter().find(|(_, input)| {
        matches!(input.source, Source::Mount { .. })
            && input.at.as_ref().is_some_and(|mount_path| Path::new(path).starts_with(mount_path))
    })?;
    Some(format!(
        "is inside the read-only mount `{name}`, so the stage will fail; change one of the two paths"
    ))
}
