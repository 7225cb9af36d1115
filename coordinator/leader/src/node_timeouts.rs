//! Liveness timeouts: how long a silent node stays ready, and how long it stays unreachable before it is lost.
//!
//! They are settings of each coordinator, and the leader's apply. No value can let two attempts of an exclusive stage
//! overlap: a replacement needs the node to be lost *and* the whole lease to have passed, which the state machine checks
//! by its own clock.

use runyard_types::DurationMs;

/// Interval between an agent's heartbeats.
pub const HEARTBEAT_MS: u64 = 2_000;

/// Two heartbeat intervals plus a second of delay. Agents also need up to this long to reach a new leader.
const TIMEOUT_MIN: DurationMs = DurationMs(2 * HEARTBEAT_MS + 1_000);
const UNREACHABLE_AFTER_MAX: DurationMs = DurationMs(600_000);
const LOST_AFTER_MAX: DurationMs = DurationMs(86_400_000);

/// The liveness timeouts of a coordinator, within their allowed ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeTimeouts {
    unreachable_after: DurationMs,
    lost_after: DurationMs,
}

impl NodeTimeouts {
    /// The timeouts that apply unless the operator sets others.
    pub const DEFAULT: Self =
        Self { unreachable_after: DurationMs(10_000), lost_after: DurationMs(120_000) };

    /// Validates the operator's settings. `None` keeps the default.
    ///
    /// # Errors
    /// A value is outside its allowed range.
    pub fn new(
        unreachable_after: Option<DurationMs>,
        lost_after: Option<DurationMs>,
    ) -> Result<Self, NodeTimeoutError> {
        let unreachable_after = unreachable_after.unwrap_or(Self::DEFAULT.unreachable_after);
        let lost_after = lost_after.unwrap_or(Self::DEFAULT.lost_after);

        if unreachable_after < TIMEOUT_MIN {
            Err(NodeTimeoutError::UnreachableTooShort(unreachable_after))
        } else if unreachable_after > UNREACHABLE_AFTER_MAX {
            Err(NodeTimeoutError::UnreachableTooLong(unreachable_after))
        } else if lost_after < TIMEOUT_MIN {
            Err(NodeTimeoutError::LostTooShort(lost_after))
        } else if lost_after > LOST_AFTER_MAX {
            Err(NodeTimeoutError::LostTooLong(lost_after))
        } else {
            Ok(Self { unreachable_after, lost_after })
        }
    }

    /// Time without a heartbeat after which a ready node becomes unreachable.
    pub const fn unreachable_ms(self) -> u64 {
        self.unreachable_after.0
    }

    /// Time after which an unreachable node becomes lost.
    pub const fn lost_ms(self) -> u64 {
        self.lost_after.0
    }
}

impl Default for NodeTimeouts {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A liveness timeout is outside its allowed range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NodeTimeoutError {
    #[error(
        "--node-unreachable-after {0} is too short: agents send a heartbeat every {every}, so one late heartbeat would mark a healthy node unreachable",
        every = DurationMs(HEARTBEAT_MS)
    )]
    UnreachableTooShort(DurationMs),
    #[error(
        "--node-unreachable-after {0} is too long: new work would be placed on an unresponsive node for \
         that long"
    )]
    UnreachableTooLong(DurationMs),
    #[error(
        "--node-lost-after {0} is too short: a node would be lost, and its work replaced, before its agent could reconnect"
    )]
    LostTooShort(DurationMs),
    #[error(
        "--node-lost-after {0} is too long: a dead node's work would not be replaced for that long"
    )]
    LostTooLong(DurationMs),
}

impl NodeTimeoutError {
    /// Returns a message that lists the allowed values.
    pub fn remedy(self) -> String {
        let default = NodeTimeouts::DEFAULT;
        let (setting, max, default) = match self {
            Self::UnreachableTooShort(_) | Self::UnreachableTooLong(_) => (
                "--node-unreachable-after or RUNYARD_NODE_UNREACHABLE_AFTER",
                UNREACHABLE_AFTER_MAX,
                default.unreachable_after,
            ),
            Self::LostTooShort(_) | Self::LostTooLong(_) => {
                ("--node-lost-after or RUNYARD_NODE_LOST_AFTER", LOST_AFTER_MAX, default.lost_after)
            }
        };
        format!("set {setting} to between {TIMEOUT_MIN} and {max}; the default is {default}")
    }
}

#[cfg(test)]
mod tests {
    use super::NodeTimeoutError::*;
    use super::*;

    #[test]
    fn unset_timeouts_are_ten_seconds_and_two_minutes() {
        let timeouts = NodeTimeouts::new(None, None).expect("the defaults are valid");
        assert_eq!((timeouts.unreachable_ms(), timeouts.lost_ms()), (10_000, 120_000));
    }

    #[test]
    fn timeouts_outside_their_ranges_are_rejected() {
        let new = |unreachable_ms, lost_ms| {
            NodeTimeouts::new(Some(DurationMs(unreachable_ms)), Some(DurationMs(lost_ms)))
        };
        assert!(new(5_000, 5_000).is_ok());
        assert!(new(600_000, 86_400_000).is_ok());
        assert_eq!(new(4_999, 5_000), Err(UnreachableTooShort(DurationMs(4_999))));
        assert_eq!(new(600_001, 5_000), Err(UnreachableTooLong(DurationMs(600_001))));
        assert_eq!(new(5_000, 4_999), Err(LostTooShort(DurationMs(4_999))));
        assert_eq!(new(5_000, 86_400_001), Err(LostTooLong(DurationMs(86_400_001))));
    }

    #[test]
    fn a_rejection_states_cause_and_remedy() {
        let error = UnreachableTooShort(DurationMs(1_000));
        assert!(error.to_string().contains("1s is too short: agents send a heartbeat every 2s"));
        assert!(error.remedy().ends_with("between 5s and 10m00s; the default is 10s"));
    }
}
