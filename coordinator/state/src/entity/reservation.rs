//! Reservations that hold preempted capacity for a queued task.

use std::collections::BTreeSet;

use runyard_types::{AttemptKey, NodeName};
use serde::{Deserialize, Serialize};

/// The attempts being preempted for a task, and the nodes reserved for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreemptionReservation {
    pub nodes: BTreeSet<NodeName>,
    pub victims: BTreeSet<AttemptKey>,
}
