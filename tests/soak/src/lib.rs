//! Soak tests of real clusters under real work: thousands of kills and hours of mixed faults.
//! Whenever the cluster is quiescent, the host is checked for leaks.
//!
//! Invariant: leaks are detected through the kernel and file system, never through the product
//! alone, and each run's expected outcome is known when it is submitted.

mod campaign;
mod cluster;
mod faults;
mod leaks;
mod workload;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

pub use campaign::run;

/// The configuration of a soak campaign.
#[derive(Debug, Clone)]
pub struct SoakPlan {
    /// The binary under test.
    pub program: PathBuf,
    /// The container engine for stages; with `None`, no stage runs in a container.
    pub containers: Option<PodmanConfig>,
    /// When the campaign stops.
    pub until: StopCondition,
    /// Number of concurrent runs; see [`TOGETHER`].
    pub together: NonZeroUsize,
}

/// Default number of concurrent runs, which keeps two CPUs busy.
pub const TOGETHER: NonZeroUsize = NonZeroUsize::new(12).expect("it is not zero");

/// When a campaign stops, which also determines the faults that it injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCondition {
    /// Stop after this many attempts were killed. The only faults are kills of workers and agents.
    Killed(u64),
    /// Stop after this time. Coordinators, agents, devices and their driver also fail, binaries are
    /// upgraded, and some of the work must succeed.
    Passed(Duration),
}

impl StopCondition {
    /// Returns whether all kinds of faults are injected, not only kills.
    fn is_soak(self) -> bool {
        matches!(self, Self::Passed(_))
    }
}

/// Podman settings for containerized stages.
#[derive(Debug, Clone)]
pub struct PodmanConfig {
    /// An image with a shell.
    pub image: String,
    /// Environment variables through which podman finds its configuration.
    pub env: BTreeMap<String, String>,
}
