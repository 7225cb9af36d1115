//! Tells a table's sender which rows the capture job will skip or replace.

use runyard_capture::record::{RequestRecord, RowFingerprint};
use runyard_capture::{RemainingRows, Repeat, RepeatFilter, Replacement, TableFile};
use runyard_proto::v1::AddPredictionsResponse;
use runyard_types::TimestampMs;
use tonic::Status;

use super::earlier_rows::EarlierRows;

#[derive(Default)]
pub(super) struct TableRepeats {
    /// Made by `look_up`, when its size is known.
    filter: Option<RepeatFilter>,
    /// Each with its row's number in the table, and its time.
    rows: Vec<(u64, TimestampMs, RowFingerprint)>,
    /// Takes the rows instead, if the table replaces earlier ones.
    replacement: Option<Replacement>,
}

impl TableRepeats {
    pub(super) fn new(replaces: bool, key: Option<&str>) -> Self {
        Self { replacement: replaces.then(|| Replacement::new(key)), ..Self::default() }
    }

    pub(super) fn add(&mut self, number: u64, record: &RequestRecord) -> Result<(), String> {
        let Some(replacement) = &mut self.replacement else {
            self.rows.extend(record.fingerprint.map(|it| (number, record.time, it)));
            return Ok(());
        };
        if replacement.add(record) {
            return Ok(());
        }
        Err("it would replace an earlier row of this table, which has its time and its key or \
             `request_id`; give each its own `time`, or remove `capture.key` to match by \
             `request_id` alone"
            .to_owned())
    }

    /// Looks for the table's rows among the earlier ones. Only a replacement reads files of rows.
    pub(super) fn look_up(&mut self, earlier: &EarlierRows<'_>) -> Result<(), Status> {
        if let Some(replacement) = &mut self.replacement {
            for name in earlier.files.keys() {
                if replacement.may_change(name) {
                    // The job passes over a damaged file too.
                    let _ = replacement.match_file(TableFile::Memory(&earlier.read(name)?));
                }
            }
            return earlier.for_each_pending(|request| replacement.match_record(request));
        }
        if self.rows.is_empty() {
            return Ok(());
        }

        let filter = self.filter.insert(RepeatFilter::default());
        filter.reserve(self.rows.len());
        for (_, time, fingerprint) in &self.rows {
            filter.announce_row(*fingerprint, *time);
        }

        let mut pending = Vec::new();
        earlier.for_each_pending(|request| {
            filter.announce(request);
            pending.extend(request.fingerprint);
        })?;
        for name in earlier.files.keys() {
            if let Some(index) = filter.index_of(name) {
                filter.add_index(&earlier.read(&index)?);
            }
        }
        for fingerprint in pending {
            filter.check(fingerprint);
        }
        Ok(())
    }

    /// Returns the earlier rows that a replacement leaves. Call this after [`Self::look_up`].
    pub(super) fn find_remaining(
        &self,
        earlier: &EarlierRows<'_>,
    ) -> Result<Option<RemainingRows<'_>>, Status> {
        let Some(replacement) = &self.replacement else { return Ok(None) };
        let mut remaining = RemainingRows::new(replacement);
        for name in earlier.files.keys() {
            if remaining.may_be_in(name) {
                let _ = remaining.add_file(TableFile::Memory(&earlier.read(name)?));
            }
        }
        earlier.for_each_pending(|request| remaining.add_record(request))?;
        Ok(Some(remaining))
    }

    /// Returns a response that has only the counts of the repeated rows, and the earliest time of
    /// another row.
    pub(super) fn count(self) -> (AddPredictionsResponse, Option<TimestampMs>) {
        let mut oldest_new =
            self.replacement.as_ref().and_then(Replacement::oldest_unmatched_ms).map(TimestampMs);
        let replaced = self.replacement.as_ref().map(Replacement::matched_rows);
        let mut response = AddPredictionsResponse { replaced, ..Default::default() };
        let mut filter = self.filter;
        for (number, time, fingerprint) in self.rows {
            match filter.as_mut().and_then(|filter| filter.check(fingerprint)) {
                Some(Repeat::Identical) => response.duplicates += 1,
                Some(Repeat::Changed) => {
                    response.changed += 1;
                    response.first_changed_row.get_or_insert(number);
                }
                None => oldest_new = Some(oldest_new.unwrap_or(time).min(time)),
            }
        }
        (response, oldest_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_that_a_rolling_export_repeats_are_no_backfill() {
        let rows = [1, 2, 3].map(|day| {
            (
                day,
                TimestampMs(day),
                RowFingerprint { hash: day, identity: 10 + day, has_time: true },
            )
        });
        let mut filter = RepeatFilter::default();
        for (_, time, fingerprint) in rows {
            filter.announce_row(fingerprint, time);
        }
        assert_eq!(filter.check(rows[0].2), None);

        let repeats = TableRepeats { filter: Some(filter), rows: rows.into(), replacement: None };
        let (counts, oldest_new) = repeats.count();
        assert_eq!((counts.duplicates, oldest_new), (1, Some(TimestampMs(2))));
    }
}
