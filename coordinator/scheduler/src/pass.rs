//! The scheduling pass: sorts the queue, finds candidate nodes, and places demands or reserves
//! nodes for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::candidates::{CandidateNodes, pick_once};
use crate::class::{DemandClass, DemandShape};
use crate::node_groups::NodeGroups;
use crate::predicate::choose_devices;
use crate::quota::QuotaTracker;
use crate::reason::count_reasons;
use crate::reserve;
use crate::score::TypicalWorkload;
use crate::view::{ClusterView, DeviceOccupant};
use crate::{
    ClusterSnapshot, Demand, PassOptions, Placement, ReasonCount, Reservation, SchedulingPlan,
    WaitingDemand, WorkerPlacement,
};

/// Places the demands that fit, in order of priority, age and key, and reports why the others wait.
///
/// A demand that does not fit is skipped; [`PassOptions::reserve_after_ms`] keeps it from starving.
/// Equivalent demands are evaluated once, so the cost is classes × nodes, not demands × nodes.
pub fn schedule(
    cluster: &ClusterSnapshot,
    queue: &[Demand],
    limits: &PassOptions,
) -> SchedulingPlan {
    SchedulingPass::run(cluster, queue, limits).plan(limits.reasons)
}

/// The state of a scheduling pass. After `run`, it reflects all placements of the pass.
pub(crate) struct SchedulingPass<'a> {
    pub(crate) view: ClusterView<'a>,
    pub(crate) queue: &'a [Demand],
    classes: Vec<ClassEntry>,
    placements: Vec<Placement>,
    /// The demands that were not placed, in queue order.
    pub(crate) waiting: Vec<UnplacedDemand>,
    /// Reservations as pairs of demand index and node indexes, in queue order.
    pub(crate) reserved: Vec<(usize, Vec<usize>)>,
    /// Whether a reservation has already been made for a long-waiting demand.
    has_waited: bool,
    groups: NodeGroups,
    pub(crate) quotas: QuotaTracker<'a>,
}

/// A demand that the pass could not place.
#[derive(Clone, Copy)]
pub(crate) struct UnplacedDemand {
    pub(crate) demand: usize,
    pub(crate) class: usize,
    /// The number of reservations made for demands ahead of this one.
    pub(crate) behind: usize,
    /// Whether the project's GPU quota blocks the demand, regardless of free capacity.
    pub(crate) is_over_quota: bool,
}

struct ClassEntry {
    class: DemandClass,
    members: usize,
    candidates: CandidateNodes,
    /// Whether placement has failed for this class. Free capacity only shrinks during a pass, so it
    /// would fail again.
    exhausted: bool,
    unreservable: bool,
}

impl<'a> SchedulingPass<'a> {
    pub(crate) fn run(
        cluster: &'a ClusterSnapshot,
        queue: &'a [Demand],
        limits: &PassOptions,
    ) -> Self {
        let mut view = ClusterView::new(cluster);
        let order = in_order(queue);
        let (mut classes, class_of) = classify(queue, &order, &view);
        let typical =
            TypicalWorkload::new(classes.iter().map(|entry| (&entry.class, entry.members)));
        for node in &mut view.nodes {
            node.fragments = typical.fragments(node, &[], 0, 0);
        }
        for name in queue.iter().flat_map(|demand| &demand.promised) {
            if let Some(number) = view.number(name) {
                view.nodes[number].promised = true;
            }
        }
        let mut pass = Self {
            view,
            queue,
            classes: Vec::new(),
            placements: Vec::new(),
            waiting: Vec::new(),
            reserved: Vec::new(),
            has_waited: false,
            groups: NodeGroups::default(),
            quotas: QuotaTracker::new(cluster),
        };
        for (&demand, &class) in order.iter().zip(&class_of) {
            let entry = &mut classes[class];
            let behind = pass.reserved.len();
            // A demand over its quota gets no node reservation, because it could not use the nodes.
            if !pass.quotas.admits(&queue[demand]) {
                pass.waiting.push(UnplacedDemand { demand, class, behind, is_over_quota: true });
                pass.reserve_remaining_quota(demand, entry, limits);
                continue;
            }
            match pass.nodes_for(entry, &typical) {
                Some(nodes) => pass.place(demand, &entry.class, &nodes, &typical),
                None => {
                    pass.waiting.push(UnplacedDemand {
                        demand,
                        class,
                        behind,
                        is_over_quota: false,
                    });
                    pass.reserve(demand, entry, limits);
                }
            }
        }
        pass.classes = classes;
        pass
    }

    fn nodes_for(
        &mut self,
        entry: &mut ClassEntry,
        typical: &TypicalWorkload,
    ) -> Option<Vec<usize>> {
        if entry.exhausted {
            return None;
        }
        let nodes = match entry.members {
            1 if NodeGroups::serve(&entry.class) => {
                let found = self.groups.pick(&self.view, &entry.class, typical);
                debug_assert_eq!(
                    found,
                    pick_once(&self.view, &entry.class, typical),
                    "grouped and per-node selection disagree"
                );
                found
            }
            1 => pick_once(&self.view, &entry.class, typical),
            _ => entry.candidates.pick(&self.view, &entry.class, typical),
        };
        entry.exhausted = nodes.is_none();
        nodes
    }

    fn place(
        &mut self,
        demand: usize,
        class: &DemandClass,
        nodes: &[usize],
        typical: &TypicalWorkload,
    ) {
        let workers = nodes.iter().map(|&number| {
            let places = choose_devices(&self.view, number, class);
            let node = &mut self.view.nodes[number];
            node.cpu_free -= class.cpu;
            node.memory_free -= class.memory;
            node.given_to.push(demand);
            let take = |&place: &usize| {
                node.devices[place].holder = DeviceOccupant::Demand(demand);
                node.devices[place].uuid.to_owned()
            };
            let devices = places.iter().map(take).collect();
            let node = &mut self.view.nodes[number];
            node.fragments = typical.fragments(node, &[], 0, 0);
            self.view.touched.push(number);
            WorkerPlacement { node: node.name.clone(), devices }
        });
        let workers = workers.collect();
        self.quotas.take(&self.queue[demand]);
        self.placements.push(Placement { task: self.queue[demand].key.clone(), workers });
    }

    /// Reserves nodes for the demand if they are being preempted for it, or if it is the first
    /// demand that has waited long enough.
    fn reserve(&mut self, demand: usize, entry: &mut ClassEntry, limits: &PassOptions) {
        let wanted = &self.queue[demand];
        let waited = limits.now_ms.saturating_sub(wanted.since_ms);
        let may_wait = self.has_waited || entry.unreservable || waited < limits.reserve_after_ms;
        if may_wait && !wanted.is_made_room {
            return;
        }
        let own = wanted.promised.iter().filter_map(|name| self.view.number(name));
        let own: BTreeSet<usize> = own.collect();
        if wanted.is_made_room {
            return self.keep(demand, own.into_iter().collect());
        }
        let is_promised =
            |number: usize| self.view.nodes[number].promised && !own.contains(&number);
        match reserve::nodes_for(&self.view, &entry.class, |number| !is_promised(number)) {
            Some(nodes) => {
                self.has_waited = true;
                self.keep(demand, nodes);
            }
            None => entry.unreservable = true,
        }
    }

    /// Reserves the rest of the project's quota for the demand if it has waited long enough and
    /// could start once other tasks finish. If it could not, the reservation would block later
    /// demands for nothing.
    fn reserve_remaining_quota(
        &mut self,
        demand: usize,
        entry: &mut ClassEntry,
        limits: &PassOptions,
    ) {
        let wanted = &self.queue[demand];
        let waited = limits.now_ms.saturating_sub(wanted.since_ms);
        if waited < limits.reserve_after_ms
            || entry.unreservable
            || !self.quotas.should_reserve_remaining_quota(wanted)
        {
            return;
        }
        match reserve::nodes_for(&self.view, &entry.class, |_| true) {
            Some(_) => self.quotas.keep_rest(wanted),
            None => entry.unreservable = true,
        }
    }

    fn keep(&mut self, demand: usize, nodes: Vec<usize>) {
        self.quotas.keep(&self.queue[demand]);
        self.reserved.push((demand, nodes.clone()));
        for number in nodes {
            let node = &mut self.view.nodes[number];
            if node.reserved == 0 {
                node.reserved = self.reserved.len();
                self.view.touched.push(number);
            }
        }
    }

    pub(crate) fn class_of(&self, unplaced: UnplacedDemand) -> &DemandClass {
        &self.classes[unplaced.class].class
    }

    /// Returns the nodes and quotas after the pass, the classes, and the unplaced demands in queue
    /// order.
    pub(crate) fn into_parts(
        self,
    ) -> (ClusterView<'a>, QuotaTracker<'a>, Vec<DemandClass>, Vec<UnplacedDemand>) {
        let classes = self.classes.into_iter().map(|entry| entry.class).collect();
        (self.view, self.quotas, classes, self.waiting)
    }

    /// Returns the demand for which node `number` is reserved, if any.
    pub(crate) fn keeper(&self, number: usize) -> Option<&Demand> {
        let place = self.view.nodes[number].reserved.checked_sub(1)?;
        Some(&self.queue[self.reserved.get(place)?.0])
    }

    pub(crate) fn placement(&self, task: &runyard_types::TaskKey) -> Option<&Placement> {
        self.placements.iter().find(|placement| placement.task == *task)
    }

    fn plan(self, with_reasons: bool) -> SchedulingPlan {
        // Demands of the same class behind the same reservations share their wait reasons. Demands
        // over a quota share them only within their project.
        let mut known = BTreeMap::<_, Arc<[ReasonCount]>>::new();
        let queue = self.queue;
        let none: Arc<[ReasonCount]> = Arc::new([]);
        let waiting = self.waiting.iter().enumerate().map(|(ahead, &unplaced)| {
            let demand = &queue[unplaced.demand];
            let of_quota = unplaced.is_over_quota.then_some(&demand.key.project);
            let reasons = match with_reasons {
                true => known
                    .entry((unplaced.class, unplaced.behind, of_quota))
                    .or_insert_with(|| count_reasons(&self, unplaced).into()),
                false => &none,
            };
            WaitingDemand {
                task: demand.key.clone(),
                position: ahead + 1,
                reasons: Arc::clone(reasons),
            }
        });
        let waiting = waiting.collect();
        let reservations = self.reserved.iter().map(|(demand, nodes)| Reservation {
            task: self.queue[*demand].key.clone(),
            nodes: nodes.iter().map(|&number| self.view.nodes[number].name.clone()).collect(),
        });
        let reservations = reservations.collect();
        SchedulingPlan { placements: self.placements, waiting, reservations }
    }
}

/// Returns the queue's indexes in scheduling order: highest priority first, then oldest, then by
/// key.
fn in_order(queue: &[Demand]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..queue.len()).collect();
    order.sort_by(|&a, &b| {
        let (a, b) = (&queue[a], &queue[b]);
        b.priority
            .cmp(&a.priority)
            .then(a.since_ms.cmp(&b.since_ms))
            .then_with(|| a.key.cmp(&b.key))
    });
    order
}

/// Returns the classes in order of first appearance, and the class index of each demand in `order`.
fn classify(
    queue: &[Demand],
    order: &[usize],
    view: &ClusterView<'_>,
) -> (Vec<ClassEntry>, Vec<usize>) {
    let mut known: BTreeMap<DemandShape<'_>, usize> = BTreeMap::new();
    let mut classes: Vec<ClassEntry> = Vec::new();
    let class_of = order.iter().map(|&demand| {
        let demand = &queue[demand];
        let class = *known.entry(DemandShape::of(demand)).or_insert_with(|| {
            classes.push(ClassEntry {
                class: DemandClass::new(demand, view),
                members: 0,
                candidates: CandidateNodes::default(),
                exhausted: false,
                unreservable: false,
            });
            classes.len() - 1
        });
        classes[class].members += 1;
        class
    });
    let class_of = class_of.collect();
    (classes, class_of)
}
