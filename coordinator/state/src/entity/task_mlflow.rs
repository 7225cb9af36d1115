//! What a task logged through MLflow, and what it did with the model registry that way.

use std::collections::BTreeSet;

use runyard_types::{AliasName, ModelName};
use serde::{Deserialize, Serialize};

use super::{ModelNotes, OutputRoot};
use crate::compact_types::is_default;

/// The part of a task's result that comes from its MLflow client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskMlflow {
    /// The last top-level MLflow run that the task started or continued, or empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub run_id: String,
    /// The task's newest logged models, newest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub models: Vec<LoggedModelFiles>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub registry: RegistryUse,
}

/// The files of a model from `log_model`, as they were when the attempt ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedModelFiles {
    pub name: String,
    /// The MLflow run that it was logged in, or empty.
    pub run_id: String,
    pub tree: OutputRoot,
}

/// What all attempts of a task read from the registry and wrote to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistryUse {
    pub reads: Vec<RegistryRead>,
    /// Whether `reads` is incomplete, so that the result cannot be reused.
    pub has_more_reads: bool,
    /// The models that the task changed. Past a limit, further ones are left out.
    pub changed_models: BTreeSet<ModelName>,
    /// The versions that the task registered. Past a limit, further ones are left out.
    pub registered: BTreeSet<(ModelName, u64)>,
    /// The changes that only the task's run sees, because it may not promote. Oldest first.
    pub drafts: Vec<(ModelName, DraftChange)>,
    /// Whether the task was refused a move of an alias, because its run's owner lacked the role.
    pub was_refused: bool,
    /// Whether a pin held back its move of an alias, which a cache hit would not make up for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_pinned: bool,
    /// Whether an attempt began before state version 5, which recorded none of this.
    #[serde(skip_serializing_if = "is_default")]
    pub began_unrecorded: bool,
}

/// A request to the registry, and what identifies its answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryRead {
    /// The request, in a form that only the MLflow handlers interpret.
    pub query: String,
    /// The versions and aliases in the answer, or a hash of them if they are many.
    pub found: Vec<String>,
    /// A hash of the whole answer, with its descriptions and tags.
    pub answer_hash: String,
    /// The version that the request selected, for the lineage.
    pub version: Option<(ModelName, u64)>,
}

/// A change to a model that a run which may not promote asked for. It never reaches the registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DraftChange {
    /// Creates the model under MLflow's `name` if it is missing, and changes its notes.
    Model {
        name: String,
        notes: ModelNotes,
    },
    /// Adds a version. `apply` chooses the number.
    Version {
        number: u64,
        tree: OutputRoot,
        source: String,
        run_id: String,
        notes: ModelNotes,
    },
    VersionNotes {
        number: u64,
        notes: ModelNotes,
    },
    /// Moves an alias, or removes it.
    Alias {
        alias: AliasName,
        number: Option<u64>,
    },
    Archive {
        number: u64,
        is_archived: bool,
    },
}

impl DraftChange {
    /// Returns the number and the files of the version that this change adds.
    pub fn added_version(&self) -> Option<(u64, &OutputRoot)> {
        match self {
            Self::Version { number, tree, .. } => Some((*number, tree)),
            Self::Model { .. }
            | Self::VersionNotes { .. }
            | Self::Alias { .. }
            | Self::Archive { .. } => None,
        }
    }
}

impl TaskMlflow {
    /// Returns the trees that must be kept with the task's outputs, each with its model's name.
    pub fn trees(&self) -> impl Iterator<Item = (&str, &OutputRoot)> {
        let logged = self.models.iter().map(|model| (model.name.as_str(), &model.tree));
        let drafts = self.registry.drafts.iter();
        logged.chain(
            drafts.filter_map(|(model, change)| Some((model.as_str(), change.added_version()?.1))),
        )
    }
}
