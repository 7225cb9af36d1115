//! Room that is made for a task that waits.

use std::collections::BTreeSet;

use runyard_types::{AttemptKey, NodeName};
use serde::{Deserialize, Serialize};

/// Who leaves for a task, and where it is to go.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreemptionReservation {
    pub nodes: BTreeSet<NodeName>,
    pub victims: BTreeSet<AttemptKey>,
}
