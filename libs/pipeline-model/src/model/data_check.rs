//! The `checks:` of an input, which its tables must pass before the stage starts.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::DriftCheck;

/// One item of `checks:`. All of its conditions must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataCheck {
    /// Patterns for the files to check, as in `include:`. If empty, all tables are checked.
    pub files: Vec<String>,
    /// The columns that each file must have, and their types.
    pub columns: BTreeMap<String, ColumnType>,
    /// The minimum number of rows, in all files together.
    pub min_rows: Option<u64>,
    /// The largest allowed share of null values in each column, from 0 to 1.
    pub max_nulls: BTreeMap<String, CheckLimit>,
    /// The allowed values of numeric columns.
    pub ranges: BTreeMap<String, ValueRange>,
    /// The columns whose values together identify a row, in all files together.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unique: Vec<String>,
    /// The allowed values of columns, as they are written in the pipeline file.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub values: BTreeMap<String, Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drift: Option<DriftCheck>,
}

impl DataCheck {
    /// Returns whether its `drift` follows version 3, which release 0.3.0 would ignore.
    pub fn rejects_rare_classes(&self) -> bool {
        self.drift.as_ref().is_some_and(|drift| drift.rejects_rare_classes)
    }

    /// Returns whether the check has `unique`, `values` or `drift`, which release 0.2.0 would ignore.
    pub fn needs_release_0_3(&self) -> bool {
        !self.unique.is_empty() || !self.values.is_empty() || self.drift.is_some()
    }

    /// Returns the check without its `drift`, or `None` if it has no other condition.
    pub fn without_drift(&self) -> Option<Self> {
        let rest = Self { drift: None, ..self.clone() };
        (rest != Self { files: self.files.clone(), ..Self::default() }).then_some(rest)
    }
}

/// A finite number in a check.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CheckLimit(pub f64);

// The parser rejects NaN.
impl Eq for CheckLimit {}

/// An inclusive range of numbers, which may be open at one end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ValueRange {
    pub min: Option<CheckLimit>,
    pub max: Option<CheckLimit>,
}

/// The type of a table's column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ColumnType {
    Int,
    /// Any number, including integers.
    Float,
    Bool,
    String,
    /// A date, with or without a time.
    Timestamp,
    Binary,
    List,
    Struct,
    /// In a check, any type. In a summary, a column with mixed types or only nulls.
    Any,
}

impl ColumnType {
    /// All types, in the order of the documentation.
    pub const ALL: [Self; 9] = [
        Self::Int,
        Self::Float,
        Self::Bool,
        Self::String,
        Self::Timestamp,
        Self::Binary,
        Self::List,
        Self::Struct,
        Self::Any,
    ];

    /// Returns the type's name in a pipeline file.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Int => "int",
            Self::Float => "float",
            Self::Bool => "bool",
            Self::String => "string",
            Self::Timestamp => "timestamp",
            Self::Binary => "binary",
            Self::List => "list",
            Self::Struct => "struct",
            Self::Any => "any",
        }
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
