//! What a report says besides its verdict.

use serde::{Deserialize, Serialize};

/// Something that the reader of a verdict should know. It does not change the verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remark {
    /// How prominently it is shown.
    pub level: RemarkLevel,
    /// A few words in lower case, for a headline. A note may have none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub title: String,
    /// One or two sentences of plain text.
    pub text: String,
}

/// The finding that an evaluation may not have used its model, as when its server opened no file of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnopenedModel {
    /// The warning with which a report starts.
    pub warning: Remark,
    /// Whether a candidate that is not rejected waits for an operator. It does not at a gate that only
    /// advises, nor without `examples:` in a record of release 0.6.0.
    pub needs_approval: bool,
}

/// How prominently a remark is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemarkLevel {
    /// It is a line of the report.
    Note,
    /// The verdict may mislead, so the headline of a pull request's comment names the remark.
    Warning,
}

impl Remark {
    /// The titles by which a pull request's headline chooses notes.
    pub const ONE_SEED: &str = "one seed";
    pub const CORRELATION: &str = "correlation";
    pub const REMEDY: &str = "remedy";
    /// The title of the question about a server that has no champion to be compared with.
    pub const FIRST_UNDER_LOAD: &str = "the first server fails under load";

    /// Returns a note without a title.
    pub fn note(text: impl Into<String>) -> Self {
        Self { level: RemarkLevel::Note, title: String::new(), text: text.into() }
    }

    /// Returns a warning.
    pub fn warning(title: impl Into<String>, text: impl Into<String>) -> Self {
        Self { level: RemarkLevel::Warning, title: title.into(), text: text.into() }
    }

    /// Returns whether the remark is a warning.
    pub fn is_warning(&self) -> bool {
        self.level == RemarkLevel::Warning
    }
}
