//! The scheduler: a pure function from a cluster snapshot and a task queue to placements and wait
//! reasons.
//!
//! A pass sorts the [`Demand`]s by priority and age, finds the candidate nodes for each class of
//! equivalent demands, and produces [`Placement`]s. Demands that cannot be placed get
//! [`WaitReason`]s, which come from the same predicate that placement uses.
//!
//! Invariant: the scheduler uses no clock, I/O, randomness or hash order, so the same inputs give
//! the same plan.

mod allocate;
mod candidates;
mod capacity_gain;
mod class;
mod cluster;
mod constraints;
mod demand;
mod explain;
mod feasibility;
mod format;
mod fragmentation;
mod gpu_part;
mod holders;
mod node_groups;
mod part_feasibility;
mod pass;
mod plan;
mod predicate;
mod preempt;
mod quota;
mod reason;
mod reserve;
mod score;
mod suggestion;
mod view;

pub use capacity_gain::gain;
pub use cluster::{
    Availability, ClusterSnapshot, DEFAULT_NETWORK, Device, DeviceShare, GpuQuota, Node,
    RunningWorkers, WorkerAllocation,
};
pub use demand::{Demand, PassOptions};
pub use explain::{Explanation, NodeSummary, explain};
pub use feasibility::{NodeExclusions, Unschedulable, check_ever_schedulable};
pub use pass::schedule;
pub use plan::{Placement, Reservation, SchedulingPlan, WaitingDemand, WorkerPlacement};
pub use preempt::{PreemptibleAttempt, Preemption, PreemptionCost, preempt};
pub use reason::{ReasonCount, WaitReason};
pub use suggestion::SuggestedChange;
