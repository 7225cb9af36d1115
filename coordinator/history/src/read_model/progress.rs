//! Tracks how much the read model has indexed.

use std::collections::BTreeMap;

use runyard_state::EventNumber;
use runyard_types::ProjectName;
use serde::{Deserialize, Serialize};

/// The read model's progress. Written atomically with every batch, so it is never ahead of the
/// data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReadModelMeta {
    /// The cluster ID and generation that the events came from.
    #[serde(rename = "source")]
    pub(crate) cluster_and_generation: (String, u64),
    /// The first event that is not indexed yet.
    #[serde(rename = "next")]
    pub(super) next_event: EventNumber,
    /// Events up to and including this one are missing, because the state had already dropped them.
    #[serde(rename = "floor")]
    pub(super) last_dropped_event: EventNumber,
    /// The offset up to which each project's archive has been imported.
    #[serde(default, rename = "archived")]
    pub(super) archive_offsets: BTreeMap<ProjectName, u64>,
    /// Number of event pages, each of which also has a subject row. The row counts are used to
    /// detect lost rows.
    pub(super) pages: u64,
    pub(super) runs: u64,
}
