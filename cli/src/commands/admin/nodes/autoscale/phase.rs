//! The life of one host, as a pure function of what its provider and the leader say.

use serde::{Deserialize, Serialize};

/// A queued job keeps its place this long without demand, which pauses between stages.
const UNNEEDED_MS: u64 = 60_000;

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
    /// Its agent has connected, but has none of the work for which the job was requested. Another job
    /// would fare no better, so this one still counts as arriving.
    Connected,
    Joined,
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
    /// There is a node, and its job has no work although some waits for it.
    Unused,
    /// There is a node, and its job has work or none waits for it.
    Present,
    /// Its agent has left, or the node is lost.
    Left,
}

impl Phase {
    pub(super) const NEW: Self = Self::Requested { unneeded_since_ms: None };

    pub(super) fn is_arriving(self) -> bool {
        matches!(self, Self::Requested { .. } | Self::Booting { .. } | Self::Connected)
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
        join_timeout_ms: u64,
    ) -> (Self, Option<&'static str>) {
        use NodeStatus::{Awaited, Left, NoCoordinator, Present, Unneeded, Unused};
        let has_passed = |since_ms: u64, ms: u64| now_ms.saturating_sub(since_ms) >= ms;

        let phase = match (self, host, node) {
            (Self::Stopping, HostStatus::Ended, _) => Self::Stopped,
            // Without a coordinator, even a host that has not been seen to join may have work.
            (Self::Stopping | Self::Stopped, _, _) | (_, _, NoCoordinator) => self,

            (Self::Connected, _, Left) => {
                return (Self::Stopping, Some("joined, but got none of the waiting work"));
            }
            (Self::Connected | Self::Joined, HostStatus::Ended, _)
            | (_, HostStatus::Ended, Unused | Present | Left) => Self::Stopped,
            // An operator may have removed the node.
            (_, _, Left) | (Self::Connected | Self::Joined, _, Awaited | Unneeded) => {
                Self::Stopping
            }
            (_, _, Present) | (Self::Joined, _, Unused) => Self::Joined,
            (_, _, Unused) => Self::Connected,

            // From here on, the host has no node.
            (_, HostStatus::Ended, _) => return (Self::Stopped, Some("ended before it joined")),
            (_, HostStatus::StartFailed, _) => return (Self::Stopping, Some("failed to start")),
            (Self::Booting { since_ms }, _, _) if has_passed(since_ms, join_timeout_ms) => {
                return (Self::Stopping, Some("did not join within --join-timeout"));
            }
            (Self::Booting { .. }, _, _) => self,
            (Self::Requested { .. }, HostStatus::Running, _) => Self::Booting { since_ms: now_ms },
            (Self::Requested { .. }, _, Awaited) => Self::NEW,
            (Self::Requested { unneeded_since_ms }, _, Unneeded) => {
                let since_ms = unneeded_since_ms.unwrap_or(now_ms);
                if host == HostStatus::Queued && has_passed(since_ms, UNNEEDED_MS) {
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
    use NodeStatus::{Awaited, Left, NoCoordinator, Present, Unneeded, Unused};

    use super::*;

    /// Returns a new host's phase after these observations, each at a minute, and its number of failures.
    fn after(steps: &[(u64, HostStatus, NodeStatus)]) -> (Phase, usize) {
        steps.iter().fold((Phase::NEW, 0), |(phase, failures), &(minute, host, node)| {
            let (phase, failure) = phase.next(host, node, minute * 60_000, 600_000);
            (phase, failures + usize::from(failure.is_some()))
        })
    }

    #[test]
    fn host_is_stopped_only_once_its_agent_has_left() {
        assert_eq!(after(&[(0, Running, Present), (99, Running, Left)]), (Phase::Stopping, 0));
        assert_eq!(after(&[(0, Running, Left), (1, Ended, NoCoordinator)]), (Phase::Stopped, 0));
        assert_eq!(after(&[(0, Running, Present), (999, Running, Unused)]), (Phase::Joined, 0));
    }

    #[test]
    fn node_that_gets_none_of_the_waiting_work_holds_back_other_jobs_and_then_fails() {
        assert!(after(&[(0, Running, Unused), (99, Running, Unused)]).0.is_arriving());
        assert_eq!(after(&[(0, Running, Unused), (5, Running, Left)]), (Phase::Stopping, 1));
        let steps = [(0, Running, Unused), (1, Running, Present), (6, Running, Left)];
        assert_eq!(after(&steps), (Phase::Stopping, 0));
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
        for node in [Awaited, Unneeded, Unused, Present] {
            let steps = [(0, Running, node), (999, Running, NoCoordinator)];
            assert!(!after(&steps).0.is_ending(), "{node:?}");
        }
    }
}
