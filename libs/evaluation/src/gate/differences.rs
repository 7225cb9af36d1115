//! What differs between a candidate and the champion, and between the test and an earlier one.

use serde::{Deserialize, Serialize};

use super::record::DecisionRecord;
use super::test_changes::ExampleDifferences;

/// Maximum number of names that a line of a report lists.
const NAMES_MAX: usize = 6;

/// The differences with which a report starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Differences {
    /// How the candidate was made differently; `None` without a champion.
    pub training: Option<TrainingDifferences>,
    /// How the test differs from an earlier one.
    pub test: TestDifferences,
    /// With `test:`, what of the model changed: its weights, files, inputs and settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<Vec<String>>,
}

/// How the candidate was made differently from the champion. Each list holds names for users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrainingDifferences {
    /// Why the two could not be compared. The lists are then empty.
    pub unknown: Option<String>,
    /// Files that the commands name or import, and the stages' settings.
    pub code: Vec<String>,
    /// Parameters, each with both values.
    pub parameters: Vec<String>,
    /// Datasets, inputs and data files.
    pub data: Vec<String>,
    /// Changed files that the training can read and that may be data, and mounts of unknown contents.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub possible_data: Vec<String>,
    /// Other changed files, which a program may find when it runs.
    pub other_files: Vec<String>,
}

/// How the test differs from that of an earlier run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TestDifferences {
    /// The earlier run: the base branch's for a pull request, and otherwise the champion's.
    pub compared_with: Option<String>,
    /// The test's files, settings and data that differ.
    pub sources: Vec<String>,
    /// The sources that the pull request itself changes, other than those which the training uses too.
    pub edits: Vec<String>,
    /// How the examples differ; `None` if that is unknown.
    pub examples: Option<ExampleDifferences>,
    /// Why the examples could not be compared.
    pub unknown: Option<String>,
    /// Whether the base branch or new data explains the changes, and the pull request does not.
    pub is_inherited: bool,
    /// Whether the pull request's status waits for an operator to accept the changes.
    pub needs_approval: bool,
}

impl TestDifferences {
    /// Says how the examples differ, or why that is unknown.
    pub fn describe_examples(&self) -> String {
        let reason = self.unknown.as_deref().unwrap_or("the reason is unknown");
        match &self.examples {
            Some(examples) if examples.has_only_new_ids() => format!(
                "{} (if only their columns changed, the IDs are hashes of those: an ID column, as in \
                 `examples.id: COLUMN`, keeps them)",
                examples.describe()
            ),
            Some(examples) => examples.describe(),
            None => format!("could not compare the examples: {reason}"),
        }
    }

    fn describe(&self) -> String {
        let mut parts = vec![self.describe_examples()];
        if !self.sources.is_empty() {
            parts.push(format!("changed: {}", name_list(&self.sources)));
        }
        if self.is_inherited {
            parts.push("the base branch or its data has changed since".into());
        }
        if self.needs_approval {
            parts.push("an operator must accept this".into());
        }
        parts.join("; ")
    }
}

impl DecisionRecord {
    /// The text of a line of [`Self::difference_lines`] in which nothing differs.
    pub const NO_CHANGE: &str = "no change";

    /// Returns the title of the report's first list.
    pub(super) fn differences_title(&self) -> &'static str {
        match self.differences.as_ref().and_then(|differences| differences.training.as_ref()) {
            Some(_) => "What differs from the champion",
            None => "What differs",
        }
    }

    /// Returns a label and an unescaped text for each line of the report's first list.
    pub fn difference_lines(&self) -> Vec<(String, String)> {
        let Some(Differences { training, test, model }) = &self.differences else {
            return Vec::new();
        };
        let mut lines = Vec::from_iter(model.iter().map(|names| change_line(("Model", names))));
        lines.extend(training.iter().flat_map(TrainingDifferences::lines));

        let label = match &test.compared_with {
            Some(run) => format!("Test, against {run}"),
            None => "Test".to_owned(),
        };
        lines.push((label, test.describe()));

        let other_files = training.iter().map(|training| &training.other_files);
        let other_files = other_files.filter(|files| !files.is_empty());
        lines.extend(other_files.map(|files| ("Other files".to_owned(), name_list(files))));
        lines
    }
}

impl TrainingDifferences {
    fn lines(&self) -> Vec<(String, String)> {
        if let Some(reason) = &self.unknown {
            let label = "Code, parameters and training data".to_owned();
            return vec![(label, format!("could not compare: {reason}"))];
        }

        let (label, mut data) = change_line(("Training data", &self.data));
        if self.data.is_empty() && !self.possible_data.is_empty() {
            data = format!("may have changed with {}", name_list(&self.possible_data));
        }
        let others = [("Code", &self.code), ("Parameters", &self.parameters)].map(change_line);
        others.into_iter().chain([(label, data)]).collect()
    }
}

fn change_line((label, names): (&str, &Vec<String>)) -> (String, String) {
    let text =
        if names.is_empty() { DecisionRecord::NO_CHANGE.to_owned() } else { name_list(names) };
    (label.to_owned(), text)
}

pub(super) fn name_list(names: &[String]) -> String {
    let (shown, others) = names.split_at(names.len().min(NAMES_MAX));
    match others.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
