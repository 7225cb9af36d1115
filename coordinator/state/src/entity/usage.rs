//! The record of the resources that each user has used in each project. It outlives the runs.

use rpds::RedBlackTreeMapSync;
use runyard_types::{DurationMs, ProjectName, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::compact_types::is_default;

/// The user name under which a project's deployment replicas are counted. No user can have it.
pub const REPLICA_USER: &str = "(deployments)";
/// The length of the days, in UTC, by which usage is totalled.
pub const USAGE_DAY: DurationMs = DurationMs(86_400_000);

/// A project and the name of a user in it.
pub type UsageAccount = (ProjectName, String);

/// The usage of attempts that have ended. Empty before state version 4.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageLedger {
    /// The time from which `days` is complete. It advances when old days are dropped.
    pub since: Option<TimestampMs>,
    /// Decayed usage for fair share.
    pub(crate) recent: RedBlackTreeMapSync<UsageAccount, DecayingUsage>,
    /// Totals for reports, by the number of days since 1970.
    pub(crate) days: RedBlackTreeMapSync<(u64, UsageAccount), UsageTotals>,
}

/// An account's decayed usage as of one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DecayingUsage {
    /// That moment on the elapsed clock, so that a wall clock jump neither erases nor freezes usage.
    pub(crate) at: DurationMs,
    pub(crate) gpu_ms: u64,
    pub(crate) cpu_ms: u64,
}

/// An account's recent usage and current allocation, by which fair share orders waiting tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecentUsage {
    /// Allocated GPU time with decay, in milliseconds of a whole GPU.
    pub gpu_ms: u64,
    /// Allocated CPU time with decay, in milliseconds of one core.
    pub cpu_ms: u64,
    /// The GPUs that live attempts hold on nodes that are not lost, in thousandths.
    pub gpu_thousandths_held: u64,
    /// The CPUs that those attempts hold, in thousandths.
    pub cpu_milli_held: u64,
}

/// Usage over a period, without decay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageTotals {
    /// GPU time in milliseconds of a whole GPU.
    #[serde(skip_serializing_if = "is_default")]
    pub gpu_ms: u64,
    /// The time for which GPUs were held before commands started and after they exited. It is not
    /// part of `gpu_ms`, and is 0 before state version 6.
    #[serde(skip_serializing_if = "is_default")]
    pub held_ms: u64,
    /// The part of `gpu_ms` for which a driver reported utilization.
    #[serde(skip_serializing_if = "is_default")]
    pub measured_ms: u64,
    /// The part of `measured_ms` in which the GPUs were busy.
    #[serde(skip_serializing_if = "is_default")]
    pub busy_ms: u64,
    /// Requested CPU time in milliseconds of one core.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_ms: u64,
}

impl std::ops::AddAssign for UsageTotals {
    fn add_assign(&mut self, other: Self) {
        self.gpu_ms = self.gpu_ms.saturating_add(other.gpu_ms);
        self.held_ms = self.held_ms.saturating_add(other.held_ms);
        self.measured_ms = self.measured_ms.saturating_add(other.measured_ms);
        self.busy_ms = self.busy_ms.saturating_add(other.busy_ms);
        self.cpu_ms = self.cpu_ms.saturating_add(other.cpu_ms);
    }
}
