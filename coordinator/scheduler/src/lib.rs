//! The scheduler: a pure function from a cluster snapshot and a task queue to placements and wait
//! reasons.
//!
//! A pass orders the [`Demand`]s by priority and fair share, finds the nodes for each class of
//! equivalent demands, and produces [`Placement`]s. Demands that cannot be placed get
//! [`WaitReason`]s, which come from the same predicate that placement uses.
//!
//! Invariant: the scheduler uses no clock, I/O, randomness or hash order, so the same inputs give
//! the same plan.

mod accounts;
mod allocate;
mod backfill;
mod candidates;
mod class;
mod cluster;
mod constraints;
mod count_reasons;
mod demand;
mod explain;
mod fair_order;
mod feasibility;
mod format;
mod fragmentation;
mod gpu_part;
mod holders;
mod input_space;
mod node_groups;
mod part_feasibility;
mod pass;
mod plan;
mod predicate;
mod preempt;
mod quota;
mod reason;
mod reserve;
mod schedule;
mod score;
mod sharing;
mod suggestion;
mod verify_suggestion;
mod view;

pub use accounts::account_shares;
pub use cluster::{
    Availability, ClusterSnapshot, DEFAULT_NETWORK, Device, DeviceShare, GpuQuota, Node,
    RunningWorkers, WorkerAllocation,
};
pub use demand::{Demand, PassOptions, PreemptionBehavior};
pub use explain::{ContendedNode, Explanation, NodeSummary, explain};
pub use feasibility::{NodeExclusions, Unschedulable, check_ever_schedulable};
pub use input_space::{InputSpace, LargeInput};
pub use plan::{Placement, Reservation, SchedulingPlan, WaitingDemand, WorkerPlacement};
pub use preempt::{PreemptibleAttempt, Preemption, PreemptionCost, preempt};
pub use reason::{ReasonCount, WaitReason};
pub use schedule::schedule;
pub use sharing::{
    Account, AccountShare, AccountUsage, QueueMemory, ReleaseTime, ResourceShare, ResourceUse,
    RunningAllocation, SharingSnapshot,
};
pub use suggestion::{SuggestedChange, time_limit_ms};
