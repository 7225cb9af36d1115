//! Files that a worker leaves for its user. No later stage, gate or cache entry uses them.

use serde::{Deserialize, Serialize};

use super::{OutputRoot, RetainedData};

/// One tree that a worker stored after it had ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptFiles {
    pub kind: KeptKind,
    /// The name of the output, for partial outputs.
    pub name: String,
    /// `None` if nothing could be stored.
    pub tree: Option<OutputRoot>,
    /// Whether the path of the output is known to have been a directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_directory: bool,
    /// What was left out, and why. Usually empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl KeptFiles {
    /// The most trees that one worker keeps.
    pub const PER_WORKER_MAX: usize = 64;
    /// The longest `name`, in bytes.
    pub const NAME_BYTES_MAX: usize = 128;
    /// The longest `note`, in bytes.
    pub const NOTE_BYTES_MAX: usize = 1_024;
}

/// Why files were kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeptKind {
    /// What an unsuccessful attempt left at the path of an output.
    Partial,
    /// The files that were changed in a shell, relative to the working directory.
    Changes,
    /// W&B's offline runs.
    Wandb,
    /// TensorBoard's event files that hold images or audio.
    Tensorboard,
    /// What a successful attempt wrote outside its outputs.
    Undeclared,
}

impl KeptKind {
    /// Returns the name shown to users.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Partial => "partial",
            Self::Changes => "changes",
            Self::Wandb => "wandb",
            Self::Tensorboard => "tensorboard",
            Self::Undeclared => "undeclared",
        }
    }

    /// Returns the retention under which files of this kind expire.
    pub fn retained_as(self) -> RetainedData {
        match self {
            Self::Partial => RetainedData::Partial,
            Self::Changes | Self::Wandb | Self::Tensorboard | Self::Undeclared => {
                RetainedData::Outputs
            }
        }
    }
}
