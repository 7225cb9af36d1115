//! The `examples:` of an evaluation: the test data that Runyard reads for its command.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Where an evaluation's examples are, and how to ask about them. Paths are relative to the working
/// directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examples {
    /// A table, a folder of tables, or a folder with one file for each example.
    pub from: String,
    pub layout: ExampleLayout,
    /// The metric for which the model answers. It says whether an answer is a probability, and names
    /// the number that the user's scoring function returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
    /// How many examples are asked about at once; at least 1.
    pub in_flight: u32,
}

/// What an example is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExampleLayout {
    /// A file. Its label is the file of the same name in `label_folder`, or else its subfolder.
    Files { label_folder: Option<String> },
    /// A row of a table.
    Rows(ExampleColumns),
    /// A dict from the function `examples` of the user's script, with its label under this key.
    Script { label: Option<String> },
}

impl Default for ExampleLayout {
    fn default() -> Self {
        Self::Files { label_folder: None }
    }
}

/// The columns of a table of examples that have a meaning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExampleColumns {
    pub id: ExampleId,
    /// The column with the right answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The column that groups correlated examples.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The columns that name files, each with the folder at which its paths start. That is empty
    /// for the working directory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, String>,
    /// The value that a row must have in each of these columns to be an example.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub filter: BTreeMap<String, String>,
}

/// What identifies a row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExampleId {
    /// The value in this column, which must be unique.
    Column(String),
    /// A hash of the values in these columns. Equal rows are numbered.
    Hash(Vec<String>),
}

impl Examples {
    /// The output that holds the files which a table embeds or the model returns.
    pub const OUTPUT_NAME: &str = "examples";
    /// The path of that output.
    pub const OUTPUT_PATH: &str = "runyard-examples";
    /// The default of `in_flight` for a stage with `server:`.
    pub const SERVER_IN_FLIGHT: u32 = 8;

    /// Returns the paths whose files are all part of the test: `from`, and the folder of labels.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        let label_folder = match &self.layout {
            ExampleLayout::Files { label_folder } => label_folder.as_deref(),
            ExampleLayout::Rows(_) | ExampleLayout::Script { .. } => None,
        };
        std::iter::once(self.from.as_str()).chain(label_folder)
    }
}
