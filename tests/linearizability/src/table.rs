//! The operations on one object, indexed for the search.

use std::collections::HashMap;

use crate::model::{Operation, SequentialModel};
use crate::visited::of_operation;

/// One operation.
#[derive(Debug)]
pub(crate) struct OperationRow<'a, M: SequentialModel> {
    pub(crate) id: usize,
    pub(crate) call: &'a M::Call,
    pub(crate) answer: Option<&'a M::Answer>,
    pub(crate) only_looks: bool,
    /// Equivalence class, shared by operations with the same call and response.
    pub(crate) class: u32,
    pub(crate) fingerprint: u128,
}

/// Completed operations sorted by response time, followed by those with no response, sorted by
/// invocation time.
#[derive(Debug)]
pub(crate) struct OperationTable<'a, M: SequentialModel> {
    pub(crate) rows: Vec<OperationRow<'a, M>>,
    /// Number of completed operations.
    pub(crate) answered: usize,
    /// For each completed operation, the end of its range in `open`.
    open_end: Vec<usize>,
    /// For each completed operation, the sorted operations that were in flight at its response and
    /// completed later. Each range has at most one entry per client.
    open: Vec<u32>,
    /// For each completed operation, the number of operations with no response that were invoked by
    /// the time it completed.
    unanswered: Vec<usize>,
    /// For each operation with no response, the previous such operation with the same call.
    twins: Vec<Option<usize>>,
}

impl<'a, M: SequentialModel> OperationTable<'a, M> {
    pub(crate) fn new(model: &M, operations: &'a [Operation<M::Call, M::Answer>]) -> Self {
        let mut sorted: Vec<_> = operations.iter().collect();
        sorted.sort_by_key(|operation| match operation.answered() {
            Some(place) => (0, place),
            None => (1, (operation.called_at, operation.id)),
        });
        let answered = sorted.partition_point(|operation| operation.answer.is_some());

        let mut classes = HashMap::new();
        let mut rows = Vec::with_capacity(sorted.len());
        let mut twins = Vec::new();
        let mut last = HashMap::new();
        for (number, operation) in sorted.iter().enumerate() {
            let answer = operation.answer.as_ref().map(|(_, answer)| answer);
            let fresh = classes.len() as u32;
            let class = *classes.entry((&operation.call, answer)).or_insert(fresh);
            if answer.is_none() {
                twins.push(last.insert(class, number));
            }
            rows.push(OperationRow {
                id: operation.id,
                call: &operation.call,
                answer,
                only_looks: answer.is_some_and(|answer| model.only_looks(&operation.call, answer)),
                class,
                fingerprint: of_operation(number),
            });
        }

        let mut by_call: Vec<usize> = (0..answered).collect();
        by_call.sort_by_key(|number| sorted[*number].called_at);
        let (mut by_call, mut now) = (by_call.into_iter().peekable(), Vec::new());
        let (mut open, mut open_end, mut unanswered) = (Vec::new(), Vec::new(), Vec::new());
        for number in 0..answered {
            let moment = sorted[number].answered().map_or(u64::MAX, |(at, _)| at);
            while let Some(called) = by_call.next_if(|called| sorted[*called].called_at <= moment) {
                let called = called as u32;
                let place = now.partition_point(|other| *other < called);
                now.insert(place, called);
            }
            // Operations that completed earlier are already removed, so this removes only the first
            // entry.
            now.retain(|other| *other as usize > number);
            open.extend_from_slice(&now);
            open_end.push(open.len());
            let loose = &sorted[answered..];
            unanswered.push(loose.partition_point(|operation| operation.called_at <= moment));
        }
        Self { rows, answered, open_end, open, unanswered, twins }
    }

    /// Returns `due`, followed by the completed operations that may be linearized before it.
    pub(crate) fn answered_candidates(&self, due: usize) -> impl Iterator<Item = usize> {
        let begin = if due == 0 { 0 } else { self.open_end[due - 1] };
        let open = &self.open[begin..self.open_end[due]];
        std::iter::once(due).chain(open.iter().map(|number| *number as usize))
    }

    /// Returns the candidate at `position` among `due` and the operations that may be linearized
    /// before it. Operations with no response come last.
    pub(crate) fn candidate(&self, due: usize, position: usize) -> Option<usize> {
        let begin = if due == 0 { 0 } else { self.open_end[due - 1] };
        let open = &self.open[begin..self.open_end[due]];
        match position {
            0 => Some(due),
            _ if position <= open.len() => Some(open[position - 1] as usize),
            _ => {
                let loose = position - 1 - open.len();
                (loose < self.unanswered[due]).then_some(self.answered + loose)
            }
        }
    }

    /// Returns whether an operation that is identical except for its times should be linearized
    /// before `number`. If both are candidates, it suffices to try whichever completed, or was
    /// invoked, first.
    pub(crate) fn yields(&self, due: usize, number: usize, taken: &[bool]) -> bool {
        if number >= self.answered {
            return self.twins[number - self.answered].is_some_and(|twin| !taken[twin]);
        }
        self.answered_candidates(due)
            .take_while(|other| *other != number)
            .any(|other| !taken[other] && self.rows[other].class == self.rows[number].class)
    }
}
