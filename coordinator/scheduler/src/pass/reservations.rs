//! Decides which waiting demands get a reservation, and backfills around them.
//!
//! Each priority class has one reservation for a demand with GPUs and one for a demand without.
//! Demands for which work is being preempted have theirs in addition.

use std::collections::{BTreeMap, BTreeSet};

use super::SchedulingPass;
use crate::accounts::FairRank;
use crate::backfill::{BackfillGround, NodeHold, ResourceHold, latest_start_ms};
use crate::candidates::pick_once;
use crate::fair_order::QueueEntry;
use crate::predicate::fits;
use crate::reserve::ReservationSearch;
use crate::score::cost;
use crate::sharing::LastingReservation;
use crate::{Demand, QueueMemory, Reservation};

/// Maximum number of demands per class and resource for which a pass looks for a second reservation.
/// Each search reads all nodes.
const SECOND_SEARCHES_MAX: usize = 8;

/// The reservations of one priority class during a pass.
pub(super) struct ClassReservations {
    /// The demands that go before the fair order, by precedence, with their previous nodes.
    lasting: Vec<(usize, BTreeMap<usize, u64>)>,
    /// The demands that reserved their project's quota in the previous pass.
    pub(super) with_quota_reserved: BTreeSet<usize>,
    /// For GPUs and CPUs, the users whose demands have a reservation.
    holders: [Vec<usize>; 2],
    second_searches: [usize; 2],
}

impl ClassReservations {
    pub(super) fn new(pass: &SchedulingPass<'_>, entries: &[QueueEntry]) -> Self {
        let remembered = pass.sharing.memory.reservations.iter().enumerate();
        let remembered: BTreeMap<_, _> =
            remembered.map(|(at, one)| (&one.task, (at, one))).collect();
        let (mut lasting, mut with_quota_reserved) = (Vec::new(), BTreeSet::new());
        for &QueueEntry { demand: index, position } in entries {
            let demand = &pass.queue[index];
            let known = remembered.get(&demand.key);
            let is_owed = demand.has_borrowers || !demand.promised.is_empty();
            if known.is_none() && !is_owed {
                continue;
            }
            // A trial must not gather GPUs that its owner would have to give back.
            if demand.promised.is_empty() && pass.accounts.rank(index) == FairRank::Surplus {
                continue;
            }
            let nodes = known.map_or(&[][..], |(_, one)| &one.nodes);
            if nodes.is_empty() && !is_owed {
                with_quota_reserved.insert(index);
                continue;
            }
            let promised = demand.promised.iter().map(|name| (name, 0));
            let nodes = nodes.iter().map(|(name, missing)| (name, *missing));
            let before = nodes.filter(|_| !demand.is_made_room).chain(promised);
            let before =
                before.filter_map(|(name, missing)| Some((pass.view.number(name)?, missing)));
            let age = known.map_or(usize::MAX, |&(at, _)| at);
            lasting.push(((demand.promised.is_empty(), age, position), index, before.collect()));
        }
        lasting.sort();
        Self {
            lasting: lasting.into_iter().map(|(_, demand, before)| (demand, before)).collect(),
            with_quota_reserved,
            holders: Default::default(),
            second_searches: [0; 2],
        }
    }

    pub(super) fn lasting_demands(&self) -> Vec<usize> {
        self.lasting.iter().map(|&(demand, _)| demand).collect()
    }

    fn previous_nodes(&self, demand: usize) -> Option<&BTreeMap<usize, u64>> {
        self.lasting.iter().find(|(one, _)| *one == demand).map(|(_, nodes)| nodes)
    }
}

impl SchedulingPass<'_> {
    /// Reserves resources for a demand that does not fit, if it is its turn.
    pub(super) fn reserve(&mut self, index: usize, class: &mut ClassReservations) {
        let (demand, charge) = (&self.queue[index], self.accounts.charges[index]);
        let before = class.previous_nodes(index).cloned();
        if before.is_some() && demand.is_made_room {
            let hold = self.hold(index, before.into_iter().flatten().collect());
            return self.keep(ResourceHold { is_lasting: true, ..hold });
        }
        let holders = &class.holders[charge.resource];
        let is_first = holders.is_empty();
        // The first reservation can go to other users forever if this user's own smaller tasks keep
        // passing this one, and so keep the user's usage up.
        let is_second = holders.len() == 1
            && holders[0] != charge.user
            && self.limits.now_ms.saturating_sub(charge.since_ms) >= self.limits.reserve_after_ms
            && class.second_searches[charge.resource] < SECOND_SEARCHES_MAX;
        let was_lasting = before.is_some();
        if (was_lasting || is_first || is_second)
            && let Some(nodes) = self.search(index, before.unwrap_or_default())
        {
            let hold = self.hold(index, nodes);
            // A task for one GPU needs no protection until it has gathered something. If it kept its
            // place, every backlog would be one task ahead of a newcomer.
            let has_gathered = hold.has_gathered(&self.classes[hold.class].class);
            if was_lasting || is_first || has_gathered {
                class.holders[charge.resource].push(charge.user);
                let is_lasting = was_lasting || has_gathered || is_large(demand);
                return self.keep(ResourceHold { is_lasting, ..hold });
            }
            class.second_searches[charge.resource] += 1;
        }
        if class.with_quota_reserved.contains(&index) && self.is_reservable(index) {
            self.quotas.keep(demand);
            self.quota_holders.push(index);
        }
    }

    /// Reserves the rest of the project's quota for the demand if it could start once other tasks
    /// finish. If it could not, the reservation would block later demands for nothing.
    pub(super) fn reserve_remaining_quota(&mut self, index: usize, class: &ClassReservations) {
        let demand = &self.queue[index];
        if self.quotas.should_reserve_remaining_quota(demand) && self.is_reservable(index) {
            self.quotas.keep_rest(demand);
            if is_large(demand) || class.previous_nodes(index).is_some() {
                self.quota_holders.push(index);
            }
        }
    }

    fn is_reservable(&mut self, index: usize) -> bool {
        let known = self.classes[self.class_numbers[index]].is_reservable;
        known.unwrap_or_else(|| self.search(index, BTreeMap::new()).is_some())
    }

    fn search(&mut self, index: usize, before: BTreeMap<usize, u64>) -> Option<Vec<(usize, u64)>> {
        let (demand, entry) = (&self.queue[index], &mut self.classes[self.class_numbers[index]]);
        if entry.is_reservable == Some(false) && demand.promised.is_empty() {
            return None;
        }
        let (view, lender) = (&self.view, demand.has_borrowers.then_some(&demand.key));
        let is_own = |number: usize| {
            before.contains_key(&number) || demand.promised.contains(view.nodes[number].name)
        };
        let search = ReservationSearch {
            view,
            sharing: self.sharing,
            class: &entry.class,
            lender,
            before: &before,
        };
        let nodes = search.nodes(|number| !view.nodes[number].promised || is_own(number));
        if before.is_empty() {
            entry.is_reservable = Some(nodes.is_some());
        }
        nodes
    }

    fn hold(&self, demand: usize, nodes: Vec<(usize, u64)>) -> ResourceHold {
        let Self { view, sharing, queue, .. } = self;
        let number = self.class_numbers[demand];
        let (class, task) = (&self.classes[number].class, &queue[demand].key);
        let starts_within_ms = nodes.iter().try_fold(0, |latest: u64, &(node, _)| {
            Some(latest.max(latest_start_ms(view, sharing, class, task, node)?))
        });
        let nodes = nodes.into_iter().map(|node| NodeHold::new(view, sharing, queue, class, node));
        ResourceHold {
            demand,
            class: number,
            nodes: nodes.collect(),
            starts_within_ms,
            is_lasting: false,
            borrowers: Vec::new(),
        }
    }

    fn keep(&mut self, hold: ResourceHold) {
        self.quotas.keep(&self.queue[hold.demand]);
        for node in &hold.nodes {
            node.withhold(&mut self.view);
            self.view.touched.push(node.number);
        }
        self.holds.push(hold);
    }

    /// Places the demand on the resources of one reservation, if that cannot delay the reserved
    /// demand. Returns whether it did.
    pub(super) fn backfill(&mut self, demand: usize) -> bool {
        let class = self.class_numbers[demand];
        for at in 0..self.holds.len() {
            let hold = &self.holds[at];
            if !hold.nodes.iter().any(|node| node.has_withheld)
                || self.classes[class].too_small_holds.contains(&at)
            {
                continue;
            }
            let Some(ground) = hold.admits(&self.queue[hold.demand], &self.queue[demand]) else {
                continue;
            };
            hold.nodes.iter().for_each(|node| node.give_back(&mut self.view));
            let found = self.nodes_with_hold(class, at);
            match &found {
                Some(nodes) => self.place(demand, nodes),
                None => _ = self.classes[class].too_small_holds.insert(at),
            }
            let hold = &mut self.holds[at];
            let reserved = &self.classes[hold.class].class;
            for node in &mut hold.nodes {
                if found.iter().flatten().any(|&number| number == node.number) {
                    let place = (node.number, node.missing);
                    let new = NodeHold::new(&self.view, self.sharing, self.queue, reserved, place);
                    (node.held, node.wanted) = (new.held, new.wanted);
                }
                node.withhold(&mut self.view);
            }
            if found.is_some() {
                if ground == BackfillGround::Preemptible {
                    hold.borrowers.push(demand);
                }
                hold.is_lasting = true;
                return true;
            }
        }
        false
    }

    /// Returns nodes for a class that did not fit until the reservation `at` was given back.
    fn nodes_with_hold(&self, class: usize, at: usize) -> Option<Vec<usize>> {
        let (view, class) = (&self.view, &self.classes[class].class);
        let reserved = self.holds[at].nodes.iter().map(|node| node.number);
        let fitting = reserved.filter(|&number| fits(view, number, class));
        let best = fitting.min_by_key(|&number| cost(view, number, class, &self.typical))?;
        if class.gang == 1 { Some(vec![best]) } else { pick_once(view, class, &self.typical) }
    }

    /// Ends the pass. Gives all withheld resources back and marks their nodes as reserved, so that
    /// wait reasons distinguish reserved resources from busy ones.
    pub(super) fn release_holds(&mut self) {
        let mut lasting_class = None;
        for (at, hold) in self.holds.iter_mut().enumerate().rev() {
            // A lasting reservation goes first in the next pass, and must not overtake an earlier one.
            let class = Some(self.queue[hold.demand].priority);
            hold.is_lasting |= class == lasting_class;
            if hold.is_lasting {
                lasting_class = class;
            }
            for node in hold.nodes.iter().filter(|node| node.has_withheld) {
                self.view.nodes[node.number].reserved = at + 1;
            }
            hold.nodes.iter().for_each(|node| node.give_back(&mut self.view));
        }
    }

    pub(super) fn reservations(&self) -> Vec<Reservation> {
        let key = |&demand: &usize| self.queue[demand].key.clone();
        let reservation = |hold: &ResourceHold| Reservation {
            task: key(&hold.demand),
            nodes: hold
                .nodes
                .iter()
                .map(|node| self.view.nodes[node.number].name.clone())
                .collect(),
            starts_within_ms: hold.starts_within_ms,
            borrowers: hold.borrowers.iter().map(key).collect(),
        };
        self.holds.iter().map(reservation).collect()
    }

    pub(super) fn memory(&self) -> QueueMemory {
        let place = |node: &NodeHold| (self.view.nodes[node.number].name.clone(), node.missing);
        let lasting = self.holds.iter().filter(|hold| hold.is_lasting);
        let lasting = lasting.map(|hold| (hold.demand, hold.nodes.iter().map(place).collect()));
        let all = lasting.chain(self.quota_holders.iter().map(|&demand| (demand, Vec::new())));
        let all =
            all.map(|(at, nodes)| LastingReservation { task: self.queue[at].key.clone(), nodes });
        QueueMemory { reservations: all.collect(), served: self.accounts.served() }
    }
}

/// Returns whether the demand has to gather several GPUs or nodes.
fn is_large(demand: &Demand) -> bool {
    demand.resources.gpu.count > 1 || demand.gang() > 1
}
