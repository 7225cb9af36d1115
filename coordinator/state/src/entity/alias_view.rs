//! Whether a reader of model aliases sees their pending moves.

use std::collections::BTreeSet;

use runyard_pipeline_model::{ModelAt, ModelRef};
use runyard_types::AliasName;

use super::Model;

/// How a reader sees model aliases. It is derived from the reader's run, and never stored.
#[derive(Debug, Clone)]
pub enum AliasView {
    /// With their pending moves.
    Current,
    /// Without pending moves, except those of these aliases.
    SettledExcept(BTreeSet<ModelRef>),
}

impl AliasView {
    /// Returns the version of the alias `name`, or `None` if it has none in this view.
    pub fn version_of(&self, model: &Model, name: &AliasName) -> Option<u64> {
        let alias = model.aliases.get(name)?;
        let reference = ModelRef { name: model.name.clone(), at: ModelAt::Alias(name.clone()) };
        match self {
            Self::SettledExcept(aliases) if !aliases.contains(&reference) => {
                Some(alias.targets().settled?.version)
            }
            Self::SettledExcept(_) | Self::Current => Some(alias.version),
        }
    }
}
