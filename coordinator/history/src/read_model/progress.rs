//! How far the read model is.

use std::collections::BTreeMap;

use runyard_state::EventNumber;
use runyard_types::ProjectName;
use serde::{Deserialize, Serialize};

/// Written with every batch, so that it never says more than is there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReadModelMeta {
    /// The group and generation whose events these are.
    pub(crate) source: (String, u64),
    /// The first event that is not here.
    pub(super) next: EventNumber,
    /// Events up to and including this are not here: the state had let go of them.
    pub(super) floor: EventNumber,
    /// How far the log of each project's archive is in it.
    #[serde(default)]
    pub(super) archived: BTreeMap<ProjectName, u64>,
    /// Rows of each kind, by which a loss is seen.
    /// Pages of events; each has a row for what they are about.
    pub(super) pages: u64,
    pub(super) runs: u64,
}
