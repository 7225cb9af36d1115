//! Removes the effect of *strata*: the fixed parts of a test, such as its suites and classes. Two
//! models may differ by another amount in each, and the interval still holds.

use std::collections::BTreeSet;

use crate::results::Table;

/// Parts with fewer examples on average are not strata.
const STRATUM_SIZE_MIN: usize = 5;

/// Subtracts the mean of each file, and that of each class if the test is sorted by class.
pub(super) fn centred_within_strata(
    table: &Table,
    examples: &[usize],
    influence: &[f64],
) -> Vec<f64> {
    let row = |position: usize| table.file_position(examples[position]);
    let class = |position: usize| table.target(examples[position]);

    let mut centred = influence.to_vec();
    let mut order = Vec::from_iter(0..examples.len());
    centre_runs(&mut centred, &order, class);
    order.sort_by_cached_key(|position| row(*position));
    centre_runs(&mut centred, &order, class);
    centre_runs(&mut centred, &order, |position| row(position).map(|(file, _)| file));
    centred
}

/// Centres each run of equal keys in `order`, unless a key recurs or the runs are short.
fn centre_runs<K: Ord>(values: &mut [f64], order: &[usize], key: impl Fn(usize) -> K) {
    let runs = || order.chunk_by(|a, b| key(*a) == key(*b));
    let mut seen = BTreeSet::new();
    if !runs().all(|run| seen.insert(key(run[0])) && seen.len() * STRATUM_SIZE_MIN <= order.len()) {
        return;
    }

    for run in runs() {
        // Starting from one of the values makes equal ones exactly 0.
        let origin = values[run[0]];
        let sum: f64 = run.iter().map(|position| values[*position] - origin).sum();
        for position in run {
            values[*position] = values[*position] - origin - sum / run.len() as f64;
        }
    }
}
