//! The result of a scheduling pass: placements, waiting demands and reservations.

use std::sync::Arc;

use runyard_types::{NodeName, TaskKey};

use crate::ReasonCount;

/// The outcome of a scheduling pass. Every demand is in exactly one of `placements` and `waiting`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SchedulingPlan {
    /// The placements, in the order in which they were decided.
    pub placements: Vec<Placement>,
    /// The unplaced demands, in queue order.
    pub waiting: Vec<WaitingDemand>,
    /// Nodes reserved for the demand that has waited too long, and for demands whose preemption is
    /// in progress.
    pub reservations: Vec<Reservation>,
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
    /// once. Empty unless [`crate::PassOptions::reasons`] is set.
    pub reasons: Arc<[ReasonCount]>,
}

/// Nodes reserved for `task`. They accept no demand that is later in the queue until it is placed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reservation {
    pub task: TaskKey,
    pub nodes: Vec<NodeName>,
}
