//! Preemption: chooses running attempts to evict for a demand that cannot be placed otherwise.
//!
//! A demand may preempt work of a lower priority class, work that borrowed its reserved resources,
//! and, if its owner is below their fair share, the sweep trials that others run beyond theirs.
//! Victims are the attempts that lose the least work. Gangs are preempted whole, and no more attempts
//! are preempted than the demand needs.
//!
//! A *hold* is a reservation. A *lasting* one is kept until its demand starts, whatever the order.

mod planner;

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{AttemptKey, ByteSize, CpuMilli, NodeName, Parent, TaskKey};

use self::planner::{NodeAccess, PreemptionPlanner, Preemptor};
use crate::accounts::GPU;
use crate::pass::{SchedulingPass, UnplacedDemand};
use crate::{ClusterSnapshot, Demand, PassOptions, PreemptionBehavior, WorkerPlacement};

/// Maximum number of demands to preempt for in one pass. The others wait until the effect of those
/// preemptions is known.
const PREEMPTIONS_PER_PASS_MAX: usize = 16;

/// The work that an attempt loses if preempted: since its last checkpoint, or else since it
/// started. Ordered by device time, then CPU time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PreemptionCost {
    /// Lost device time in milliseconds, summed over devices.
    pub device_ms: u64,
    /// Lost CPU time in milliseconds, summed over CPUs.
    pub cpu_ms: u64,
}

/// A running attempt that may be preempted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreemptibleAttempt {
    pub attempt: AttemptKey,
    /// The priority class. A demand of a higher class may preempt the attempt.
    pub priority_class: i32,
    /// The user whose share the attempt counts against.
    pub owner: String,
    pub workers: Vec<WorkerPlacement>,
    /// The thousandths that each worker holds of each of its devices, by rank. A worker that is not
    /// listed holds whole devices.
    pub shares: Vec<u32>,
    /// CPU allocated to each worker.
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub lost_work: PreemptionCost,
    /// What preemption does to the attempt if it is a sweep trial, or else `None`.
    pub trial_behavior: Option<PreemptionBehavior>,
    /// The waiting task whose reserved resources the attempt uses.
    pub borrowed_from: Option<TaskKey>,
    /// Whether the task was preempted so recently that only `borrowed_from` may preempt it again.
    pub was_recently_preempted: bool,
}

impl PreemptibleAttempt {
    /// Creates an attempt of class 0 that holds whole devices and nothing else, and loses no work.
    pub fn new(attempt: AttemptKey, workers: Vec<WorkerPlacement>) -> Self {
        Self {
            attempt,
            priority_class: 0,
            owner: String::new(),
            workers,
            shares: Vec::new(),
            cpu: CpuMilli(0),
            memory: ByteSize(0),
            lost_work: PreemptionCost::default(),
            trial_behavior: None,
            borrowed_from: None,
            was_recently_preempted: false,
        }
    }
}

/// A decision to preempt attempts for one demand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preemption {
    pub task: TaskKey,
    /// The nodes on which the demand will be placed once the victims have stopped.
    pub nodes: Vec<NodeName>,
    pub victims: Vec<AttemptKey>,
}

/// Decides which demands preempt which running attempts.
///
/// `cluster` must already exclude the attempts that are stopping, so that nothing is preempted for
/// a demand that will fit once they are gone. `priority_of` returns a demand's priority class, or
/// `i32::MIN` if the demand may not preempt anything.
pub fn preempt(
    cluster: &ClusterSnapshot,
    queue: &[Demand],
    running: &[PreemptibleAttempt],
    priority_of: impl Fn(&Demand) -> i32,
    options: &PassOptions,
) -> Vec<Preemption> {
    let mut pass = SchedulingPass::run(cluster, queue, options);
    let mut planner = PreemptionPlanner::new(&pass, running);
    let mut failed_searches = BTreeSet::new();
    let mut satisfied = BTreeSet::new();
    let mut preemptions = Vec::new();

    for unplaced in std::mem::take(&mut pass.waiting) {
        let demand = &queue[unplaced.demand];
        // The user and the kind of resource that the demand counts against for fair share.
        let charge = pass.accounts.charges[unplaced.demand];
        let priority = priority_of(demand);
        let is_below_share = charge.resource == GPU
            && matches!(demand.key.parent, Parent::Stage { .. })
            && pass.accounts.is_below_share(charge.user);
        // Freed capacity is of no use beyond the project's quota, but the trials of the project's
        // other users can give quota back.
        let is_over_quota = unplaced.is_over_quota || !pass.quotas.has_capacity(demand);
        let may_claim_quota = unplaced.is_over_quota && is_below_share;
        let lacking_quota =
            may_claim_quota.then(|| pass.quotas.shortfall_if_first_waiting(demand)).flatten();
        if priority == i32::MIN || is_over_quota && lacking_quota.is_none() {
            continue;
        }

        // Each preemption only reduces the capacity that can still be freed, so a search that has
        // failed would fail again. Borrowers and quota make a search apply to its demand alone.
        let only_for_demand = (demand.has_borrowers || is_over_quota).then_some(unplaced.demand);
        // `class` groups the demands with the same requirements; it is not the priority class.
        let search =
            (unplaced.class, priority, unplaced.holds_ahead, is_below_share, only_for_demand);
        if failed_searches.contains(&search) {
            continue;
        }

        let demand_class = pass.class_of(unplaced).clone();
        let reserved = reserved_ahead(&pass, unplaced, &satisfied);
        let preemptor = Preemptor {
            task: &demand.key,
            class: &demand_class,
            priority,
            is_below_share,
            reserved,
        };
        let plan = match lacking_quota {
            Some(lacking) => planner.plan_for_quota(&pass, &preemptor, lacking),
            None => planner.plan_for_nodes(&pass, &preemptor),
        };
        let Some((nodes, victims)) = plan else {
            failed_searches.insert(search);
            continue;
        };

        planner.evict(&mut pass, &victims);
        nodes.iter().for_each(|&node_index| {
            _ = pass.view.allocate(node_index, &demand_class, unplaced.demand)
        });
        pass.quotas.charge(demand);
        pass.accounts.charge_demand(unplaced.demand);
        satisfied.insert(unplaced.demand);

        // Earlier preemptions may already have freed enough for this demand too.
        if !victims.is_empty() {
            preemptions.push(Preemption {
                task: demand.key.clone(),
                nodes: nodes
                    .iter()
                    .map(|&node_index| pass.view.nodes[node_index].name.clone())
                    .collect(),
                victims: victims.iter().map(|&victim| running[victim].attempt.clone()).collect(),
            });
        }
        if preemptions.len() >= PREEMPTIONS_PER_PASS_MAX {
            break;
        }
    }
    preemptions
}

/// Returns what the reservations ahead of a demand leave to it on their nodes. The demands in
/// `satisfied` already have resources freed for them.
fn reserved_ahead(
    pass: &SchedulingPass<'_>,
    unplaced: UnplacedDemand,
    satisfied: &BTreeSet<usize>,
) -> BTreeMap<usize, NodeAccess> {
    let resource = |demand: usize| pass.accounts.charges[demand].resource;
    // Each array holds an amount of CPU and one of memory.
    let add = |sum: &mut [u64; 2], amounts: [u64; 2]| {
        *sum = [0, 1].map(|i| sum[i].saturating_add(amounts[i]));
    };

    let mut nodes = BTreeMap::new();
    for hold in
        pass.holds[..unplaced.holds_ahead].iter().filter(|hold| !satisfied.contains(&hold.demand))
    {
        let request = &pass.queue[hold.demand].resources;
        let is_higher = pass.queue[hold.demand].priority > pass.queue[unplaced.demand].priority;
        if !is_higher && !hold.is_lasting {
            continue;
        }

        let competes = is_higher || resource(hold.demand) == resource(unplaced.demand);
        for node in &hold.nodes {
            // `needed` is what the reservations take now, and `requested` what they take at most.
            let unrestricted = NodeAccess::Except { needed: [0; 2], requested: [0; 2] };
            match nodes.entry(node.node_index).or_insert(unrestricted) {
                NodeAccess::Except { needed, requested } if !competes => {
                    add(needed, node.needed_cpu_and_memory);
                    add(requested, [request.cpu.get(), request.memory.get()]);
                }
                access => *access = NodeAccess::Closed,
            }
        }
    }
    nodes
}
