//! Parameters of a pipeline and their values.

use std::collections::BTreeSet;
use std::fmt;

use runyard_types::Name;
use serde::{Deserialize, Serialize};

/// The type of a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ParamType {
    Bool,
    Int,
    Float,
    String,
}

impl fmt::Display for ParamType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Float => "float",
            Self::String => "string",
        })
    }
}

/// A parameter's value. Its `Display` form is the content of `$RUNYARD_PARAM_NAME`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ParamValue {
    Bool(bool),
    Int(i64),
    /// A float, which is always finite.
    Float(f64),
    String(String),
}

impl fmt::Display for ParamValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            // `{:?}` prints the shortest text that round-trips and is recognizable as a float.
            Self::Float(value) => write!(f, "{value:?}"),
            Self::String(value) => f.write_str(value),
        }
    }
}

impl ParamValue {
    /// Returns the value's type.
    pub fn kind(&self) -> ParamType {
        match self {
            Self::Bool(_) => ParamType::Bool,
            Self::Int(_) => ParamType::Int,
            Self::Float(_) => ParamType::Float,
            Self::String(_) => ParamType::String,
        }
    }
}

/// The declaration of a parameter.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Param {
    pub kind: ParamType,
    /// The default value; `None` if a value must be given at submission.
    #[serde(default)]
    pub default: Option<ParamValue>,
    /// The smallest value allowed, for int and float parameters.
    #[serde(default)]
    pub min: Option<f64>,
    /// The largest value allowed, for int and float parameters.
    #[serde(default)]
    pub max: Option<f64>,
    /// The allowed values; empty if any value is allowed.
    #[serde(default)]
    pub choices: Vec<ParamValue>,
    #[serde(default)]
    pub help: Option<String>,
}

/// The parameters that choose a stage's input versions and files, resources and image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChoosingParams {
    /// Those that choose the version of a dataset or model.
    #[serde(default)]
    pub versions: BTreeSet<Name>,
    #[serde(default)]
    pub resources: BTreeSet<Name>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub image: BTreeSet<Name>,
    /// Those in an input's path or `include`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub files: BTreeSet<Name>,
}

impl ChoosingParams {
    pub fn is_empty(&self) -> bool {
        self.names().next().is_none()
    }

    pub fn contains(&self, name: &Name) -> bool {
        self.names().any(|it| it == name)
    }

    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.versions.union(&self.resources).chain(&self.image).chain(&self.files)
    }

    /// Returns the parameters that choose an input's version or files.
    pub fn of_inputs(&self) -> BTreeSet<&Name> {
        self.versions.union(&self.files).collect()
    }
}
