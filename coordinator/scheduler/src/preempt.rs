//! Preemption: chooses running attempts to evict for a demand of a higher priority class that
//! cannot be placed otherwise.
//!
//! Victims are the attempts that lose the least work. Gangs are preempted whole, and no more
//! attempts are preempted than the demand needs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{AttemptKey, ByteSize, CpuMilli, NodeName, TaskKey};

use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::pass::SchedulingPass;
use crate::predicate::{blockers, choose_devices};
use crate::view::{ClusterView, DeviceOccupant};
use crate::{ClusterSnapshot, Demand, PassOptions, WorkerPlacement};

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
    /// The priority class. Only a demand of a higher class may preempt the attempt.
    pub class: i32,
    pub workers: Vec<WorkerPlacement>,
    /// CPU allocated to each worker.
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub loss: PreemptionCost,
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
/// a demand that will fit once they are gone. `class` returns a demand's priority class.
pub fn preempt(
    cluster: &ClusterSnapshot,
    queue: &[Demand],
    running: &[PreemptibleAttempt],
    class: impl Fn(&Demand) -> i32,
    limits: &PassOptions,
) -> Vec<Preemption> {
    let (view, mut quotas, classes, waiting) =
        SchedulingPass::run(cluster, queue, limits).into_parts();
    let mut floor = PreemptionPlanner::new(view, running);
    let mut hopeless = BTreeSet::new();
    let mut found = Vec::new();
    for unplaced in waiting {
        let (demand, shape) = (&queue[unplaced.demand], &classes[unplaced.class]);
        // The project's quota would not let the demand use the freed capacity.
        if unplaced.is_over_quota || !quotas.has_room(demand) {
            continue;
        }
        let rank = class(demand);
        // Each preemption only reduces the capacity that can still be freed, so a search that has
        // failed would fail again.
        if !hopeless.contains(&(unplaced.class, rank, unplaced.behind)) {
            match floor.clear(shape, unplaced.behind, rank) {
                Some((nodes, victims)) => {
                    floor.change(unplaced.demand, shape, &nodes, &victims);
                    quotas.take(demand);
                    // Earlier preemptions may already have freed enough for this demand too.
                    if !victims.is_empty() {
                        found.push(Preemption {
                            task: demand.key.clone(),
                            nodes: nodes
                                .iter()
                                .map(|&n| floor.view.nodes[n].name.clone())
                                .collect(),
                            victims: victims.iter().map(|&v| running[v].attempt.clone()).collect(),
                        });
                    }
                }
                None => drop(hopeless.insert((unplaced.class, rank, unplaced.behind))),
            }
        }
        if found.len() >= PREEMPTIONS_PER_PASS_MAX {
            break;
        }
    }
    found
}

/// The nodes and the preemptible attempts on them, both identified by index.
struct PreemptionPlanner<'a> {
    view: ClusterView<'a>,
    running: &'a [PreemptibleAttempt],
    /// For each attempt, its device indexes by node index.
    rooms: Vec<BTreeMap<usize, Vec<usize>>>,
    /// For each node, the attempts not yet chosen as victims, cheapest to preempt first.
    on: BTreeMap<usize, Vec<usize>>,
}

impl<'a> PreemptionPlanner<'a> {
    fn new(view: ClusterView<'a>, running: &'a [PreemptibleAttempt]) -> Self {
        let room = |worker: &WorkerPlacement| {
            let number = view.number(&worker.node)?;
            let devices = view.nodes[number].devices.iter().enumerate();
            let own = devices.filter(|(_, d)| worker.devices.iter().any(|uuid| uuid == d.uuid));
            Some((number, own.map(|(place, _)| place).collect()))
        };
        let rooms: Vec<BTreeMap<usize, Vec<usize>>> =
            running.iter().map(|one| one.workers.iter().filter_map(room).collect()).collect();
        let mut order: Vec<usize> = (0..running.len()).collect();
        order.sort_by_key(|&one| (running[one].loss, &running[one].attempt));
        let mut on: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for one in order {
            rooms[one].keys().for_each(|&number| on.entry(number).or_default().push(one));
        }
        Self { view, running, rooms, on }
    }

    /// Returns the nodes for a demand and the attempts to preempt on them, or `None` if preemption
    /// would not help.
    fn clear(
        &self,
        class: &DemandClass,
        behind: usize,
        rank: i32,
    ) -> Option<(Vec<usize>, Vec<usize>)> {
        let mut ranked = Vec::new();
        for number in 0..self.view.nodes.len() {
            let blockers = blockers(&self.view, number, class, behind);
            if blockers.iter().all(|blocker| blocker.passes())
                && let Some(victims) = self.victims_on(number, class, rank)
            {
                ranked.push((self.loss(&victims), victims.len(), number, victims));
            }
        }
        ranked.sort();
        let nodes = first_gang(&self.view, class, ranked.iter().map(|(_, _, number, _)| *number))?;
        let chosen = ranked.into_iter().filter(|(_, _, number, _)| nodes.contains(number));
        let victims: BTreeSet<usize> = chosen.flat_map(|(.., victims)| victims).collect();
        // A gang preempted for one node may also free enough capacity on another.
        let victims = self.needed(class, &nodes, victims.into_iter().collect());
        Some((nodes, victims))
    }

    /// Returns the attempts to preempt so that a worker fits on the node. The list is empty if it
    /// already fits, and `None` means that preemption would not help.
    fn victims_on(&self, number: usize, class: &DemandClass, rank: i32) -> Option<Vec<usize>> {
        let there = self.on.get(&number).into_iter().flatten().copied();
        let mut others = there.filter(|&one| self.running[one].class < rank);
        let mut victims = Vec::new();
        while !self.would_fit(number, class, &victims) {
            victims.push(others.next()?);
        }
        Some(self.needed(class, &[number], victims))
    }

    /// Reduces `victims` to those that must be preempted for the demand to fit on all `nodes`. The
    /// attempts that would lose the most work are spared first.
    fn needed(&self, class: &DemandClass, nodes: &[usize], mut victims: Vec<usize>) -> Vec<usize> {
        victims.sort_by_key(|&one| Reverse((self.running[one].loss, &self.running[one].attempt)));
        let mut at = 0;
        while at < victims.len() {
            let spared = victims.remove(at);
            if !nodes.iter().all(|&number| self.would_fit(number, class, &victims)) {
                victims.insert(at, spared);
                at += 1;
            }
        }
        victims
    }

    /// Returns whether the node has capacity for a worker once the attempts in `gone` have stopped.
    /// Assumes that there are no other blockers.
    fn would_fit(&self, number: usize, class: &DemandClass, gone: &[usize]) -> bool {
        let node = &self.view.nodes[number];
        let (mut cpu, mut memory, mut freed) = (node.cpu_free, node.memory_free, Vec::new());
        for &one in gone {
            if let Some(devices) = self.rooms[one].get(&number) {
                cpu += self.running[one].cpu.get();
                memory += self.running[one].memory.get();
                freed.extend(devices);
            }
        }
        let free = node.devices.iter().enumerate().filter(|(place, device)| {
            (device.holder == DeviceOccupant::Nobody || freed.contains(place))
                && class.suits(device)
                && !class.avoid_devices.contains(&(number, *place))
        });
        cpu >= class.cpu
            && memory >= class.memory
            && (class.devices == 0 || free.count() >= class.devices)
    }

    fn loss(&self, victims: &[usize]) -> PreemptionCost {
        victims.iter().map(|&one| self.running[one].loss).fold(
            PreemptionCost::default(),
            |sum, one| PreemptionCost {
                device_ms: sum.device_ms.saturating_add(one.device_ms),
                cpu_ms: sum.cpu_ms.saturating_add(one.cpu_ms),
            },
        )
    }

    /// Releases the victims' resources and allocates the nodes to the demand.
    fn change(&mut self, demand: usize, class: &DemandClass, nodes: &[usize], victims: &[usize]) {
        for &victim in victims {
            for (&number, devices) in &self.rooms[victim] {
                let node = &mut self.view.nodes[number];
                node.cpu_free += self.running[victim].cpu.get();
                node.memory_free += self.running[victim].memory.get();
                devices
                    .iter()
                    .for_each(|&place| node.devices[place].holder = DeviceOccupant::Nobody);
            }
            self.on.values_mut().for_each(|there| there.retain(|one| *one != victim));
        }
        for &number in nodes {
            let places = choose_devices(&self.view, number, class);
            let node = &mut self.view.nodes[number];
            node.cpu_free = node.cpu_free.saturating_sub(class.cpu);
            node.memory_free = node.memory_free.saturating_sub(class.memory);
            places
                .into_iter()
                .for_each(|place| node.devices[place].holder = DeviceOccupant::Demand(demand));
        }
    }
}
