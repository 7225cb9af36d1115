//! The input that fair share and reservations need: usage, weights, when running work ends, and
//! what the previous pass decided.

use std::collections::BTreeMap;

use runyard_types::{ByteSize, CpuMilli, NodeName, ProjectName, TaskKey};

/// A project and the name of a user in it.
pub type Account = (ProjectName, String);

/// Who has used the fleet and who uses it now. If empty, all users are equal and nothing is known
/// about when running work ends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharingSnapshot {
    /// The weight of each project. A missing or zero weight counts as 1.
    pub weights: BTreeMap<ProjectName, u32>,
    pub usage: BTreeMap<Account, AccountUsage>,
    /// The workers that hold resources on each node.
    pub workers: BTreeMap<NodeName, Vec<RunningAllocation>>,
    /// The previous pass's [`crate::SchedulingPlan::queue_memory`].
    pub queue_memory: QueueMemory,
}

/// An account's use of GPUs and of CPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AccountUsage {
    pub gpu: ResourceUse,
    pub cpu: ResourceUse,
}

/// The past and present use of GPUs or of CPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceUse {
    /// Allocated time with decay, in milliseconds of one GPU or CPU.
    pub recent_ms: u64,
    /// The current allocation, in thousandths of a GPU or CPU.
    pub held: u64,
}

/// The resources that one worker holds, and when it gives them up.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunningAllocation {
    /// The index of each device in [`crate::Node::devices`], and the thousandths held of it.
    pub devices: Vec<(usize, u32)>,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub release_time: ReleaseTime,
    /// The waiting task whose reserved resources the worker uses, and which may preempt it.
    pub borrowed_from: Option<TaskKey>,
}

/// When a worker releases its resources if nothing preempts it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReleaseTime {
    /// After at most this many milliseconds.
    Within(u64),
    #[default]
    Unknown,
    /// The worker is a replica that the leader stops once that lets a waiting task start.
    OnDemand,
    /// The worker is any other replica, or cannot be killed.
    Never,
}

/// State that is kept between passes. Without it, reservations are chosen again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueMemory {
    /// The reservations that last until their task starts, in order of precedence.
    pub(crate) reservations: Vec<LastingReservation>,
    /// When each recently served account last held GPUs and CPUs.
    pub(crate) last_served: BTreeMap<Account, [LastServed; 2]>,
}

impl QueueMemory {
    /// Returns the tasks that keep their reservation only if the next pass's queue has them.
    pub fn reserved_tasks(&self) -> impl Iterator<Item = &TaskKey> {
        self.reservations.iter().map(|reservation| &reservation.task)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastingReservation {
    pub(crate) task: TaskKey,
    /// Each node, with its smallest shortfall of resources so far, in thousandths of the request.
    /// Empty if only quota is reserved.
    pub(crate) nodes: Vec<(NodeName, u64)>,
}

/// When an account last held a resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LastServed {
    #[default]
    LongAgo,
    /// In milliseconds, on the clock of [`crate::PassOptions::now_ms`].
    At(u64),
    /// At the end of the previous pass.
    Ongoing,
}

/// A user's share of the fleet and use of it, before the placements of a pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountShare {
    pub project: ProjectName,
    pub user: String,
    /// The project's weight.
    pub weight: u32,
    pub gpu: ResourceShare,
    pub cpu: ResourceShare,
}

/// A share of the GPUs or of the CPUs. Amounts are in thousandths of one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceShare {
    /// The part of the fleet that is due now: the fleet is divided between projects by weight, and
    /// then equally between users. It never exceeds `held + waiting`; the rest goes to the others.
    pub entitled: u64,
    pub held: u64,
    /// What the waiting tasks request. Tasks that need GPUs do not count for CPUs.
    pub waiting: u64,
    /// Allocated time with decay, in milliseconds of one GPU or CPU.
    pub recent_ms: u64,
}
