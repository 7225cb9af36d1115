//! The search for a linearization.
//!
//! This is the algorithm of Wing and Gong, with Lowe's memoization of configurations ("Testing for
//! linearizability", 2017): a set of linearized operations and the resulting state is explored
//! once, regardless of order. As in Lowe's just-in-time variant, an operation is linearized only
//! when a response is due, either its own or that of an operation that depends on it. An operation
//! with no response therefore costs nothing until its effect is observed. The search uses an
//! explicit stack, so long histories need no deep recursion.

use std::time::Instant;

use crate::model::SequentialModel;
use crate::table::OperationTable;
use crate::visited::{VisitedSet, of_state};

/// Number of steps between deadline checks.
const STEPS_PER_LOOK: u32 = 256;

/// The deadline and memory limit of a search.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SearchBudget {
    pub(crate) deadline: Instant,
    pub(crate) memory_bytes: usize,
}

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchOutcome {
    Order,
    /// No linearization exists.
    Nothing,
    TimedOut,
}

/// A configuration whose successors are being explored.
#[derive(Debug)]
struct SearchFrame<S> {
    /// The first completed operation that is not linearized yet.
    due: usize,
    state: S,
    /// Number of operations linearized before the step that led here.
    order_len: usize,
    /// The next successor to try: `position` selects the candidate, and `branch` one of its
    /// resulting states.
    position: usize,
    branch: usize,
    /// The state before the step that led here, if that operation has no response and its effect
    /// has not been observed yet.
    unseen: Option<S>,
}

/// A linearization search over one operation table.
#[derive(Debug)]
pub(crate) struct Search<'a, M: SequentialModel> {
    model: &'a M,
    table: &'a OperationTable<'a, M>,
    budget: SearchBudget,
    frames: Vec<SearchFrame<M::State>>,
    /// The linearized operations, in order. `taken` holds the same set as a flag per operation.
    pub(crate) order: Vec<usize>,
    taken: Vec<bool>,
    /// Fingerprint of the set of linearized operations.
    fingerprint: u128,
    seen: VisitedSet,
    /// At least this many operations, in response order, are linearizable.
    pub(crate) farthest: usize,
    /// The final state of the linearization that was found.
    pub(crate) end: Option<M::State>,
    next: Vec<M::State>,
}

impl<'a, M: SequentialModel> Search<'a, M> {
    pub(crate) fn new(
        model: &'a M,
        table: &'a OperationTable<'a, M>,
        budget: SearchBudget,
    ) -> Self {
        Self {
            model,
            table,
            budget,
            frames: Vec::new(),
            order: Vec::new(),
            taken: vec![false; table.rows.len()],
            fingerprint: 0,
            seen: VisitedSet::new(budget.memory_bytes),
            farthest: 0,
            end: None,
            next: Vec::new(),
        }
    }

    /// Searches for a linearization.
    pub(crate) fn run(&mut self) -> SearchOutcome {
        if self.enter(0, 0, self.model.start(), None) {
            return SearchOutcome::Order;
        }
        let mut steps = 0u32;
        while !self.frames.is_empty() {
            steps = steps.wrapping_add(1);
            if steps.is_multiple_of(STEPS_PER_LOOK) && Instant::now() >= self.budget.deadline {
                return SearchOutcome::TimedOut;
            }
            match self.way_on() {
                Some((number, state, unseen)) => {
                    let (due, order_len) =
                        (self.frames[self.frames.len() - 1].due, self.order.len());
                    self.take(number);
                    if self.enter(due, order_len, state, unseen) {
                        return SearchOutcome::Order;
                    }
                }
                None => {
                    if let Some(frame) = self.frames.pop() {
                        self.give_back(frame.order_len);
                    }
                }
            }
        }
        SearchOutcome::Nothing
    }

    /// Returns the next operation that can be linearized in the top configuration, the resulting
    /// state, and the value for [`SearchFrame::unseen`].
    fn way_on(&mut self) -> Option<(usize, M::State, Option<M::State>)> {
        let Self { model, table, frames, taken, next, .. } = self;
        let frame = frames.last_mut()?;
        loop {
            let number = table.candidate(frame.due, frame.position)?;
            next.clear();
            if !taken[number] && (frame.branch > 0 || !table.yields(frame.due, number, taken)) {
                let row = &table.rows[number];
                model.step(&frame.state, row.call, row.answer, next);
            }
            if frame.branch >= next.len() {
                (frame.position, frame.branch) = (frame.position + 1, 0);
                continue;
            }
            let state = next.swap_remove(frame.branch);
            frame.branch += 1;
            let row = &table.rows[number];
            // An operation with no response is optional. Skip it if it changes nothing ...
            if row.answer.is_none() && state == frame.state {
                continue;
            }
            // ... or if this step would have reached the same state without it.
            if let Some(before) = &frame.unseen {
                next.clear();
                model.step(before, row.call, row.answer, next);
                if next.contains(&state) {
                    continue;
                }
            }
            let unseen = row.answer.is_none().then(|| frame.state.clone());
            return Some((number, state, unseen));
        }
    }

    /// Enters a configuration unless it was visited before or is a dead end. Returns `true` if it
    /// completes the linearization.
    fn enter(
        &mut self,
        due: usize,
        order_len: usize,
        state: M::State,
        unseen: Option<M::State>,
    ) -> bool {
        let taken = self.order.len();
        let Some(due) = self.settle(due, &state) else {
            self.give_back(order_len);
            return false;
        };
        if due == self.table.answered {
            self.end = Some(state);
            return true;
        }
        if !self.seen.is_new(self.fingerprint ^ of_state(&state)) {
            self.give_back(order_len);
            return false;
        }
        let unseen = unseen.filter(|_| self.order.len() == taken);
        self.frames.push(SearchFrame { due, state, order_len, position: 0, branch: 0, unseen });
        false
    }

    /// Linearizes all read-only operations that fit now. Returns the operation that is due next, or
    /// `None` if some operation can no longer fit.
    fn settle(&mut self, mut due: usize, state: &M::State) -> Option<usize> {
        let (model, table) = (self.model, self.table);
        loop {
            while due < table.answered && self.taken[due] {
                due += 1;
            }
            if due == table.answered {
                return Some(due);
            }
            self.farthest = self.farthest.max(due);
            for number in table.answered_candidates(due) {
                let row = &table.rows[number];
                let Some(answer) = row.answer.filter(|_| !self.taken[number]) else { continue };
                if row.only_looks {
                    self.next.clear();
                    model.step(state, row.call, row.answer, &mut self.next);
                    if self.next.len() == 1 && self.next[0] == *state {
                        self.take(number);
                        continue;
                    }
                }
                if model.is_too_late(state, row.call, answer) {
                    return None;
                }
            }
            if !self.taken[due] {
                return Some(due);
            }
        }
    }

    fn take(&mut self, number: usize) {
        self.taken[number] = true;
        self.order.push(number);
        self.fingerprint ^= self.table.rows[number].fingerprint;
    }

    fn give_back(&mut self, order_len: usize) {
        for number in self.order.drain(order_len..) {
            self.taken[number] = false;
            self.fingerprint ^= self.table.rows[number].fingerprint;
        }
    }
}
