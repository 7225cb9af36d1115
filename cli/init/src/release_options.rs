//! What the user says about judging and serving the model of a run, which the run cannot show.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{ExampleLayout, Examples};

use crate::metric::GateMetric;

/// The name of the generated evaluation script, which belongs beside the pipeline file.
pub const EVALUATION_SCRIPT_NAME: &str = "runyard_eval.py";
/// Where an evaluation has the dataset with its test data.
pub const DATASET_PATH: &str = "inputs/test";

const PREDICT_TEMPLATE: &str = include_str!("runyard_eval.py");
const SCORE_TEMPLATE: &str = include_str!("runyard_score.py");
const READ_TEMPLATE: &str = include_str!("runyard_read.py");

impl ReleaseOptions {
    /// Returns the functions that the evaluation script needs, each with its template.
    pub(crate) fn functions(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let layout = self.test_data.as_ref().map(|data| &data.examples.layout);
        let functions = [
            ("predict", PREDICT_TEMPLATE, true),
            ("examples", READ_TEMPLATE, matches!(layout, Some(ExampleLayout::Script { .. }))),
            ("score", SCORE_TEMPLATE, self.scoring.metric.needs_score()),
        ];
        functions
            .into_iter()
            .filter_map(|(name, text, is_needed)| is_needed.then_some((name, text)))
    }

    /// Returns the text of the evaluation script. Its settings are in the pipeline file, and the code that
    /// calls it is in `runyard-examples`, so a filled-in script never goes out of date.
    pub fn evaluation_script(&self) -> String {
        // The first template has this import already.
        self.functions()
            .map(|(_, text)| text.trim_start_matches("from typing import Any\n"))
            .collect()
    }

    /// Names the functions that the user still has to write in the evaluation script `text`.
    pub fn unfilled_functions(&self, text: &str) -> Vec<String> {
        let is_unfilled = |(name, template): &(&str, &str)| {
            let has_placeholder = template.lines().last().is_some_and(|it| text.contains(it));
            has_placeholder || !text.contains(&format!("def {name}"))
        };
        self.functions().filter(is_unfilled).map(|(name, _)| format!("{name}()")).collect()
    }
}

/// The settings of the stages after the training. Paths are relative to the pipeline file.
#[derive(Debug, Clone, Default)]
pub struct ReleaseOptions {
    /// The parts of the model. If empty, the run must show which output is the model.
    pub model_paths: Vec<String>,
    /// Without it, the evaluation and the gate are comments.
    pub test_data: Option<TestData>,
    /// The examples of a second test, which only releases take.
    pub holdout_data: Option<TestData>,
    /// The server's shell code. Without it, the deployment is a comment.
    pub serve: Option<String>,
    /// Whether the server gets no GPU even if the training had one.
    pub serves_on_cpu: bool,
    pub scoring: Scoring,
    /// The name of the dataset that has each path of the data outside git.
    pub datasets: BTreeMap<String, String>,
}

/// The examples on which the model is judged.
#[derive(Debug, Clone, Default)]
pub struct TestData {
    /// Only their place and layout count.
    pub examples: Examples,
    /// The source of the input at [`DATASET_PATH`], if they are in a dataset.
    pub dataset: Option<String>,
    /// The test's other files and folders: those with the examples, and those that they or the script name.
    pub paths: Vec<String>,
    /// Those of `paths` whose files are not all in the code snapshot.
    pub ignored_paths: BTreeSet<String>,
    /// What the reader has found.
    pub notes: Vec<String>,
    /// What the user must change in the evaluation.
    pub gaps: Vec<String>,
}

impl TestData {
    /// Describes a folder of classes at `path`, which is in the code snapshot.
    pub fn at(path: &str) -> Self {
        let examples = Examples { from: path.to_owned(), ..Examples::default() };
        Self { examples, paths: vec![path.to_owned()], ..Self::default() }
    }
}

/// How the gate judges the answers. The default is an example, for comments.
#[derive(Debug, Clone)]
pub struct Scoring {
    pub metric: GateMetric,
    /// As [`GateMetric::parse_bound`] returns it.
    pub bound: String,
    /// As [`GateMetric::parse_margin`] returns it.
    pub margin: String,
}

impl Default for Scoring {
    fn default() -> Self {
        Self { metric: GateMetric::accuracy(), bound: "0.8".into(), margin: "2pt".into() }
    }
}
