//! Decides which waiting demands get a reservation, and backfills around them.
//!
//! Each priority class has one reservation for a demand with GPUs and one for a demand without.
//! Demands for which work is being preempted have theirs in addition. After a long wait, another
//! user's demand may get a *second* reservation.
//!
//! A *hold* is a reservation as the pass keeps it, and a *lasting* one carries over to the next pass.
//! Nodes are given as pairs of node index and *shortfall*: how much of the request the node lacks.
//!
//! A *demand* is a waiting task, given by its queue index. Its *promised* nodes are those that
//! preemption frees for it, and its *borrowers* are preemptible tasks on its reserved resources.
//! The pass's `classes` group demands with equal requests, and are not priority classes.

use std::collections::{BTreeMap, BTreeSet};

use super::SchedulingPass;
use crate::accounts::FairRank;
use crate::backfill::{BackfillReason, NodeHold, ResourceHold, latest_start_ms};
use crate::candidates::pick_once;
use crate::fair_order::QueueEntry;
use crate::predicate::fits;
use crate::reserve::ReservationSearch;
use crate::score::cost;
use crate::sharing::LastingReservation;
use crate::{Demand, QueueMemory, Reservation};

/// Maximum number of demands per class and resource for which a pass looks for a second
/// reservation. Each search reads all nodes.
const SECOND_SEARCHES_MAX: usize = 8;

/// The reservations of one priority class during a pass.
pub(super) struct PriorityReservations {
    /// The demands that go before the fair order, by precedence, with their previous nodes.
    lasting: Vec<(usize, BTreeMap<usize, u64>)>,
    /// The demands that reserved their project's quota in the previous pass.
    pub(super) with_quota_reserved: BTreeSet<usize>,
    /// For GPUs and CPUs, the users whose demands have a reservation.
    holders: [Vec<usize>; 2],
    second_searches: [usize; 2],
}

impl PriorityReservations {
    pub(super) fn new(pass: &SchedulingPass<'_>, entries: &[QueueEntry]) -> Self {
        let remembered = pass.sharing.queue_memory.reservations.iter().enumerate();
        let remembered: BTreeMap<_, _> = remembered
            .map(|(precedence, reservation)| (&reservation.task, (precedence, reservation)))
            .collect();

        let mut lasting = Vec::new();
        let mut with_quota_reserved = BTreeSet::new();
        for &QueueEntry { demand: index, position } in entries {
            let demand = &pass.queue[index];
            let previous = remembered.get(&demand.key);
            let keeps_reservation = demand.has_borrowers || !demand.promised_nodes.is_empty();
            if previous.is_none() && !keeps_reservation {
                continue;
            }
            // A trial must not gather GPUs that its owner would have to give back.
            if demand.promised_nodes.is_empty() && pass.accounts.rank(index) == FairRank::Surplus {
                continue;
            }

            let nodes = previous.map_or(&[][..], |(_, reservation)| &reservation.nodes);
            if nodes.is_empty() && !keeps_reservation {
                with_quota_reserved.insert(index);
                continue;
            }

            let promised = demand.promised_nodes.iter().map(|name| (name, 0));
            let nodes = if demand.is_awaiting_preemption { &[] } else { nodes };
            let previous_nodes =
                nodes.iter().map(|(name, shortfall)| (name, *shortfall)).chain(promised);
            let previous_nodes = previous_nodes
                .filter_map(|(name, shortfall)| Some((pass.view.node_index(name)?, shortfall)));
            // Demands that have preempted work go first, then the oldest reservations.
            let age = previous.map_or(usize::MAX, |&(precedence, _)| precedence);
            let sort_key = (demand.promised_nodes.is_empty(), age, position);
            lasting.push((sort_key, index, previous_nodes.collect()));
        }

        lasting.sort();
        Self {
            lasting: lasting
                .into_iter()
                .map(|(_, demand, previous_nodes)| (demand, previous_nodes))
                .collect(),
            with_quota_reserved,
            holders: Default::default(),
            second_searches: [0; 2],
        }
    }

    pub(super) fn lasting_demands(&self) -> Vec<usize> {
        self.lasting.iter().map(|&(demand, _)| demand).collect()
    }

    fn previous_nodes(&self, demand: usize) -> Option<&BTreeMap<usize, u64>> {
        self.lasting.iter().find(|(index, _)| *index == demand).map(|(_, nodes)| nodes)
    }
}

impl SchedulingPass<'_> {
    /// Reserves resources for a demand that does not fit, if it is its turn.
    pub(super) fn reserve(&mut self, index: usize, reservations: &mut PriorityReservations) {
        let demand = &self.queue[index];
        // Which user and resource (GPUs or CPUs) the demand counts against in fair share.
        let charge = self.accounts.charges[index];
        let previous_nodes = reservations.previous_nodes(index).cloned();
        if previous_nodes.is_some() && demand.is_awaiting_preemption {
            let hold = self.new_hold(index, previous_nodes.into_iter().flatten().collect());
            return self.apply_hold(ResourceHold { is_lasting: true, ..hold });
        }

        let holders = &reservations.holders[charge.resource];
        let is_first = holders.is_empty();
        // The first reservation can go to other users forever if this user's own smaller tasks keep
        // passing this one, and so keep the user's usage up.
        let is_second = holders.len() == 1
            && holders[0] != charge.user
            && self.options.now_ms.saturating_sub(charge.since_ms) >= self.options.reserve_after_ms
            && reservations.second_searches[charge.resource] < SECOND_SEARCHES_MAX;
        let was_lasting = previous_nodes.is_some();

        if (was_lasting || is_first || is_second)
            && let Some(nodes) = self.search_nodes(index, previous_nodes.unwrap_or_default())
        {
            let hold = self.new_hold(index, nodes);
            // A task for one GPU needs no protection until it has gathered something. If it kept
            // its place, every backlog would be one task ahead of a newcomer.
            let withholds_main_resource =
                hold.withholds_main_resource(&self.classes[hold.class].class);
            if was_lasting || is_first || withholds_main_resource {
                reservations.holders[charge.resource].push(charge.user);
                let is_lasting = was_lasting || withholds_main_resource || is_large(demand);
                return self.apply_hold(ResourceHold { is_lasting, ..hold });
            }
            reservations.second_searches[charge.resource] += 1;
        }

        if reservations.with_quota_reserved.contains(&index) && self.is_reservable(index) {
            self.quotas.reserve(demand);
            self.quota_holders.push(index);
        }
    }

    /// Reserves the rest of the project's quota for the demand if it could start once other tasks
    /// finish. If it could not, the reservation would block later demands for nothing.
    pub(super) fn reserve_remaining_quota(
        &mut self,
        index: usize,
        reservations: &PriorityReservations,
    ) {
        let demand = &self.queue[index];
        if self.quotas.should_reserve_remaining_quota(demand) && self.is_reservable(index) {
            self.quotas.reserve_remaining(demand);
            if is_large(demand) || reservations.previous_nodes(index).is_some() {
                self.quota_holders.push(index);
            }
        }
    }

    fn is_reservable(&mut self, index: usize) -> bool {
        let cached = self.classes[self.class_indexes[index]].is_reservable;
        cached.unwrap_or_else(|| self.search_nodes(index, BTreeMap::new()).is_some())
    }

    fn search_nodes(
        &mut self,
        index: usize,
        previous_nodes: BTreeMap<usize, u64>,
    ) -> Option<Vec<(usize, u64)>> {
        let demand = &self.queue[index];
        let entry = &mut self.classes[self.class_indexes[index]];
        if entry.is_reservable == Some(false) && demand.promised_nodes.is_empty() {
            return None;
        }

        let view = &self.view;
        let lender = demand.has_borrowers.then_some(&demand.key);
        let is_held_by_demand = |node_index: usize| {
            previous_nodes.contains_key(&node_index)
                || demand.promised_nodes.contains(view.nodes[node_index].name)
        };
        let search = ReservationSearch {
            view,
            sharing: self.sharing,
            class: &entry.class,
            lender,
            previous_nodes: &previous_nodes,
        };
        let nodes = search.nodes(|node_index| {
            !view.nodes[node_index].is_promised || is_held_by_demand(node_index)
        });

        if previous_nodes.is_empty() {
            entry.is_reservable = Some(nodes.is_some());
        }
        nodes
    }

    fn new_hold(&self, demand: usize, nodes: Vec<(usize, u64)>) -> ResourceHold {
        let Self { view, sharing, queue, .. } = self;
        let class_index = self.class_indexes[demand];
        let class = &self.classes[class_index].class;
        let task = &queue[demand].key;
        let starts_within_ms = nodes.iter().try_fold(0, |latest: u64, &(node, _)| {
            Some(latest.max(latest_start_ms(view, sharing, class, task, node)?))
        });

        let nodes = nodes
            .into_iter()
            .map(|(node, shortfall)| NodeHold::new(view, sharing, queue, class, node, shortfall));
        ResourceHold {
            demand,
            class: class_index,
            nodes: nodes.collect(),
            starts_within_ms,
            is_lasting: false,
            borrowers: Vec::new(),
        }
    }

    fn apply_hold(&mut self, hold: ResourceHold) {
        self.quotas.reserve(&self.queue[hold.demand]);
        for node in &hold.nodes {
            node.withhold(&mut self.view);
            self.view.changed_nodes.push(node.node_index);
        }
        self.holds.push(hold);
    }

    /// Places the demand on the resources of one reservation, if that cannot delay the reserved
    /// demand. Returns whether it did.
    pub(super) fn backfill(&mut self, demand: usize) -> bool {
        let class = self.class_indexes[demand];
        for hold_index in 0..self.holds.len() {
            let hold = &self.holds[hold_index];
            if !hold.nodes.iter().any(|node| node.has_withheld)
                || self.classes[class].too_small_holds.contains(&hold_index)
            {
                continue;
            }
            let Some(reason) = hold.admits(&self.queue[hold.demand], &self.queue[demand]) else {
                continue;
            };

            hold.nodes.iter().for_each(|node| node.release(&mut self.view));
            let chosen_nodes = self.nodes_with_hold(class, hold_index);
            match &chosen_nodes {
                Some(nodes) => self.place(demand, nodes),
                None => _ = self.classes[class].too_small_holds.insert(hold_index),
            }

            let hold = &mut self.holds[hold_index];
            let reserved_class = &self.classes[hold.class].class;
            for node in &mut hold.nodes {
                if chosen_nodes.iter().flatten().any(|&node_index| node_index == node.node_index) {
                    let updated = NodeHold::new(
                        &self.view,
                        self.sharing,
                        self.queue,
                        reserved_class,
                        node.node_index,
                        node.shortfall,
                    );
                    (node.held, node.needed_cpu_and_memory) =
                        (updated.held, updated.needed_cpu_and_memory);
                }
                node.withhold(&mut self.view);
            }

            if chosen_nodes.is_some() {
                if reason == BackfillReason::Preemptible {
                    hold.borrowers.push(demand);
                }
                hold.is_lasting = true;
                return true;
            }
        }
        false
    }

    /// Returns nodes for a class that did not fit until the reservation `hold_index` was given
    /// back.
    fn nodes_with_hold(&self, class: usize, hold_index: usize) -> Option<Vec<usize>> {
        let (view, class) = (&self.view, &self.classes[class].class);
        let reserved = self.holds[hold_index].nodes.iter().map(|node| node.node_index);
        let fitting = reserved.filter(|&node_index| fits(view, node_index, class));
        let best =
            fitting.min_by_key(|&node_index| cost(view, node_index, class, &self.workload))?;
        if class.gang_size == 1 { Some(vec![best]) } else { pick_once(view, class, &self.workload) }
    }

    /// Ends the pass. Gives all withheld resources back and marks their nodes as reserved, so that
    /// wait reasons distinguish reserved resources from busy ones.
    pub(super) fn release_holds(&mut self) {
        let mut lasting_priority = None;
        for (hold_index, hold) in self.holds.iter_mut().enumerate().rev() {
            // A lasting reservation goes first in the next pass, and must not overtake an earlier
            // one.
            let priority = Some(self.queue[hold.demand].priority);
            hold.is_lasting |= priority == lasting_priority;
            if hold.is_lasting {
                lasting_priority = priority;
            }

            for node in hold.nodes.iter().filter(|node| node.has_withheld) {
                self.view.nodes[node.node_index].first_reservation_number = hold_index + 1;
            }
            hold.nodes.iter().for_each(|node| node.release(&mut self.view));
        }
    }

    pub(super) fn reservations(&self) -> Vec<Reservation> {
        let key = |&demand: &usize| self.queue[demand].key.clone();
        let reservation = |hold: &ResourceHold| Reservation {
            task: key(&hold.demand),
            nodes: hold
                .nodes
                .iter()
                .map(|node| self.view.nodes[node.node_index].name.clone())
                .collect(),
            starts_within_ms: hold.starts_within_ms,
            borrowers: hold.borrowers.iter().map(key).collect(),
        };
        self.holds.iter().map(reservation).collect()
    }

    pub(super) fn queue_memory(&self) -> QueueMemory {
        let named_shortfall =
            |node: &NodeHold| (self.view.nodes[node.node_index].name.clone(), node.shortfall);
        let lasting = self.holds.iter().filter(|hold| hold.is_lasting);
        let lasting =
            lasting.map(|hold| (hold.demand, hold.nodes.iter().map(named_shortfall).collect()));
        let reservations =
            lasting.chain(self.quota_holders.iter().map(|&demand| (demand, Vec::new())));
        let reservations = reservations.map(|(demand, nodes)| LastingReservation {
            task: self.queue[demand].key.clone(),
            nodes,
        });
        QueueMemory {
            reservations: reservations.collect(),
            last_served: self.accounts.last_served(),
        }
    }
}

/// Returns whether the demand has to gather several GPUs or nodes.
fn is_large(demand: &Demand) -> bool {
    demand.resources.gpu.count > 1 || demand.gang_size() > 1
}
