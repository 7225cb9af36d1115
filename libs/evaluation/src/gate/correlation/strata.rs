//! Removes the effect of *strata*: the fixed parts of a test, such as its suites and classes. Two
//! models may differ by another amount in each, and the interval still holds.

use std::collections::BTreeMap;

use crate::results::Table;

/// Parts with fewer examples on average are not strata.
const STRATUM_SIZE_MIN: usize = 5;

/// Subtracts the mean of each file, and that of each class if the test is sorted by class.
pub(super) fn centred_within_strata(
    table: &Table,
    examples: &[usize],
    by_row: &[u32],
    influence: &[f64],
) -> Vec<f64> {
    let file =
        |position: u32| table.file_position(examples[position as usize]).map(|(file, _)| file);
    let class = |position: u32| table.target(examples[position as usize]);

    let mut centred = influence.to_vec();
    centre_runs(&mut centred, &Vec::from_iter(0..examples.len() as u32), class);
    centre_runs(&mut centred, by_row, class);
    centre_runs(&mut centred, by_row, file);
    centred
}

/// Centres each run of equal keys in `order`, unless a key recurs or the runs are short.
fn centre_runs<K: Ord>(values: &mut [f64], order: &[u32], key: impl Fn(u32) -> K) {
    let mut runs = BTreeMap::new();
    let mut rest = order;
    while let Some(first) = rest.first().map(|position| key(*position)) {
        let length = rest.iter().take_while(|position| key(**position) == first).count();
        if runs.insert(first, &rest[..length]).is_some()
            || runs.len() * STRATUM_SIZE_MIN > order.len()
        {
            return;
        }
        rest = &rest[length..];
    }

    for run in runs.into_values() {
        let positions = run.iter().map(|position| *position as usize);
        // Starting from one of the values makes equal ones exactly 0.
        let origin = values[run[0] as usize];
        let sum: f64 = positions.clone().map(|position| values[position] - origin).sum();
        for position in positions {
            values[position] = values[position] - origin - sum / run.len() as f64;
        }
    }
}
