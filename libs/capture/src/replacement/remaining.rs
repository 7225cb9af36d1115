//! Finds the earlier rows that a replacement leaves on the dates, in UTC, of its own rows.

use std::collections::{BTreeMap, BTreeSet};

use runyard_tables::TableFile;
use runyard_types::TimestampMs;

use super::{Replacement, RowIds, TimedId, id_columns, ids_of_row};
use crate::error::Result;
use crate::file_name::file_span;
use crate::predictions::DAY_MS;
use crate::reader::read_rows;
use crate::record::{RequestRecord, TABLE_METHOD, WITHDRAWAL_METHOD};
use crate::schema::Schema;

/// How much of each of its dates a table stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// From its first to its last row. That spares another hour's log, and the next day of a team outside UTC.
    FirstToLast,
    WholeDates,
}

/// The rows of earlier tables that stay. All earlier rows must have been matched before any is added.
#[derive(Debug)]
pub struct RemainingRows<'a> {
    replacement: &'a Replacement,
    /// The number of rows with each time and request ID.
    rows: BTreeMap<(u64, String), u64>,
    keys: BTreeSet<TimedId>,
}

impl<'a> RemainingRows<'a> {
    pub fn new(replacement: &'a Replacement) -> Self {
        Self { replacement, rows: BTreeMap::new(), keys: BTreeSet::new() }
    }

    /// Returns whether `name` is a file of rows that has part of one of the table's dates.
    pub fn may_be_in(&self, name: &str) -> bool {
        let is_on_a_date = |time_ms| self.covers(time_ms, Coverage::WholeDates);
        self.replacement.may_change(name)
            || file_span(name)
                .is_some_and(|it| is_on_a_date(it.first_ms) || is_on_a_date(it.last_ms))
    }

    pub fn add_file(&mut self, file: TableFile<'_>) -> Result<()> {
        let columns = id_columns(&self.replacement.key_column);
        read_rows(file, &Schema::default(), &columns, &mut |row| {
            if let Some(ids) = ids_of_row(row).filter(|ids| self.remains(ids)) {
                *self.rows.entry((ids.request.0, row[1].to_string())).or_default() += 1;
                self.keys.extend(ids.key);
            }
        })
    }

    /// Adds a record that has yet to become a row. Records come after the files, in their order.
    pub fn add_record(&mut self, record: &RequestRecord) {
        let row = || (record.time.0, record.request_id.clone());
        if record.is_withdrawal() {
            self.rows.remove(&row());
        } else if record.method == TABLE_METHOD && self.covers(record.time.0, Coverage::WholeDates)
        {
            let ids = self.replacement.ids_of_record(record);
            if self.remains(&ids) {
                // With a known key, the record will repeat or replace a row that is counted.
                let is_new = ids.key.is_none_or(|key| self.keys.insert(key));
                self.rows.entry(row()).or_insert(is_new.into());
            }
        }
    }

    pub fn count(&self, coverage: Coverage) -> u64 {
        let covered = self.rows.iter().filter(|((time_ms, _), _)| self.covers(*time_ms, coverage));
        covered.map(|(_, rows)| rows).sum()
    }

    /// Returns the records that remove the rows: each replaces those with its time and request ID,
    /// and becomes no row.
    pub fn into_withdrawals(mut self, coverage: Coverage) -> Vec<RequestRecord> {
        let withdrawal = |(time_ms, request_id)| RequestRecord {
            request_id,
            time: TimestampMs(time_ms),
            method: WITHDRAWAL_METHOD.to_owned(),
            request: "{}".to_owned(),
            ..RequestRecord::default()
        };
        let rows = std::mem::take(&mut self.rows).into_keys();
        rows.filter(|(time_ms, _)| self.covers(*time_ms, coverage)).map(withdrawal).collect()
    }

    fn remains(&self, ids: &RowIds) -> bool {
        self.covers(ids.request.0, Coverage::WholeDates)
            && self.replacement.replacing_row(ids).is_none()
    }

    fn covers(&self, time_ms: u64, coverage: Coverage) -> bool {
        let times_ms = &self.replacement.times_ms;
        let neighbours = [times_ms.range(..=time_ms).next_back(), times_ms.range(time_ms..).next()];
        let [has_earlier, has_later] =
            neighbours.map(|it| it.is_some_and(|other_ms| other_ms / DAY_MS == time_ms / DAY_MS));
        match coverage {
            Coverage::FirstToLast => has_earlier && has_later,
            Coverage::WholeDates => has_earlier || has_later,
        }
    }
}
