//! Pins, which make releases wait for an operator.

use std::fmt;

use runyard_pipeline_model::ModelRef;
use runyard_types::{DeploymentName, ProjectName, TimestampMs, format_utc_minute};
use serde::{Deserialize, Serialize};

/// Makes every release to its target wait for an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasePin {
    /// Never reused, so that an approval covers only the pin that its approver saw.
    pub id: u64,
    pub project: ProjectName,
    pub target: PinTarget,
    /// Whether a rollback set the pin, so that an approved release ends it.
    pub is_from_rollback: bool,
    /// When the pin was set. For a restore, the time of the backup.
    pub at: TimestampMs,
    /// Who set the pin and why, such as `by ann: the sale`.
    pub cause: String,
}

/// What a pin applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PinTarget {
    /// A deployment, and the aliases that it serves.
    Deployment(DeploymentName),
    Alias(ModelRef),
    /// After a restore: the runs that triggers start, and those that were in the backup.
    Triggers,
}

impl PinTarget {
    /// Returns the command that removes the target's pins.
    pub fn unpin_command(&self) -> String {
        match self {
            Self::Deployment(_) | Self::Alias(_) => format!("runyard unpin {self}"),
            Self::Triggers => "runyard unpin --restore".to_owned(),
        }
    }
}

impl fmt::Display for PinTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deployment(name) => write!(f, "{name}"),
            Self::Alias(alias) => write!(f, "{alias}"),
            Self::Triggers => f.write_str("triggers"),
        }
    }
}

impl fmt::Display for ReleasePin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { target, cause, .. }, at) = (self, format_utc_minute(self.at));
        if *target == PinTarget::Triggers {
            write!(f, "triggers are pinned, because the cluster was restored to its state of {at}")
        } else if self.is_from_rollback {
            write!(f, "{target} is pinned, because it was rolled back at {at} {cause}")
        } else {
            write!(f, "{target} was pinned at {at} {cause}")
        }
    }
}
