//! Finds parameters that a run would record, but that its script would not get.

use runyard_pipeline::{InvokedKind, Stage, invoked_files};
use serde_json::Value;

/// Describes a notebook whose own values would overwrite those that papermill is given.
pub(super) fn untagged_notebook(
    stage: &Stage,
    read_file: &dyn Fn(&str) -> Option<String>,
) -> Option<String> {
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
                "stage {}: `{}` has no cell tagged `parameters`, so the notebook's own values replace those \
                 that papermill is given; add that tag to the cell that sets them",
                stage.name, file.path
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
        untagged_notebook(&pipeline.stages[0], &|_| Some(text.to_owned())).unwrap_or_default()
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
