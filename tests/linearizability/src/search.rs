//! The search for an order in which all operations can have taken effect.
//!
//! It is that of Wing and Gong, with the configurations of Lowe ("Testing for linearizability", 2017): a set
//! of operations that took effect and the state after them are looked at once, whatever the order was. As in
//! his just-in-time variant an operation takes effect only when an answer is due, its own or that of one
//! which needs it before; so an operation without an answer costs nothing until somebody sees its effect.
//! The search is a loop over a stack of its own: a long history needs no deep recursion.

use std::time::Instant;

use crate::model::SequentialModel;
use crate::table::OperationTable;
use crate::visited::{VisitedSet, of_state};

/// Steps between two looks at the clock.
const STEPS_PER_LOOK: u32 = 256;

/// What a search may use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SearchBudget {
    pub(crate) deadline: Instant,
    pub(crate) memory_bytes: usize,
}

/// What came of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchOutcome {
    Order,
    /// There is none.
    Nothing,
    TimedOut,
}

/// A configuration whose ways on are being tried.
#[derive(Debug)]
struct SearchFrame<S> {
    /// The first answered operation that has not taken effect.
    due: usize,
    state: S,
    /// How many had taken effect before the step that led here.
    order_len: usize,
    /// The next way to try: which candidate, and which of the states that it can lead to.
    position: usize,
    branch: usize,
    /// The state before that step, if it was an unanswered operation and nothing has seen its effect yet.
    unseen: Option<S>,
}

/// The search over one table.
#[derive(Debug)]
pub(crate) struct Search<'a, M: SequentialModel> {
    model: &'a M,
    table: &'a OperationTable<'a, M>,
    budget: SearchBudget,
    frames: Vec<SearchFrame<M::State>>,
    /// What took effect, in order, and the same by number.
    pub(crate) order: Vec<usize>,
    taken: Vec<bool>,
    /// Of the set of what took effect.
    fingerprint: u128,
    seen: VisitedSet,
    /// So many operations, by the time of their answers, have an order; there may be more.
    pub(crate) farthest: usize,
    /// The state after the order that was found.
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

    /// Looks for an order.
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

    /// The next operation that may take effect in the newest configuration, the state after it, and what
    /// [`SearchFrame::unseen`] is to be.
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
            // What has no answer need not take effect: not if nothing comes of it ...
            if row.answer.is_none() && state == frame.state {
                continue;
            }
            // ... nor if this step would have led to the same state without it.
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

    /// Goes on to a configuration, unless it is known or leads nowhere. Says whether it is the last.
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

    /// Lets all operations take effect that only look and fit now. Answers with the one that is due then;
    /// `None` if one came too late.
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
