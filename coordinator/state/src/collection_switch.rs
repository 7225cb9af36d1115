//! The switch that keeps collection off in a cluster whose operator has never turned it on.
//!
//! State version 8 has no field for it. It is off while the default retention for partial outputs is
//! [`PERIOD_WHILE_OFF`], so it is replicated and backed up like any setting, and nothing expires by it.

use std::collections::BTreeMap;

use runyard_types::DurationMs;

use crate::command::{Command, SetRetention};
use crate::entity::{RetainedData, RetentionPeriod};
use crate::state::State;
use crate::version::V4;

/// A thousand years. It is stored, so it never changes.
const PERIOD_WHILE_OFF: RetentionPeriod = RetentionPeriod::For(DurationMs(365_243 * 86_400_000));

impl State {
    /// Returns whether unreferenced blobs may be deleted.
    pub fn is_collection_on(&self) -> bool {
        self.version >= V4
            && self.retention.default_period(RetainedData::Partial) != PERIOD_WHILE_OFF
    }
}

impl Command {
    /// Returns the command that turns collection off. It needs state version 5.
    pub fn turn_collection_off(principal: String) -> Self {
        set_partial_period(PERIOD_WHILE_OFF, principal)
    }

    /// Returns the command that turns collection on. Propose it only while collection is off, because
    /// it also resets the default retention for partial outputs.
    pub fn turn_collection_on(principal: String) -> Self {
        set_partial_period(RetainedData::Partial.initial_period(), principal)
    }
}

fn set_partial_period(period: RetentionPeriod, principal: String) -> Command {
    let periods = BTreeMap::from([(RetainedData::Partial, Some(period))]);
    Command::SetRetention(SetRetention { project: None, periods, principal })
}
