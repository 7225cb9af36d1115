//! The states of nodes, coordinators and audited requests.

use serde::{Deserialize, Serialize};

use super::named_enum::named_enum;

/// The `health` of a node or a device that has no fault. Any other text describes the fault.
pub const HEALTHY: &str = "ok";

/// What views show in place of the [`Liveness`] of a node whose job has ended.
pub const GONE: &str = "gone";

/// Returns whether the `health` of a node or a device names no fault.
pub fn is_healthy(health: &str) -> bool {
    health.is_empty() || health == HEALTHY
}

named_enum! {
    /// Whether the leader is in contact with a node's agent.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Liveness {
        /// The node has joined but never connected.
        Joined = "joined",
        Ready = "ready",
        Unreachable = "unreachable",
        Lost = "lost",
    }
}

named_enum! {
    /// A node's stored eligibility for new work, refined by whether it is empty.
    pub enum EligibilityStatus {
        Open = "open",
        Cordoned = "cordoned",
        Draining = "draining",
        /// It is draining, and no workers remain.
        Drained = "drained",
    }
}

named_enum! {
    /// The state of a maintenance window.
    pub enum MaintenanceState {
        Planned = "planned",
        Draining = "draining",
        /// The window has begun.
        Away = "away",
    }
}

named_enum! {
    /// The overall state of an upgrade.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum UpgradeState {
        Running = "running",
        /// Paused by an operator until it is resumed.
        Paused = "paused",
        /// Paused automatically, because a node did not recover after upgrading.
        Halted = "halted",
        Done = "done",
        Cancelled = "cancelled",
    }
}

impl UpgradeState {
    /// Returns whether the upgrade is done or cancelled.
    pub fn is_finished(self) -> bool {
        match self {
            Self::Done | Self::Cancelled => true,
            Self::Running | Self::Paused | Self::Halted => false,
        }
    }
}

named_enum! {
    /// The state of one node in an upgrade.
    pub enum NodeUpgradeState {
        Waiting = "waiting",
        Upgrading = "upgrading",
        /// The agent runs the new binary and is being observed.
        Settling = "settling",
        Done = "done",
        Failed = "failed",
        /// The node was skipped, and its agent is unchanged.
        Left = "left",
    }
}

named_enum! {
    /// A coordinator's role in the cluster.
    pub enum PeerRole {
        Joining = "joining",
        Learner = "learner",
        Voter = "voter",
        Leader = "leader",
        /// Its state has diverged from the others'.
        Halted = "halted",
        /// It was removed, but its vote may still be needed.
        Leaving = "leaving",
        Removed = "removed",
    }
}

impl PeerRole {
    /// Returns whether the coordinator is no longer expected to run.
    pub fn is_out_of_service(self) -> bool {
        match self {
            Self::Halted | Self::Removed => true,
            Self::Joining | Self::Learner | Self::Voter | Self::Leader | Self::Leaving => false,
        }
    }
}

named_enum! {
    /// The status of a coordinator's WAL disk or of the blob store.
    pub enum DiskStatus {
        Ok = "ok",
        /// The WAL is writing to its preallocated segment, and has no room for another.
        Reserve = "reserve",
        Full = "full",
        /// The blob store is unreachable.
        Away = "away",
    }
}

named_enum! {
    /// How an audited request ended.
    pub enum AuditResult {
        Ok = "ok",
        /// It lacked a role or a valid token.
        Refused = "refused",
        Failed = "failed",
        /// The client did not wait for the response.
        Left = "left",
    }
}
