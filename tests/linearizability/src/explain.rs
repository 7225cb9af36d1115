//! Builds a counterexample: the shortest prefix of a history that is not linearizable, and the
//! operations in it that conflict.

use std::collections::BTreeSet;
use std::time::Instant;

use crate::model::{Operation, SequentialModel};
use crate::search::{Search, SearchBudget, SearchOutcome};
use crate::table::OperationTable;

/// Explains why the operations on one object are not linearizable. Operations are identified by
/// their IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Counterexample<S> {
    /// Number of responses, in time order, that are still linearizable.
    pub fitting: usize,
    /// The operation whose response first makes the history non-linearizable.
    pub culprit: usize,
    /// Operations whose responses and timing rule out the culprit, whatever the other operations
    /// did. Sorted by invocation time.
    pub with: Vec<usize>,
    /// Other operations that were concurrent with the culprit or have an unknown outcome. Sorted by
    /// invocation time.
    pub around: Vec<usize>,
    /// A linearization of the operations completed before the culprit's response, with any pending
    /// ones that it requires, possibly including the culprit. Empty if the search timed out.
    pub order: Vec<usize>,
    /// The state after `order`.
    pub state: Option<S>,
}

type Operations<M> = Vec<Operation<<M as SequentialModel>::Call, <M as SequentialModel>::Answer>>;

/// Explains why `operations` are not linearizable. The first `farthest` of them, in response order,
/// are known to be. On timeout, the result has a longer prefix and more operations than necessary.
pub(crate) fn explain<M: SequentialModel>(
    model: &M,
    operations: &[Operation<M::Call, M::Answer>],
    farthest: usize,
    budget: SearchBudget,
) -> Counterexample<M::State> {
    let found = |operations: &[Operation<_, _>]| {
        if Instant::now() >= budget.deadline {
            return SearchOutcome::TimedOut;
        }
        Search::new(model, &OperationTable::new(model, operations), budget).run()
    };
    let mut answers: Vec<_> = operations.iter().filter_map(Operation::answered).collect();
    answers.sort_unstable();

    // Prefixes are linearizable up to some length and never beyond it, so search for that length.
    let (mut low, mut high, mut stride) = (farthest, answers.len().saturating_sub(1), 0);
    while low < high {
        let middle = if stride < high - low { low + stride } else { low + (high - low) / 2 };
        match found(&until::<M>(operations, answers[middle])) {
            SearchOutcome::Order => (low, stride) = (middle + 1, stride.saturating_mul(2).max(1)),
            SearchOutcome::Nothing => (high, stride) = (middle, usize::MAX),
            SearchOutcome::TimedOut => break,
        }
    }
    let last = answers.get(high).copied().unwrap_or_default();
    let (beginning, culprit) = (until::<M>(operations, last), last.1);
    let mut others = beginning.clone();
    for operation in others.iter_mut().filter(|operation| operation.id == culprit) {
        operation.answer = None;
    }
    let table = OperationTable::new(model, &others);
    let mut search = Search::new(model, &table, budget);
    search.run();
    let (order, state) = match search.end.take() {
        Some(state) => (search.order.iter().map(|at| table.rows[*at].id).collect(), Some(state)),
        None => (Vec::new(), None),
    };

    let with =
        needed::<M>(&beginning, culprit, |operations| found(operations) == SearchOutcome::Nothing);
    let called = beginning.iter().find(|operation| operation.id == culprit);
    let called = called.map_or(0, |operation| operation.called_at);
    let is_around = |operation: &&Operation<_, _>| {
        operation.id != culprit
            && !with.contains(&operation.id)
            && operation.answer.as_ref().is_none_or(|(at, _)| *at >= called)
    };
    Counterexample {
        fitting: high,
        culprit,
        around: by_call(beginning.iter().filter(is_around)),
        with: by_call(beginning.iter().filter(|operation| with.contains(&operation.id))),
        order,
        state,
    }
}

fn until<M: SequentialModel>(
    operations: &[Operation<M::Call, M::Answer>],
    answer: (u64, usize),
) -> Operations<M> {
    operations.iter().filter_map(|operation| operation.until(answer)).collect()
}

fn by_call<'a, C: 'a, A: 'a>(operations: impl Iterator<Item = &'a Operation<C, A>>) -> Vec<usize> {
    let mut sorted: Vec<_> =
        operations.map(|operation| (operation.called_at, operation.id)).collect();
    sorted.sort_unstable();
    sorted.into_iter().map(|(_, id)| id).collect()
}

/// Returns the completed operations that conflict with `culprit`.
///
/// Dropping a response can only allow more orders, so a response that can be dropped without
/// allowing one is not part of the conflict. Responses are dropped in halves, quarters and so on,
/// since nearly all of a long history is irrelevant.
fn needed<M: SequentialModel>(
    operations: &[Operation<M::Call, M::Answer>],
    culprit: usize,
    has_none: impl Fn(&[Operation<M::Call, M::Answer>]) -> bool,
) -> BTreeSet<usize> {
    let mut operations = operations.to_vec();
    let mut kept: Vec<usize> = (0..operations.len())
        .filter(|at| operations[*at].answer.is_some() && operations[*at].id != culprit)
        .collect();
    let mut size = kept.len();
    while size > 0 {
        let mut at = 0;
        while at < kept.len() {
            let part = at..(at + size).min(kept.len());
            let mut fewer = operations.clone();
            for number in &kept[part.clone()] {
                fewer[*number].answer = None;
            }
            if has_none(&fewer) {
                operations = fewer;
                kept.drain(part);
            } else {
                at = part.end;
            }
        }
        size /= 2;
    }
    kept.into_iter().map(|at| operations[at].id).collect()
}
