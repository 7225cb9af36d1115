//! Real groups under real work, for long and without mercy: thousands of kills, hours of mixed faults. At every rest the
//! host is looked at, and nothing may be left on it.
//!
//! Invariant: what is left is asked of the kernel and of the file system, never of the product alone; and how a run must
//! end is known when it is submitted.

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

/// What is played.
#[derive(Debug, Clone)]
pub struct SoakPlan {
    /// The program that is tested.
    pub program: PathBuf,
    /// By what stages run in containers; `None`: none does.
    pub containers: Option<PodmanConfig>,
    /// How long it goes on.
    pub until: StopCondition,
    /// Runs at a time; see [`TOGETHER`].
    pub together: NonZeroUsize,
}

/// So many runs at a time keep two processors busy.
pub const TOGETHER: NonZeroUsize = NonZeroUsize::new(12).expect("it is not zero");

/// How long a campaign goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCondition {
    /// So many attempts were killed. There is nothing but kills, of workers and agents.
    Killed(u64),
    /// So much time has passed, in which coordinators, agents, devices and their driver fail as well, and programs are
    /// upgraded. Beside what is killed there is work that has to end well.
    Passed(Duration),
}

impl StopCondition {
    /// All that can fail does, not only what is killed.
    fn is_soak(self) -> bool {
        matches!(self, Self::Passed(_))
    }
}

/// A podman for stages.
#[derive(Debug, Clone)]
pub struct PodmanConfig {
    /// An image with a shell.
    pub image: String,
    /// Variables by which podman finds its settings.
    pub env: BTreeMap<String, String>,
}
