//! Who gives way: a demand of a higher class takes the place of what runs, where it finds none otherwise. Those leave that
//! lose least by it, whole gangs, and no more of them than it needs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{AttemptKey, ByteSize, CpuMilli, NodeName, TaskKey};

use crate::candidates::first_gang;
use crate::class::DemandClass;
use crate::pass::SchedulingPass;
use crate::predicate::{blockers, choose_devices};
use crate::view::{ClusterView, DeviceOccupant};
use crate::{ClusterSnapshot, Demand, PassOptions, WorkerPlacement};

/// Demands for which room is made in one look: the others see first what has become of that.
const PREEMPTIONS_PER_PASS_MAX: usize = 16;

/// The work that is lost with an attempt: since its last checkpoint, or since it began. Devices count before CPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PreemptionCost {
    /// Milliseconds of one device.
    pub device_ms: u64,
    /// Milliseconds of one CPU.
    pub cpu_ms: u64,
}

/// An attempt that can be asked to leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreemptibleAttempt {
    pub attempt: AttemptKey,
    /// Only a demand of a higher class may have its place.
    pub class: i32,
    pub workers: Vec<WorkerPlacement>,
    /// Of each worker.
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    pub loss: PreemptionCost,
}

/// Room for a demand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Preemption {
    pub task: TaskKey,
    /// Where it goes when the others have left.
    pub nodes: Vec<NodeName>,
    pub victims: Vec<AttemptKey>,
}

/// For which demands others are to leave, and who. `cluster` is as it will be when those have gone that leave already:
/// nobody leaves for what finds room then. `class` tells that of a demand.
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
        // Its quota would not let it take the room.
        if unplaced.is_over_quota || !quotas.has_room(demand) {
            continue;
        }
        let rank = class(demand);
        // Whoever leaves takes from the room that could be made: what was in vain once is so to the end.
        if !hopeless.contains(&(unplaced.class, rank, unplaced.behind)) {
            match floor.clear(shape, unplaced.behind, rank) {
                Some((nodes, victims)) => {
                    floor.change(unplaced.demand, shape, &nodes, &victims);
                    quotas.take(demand);
                    // What the others left may be enough for it, too.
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

/// The nodes with those on them who can be asked to leave. Both go by their numbers.
struct PreemptionPlanner<'a> {
    view: ClusterView<'a>,
    running: &'a [PreemptibleAttempt],
    /// What each has: nodes, with the places of its devices there.
    rooms: Vec<BTreeMap<usize, Vec<usize>>>,
    /// Who is on a node and has not been asked yet, those first who lose least.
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

    /// The nodes for a demand, and who has to leave them; `None` if that would not help.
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
        // Who was asked for one node may have left enough on another.
        let victims = self.needed(class, &nodes, victims.into_iter().collect());
        Some((nodes, victims))
    }

    /// Who has to leave a node for a worker: none where it has room as it is.
    fn victims_on(&self, number: usize, class: &DemandClass, rank: i32) -> Option<Vec<usize>> {
        let there = self.on.get(&number).into_iter().flatten().copied();
        let mut others = there.filter(|&one| self.running[one].class < rank);
        let mut victims = Vec::new();
        while !self.would_fit(number, class, &victims) {
            victims.push(others.next()?);
        }
        Some(self.needed(class, &[number], victims))
    }

    /// Those without whom there would not be room on all of the nodes; whoever loses most is spared first.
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

    /// Whether a worker has room on a node when these have left. All else is in its favour.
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

    /// The victims leave, and the demand goes to the nodes.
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
