//! Divides a sequence into consecutive groups, such as rows into answers.

use std::ops::Range;

/// The boundaries of consecutive groups. They take no space while every group has one item, as
/// with one row per example.
#[derive(Debug, Clone, Default)]
pub(super) struct Groups {
    count: usize,
    /// Each group's start, followed by the number of items. Empty while every group has one item.
    starts: Vec<u32>,
}

impl Groups {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Appends a group of this many items.
    #[inline]
    pub(super) fn push(&mut self, size: usize) {
        if self.starts.is_empty() && size != 1 {
            self.starts.extend(0..=self.count as u32);
        }
        if let Some(end) = self.starts.last() {
            self.starts.push(end + size as u32);
        }
        self.count += 1;
    }

    /// Returns the items of these groups.
    #[inline]
    pub(super) fn items(&self, groups: Range<usize>) -> Range<usize> {
        self.start(groups.start)..self.start(groups.end)
    }

    /// Returns each group's start, followed by the number of items.
    pub(super) fn starts(&self) -> impl ExactSizeIterator<Item = u32> {
        (0..self.count + 1).map(|group| self.start(group) as u32)
    }

    #[inline]
    fn start(&self, group: usize) -> usize {
        self.starts.get(group).map_or(group, |start| *start as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_keep_their_items_before_and_after_the_first_larger_one() {
        let mut groups = Groups::default();
        [1, 1].into_iter().for_each(|size| groups.push(size));
        assert!(groups.starts().eq([0, 1, 2]));

        [3, 1].into_iter().for_each(|size| groups.push(size));
        assert!(groups.starts().eq([0, 1, 2, 5, 6]));
        assert_eq!((groups.len(), groups.items(1..3)), (4, 1..5));
    }
}
