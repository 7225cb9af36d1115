//! Finds a version of a model or a dataset by its number.

use std::cmp::Ordering;

use rpds::VectorSync;

/// Returns the position of the version `number` in `versions`, which are sorted by `number_of`.
pub(super) fn position_of<V>(
    versions: &VectorSync<V>,
    number: u64,
    number_of: impl Fn(&V) -> u64,
) -> Option<usize> {
    let (mut start, mut end) = (0, versions.len());
    while start < end {
        let middle = start + (end - start) / 2;
        match number_of(versions.get(middle)?).cmp(&number) {
            Ordering::Equal => return Some(middle),
            Ordering::Less => start = middle + 1,
            Ordering::Greater => end = middle,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_found_across_gaps() {
        let numbers: VectorSync<u64> = [1, 2, 5, 1_000].into_iter().collect();
        let position = |number| position_of(&numbers, number, |number| *number);
        assert_eq!([1, 2, 5, 1_000].map(position), [0, 1, 2, 3].map(Some));
        assert_eq!([0, 3, 4, u64::MAX].map(position), [None; 4]);
    }
}
