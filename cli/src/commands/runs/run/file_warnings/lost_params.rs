//! Warns about parameters that a run would record, but that its script would not get.

use runyard_pipeline::{InvokedKind, Pipeline, Stage, invoked_files, omitted_switches};
use serde_json::Value;

/// Returns the warnings about `stage`. `read_file` returns the text of a file of the code snapshot.
pub(super) fn lost_param_warnings(
    pipeline: &Pipeline,
    stage: &Stage,
    read_file: &dyn Fn(&str) -> Option<String>,
) -> Vec<String> {
    let mut problems = lost_false_values(pipeline, stage);
    problems.extend(untagged_notebook(stage, read_file));
    problems.iter().map(|problem| format!("stage {}: {problem}", stage.name)).collect()
}

/// Describes the switches that default to true, which suggests that the program's own default is on too.
fn lost_false_values(pipeline: &Pipeline, stage: &Stage) -> Vec<String> {
    let describe = |name: &str| {
        format!(
            "`{name}=false` may have no effect: it defaults to true, and `args: flags` passes \
             nothing for false; name the program's argument, as in \
             `args: {{ style: flags, if-false: {{ {name}: --no-{name} }} }}`, or \"\" if it needs none"
        )
    };
    let omitted = omitted_switches(pipeline, stage).into_iter();
    omitted.filter(|switch| switch.defaults_to_true).map(|switch| describe(switch.name)).collect()
}

/// Describes a notebook whose own values would overwrite those that papermill is given.
fn untagged_notebook(stage: &Stage, read_file: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let is_parameters_cell = |cell: &Value| {
        let mut tags = cell["metadata"]["tags"].as_array().into_iter().flatten();
        // papermill replaces the cell that an earlier call of it has added.
        tags.any(|tag| tag == "parameters" || tag == "injected-parameters")
    };

    invoked_files(stage).into_iter().find_map(|file| {
        let sets_parameters = file.kind == InvokedKind::Notebook { sets_parameters: true };
        let text = sets_parameters.then(|| read_file(&file.path))??;
        let notebook: Value = serde_json::from_str(&text).ok()?;
        (!notebook["cells"].as_array()?.iter().any(is_parameters_cell)).then(|| {
            format!(
                "`{}` has no cell tagged `parameters`, so the notebook's own values replace those \
                 that papermill is given; add that tag to the cell that sets them",
                file.path
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warnings about a stage with these keys, if every file has `text`.
    fn warnings(params: &str, keys: &str, text: &str) -> String {
        let source =
            format!("version: 3\nname: t\nparams: {params}\nstages: {{ a: {{ {keys} }} }}");
        let pipeline = runyard_pipeline::parse("", &source).expect("parses").pipeline;
        lost_param_warnings(&pipeline, &pipeline.stages[0], &|_| Some(text.to_owned())).concat()
    }

    #[test]
    fn false_that_cannot_reach_the_script_is_reported_with_its_remedy() {
        let flags = "run: python a.py, args: flags";
        let warning = warnings("{ anneal: true }", flags, "");
        assert!(warning.contains("may have no effect") && warning.contains("anneal: --no-anneal"));

        assert_eq!(warnings("{ anneal: false }", flags, ""), "");
        let confirmed = "run: python a.py, args: { style: flags, if-false: { anneal: '' } }";
        assert_eq!(warnings("{ anneal: true }", confirmed, ""), "");
    }

    #[test]
    fn notebook_that_gets_parameters_needs_a_tagged_cell() {
        let notebook =
            |tag: &str| format!(r#"{{"cells": [{{}}, {{"metadata": {{"tags": ["{tag}"]}}}}]}}"#);
        let run = "run: papermill a.ipynb out.ipynb -p lr 1";
        assert!(warnings("{}", run, &notebook("other")).contains("`a.ipynb` has no cell tagged"));

        assert_eq!(warnings("{}", run, &notebook("parameters")), "");
        assert_eq!(warnings("{}", run, "not JSON"), "");
        assert_eq!(warnings("{}", "run: papermill a.ipynb out.ipynb", &notebook("other")), "");
    }
}
