//! Says how the evaluation gets its test data, and formats its `examples:`.

use std::path::Path;

use runyard_pipeline::{ExampleColumns, ExampleId, ExampleLayout, Examples};
use serde_json::json;

use super::super::yaml;
use super::outputs::DeclaredOutputs;
use super::{TRAIN_STAGE, flow};
use crate::gap::PipelineGap;
use crate::release_options::{ReleaseOptions, TestData};

/// An evaluation and its gate.
pub(super) struct TestStages<'a> {
    pub(super) evaluation: &'static str,
    pub(super) gate: &'static str,
    pub(super) data: &'a TestData,
    pub(super) parts: TestParts,
    pub(super) gaps: Vec<PipelineGap>,
}

impl<'a> TestStages<'a> {
    pub(super) fn first(
        data: &'a TestData,
        outputs: &DeclaredOutputs,
        options: &ReleaseOptions,
    ) -> Self {
        Self::new("eval", "gate", data, outputs, options)
    }

    pub(super) fn holdout(
        data: &'a TestData,
        outputs: &DeclaredOutputs,
        options: &ReleaseOptions,
    ) -> Self {
        Self::new("holdout-eval", "holdout", data, outputs, options)
    }

    fn new(
        evaluation: &'static str,
        gate: &'static str,
        data: &'a TestData,
        outputs: &DeclaredOutputs,
        options: &ReleaseOptions,
    ) -> Self {
        let parts = TestParts::new(data, &outputs.test_outputs, options);
        let gaps = data.gaps.iter().map(|gap| PipelineGap::new(Some(evaluation), gap)).collect();
        Self { evaluation, gate, data, parts, gaps }
    }

    /// Returns this test's paths in the code snapshot that `other` does not need.
    pub(super) fn files_missing_in(&self, other: &Self) -> Vec<String> {
        let is_needed = |path: &String| {
            let mut needed = other.parts.files.iter().map(Path::new);
            needed.any(|it| it.starts_with(path) || Path::new(path).starts_with(it))
        };
        self.parts.files.iter().filter(|path| !is_needed(path)).cloned().collect()
    }
}

/// The parts of the test, by where the evaluation gets them.
pub(super) struct TestParts {
    /// The paths in the code snapshot.
    pub(super) files: Vec<String>,
    /// Each input's name and YAML.
    pub(super) inputs: Vec<(String, String)>,
}

impl TestParts {
    /// `outputs` has each path that the training writes, with the name of its output.
    fn new(data: &TestData, outputs: &[(String, String)], options: &ReleaseOptions) -> Self {
        let mut parts = Self { files: Vec::new(), inputs: Vec::new() };
        parts.inputs.extend(data.dataset.iter().map(|it| ("test".to_owned(), yaml::string(it))));

        for path in &data.paths {
            let output = outputs.iter().find(|(written, _)| written == path);
            let source = match (output, options.datasets.get(path)) {
                (Some((_, output)), _) => format!("{TRAIN_STAGE}.{output}"),
                (None, Some(name)) => format!("dataset://{name}"),
                (None, None) if data.ignored_paths.contains(path) => format!("file:{path}"),
                (None, None) => {
                    parts.files.push(path.clone());
                    continue;
                }
            };
            let name = match parts.inputs.len() {
                0 => "test".to_owned(),
                count => format!("test{}", count + 1),
            };
            let [source, place] = [&source, path].map(|it| yaml::string(it));
            let is_dataset = output.is_none() && options.datasets.contains_key(path);
            let local = if is_dataset { format!(", local: {place}") } else { String::new() };
            parts.inputs.push((name, format!("{{ from: {source}, at: {place}{local} }}")));
        }
        parts
    }
}

/// Formats the key `examples:` of a stage.
pub(super) fn examples_block(examples: &Examples, metric: &str) -> String {
    let line = |key: &str, value: &str| format!("      {key}: {}\n", yaml::string(value));
    let mut text = format!("    examples:\n{}", line("from", &examples.from));
    match &examples.layout {
        ExampleLayout::Files { label_folder: None } => {
            return format!(
                "    examples: {}\n",
                flow(&json!({ "from": examples.from, "metric": metric }))
            );
        }
        ExampleLayout::Files { label_folder: Some(folder) } => {
            text += &line("label-folder", folder)
        }
        ExampleLayout::Script { label } => {
            text += &line("read-by", "script");
            text.extend(label.iter().map(|name| line("label", name)));
        }
        ExampleLayout::Rows(ExampleColumns { id, label, cluster, files, filter }) => {
            text += &match id {
                ExampleId::Column(name) => line("id", name),
                ExampleId::Hash(names) => {
                    format!(
                        "      id: {}    # hashed; leave out columns that you add later\n",
                        yaml::list(names)
                    )
                }
            };
            text.extend(label.iter().map(|name| line("label", name)));
            text.extend(cluster.iter().map(|name| line("cluster", name)));
            if !filter.is_empty() {
                text += &format!("      where: {}\n", flow(&json!(filter)));
            }
            if !files.is_empty() {
                let folders = files.iter().map(|(name, folder)| {
                    (name.clone(), json!(if folder.is_empty() { "." } else { folder }))
                });
                text += &format!(
                    "      files: {}\n",
                    flow(&folders.collect::<serde_json::Map<_, _>>().into())
                );
            }
        }
    }
    text + &line("metric", metric)
}
