//! The life of one host, as a pure function of what its provider and the leader say.

use std::time::Duration;

use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;

/// How far a host has come. Times are wall-clock times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    Requested {
        unneeded_since_ms: Option<u64>,
    },
    /// The host runs, and its agent has yet to connect.
    Booting {
        since_ms: u64,
    },
    Joined {
        idle_since_ms: Option<u64>,
    },
    /// The provider is asked to stop the host until it has.
    Stopping,
    /// Only its node and its token remain to be removed.
    Stopped,
}

/// What the provider says about a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostStatus {
    /// It was not asked, or did not answer.
    Unknown,
    Queued,
    Running,
    StartFailed,
    Ended,
}

/// What the leader says about a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeStatus {
    NoCoordinator,
    /// There is no node, and waiting work could use one.
    Awaited,
    /// There is no node, and no work waits for one.
    Unneeded,
    Busy,
    Idle,
    /// Its agent has left, or the node is lost.
    Left,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Timeouts {
    join_ms: u64,
    /// A queued job keeps its place this long without demand, which pauses between stages.
    unneeded_ms: u64,
    /// An agent that is idle this long was started without its flags, and will never leave.
    idle_ms: u64,
}

impl Timeouts {
    pub(super) fn new(idle: Duration, join: Duration) -> Self {
        let to_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let idle_ms = to_ms(idle);
        Self {
            join_ms: to_ms(join),
            unneeded_ms: idle_ms.min(MINUTE_MS),
            idle_ms: idle_ms.saturating_add(idle_ms.max(MINUTE_MS)),
        }
    }
}

impl Phase {
    pub(super) const NEW: Self = Self::Requested { unneeded_since_ms: None };

    pub(super) fn is_arriving(self) -> bool {
        matches!(self, Self::Requested { .. } | Self::Booting { .. })
    }

    pub(super) fn is_ending(self) -> bool {
        matches!(self, Self::Stopping | Self::Stopped)
    }

    /// Returns the next phase, and what has happened if the host has just failed.
    pub(super) fn next(
        self,
        host: HostStatus,
        node: NodeStatus,
        now_ms: u64,
        timeouts: Timeouts,
    ) -> (Self, Option<&'static str>) {
        use NodeStatus::{Awaited, Busy, Idle, Left, NoCoordinator, Unneeded};
        let has_passed = |since_ms: u64, ms: u64| now_ms.saturating_sub(since_ms) >= ms;

        let phase = match (self, host, node) {
            (Self::Stopping, HostStatus::Ended, _) => Self::Stopped,
            // Without a coordinator, even a host that has not been seen to join may have work.
            (Self::Stopping | Self::Stopped, _, _) | (_, _, NoCoordinator) => self,

            (Self::Joined { .. }, HostStatus::Ended, _)
            | (_, HostStatus::Ended, Busy | Idle | Left) => Self::Stopped,
            // An operator may have removed the node.
            (_, _, Left) | (Self::Joined { .. }, _, Awaited | Unneeded) => Self::Stopping,
            (_, _, Busy) => Self::Joined { idle_since_ms: None },
            (Self::Joined { idle_since_ms: Some(since_ms) }, _, Idle) => {
                if has_passed(since_ms, timeouts.idle_ms) { Self::Stopping } else { self }
            }
            (_, _, Idle) => Self::Joined { idle_since_ms: Some(now_ms) },

            // From here on, the host has no node.
            (_, HostStatus::Ended, _) => return (Self::Stopped, Some("ended before it joined")),
            (_, HostStatus::StartFailed, _) => return (Self::Stopping, Some("failed to start")),
            (Self::Booting { since_ms }, _, _) if has_passed(since_ms, timeouts.join_ms) => {
                return (Self::Stopping, Some("did not join within --join-timeout"));
            }
            (Self::Booting { .. }, _, _) => self,
            (Self::Requested { .. }, HostStatus::Running, _) => Self::Booting { since_ms: now_ms },
            (Self::Requested { .. }, _, Awaited) => Self::NEW,
            (Self::Requested { unneeded_since_ms }, _, Unneeded) => {
                let since_ms = unneeded_since_ms.unwrap_or(now_ms);
                if host == HostStatus::Queued && has_passed(since_ms, timeouts.unneeded_ms) {
                    Self::Stopping
                } else {
                    Self::Requested { unneeded_since_ms: Some(since_ms) }
                }
            }
        };
        (phase, None)
    }
}

#[cfg(test)]
mod tests {
    use HostStatus::{Ended, Queued, Running, StartFailed, Unknown};
    use NodeStatus::{Awaited, Busy, Idle, Left, NoCoordinator, Unneeded};

    use super::*;

    /// Returns a new host's phase after these observations, each at a minute, and its number of failures.
    fn after(steps: &[(u64, HostStatus, NodeStatus)]) -> (Phase, usize) {
        let timeouts = Timeouts::new(Duration::from_secs(300), Duration::from_secs(600));
        steps.iter().fold((Phase::NEW, 0), |(phase, failures), &(minute, host, node)| {
            let (phase, failure) = phase.next(host, node, minute * MINUTE_MS, timeouts);
            (phase, failures + usize::from(failure.is_some()))
        })
    }

    #[test]
    fn host_is_stopped_once_its_agent_has_left_or_outstays_its_idle_time() {
        assert_eq!(after(&[(0, Running, Busy), (99, Running, Left)]), (Phase::Stopping, 0));
        assert_eq!(after(&[(0, Running, Left), (1, Ended, NoCoordinator)]), (Phase::Stopped, 0));
        assert_eq!(after(&[(0, Running, Idle), (10, Running, Idle)]), (Phase::Stopping, 0));
        let steps = [(0, Running, Idle), (5, Running, Busy), (10, Running, Idle)];
        assert!(!after(&steps).0.is_ending());
    }

    #[test]
    fn host_that_never_joins_fails_once_and_time_in_the_queue_does_not_count() {
        assert_eq!(after(&[(0, Ended, Awaited), (1, Ended, Awaited)]), (Phase::Stopped, 1));
        assert_eq!(after(&[(0, StartFailed, Awaited)]), (Phase::Stopping, 1));
        assert_eq!(after(&[(0, Running, Awaited), (10, Unknown, Awaited)]), (Phase::Stopping, 1));
        let steps = [(0, Queued, Awaited), (600, Running, Awaited), (609, Running, Awaited)];
        assert!(after(&steps).0.is_arriving());
    }

    #[test]
    fn queued_job_is_cancelled_only_after_a_minute_without_demand() {
        assert_eq!(after(&[(0, Queued, Unneeded), (1, Queued, Unneeded)]), (Phase::Stopping, 0));
        let steps = [(0, Queued, Unneeded), (1, Unknown, Awaited), (2, Queued, Unneeded)];
        assert!(after(&steps).0.is_arriving());
        assert!(after(&[(0, Running, Unneeded), (2, Running, Unneeded)]).0.is_arriving());
    }

    #[test]
    fn no_host_is_stopped_without_a_coordinator() {
        for node in [Awaited, Unneeded, Busy, Idle] {
            let steps = [(0, Running, node), (999, Running, NoCoordinator)];
            assert!(!after(&steps).0.is_ending(), "{node:?}");
        }
    }
}
