//! Preemption: chooses running attempts to evict for a demand that cannot be placed otherwise.
//!
//! A demand may preempt work of a lower class, work that borrowed its reserved resources, and, if
//! its owner is below their share, the trials that others run beyond theirs. Victims are the
//! attempts that lose the least work. Gangs are preempted whole, and no more attempts are preempted
//! than the demand needs.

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
    pub class: i32,
    /// The user whose share the attempt counts against.
    pub owner: String,
    pub workers: Vec<WorkerPlacement>,
    /// The thousandths that each worker holds of each of its devices, by rank. A worker that is not
    /// listed holds whole devices.
    pub shares: Vec<u32>,
    /// CPU allocated to each worker.
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub loss: PreemptionCost,
    /// What preemption does to the attempt if it is a sweep trial, or else `None`.
    pub trial: Option<PreemptionBehavior>,
    /// The waiting task whose reserved resources the attempt uses.
    pub borrowed_from: Option<TaskKey>,
    /// Whether the task was preempted so recently that only `borrowed_from` may preempt it again.
    pub is_protected: bool,
}

impl PreemptibleAttempt {
    /// Creates an attempt of class 0 that holds whole devices and nothing else, and loses no work.
    pub fn new(attempt: AttemptKey, workers: Vec<WorkerPlacement>) -> Self {
        Self {
            attempt,
            class: 0,
            owner: String::new(),
            workers,
            shares: Vec::new(),
            cpu: CpuMilli(0),
            memory: ByteSize(0),
            loss: PreemptionCost::default(),
            trial: None,
            borrowed_from: None,
            is_protected: false,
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
/// a demand that will fit once they are gone. `class` returns a demand's priority class, or
/// `i32::MIN` if the demand may not preempt anything.
pub fn preempt(
    cluster: &ClusterSnapshot,
    queue: &[Demand],
    running: &[PreemptibleAttempt],
    class: impl Fn(&Demand) -> i32,
    limits: &PassOptions,
) -> Vec<Preemption> {
    let mut pass = SchedulingPass::run(cluster, queue, limits);
    let mut planner = PreemptionPlanner::new(&pass, running);
    let mut hopeless = BTreeSet::new();
    let mut served = BTreeSet::new();
    let mut found = Vec::new();
    for unplaced in std::mem::take(&mut pass.waiting) {
        let (demand, charge) = (&queue[unplaced.demand], pass.accounts.charges[unplaced.demand]);
        let rank = class(demand);
        let is_below_share = charge.resource == GPU
            && matches!(demand.key.parent, Parent::Stage { .. })
            && pass.accounts.is_below_share(charge.user);
        // Freed capacity is of no use beyond the project's quota, but the trials of the project's other
        // users can give quota back.
        let is_over_quota = unplaced.is_over_quota || !pass.quotas.has_room(demand);
        let may_claim_quota = unplaced.is_over_quota && is_below_share;
        let lacking_quota =
            may_claim_quota.then(|| pass.quotas.lacking_for_first(demand)).flatten();
        if rank == i32::MIN || is_over_quota && lacking_quota.is_none() {
            continue;
        }
        // Each preemption only reduces the capacity that can still be freed, so a search that has
        // failed would fail again. Borrowers and quota make a search apply to its demand alone.
        let alone = (demand.has_borrowers || is_over_quota).then_some(unplaced.demand);
        let search = (unplaced.class, rank, unplaced.behind, is_below_share, alone);
        if hopeless.contains(&search) {
            continue;
        }
        let shape = pass.class_of(unplaced).clone();
        let reserved = reserved_ahead(&pass, unplaced, &served);
        let preemptor =
            Preemptor { task: &demand.key, shape: &shape, rank, is_below_share, reserved };
        let cleared = match lacking_quota {
            Some(lacking) => planner.clear_quota(&pass, &preemptor, lacking),
            None => planner.clear(&pass, &preemptor),
        };
        let Some((nodes, victims)) = cleared else {
            hopeless.insert(search);
            continue;
        };
        planner.evict(&mut pass, &victims);
        nodes.iter().for_each(|&number| _ = pass.view.allocate(number, &shape, unplaced.demand));
        pass.quotas.take(demand);
        pass.accounts.charge(unplaced.demand);
        served.insert(unplaced.demand);
        // Earlier preemptions may already have freed enough for this demand too.
        if !victims.is_empty() {
            found.push(Preemption {
                task: demand.key.clone(),
                nodes: nodes.iter().map(|&number| pass.view.nodes[number].name.clone()).collect(),
                victims: victims.iter().map(|&one| running[one].attempt.clone()).collect(),
            });
        }
        if found.len() >= PREEMPTIONS_PER_PASS_MAX {
            break;
        }
    }
    found
}

/// Returns what the reservations ahead of a demand leave to it on their nodes. The demands in
/// `served` already have resources freed for them.
fn reserved_ahead(
    pass: &SchedulingPass<'_>,
    unplaced: UnplacedDemand,
    served: &BTreeSet<usize>,
) -> BTreeMap<usize, NodeAccess> {
    let resource = |demand: usize| pass.accounts.charges[demand].resource;
    let add = |sum: &mut [u64; 2], more: [u64; 2]| {
        *sum = [0, 1].map(|at| sum[at].saturating_add(more[at]));
    };
    let mut nodes = BTreeMap::new();
    for hold in pass.holds[..unplaced.behind].iter().filter(|hold| !served.contains(&hold.demand)) {
        let request = &pass.queue[hold.demand].resources;
        let is_higher = pass.queue[hold.demand].priority > pass.queue[unplaced.demand].priority;
        let is_rival = is_higher || resource(hold.demand) == resource(unplaced.demand);
        for node in hold.nodes.iter().filter(|_| is_higher || hold.is_lasting) {
            let all = NodeAccess::Except { wanted: [0; 2], requested: [0; 2] };
            match nodes.entry(node.number).or_insert(all) {
                NodeAccess::Except { wanted, requested } if !is_rival => {
                    add(wanted, node.wanted);
                    add(requested, [request.cpu.get(), request.memory.get()]);
                }
                access => *access = NodeAccess::Closed,
            }
        }
    }
    nodes
}
