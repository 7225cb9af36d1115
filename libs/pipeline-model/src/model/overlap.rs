//! The `overlap:` of a stage, which finds the test rows that are also in the training data.

use serde::{Deserialize, Serialize};

use crate::model::{CheckLimit, Input, Stage};

/// A comparison of the rows of two inputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlapCheck {
    pub train: OverlapSide,
    pub test: OverlapSide,
    /// The columns in which two rows must be equal. Never empty.
    pub columns: Vec<String>,
    /// The largest allowed share of the test rows, from 0 to 1.
    pub max: CheckLimit,
    /// The rows that count towards `max`.
    pub matching: OverlapMatch,
}

/// The training data or the test data of a comparison.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlapSide {
    /// How the file names the input: `NAME`, or `STAGE.NAME`.
    pub reference: String,
    /// That input, without its `at` and `checks`. It is a copy, because a run may lack the other stage.
    pub input: Input,
    /// Patterns for the tables to read, as in `include:`. If empty, all are read.
    pub files: Vec<String>,
}

/// When two rows count as the same.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OverlapMatch {
    /// Their values are equal apart from case, spacing and punctuation.
    #[default]
    Normalized,
    /// Their values are equal.
    Exact,
}

impl OverlapCheck {
    /// The name of the built-in stage's input with the training data.
    pub const TRAIN_INPUT: &str = "train";
    /// The name of its input with the test data.
    pub const TEST_INPUT: &str = "test";

    /// Returns whether `reason`, with which the built-in stage has failed, is a count above `max`.
    pub fn is_limit_exceeded(reason: &str) -> bool {
        runyard_types::FrozenText::OverlapAboveLimit.is_in(reason)
    }

    /// Returns both sides, each with the name of its input in the built-in stage.
    pub fn sides(&self) -> [(&'static str, &OverlapSide); 2] {
        [(Self::TRAIN_INPUT, &self.train), (Self::TEST_INPUT, &self.test)]
    }

    /// Returns whether this check makes the comparison of `other`, with no higher limit. The data
    /// behind the inputs' names may differ.
    pub fn is_as_strict_as(&self, other: &Self) -> bool {
        let is_same_side =
            |a: &OverlapSide, b: &OverlapSide| a.reference == b.reference && a.files == b.files;
        is_same_side(&self.train, &other.train)
            && is_same_side(&self.test, &other.test)
            && self.columns == other.columns
            && self.max.0 <= other.max.0
            && (self.matching == other.matching || self.matching == OverlapMatch::Normalized)
    }
}

impl Stage {
    /// Returns the inputs that the stage's `overlap:` compares. They may belong to other stages.
    pub fn compared_inputs(&self) -> impl Iterator<Item = &Input> {
        self.overlap.iter().flat_map(OverlapCheck::sides).map(|(_, side)| &side.input)
    }

    /// Returns the inputs that a run of the stage needs: its own, and those of its `overlap:`.
    pub fn required_inputs(&self) -> impl Iterator<Item = &Input> {
        self.inputs.values().chain(self.compared_inputs())
    }
}
