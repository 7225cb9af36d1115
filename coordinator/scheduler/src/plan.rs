//! The result of a scheduling pass: placements, waiting demands and reservations.
//! A demand is a queued task's request for resources.

use std::sync::Arc;

use runyard_types::{NodeName, TaskKey};

use crate::{QueueMemory, ReasonCount};

/// The outcome of a scheduling pass. Every demand is in exactly one of `placements` and `waiting`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SchedulingPlan {
    /// The placements, in the order in which they were decided.
    pub placements: Vec<Placement>,
    /// The unplaced demands, in the order in which they are expected to start.
    pub waiting: Vec<WaitingDemand>,
    /// The reservations of the first waiting demands, and of demands whose preemption is in
    /// progress.
    pub reservations: Vec<Reservation>,
    /// The nodes on which the first waiting demand will run, if no others could ever fit it. It may
    /// have no reservation, for example because it waits for its project's quota.
    pub only_nodes_of_first: Vec<NodeName>,
    /// What the next pass must remember of this one: its [`crate::SharingSnapshot::queue_memory`].
    pub queue_memory: QueueMemory,
}

/// The placement of all workers of one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    pub task: TaskKey,
    /// The workers in rank order. There is at least one, and each is on a different node.
    pub workers: Vec<WorkerPlacement>,
}

/// The node and devices assigned to one worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerPlacement {
    pub node: NodeName,
    /// Device UUIDs, as many as were requested.
    pub devices: Vec<String>,
}

/// A demand that could not be placed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingDemand {
    pub task: TaskKey,
    /// The position among the waiting demands, starting at 1.
    pub position: usize,
    /// Why the demand waits, given the state of the nodes after this pass. Each node is counted
    /// once. Empty unless [`crate::PassOptions::computes_wait_reasons`] is set.
    pub reasons: Arc<[ReasonCount]>,
}

/// The nodes on which what `task` needs is withheld from later demands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reservation {
    pub task: TaskKey,
    pub nodes: Vec<NodeName>,
    /// The time by which the work in the task's way will have ended or can be preempted. `None` if
    /// some of that work has no timeout.
    pub starts_within_ms: Option<u64>,
    /// The placements of this pass that use the reserved resources, and that `task` may preempt.
    pub borrowers: Vec<TaskKey>,
}
