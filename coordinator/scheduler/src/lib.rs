//! Placement: snapshot in, placements and reasons out. Pure.
//!
//! A pass is a line of named values: the [`Demand`]s in order of priority and age, the candidate
//! nodes of each class of equal demands, the [`Placement`]s, and for what waits the [`WaitReason`]s,
//! which come from the same predicate.
//!
//! Invariant: no clock, I/O, randomness or hash order; the same inputs give the same plan.

mod candidates;
mod capacity_gain;
mod class;
mod cluster;
mod constraints;
mod demand;
mod explain;
mod feasibility;
mod format;
mod node_groups;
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
    Availability, ClusterSnapshot, DEFAULT_NETWORK, Device, GpuQuota, Node, WorkerAllocation,
};
pub use demand::{Demand, PassOptions};
pub use explain::{Explanation, NodeSummary, explain};
pub use feasibility::{NodeExclusions, Unschedulable, ever_fits};
pub use pass::schedule;
pub use plan::{Placement, Reservation, SchedulingPlan, WaitingDemand, WorkerPlacement};
pub use preempt::{PreemptibleAttempt, Preemption, PreemptionCost, preempt};
pub use reason::{ReasonCount, WaitReason};
pub use suggestion::SuggestedChange;
