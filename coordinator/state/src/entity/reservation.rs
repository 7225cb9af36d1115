//! Reservations that let a queued task preempt other work.

use std::collections::BTreeSet;

use runyard_types::{AttemptKey, NodeName};
use serde::{Deserialize, Serialize};

/// The attempts that are or may be preempted for a task, and the nodes being freed for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreemptionReservation {
    pub nodes: BTreeSet<NodeName>,
    pub victims: BTreeSet<AttemptKey>,
    /// The attempts that were placed on resources reserved for the task. The task may preempt them
    /// even if their priority class is its own. Some may have ended.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub borrowers: BTreeSet<AttemptKey>,
}
