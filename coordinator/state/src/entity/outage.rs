//! A deployment's reported outage. It is replicated, so that a new leader does not report it again.

use runyard_types::DurationMs;
use serde::{Deserialize, Serialize};

use super::Deployment;

/// A time in which a deployment was down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub reason: String,
    /// The time from the end of the previous outage to the report of this one.
    pub since_previous: Option<DurationMs>,
    /// When the recovery was reported, on the elapsed clock.
    pub ended: Option<DurationMs>,
    /// It began with a wait for a turn, and not with a failed replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_only_waited: bool,
}

impl Deployment {
    /// Returns the outage whose end has not been reported.
    pub fn open_outage(&self) -> Option<&Outage> {
        self.outage.as_deref().filter(|outage| outage.ended.is_none())
    }
}
