//! The scheduling pass: takes the demands in fair order, and places them or reserves resources for
//! them.

mod reservations;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::reservations::ClassReservations;
use crate::accounts::FairAccounts;
use crate::backfill::ResourceHold;
use crate::candidates::{CandidateNodes, pick_once};
use crate::class::{DemandClass, DemandShape};
use crate::fair_order::{FairOrder, QueueEntry, by_priority_and_age};
use crate::node_groups::NodeGroups;
use crate::quota::QuotaTracker;
use crate::reason::count_reasons;
use crate::score::TypicalWorkload;
use crate::view::ClusterView;
use crate::{
    ClusterSnapshot, Demand, PassOptions, Placement, ReasonCount, SchedulingPlan, SharingSnapshot,
    WaitingDemand, WorkerPlacement,
};

/// Places the demands that fit, by priority class and fair share, and reports why the others wait.
///
/// A demand that does not fit is skipped; the first such demand reserves what it needs. Equivalent
/// demands are evaluated once, so the cost is classes × nodes, not demands × nodes.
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
    sharing: &'a SharingSnapshot,
    limits: PassOptions,
    classes: Vec<ClassEntry>,
    /// The index in `classes` of each demand, by queue index.
    class_numbers: Vec<usize>,
    typical: TypicalWorkload,
    placements: Vec<Placement>,
    /// The demands that were not placed, in the order in which they are expected to start.
    pub(crate) waiting: Vec<UnplacedDemand>,
    /// The reservations, in the order in which they were made.
    pub(crate) holds: Vec<ResourceHold>,
    /// The demands that keep a reservation of their project's quota, but have no nodes.
    quota_holders: Vec<usize>,
    groups: NodeGroups,
    pub(crate) quotas: QuotaTracker<'a>,
    pub(crate) accounts: FairAccounts<'a>,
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
    /// Whether the class could start once running tasks have ended. `None` until that is needed.
    is_reservable: Option<bool>,
    /// The reservations whose resources are too few for this class.
    too_small_holds: BTreeSet<usize>,
}

impl<'a> SchedulingPass<'a> {
    pub(crate) fn run(
        cluster: &'a ClusterSnapshot,
        queue: &'a [Demand],
        limits: &PassOptions,
    ) -> Self {
        let mut view = ClusterView::new(cluster);
        let order = by_priority_and_age(queue);
        let (classes, class_numbers) = classify(queue, &order, &view);
        let counted = classes.iter().map(|entry| (&entry.class, entry.members));
        let typical = TypicalWorkload::new(&view, counted);
        for name in queue.iter().flat_map(|demand| &demand.promised) {
            if let Some(number) = view.number(name) {
                view.nodes[number].promised = true;
            }
        }
        let mut pass = Self {
            view,
            queue,
            sharing: &cluster.sharing,
            limits: *limits,
            classes,
            class_numbers,
            typical,
            placements: Vec::new(),
            waiting: Vec::new(),
            holds: Vec::new(),
            quota_holders: Vec::new(),
            groups: NodeGroups::default(),
            quotas: QuotaTracker::new(cluster),
            accounts: FairAccounts::new(cluster, queue, limits.now_ms),
        };
        for entries in order.chunk_by(|a, b| queue[a.demand].priority == queue[b.demand].priority) {
            pass.run_priority_class(entries);
        }
        pass.release_holds();
        pass
    }

    fn run_priority_class(&mut self, entries: &[QueueEntry]) {
        let mut reservations = ClassReservations::new(self, entries);
        let first = reservations.lasting_demands();
        for &demand in &first {
            self.consider(demand, &mut reservations);
        }
        let first: BTreeSet<usize> = first.into_iter().collect();
        let with_quota = reservations.with_quota_reserved.clone();
        let others = entries.iter().copied().filter(|entry| !first.contains(&entry.demand));
        let mut order = FairOrder::new(others, &with_quota, &self.accounts);
        let (ahead, mut unplaced) = (self.waiting.len(), Vec::new());
        while let Some(entry) = order.next(&self.accounts) {
            if !self.consider(entry.demand, &mut reservations) {
                unplaced.push(entry);
            }
        }
        if self.accounts.users.len() > 1 {
            self.forecast_order(ahead, unplaced, &with_quota);
        }
    }

    /// Sorts the waiting demands from index `ahead` on as if each started in turn.
    ///
    /// Placement cannot use this order: it would charge a user for tasks that do not fit, and so put
    /// the user's tasks that do fit behind everybody else's.
    fn forecast_order(
        &mut self,
        ahead: usize,
        mut entries: Vec<QueueEntry>,
        with_quota: &BTreeSet<usize>,
    ) {
        let mut by_demand = vec![None; self.queue.len()];
        self.waiting.drain(ahead..).for_each(|one| by_demand[one.demand] = Some(one));
        entries.sort_unstable_by_key(|entry| entry.position);
        let mut accounts = self.accounts.clone();
        self.waiting.iter().for_each(|one| accounts.charge(one.demand));
        let mut order = FairOrder::new(entries.into_iter(), with_quota, &accounts);
        while self.waiting.len() < self.limits.listed_max
            && let Some(QueueEntry { demand, .. }) = order.next(&accounts)
        {
            accounts.charge(demand);
            self.waiting.extend(by_demand[demand].take());
        }
        self.waiting.extend(by_demand.into_iter().flatten());
    }

    /// Places the demand and returns `true`, or adds it to the waiting demands.
    fn consider(&mut self, demand: usize, reservations: &mut ClassReservations) -> bool {
        let (class, behind) = (self.class_numbers[demand], self.holds.len());
        let is_over_quota = !self.quotas.admits(&self.queue[demand]);
        if is_over_quota {
            // The demand gets no nodes, because it could not use them.
            self.reserve_remaining_quota(demand, reservations);
        } else if let Some(nodes) = self.nodes_for(class) {
            self.place(demand, &nodes);
            return true;
        } else if self.backfill(demand) {
            return true;
        } else {
            self.reserve(demand, reservations);
        }
        self.waiting.push(UnplacedDemand { demand, class, behind, is_over_quota });
        false
    }

    fn nodes_for(&mut self, class: usize) -> Option<Vec<usize>> {
        let (entry, typical) = (&mut self.classes[class], &self.typical);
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

    fn place(&mut self, demand: usize, nodes: &[usize]) {
        let class = &self.classes[self.class_numbers[demand]].class;
        let workers = nodes.iter().map(|&number| {
            let places = self.view.allocate(number, class, demand);
            let node = &self.view.nodes[number];
            let devices = places.iter().map(|&place| node.devices[place].uuid.to_owned()).collect();
            WorkerPlacement { node: node.name.clone(), devices }
        });
        let workers = workers.collect();
        self.quotas.take(&self.queue[demand]);
        self.accounts.charge(demand);
        self.placements.push(Placement { task: self.queue[demand].key.clone(), workers });
    }

    pub(crate) fn class_of(&self, unplaced: UnplacedDemand) -> &DemandClass {
        &self.classes[unplaced.class].class
    }

    /// Returns the demand for which node `number` is reserved, if any.
    pub(crate) fn keeper(&self, number: usize) -> Option<&Demand> {
        let place = self.view.nodes[number].reserved.checked_sub(1)?;
        Some(&self.queue[self.holds.get(place)?.demand])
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
        let listed = self.waiting.iter().take(self.limits.listed_max);
        let waiting = listed.enumerate().map(|(ahead, &unplaced)| {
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
        let (reservations, memory) = (self.reservations(), self.memory());
        SchedulingPlan { placements: self.placements, waiting, reservations, memory }
    }
}

/// Returns the classes in order of first appearance in `order`, and the class index of each demand.
fn classify(
    queue: &[Demand],
    order: &[QueueEntry],
    view: &ClusterView<'_>,
) -> (Vec<ClassEntry>, Vec<usize>) {
    let mut known: BTreeMap<DemandShape<'_>, usize> = BTreeMap::new();
    let mut classes: Vec<ClassEntry> = Vec::new();
    let mut numbers = vec![0; queue.len()];
    for entry in order {
        let demand = &queue[entry.demand];
        let class = *known.entry(DemandShape::of(demand)).or_insert_with(|| {
            classes.push(ClassEntry {
                class: DemandClass::new(demand, view),
                members: 0,
                candidates: CandidateNodes::default(),
                exhausted: false,
                is_reservable: None,
                too_small_holds: BTreeSet::new(),
            });
            classes.len() - 1
        });
        classes[class].members += 1;
        numbers[entry.demand] = class;
    }
    (classes, numbers)
}
