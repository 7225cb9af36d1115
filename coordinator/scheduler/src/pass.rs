//! The scheduling pass: takes the demands in fair order, and places them or reserves resources for
//! them.
//!
//! A `demand: usize` is an index into the queue, and a `class: usize` the index of a class of
//! equivalent demands. A *hold* is a reservation as the pass keeps it. A *lasting* one carries over
//! to the next pass, where its demand is tried first.

mod reservations;

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::NodeName;

use self::reservations::PriorityReservations;
use crate::accounts::FairAccounts;
use crate::backfill::ResourceHold;
use crate::candidates::{CandidateNodes, pick_once, pick_spread};
use crate::class::{DemandClass, DemandShape};
use crate::fair_order::{FairOrder, QueueEntry, by_priority_and_age};
use crate::node_groups::NodeGroups;
use crate::quota::QuotaTracker;
use crate::reserve::{fits_when_idle, relax_avoidance_if_infeasible};
use crate::score::TypicalWorkload;
use crate::view::ClusterView;
use crate::{
    ClusterSnapshot, Demand, PassOptions, Placement, SchedulingPlan, SharingSnapshot,
    WaitingDemand, WorkerPlacement,
};

/// The state of a scheduling pass. After `run`, it reflects all placements of the pass.
pub(crate) struct SchedulingPass<'a> {
    pub(crate) view: ClusterView<'a>,
    pub(crate) queue: &'a [Demand],
    /// The inputs for fair share and reservations.
    pub(crate) sharing: &'a SharingSnapshot,
    options: PassOptions,
    classes: Vec<ClassEntry>,
    /// The index in `classes` of each demand, by queue index.
    class_indexes: Vec<usize>,
    /// The most common requests for devices, by which nodes are scored.
    workload: TypicalWorkload,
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
    pub(crate) holds_ahead: usize,
    /// Whether the project's GPU quota blocks the demand, regardless of free capacity.
    pub(crate) is_over_quota: bool,
}

struct ClassEntry {
    class: DemandClass,
    demand_count: usize,
    candidates: CandidateNodes,
    /// Whether placement has failed for this class. Free capacity only shrinks during a pass, so it
    /// would fail again.
    is_exhausted: bool,
    /// Whether the class could start once running tasks have ended. `None` until that is needed.
    is_reservable: Option<bool>,
    /// The reservations whose resources are too few for this class.
    too_small_holds: BTreeSet<usize>,
}

impl<'a> SchedulingPass<'a> {
    pub(crate) fn run(
        cluster: &'a ClusterSnapshot,
        queue: &'a [Demand],
        options: &PassOptions,
    ) -> Self {
        let mut view = ClusterView::new(cluster);
        let order = by_priority_and_age(queue);
        let (classes, class_indexes) = classify(queue, &order, &view);
        let class_sizes = classes.iter().map(|entry| (&entry.class, entry.demand_count));
        let workload = TypicalWorkload::new(&view, class_sizes);

        // Promised nodes are those that preemption frees for a demand.
        for name in queue.iter().flat_map(|demand| &demand.promised_nodes) {
            if let Some(node_index) = view.node_index(name) {
                view.nodes[node_index].is_promised = true;
            }
        }

        let mut pass = Self {
            view,
            queue,
            sharing: &cluster.sharing,
            options: *options,
            classes,
            class_indexes,
            workload,
            placements: Vec::new(),
            waiting: Vec::new(),
            holds: Vec::new(),
            quota_holders: Vec::new(),
            groups: NodeGroups::default(),
            quotas: QuotaTracker::new(cluster),
            accounts: FairAccounts::new(cluster, queue, options.now_ms),
        };

        for entries in order.chunk_by(|a, b| queue[a.demand].priority == queue[b.demand].priority) {
            pass.run_priority_class(entries);
        }
        pass.release_holds();
        pass
    }

    fn run_priority_class(&mut self, entries: &[QueueEntry]) {
        let mut reservations = PriorityReservations::new(self, entries);
        let lasting = reservations.lasting_demands();
        for &demand in &lasting {
            self.try_place(demand, &mut reservations);
        }

        let lasting: BTreeSet<usize> = lasting.into_iter().collect();
        let with_quota_reserved = reservations.with_quota_reserved.clone();
        let remaining = entries.iter().copied().filter(|entry| !lasting.contains(&entry.demand));
        let mut order = FairOrder::new(remaining, &with_quota_reserved, &self.accounts);
        let first_unordered = self.waiting.len();
        let mut unplaced = Vec::new();
        while let Some(entry) = order.next(&self.accounts) {
            if !self.try_place(entry.demand, &mut reservations) {
                unplaced.push(entry);
            }
        }

        if self.accounts.users.len() > 1 {
            self.forecast_order(first_unordered, unplaced, &with_quota_reserved);
        }
    }

    /// Sorts the waiting demands from index `first_unordered` on as if each started in turn.
    ///
    /// Placement cannot use this order: it would charge a user for tasks that do not fit, and so
    /// put the user's tasks that do fit behind everybody else's.
    fn forecast_order(
        &mut self,
        first_unordered: usize,
        mut entries: Vec<QueueEntry>,
        with_quota_reserved: &BTreeSet<usize>,
    ) {
        let mut by_demand = vec![None; self.queue.len()];
        self.waiting
            .drain(first_unordered..)
            .for_each(|unplaced| by_demand[unplaced.demand] = Some(unplaced));
        entries.sort_unstable_by_key(|entry| entry.position);

        let mut accounts = self.accounts.clone();
        self.waiting.iter().for_each(|unplaced| accounts.charge_demand(unplaced.demand));
        let mut order = FairOrder::new(entries.into_iter(), with_quota_reserved, &accounts);
        while self.waiting.len() < self.options.listed_waiting_max
            && let Some(QueueEntry { demand, .. }) = order.next(&accounts)
        {
            accounts.charge_demand(demand);
            self.waiting.extend(by_demand[demand].take());
        }
        self.waiting.extend(by_demand.into_iter().flatten());
    }

    /// Places the demand and returns `true`, or adds it to the waiting demands.
    fn try_place(&mut self, demand: usize, reservations: &mut PriorityReservations) -> bool {
        let class = self.class_indexes[demand];
        let holds_ahead = self.holds.len();
        let is_over_quota = !self.quotas.admits(&self.queue[demand]);
        if is_over_quota {
            // The demand gets no nodes, because it could not use them.
            self.reserve_remaining_quota(demand, reservations);
        } else if let Some(nodes) = self.nodes_for_demand(demand) {
            self.place(demand, &nodes);
            return true;
        } else if self.backfill(demand) {
            return true;
        } else {
            self.reserve(demand, reservations);
        }

        self.waiting.push(UnplacedDemand { demand, class, holds_ahead, is_over_quota });
        false
    }

    fn nodes_for_demand(&mut self, demand: usize) -> Option<Vec<usize>> {
        let class = self.class_indexes[demand];
        let cheapest = self.nodes_for(class)?;
        let Demand { key, sibling_replicas, .. } = &self.queue[demand];
        if key.run().is_some() {
            return Some(cheapest);
        }

        let mut replicas_by_node = sibling_replicas.clone();
        let siblings = self.placements.iter().filter(|placement| {
            placement.task.parent == key.parent && placement.task.project == key.project
        });
        for worker in siblings.flat_map(|placement| &placement.workers) {
            *replicas_by_node.entry(worker.node.clone()).or_default() += 1;
        }
        pick_spread(&self.view, &self.classes[class].class, &self.workload, &replicas_by_node)
            .map(|node_index| vec![node_index])
    }

    fn nodes_for(&mut self, class: usize) -> Option<Vec<usize>> {
        let entry = &mut self.classes[class];
        let workload = &self.workload;
        if entry.is_exhausted {
            return None;
        }

        let nodes = match entry.demand_count {
            1 if NodeGroups::supports(&entry.class) => {
                let picked = self.groups.pick(&self.view, &entry.class, workload);
                debug_assert_eq!(
                    picked,
                    pick_once(&self.view, &entry.class, workload),
                    "grouped and per-node selection disagree"
                );
                picked
            }
            1 => pick_once(&self.view, &entry.class, workload),
            _ => entry.candidates.pick(&self.view, &entry.class, workload),
        };
        entry.is_exhausted = nodes.is_none();
        nodes
    }

    fn place(&mut self, demand: usize, nodes: &[usize]) {
        let class = &self.classes[self.class_indexes[demand]].class;
        let workers = nodes.iter().map(|&node_index| {
            let device_indexes = self.view.allocate(node_index, class, demand);
            let node = &self.view.nodes[node_index];
            let devices = device_indexes
                .iter()
                .map(|&device_index| node.devices[device_index].uuid.to_owned())
                .collect();
            WorkerPlacement { node: node.name.clone(), devices }
        });
        let workers = workers.collect();

        self.quotas.charge(&self.queue[demand]);
        self.accounts.charge_demand(demand);
        self.placements.push(Placement { task: self.queue[demand].key.clone(), workers });
    }

    pub(crate) fn class_of(&self, unplaced: UnplacedDemand) -> &DemandClass {
        &self.classes[unplaced.class].class
    }

    /// Returns the demand for which node `node_index` is reserved, if any.
    pub(crate) fn reserving_demand(&self, node_index: usize) -> Option<&Demand> {
        let hold_index = self.view.nodes[node_index].first_reservation_number.checked_sub(1)?;
        Some(&self.queue[self.holds.get(hold_index)?.demand])
    }

    pub(crate) fn placement(&self, task: &runyard_types::TaskKey) -> Option<&Placement> {
        self.placements.iter().find(|placement| placement.task == *task)
    }

    /// Returns the nodes that could fit the first waiting demand, if it needs all of them.
    fn only_nodes_of_first(&self) -> Option<Vec<NodeName>> {
        let class = self.class_of(*self.waiting.first()?);
        let fitting =
            (0..self.view.nodes.len()).filter(|&it| fits_when_idle(&self.view, it, class));
        let names = fitting.map(|node_index| self.view.nodes[node_index].name.clone());
        let nodes: Vec<NodeName> = names.take(class.gang_size + 1).collect();
        (nodes.len() == class.gang_size).then_some(nodes)
    }

    pub(crate) fn into_plan(self, waiting: Vec<WaitingDemand>) -> SchedulingPlan {
        // The queue memory is what the next pass needs to know of this one.
        let (reservations, memory) = (self.reservations(), self.queue_memory());
        let only_nodes_of_first = self.only_nodes_of_first().unwrap_or_default();
        SchedulingPlan {
            placements: self.placements,
            waiting,
            reservations,
            only_nodes_of_first,
            queue_memory: memory,
        }
    }
}

/// Returns the classes in order of first appearance in `order`, and the class index of each demand.
fn classify(
    queue: &[Demand],
    order: &[QueueEntry],
    view: &ClusterView<'_>,
) -> (Vec<ClassEntry>, Vec<usize>) {
    let mut by_shape: BTreeMap<DemandShape<'_>, usize> = BTreeMap::new();
    let mut classes: Vec<ClassEntry> = Vec::new();
    let mut class_indexes = vec![0; queue.len()];
    for entry in order {
        let demand = &queue[entry.demand];
        let class = *by_shape.entry(DemandShape::new(demand)).or_insert_with(|| {
            classes.push(ClassEntry {
                class: relax_avoidance_if_infeasible(view, DemandClass::new(demand, view)),
                demand_count: 0,
                candidates: CandidateNodes::default(),
                is_exhausted: false,
                is_reservable: None,
                too_small_holds: BTreeSet::new(),
            });
            classes.len() - 1
        });
        classes[class].demand_count += 1;
        class_indexes[entry.demand] = class;
    }
    (classes, class_indexes)
}
