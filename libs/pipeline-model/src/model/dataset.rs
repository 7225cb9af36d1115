//! References to registered datasets and models, and the `register:` key that creates versions.

use std::fmt;
use std::str::FromStr;

use runyard_types::{AliasName, DatasetName, IdError, ModelName};
use serde::{Deserialize, Serialize};

use crate::messages::excerpt;
use crate::model::data::{ModelAt, ModelRef};

/// Selects a version of a dataset.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatasetAt {
    /// The newest version when the run starts.
    Latest,
    /// A version number, starting at 1.
    Version(u64),
    /// The version that the alias points to when the run starts.
    Alias(AliasName),
}

impl fmt::Display for DatasetAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Version(number) => write!(f, "{number}"),
            Self::Alias(alias) => write!(f, "{alias}"),
        }
    }
}

/// A dataset at a version or alias, such as `clicks@3` or `clicks@latest`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DatasetRef {
    pub name: DatasetName,
    /// The version or alias after the `@`.
    pub at: DatasetAt,
}

impl fmt::Display for DatasetRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.at)
    }
}

/// Why text is not a valid reference to a dataset or model version.
#[derive(Debug, thiserror::Error)]
pub enum VersionRefError {
    #[error(transparent)]
    Name(#[from] IdError),
    #[error("`{0}` is missing a version or alias; use `{0}@champion` or `{0}@3`")]
    MissingVersion(String),
    #[error("invalid version `{0}`; versions start at 1")]
    Number(String),
}

impl FromStr for DatasetRef {
    type Err = VersionRefError;

    /// Parses `NAME`, `NAME@latest`, `NAME@VERSION` or `NAME@ALIAS`, with or without `dataset://`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.strip_prefix("dataset://").unwrap_or(text);
        let (name, selector) = text.split_once('@').unwrap_or((text, "latest"));
        let name = DatasetName::new(name)?;

        let selector = match version_or_alias(selector)? {
            _ if selector == "latest" => DatasetAt::Latest,
            ModelAt::Version(number) => DatasetAt::Version(number),
            ModelAt::Alias(alias) => DatasetAt::Alias(alias),
        };
        Ok(Self { name, at: selector })
    }
}

impl FromStr for ModelRef {
    type Err = VersionRefError;

    /// Parses `NAME@VERSION` or `NAME@ALIAS`, with or without `model://`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.strip_prefix("model://").unwrap_or(text);
        let missing_version = || VersionRefError::MissingVersion(excerpt(text));
        let (name, selector) = text.split_once('@').ok_or_else(missing_version)?;
        Ok(Self { name: ModelName::new(name)?, at: version_or_alias(selector)? })
    }
}

fn version_or_alias(text: &str) -> Result<ModelAt, VersionRefError> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(ModelAt::Alias(AliasName::new(text)?));
    }
    let number = text.parse().ok().filter(|number| *number > 0);
    number.map(ModelAt::Version).ok_or_else(|| VersionRefError::Number(excerpt(text)))
}

/// The dataset or model of which an output becomes the next version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegisterAs {
    Dataset(DatasetName),
    Model(ModelName),
}

impl fmt::Display for RegisterAs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dataset(name) => write!(f, "dataset `{name}`"),
            Self::Model(name) => write!(f, "model `{name}`"),
        }
    }
}
