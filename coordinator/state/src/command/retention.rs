//! Commands that set how long data is kept, and that expire it.

use std::collections::BTreeMap;

use runyard_types::ProjectName;
use serde::{Deserialize, Serialize};

use crate::entity::{RetainedData, RetentionPeriod};

/// Changes the retention of a project, or the default of all projects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRetention {
    pub project: Option<ProjectName>,
    /// The new periods. `None` makes the project follow the default again.
    pub periods: BTreeMap<RetainedData, Option<RetentionPeriod>>,
    pub principal: String,
}

/// Expires the data of a project that is past its retention. Only then may it be collected. As
/// `ExpireCaptures`, it expires only captured rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireData {
    pub project: ProjectName,
}
