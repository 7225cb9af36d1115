//! The queued tasks and the options that are the input to a scheduling pass.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{ByteSize, NodeName, Resources, TaskKey};

use crate::LargeInput;

/// A task that is ready and waiting for placement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Demand {
    pub key: TaskKey,
    /// Demands with a higher priority are placed first. Fair share orders those of equal priority.
    pub priority: i32,
    /// The user in the task's project whose share the task counts against.
    pub owner: String,
    /// Orders one owner's demands of equal `priority`, highest first.
    pub owner_priority: i32,
    /// When the task became ready. Of one owner's equal demands, the oldest is placed first.
    pub ready_since_ms: u64,
    /// The resources required on each node.
    pub resources: Resources,
    /// The number of nodes in the gang. Zero is treated as one.
    pub nodes: u32,
    /// The network that the nodes must be on. If `None`, a gang may use any single network.
    pub network: Option<String>,
    /// Host paths that the task reads. A node must provide all of them.
    pub mounts: Vec<String>,
    /// Whether the task runs in a container, and so needs a node with Podman or Docker.
    pub needs_container: bool,
    /// Whether the task runs code from a fork.
    pub is_fork: bool,
    /// Nodes (`None`) and devices (`Some(uuid)`) on which the task has just failed. They are reused
    /// only if no other open node could run the task, even when empty. The nodes are allowed again
    /// first, and the devices only as a last resort.
    pub avoid: BTreeSet<(NodeName, Option<String>)>,
    /// Bytes of the task's inputs that are already in each node's cache.
    pub cached_inputs: BTreeMap<NodeName, ByteSize>,
    /// The inputs for which each of the task's nodes must have disk space.
    pub large_inputs: Vec<LargeInput>,
    /// For a replica, the number of its revision's other replicas on each node. It goes to a node
    /// with the fewest.
    pub sibling_replicas: BTreeMap<NodeName, u32>,
    /// The time that the task needs to finish or to save a checkpoint, or `None` if unknown. The task
    /// is not placed on a node whose end time comes sooner.
    pub max_duration_ms: Option<u64>,
    /// Set if `max_duration_ms` is the time to save a checkpoint. Holds how long the task has repeatedly
    /// run without saving one, or else 0.
    pub unsaved_ms: Option<u64>,
    /// The task's expected duration, or 0 if it can be interrupted at any time. The task is not
    /// placed on a node whose maintenance window starts sooner.
    pub expected_duration_ms: u64,
    /// The longest time from placement to release, or `None` if unknown. Unlike `max_duration_ms`,
    /// it decides only whether the task may use reserved resources.
    pub time_limit_ms: Option<u64>,
    pub on_preemption: PreemptionBehavior,
    /// Whether the task is a sweep trial, which runs beyond its owner's share only on idle GPUs.
    pub is_trial: bool,
    /// Whether preemptible work may use the resources that are reserved for this demand.
    pub lends_reservation: bool,
    /// Whether preemptible work runs on those resources. The demand then keeps its reservation.
    pub has_borrowers: bool,
    /// Nodes that are being or have been freed for this demand by preemption. They are never
    /// reserved for another demand.
    pub promised_nodes: BTreeSet<NodeName>,
    /// Whether some preempted attempts are still stopping. Until they have, what the demand needs
    /// of the promised nodes is reserved and not lent.
    pub is_awaiting_preemption: bool,
}

/// What preemption does to a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PreemptionBehavior {
    /// The task is never preempted.
    #[default]
    Forbidden,
    /// The task starts over.
    Restarts,
    /// The task saves a checkpoint and resumes from it.
    Resumes,
}

impl Demand {
    /// Creates a single-worker demand for `resources` with no other requirements.
    pub fn new(key: TaskKey, resources: Resources) -> Self {
        Self {
            key,
            priority: 0,
            owner: String::new(),
            owner_priority: 0,
            ready_since_ms: 0,
            resources,
            nodes: 1,
            network: None,
            mounts: Vec::new(),
            needs_container: false,
            is_fork: false,
            avoid: BTreeSet::new(),
            cached_inputs: BTreeMap::new(),
            large_inputs: Vec::new(),
            sibling_replicas: BTreeMap::new(),
            max_duration_ms: None,
            unsaved_ms: None,
            expected_duration_ms: 0,
            time_limit_ms: None,
            on_preemption: PreemptionBehavior::Forbidden,
            is_trial: false,
            lends_reservation: false,
            has_borrowers: false,
            promised_nodes: BTreeSet::new(),
            is_awaiting_preemption: false,
        }
    }

    /// Returns whether the task is a replica that must stay off the nodes of pools, which come and go.
    pub(crate) fn avoids_pools(&self) -> bool {
        self.key.run().is_none() && !self.resources.tolerates_pools()
    }

    /// Returns the gang size, which is at least one.
    pub fn gang_size(&self) -> usize {
        self.nodes.max(1) as usize
    }
}

/// Options for a scheduling pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PassOptions {
    /// The time of the pass, on the same clock as [`Demand::ready_since_ms`].
    pub now_ms: u64,
    /// How long a demand waits before it may get a second reservation, beside the one that the
    /// first waiting demand gets at once.
    pub reserve_after_ms: u64,
    /// Whether to compute wait reasons for unplaced demands. This costs a check of every node for
    /// every demand shape.
    pub computes_wait_reasons: bool,
    /// How many of the first waiting demands the plan lists. It affects no decision, but ordering
    /// and listing a long queue takes a third of a pass.
    pub listed_waiting_max: usize,
}

impl Default for PassOptions {
    /// Allows a second reservation after ten minutes, and lists all waiting demands with reasons.
    fn default() -> Self {
        Self {
            now_ms: 0,
            reserve_after_ms: 600_000,
            computes_wait_reasons: true,
            listed_waiting_max: usize::MAX,
        }
    }
}
