//! Finds the labels of a row, and keeps track of those that found one.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use runyard_tables::quote_cell;

use crate::error::{CaptureError, Result};
use crate::labels::{Entry, Fate, Target, canonical_key};
use crate::value::Value;

/// Labels by ID. The hash maps are only looked up, so their order reaches no result.
#[derive(Debug)]
pub(super) struct LabelIndex {
    /// Sorted by ID and target, with one entry for each.
    pub(super) entries: Vec<Entry>,
    /// How much older than a label by key its rows may be.
    pub(super) reach_ms: u64,
    by_request: HashMap<Arc<str>, Range<u32>>,
    by_key: HashMap<Arc<str>, Range<u32>>,
    /// The number of each label that a later one repeats or corrects, and that of the later one.
    superseded: Vec<(u32, u32)>,
    is_matched: Vec<bool>,
    /// At the first entry of a request ID: the number of requests with that ID.
    requests_seen: Vec<u8>,
}

impl LabelIndex {
    /// Fails if a table gives a row two labels. Of feedback, the latest counts.
    pub(super) fn new(mut entries: Vec<Entry>) -> Result<Self> {
        entries.sort_unstable_by(|a, b| {
            let latest_first = |entry: &Entry| Reverse((entry.received_ms, entry.number));
            (group_of(a), a.target, latest_first(a)).cmp(&(group_of(b), b.target, latest_first(b)))
        });
        entries.windows(2).try_for_each(|pair| check_agreement(&pair[0], &pair[1]))?;

        let mut superseded = Vec::new();
        entries.dedup_by(|earlier, latest| {
            let is_repeated = earlier.target == latest.target && earlier.id == latest.id;
            superseded.extend(is_repeated.then_some((earlier.number, latest.number)));
            is_repeated
        });

        let (mut by_request, mut by_key, mut start) = (HashMap::new(), HashMap::new(), 0);
        for group in groups(&entries) {
            let ranges = if group[0].target.is_by_key() { &mut by_key } else { &mut by_request };
            let end = start + group.len() as u32;
            ranges.insert(group[0].id.clone(), start..end);
            start = end;
        }

        let (is_matched, requests_seen) = (vec![false; entries.len()], vec![0; entries.len()]);
        Ok(Self {
            entries,
            reach_ms: u64::MAX,
            by_request,
            by_key,
            superseded,
            is_matched,
            requests_seen,
        })
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.by_request.is_empty()
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.by_key.is_empty()
    }

    /// Returns the entries for a request ID.
    pub(super) fn of_request(&self, id: &Value) -> Option<Range<usize>> {
        let Value::Text(id) = id else { return None };
        self.by_request.get(id.as_str()).map(widen)
    }

    /// Returns the entries for a key.
    pub(super) fn of_key(&self, key: &Value) -> Option<Range<usize>> {
        match key {
            Value::Null => None,
            Value::Text(key) => self.by_key.get(canonical_key(key)).map(widen),
            number => self.by_key.get(number.to_string().as_str()).map(widen),
        }
    }

    pub(super) fn count_request(&mut self, group: &Range<usize>) {
        self.requests_seen[group.start] = self.requests_seen[group.start].saturating_add(1);
    }

    /// Returns the entries of a request's group that are for one of its rows.
    pub(super) fn match_row(
        &mut self,
        group: &Range<usize>,
        row: u32,
        batch_rows: u32,
    ) -> [Option<usize>; 2] {
        [None, Some(batch_rows)].map(|batch_rows| {
            let target = Target::Row { row, batch_rows };
            self.match_first(group, target, |entry| entry.target == target)
        })
    }

    /// Returns the entries of a key's group that are for a row of this time: the one without a
    /// time, and the earliest one at or after it, which both must reach back to it, and a withdrawal.
    pub(super) fn match_key(&mut self, group: &Range<usize>, time_ms: u64) -> [Option<usize>; 3] {
        let reaching_ms = time_ms..=time_ms.saturating_add(self.reach_ms);
        let reaches_row = |entry: &Entry| matches!(entry.target, Target::KeyUntil(at) if reaching_ms.contains(&at));
        // Otherwise, which later rows feedback reaches would depend on when the period ends.
        let is_for_row = |entry: &Entry| {
            entry.target == Target::Key
                && entry.received_ms.is_none_or(|at| reaching_ms.contains(&at))
        };
        [
            self.match_first(group, Target::Key, is_for_row),
            self.match_first(group, Target::KeyUntil(time_ms), reaches_row),
            self.match_first(group, Target::KeyOnly, |entry| entry.target == Target::KeyOnly),
        ]
    }

    /// Returns whether a row has one of the group's dated labels, which no longer reaches back to it.
    pub(super) fn match_out_of_reach(
        &mut self,
        group: &Range<usize>,
        time_ms: u64,
        label_time_ms: u64,
    ) -> bool {
        let target = Target::KeyUntil(label_time_ms);
        label_time_ms.saturating_sub(time_ms) > self.reach_ms
            && self.match_first(group, target, |entry| entry.target == target).is_some()
    }

    /// Marks and returns the first entry from `target` on, if it fits.
    fn match_first(
        &mut self,
        group: &Range<usize>,
        target: Target,
        fits: impl Fn(&Entry) -> bool,
    ) -> Option<usize> {
        let entries = &self.entries[group.clone()];
        let offset = entries.partition_point(|entry| entry.target < target);
        entries.get(offset).filter(|entry| fits(entry))?;

        self.is_matched[group.start + offset] = true;
        Some(group.start + offset)
    }

    /// Records what became of each label.
    pub(super) fn settle(&self, fates: &mut [Fate]) {
        let mut start = 0;
        for group in groups(&self.entries) {
            // A later label of a key has a row too, although the row takes the earlier label.
            let mut has_earlier_row = false;
            for (position, entry) in (start..).zip(group) {
                let fate = match self.is_matched[position] || has_earlier_row {
                    true => Fate::Matched,
                    false if self.requests_seen[start] > 0 => Fate::Unfit,
                    false => Fate::NoRow,
                };
                has_earlier_row =
                    fate == Fate::Matched && matches!(entry.target, Target::KeyUntil(_));
                fates[entry.number as usize] = fate.max(fates[entry.number as usize]);
            }
            start += group.len();
        }

        for &(earlier, latest) in &self.superseded {
            fates[earlier as usize] = fates[earlier as usize].max(fates[latest as usize]);
        }
    }

    /// Returns the IDs that several requests have.
    pub(super) fn reused_ids(&self) -> impl Iterator<Item = &str> {
        let counted = self.entries.iter().zip(&self.requests_seen);
        counted.filter(|(_, requests)| **requests > 1).map(|(entry, _)| &*entry.id)
    }
}

fn group_of(entry: &Entry) -> (bool, &str) {
    (entry.target.is_by_key(), &entry.id)
}

fn groups(entries: &[Entry]) -> impl Iterator<Item = &[Entry]> {
    entries.chunk_by(|a, b| group_of(a) == group_of(b))
}

fn widen(range: &Range<u32>) -> Range<usize> {
    range.start as usize..range.end as usize
}

fn check_agreement(a: &Entry, b: &Entry) -> Result<()> {
    let (is_same_row, remedy) = match (a.target, b.target) {
        (Target::Row { row, .. }, Target::Row { row: other, .. }) => {
            (row == other, "keep one, or tell the rows of a batch apart in a column `row`")
        }
        _ => (a.target == b.target, "keep one, or give them different times in a column `time`"),
    };
    if a.received_ms.is_some() || !is_same_row || a.id != b.id || a.value == b.value {
        return Ok(());
    }

    let [first, second] = [b, a].map(|entry| quote_cell(&entry.value.to_string()));
    Err(CaptureError::InvalidLabels(format!(
        "{} has two labels, {first} and {second}; {remedy}",
        quote_cell(&a.id)
    )))
}
