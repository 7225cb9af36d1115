//! Finds and removes the rows that a table of predictions replaces, and passes on their labels.
//!
//! A new row replaces the rows from tables that have its time and its request ID. If there is none,
//! it replaces those that have its time and its key.

mod remaining;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{ControlFlow, Range};

use runyard_tables::{Json, TableFile};

pub use self::remaining::{Coverage, RemainingRows};
use crate::columns::{
    self, COMMENT, LABEL, LABEL_TIME, PATH, REQUEST_ID, SCORE, SCORE_TIME, STATUS, TIME,
};
use crate::error::Result;
use crate::file_name::file_span;
use crate::labels::canonical_key;
use crate::nested::nested_fields;
use crate::reader::{RowCounts, read_rows, scan};
use crate::record::{RequestRecord, TABLE_METHOD};
use crate::schema::Schema;
use crate::shapes::rows_of;
use crate::value::Value;
use crate::writer::RowWriter;

/// The columns that a row takes from those that it replaces.
const INHERITED: [&str; 5] = [LABEL, LABEL_TIME, SCORE, COMMENT, SCORE_TIME];
/// The label and the rating. Each comes whole from the first row that has one.
const INHERITED_GROUPS: [Range<usize>; 2] = [0..2, 2..5];

/// A time, and the hash of a request ID or of a key.
type TimedId = (u64, [u8; 16]);

struct RowIds {
    request: TimedId,
    key: Option<TimedId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MatchedBy {
    Key,
    Request,
}

/// The new rows of a replacement, by number. Nothing depends on the order of the hash maps.
#[derive(Debug, Default)]
pub struct Replacement {
    key: Option<String>,
    /// Without a key this is the empty name, which no file has.
    key_column: String,
    times_ms: BTreeSet<u64>,
    by_request: HashMap<TimedId, usize>,
    by_key: HashMap<TimedId, usize>,
    best_matches: Vec<Option<MatchedBy>>,
    inherited: BTreeMap<usize, [Value; INHERITED.len()]>,
}

impl Replacement {
    pub fn new(key: Option<&str>) -> Self {
        let key_column = key.map(columns::of_request_field).unwrap_or_default();
        Self { key: key.map(str::to_owned), key_column, ..Self::default() }
    }

    /// Adds a new row. Returns `false` instead if it would replace another new row.
    pub fn add(&mut self, record: &RequestRecord) -> bool {
        let (ids, number) = (self.ids_of_record(record), self.best_matches.len());
        if self.find(&ids).is_some() {
            return false;
        }
        self.times_ms.insert(record.time.0);
        self.by_request.insert(ids.request, number);
        self.by_key.extend(ids.key.map(|key| (key, number)));
        self.best_matches.push(None);
        true
    }

    /// Returns whether `name` is a file of rows that spans the time of a new row.
    pub fn may_change(&self, name: &str) -> bool {
        file_span(name).is_some_and(|span| {
            self.times_ms.range(span.first_ms..).next().is_some_and(|it| *it <= span.last_ms)
        })
    }

    /// Matches the new rows with an earlier record that has yet to become a row.
    pub fn match_record(&mut self, record: &RequestRecord) {
        if record.method == TABLE_METHOD && self.times_ms.contains(&record.time.0) {
            let ids = self.ids_of_record(record);
            self.note_match(&ids);
        }
    }

    /// Matches the new rows with those of a file, and returns whether any did match.
    pub fn match_file(&mut self, file: TableFile<'_>) -> Result<bool> {
        let (key_column, mut has_match) = (self.key_column.clone(), false);
        read_rows(file, &Schema::default(), &id_columns(&key_column), &mut |row| {
            has_match |= ids_of_row(row).is_some_and(|ids| self.note_match(&ids));
        })?;
        Ok(has_match)
    }

    /// Returns the number of new rows that have matched an earlier one.
    pub fn matched_rows(&self) -> u64 {
        self.best_matches.iter().flatten().count() as u64
    }

    /// Returns the earliest time of a new row that has matched none.
    pub fn oldest_unmatched_ms(&self) -> Option<u64> {
        let unmatched =
            self.by_request.iter().filter(|(_, row)| self.best_matches[**row].is_none());
        unmatched.map(|((time_ms, _), _)| *time_ms).min()
    }

    /// Returns the file without its replaced rows, unless none is left, and the counts of those rows.
    /// All files must have been matched. `schema` is the dataset's.
    pub fn remove_from(
        &mut self,
        file: TableFile<'_>,
        schema: &Schema,
    ) -> Result<(Option<Vec<u8>>, RowCounts)> {
        let key_column = self.key_column.clone();
        let mut names = schema.names();
        names.extend(INHERITED);
        names.extend(id_columns(&key_column));

        let mut writer = RowWriter::new(schema)?;
        let (mut removed, mut has_rows) = (RowCounts::default(), false);
        scan(file, schema, &names, &mut |values| {
            let (row, rest) = values.split_at(schema.width());
            let (inherited, ids) = rest.split_at(INHERITED.len());
            match ids_of_row(ids).and_then(|ids| self.replacing_row(&ids)) {
                Some(number) => {
                    removed.rows += 1;
                    removed.labelled += u64::from(inherited[0] != Value::Null);
                    self.inherit(number, inherited);
                }
                None => {
                    has_rows = true;
                    writer.push(row)?;
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((has_rows.then_some(writer.finish()?), removed))
    }

    /// Gives a file of new rows the labels and ratings of the removed ones. Returns the number of
    /// labels.
    pub fn pass_on_labels(&self, file: &mut Vec<u8>, schema: &Schema) -> Result<u64> {
        if self.inherited.is_empty() {
            return Ok(0);
        }
        let mut names = schema.names();
        names.extend(id_columns(&self.key_column));
        let targets = INHERITED.map(|name| schema.find(name));

        let (mut writer, mut labelled) = (RowWriter::new(schema)?, 0);
        scan(TableFile::Memory(file.as_slice()), schema, &names, &mut |values| {
            let (row, ids) = values.split_at_mut(schema.width());
            let found = ids_of_row(ids).and_then(|ids| self.find(&ids));
            if let Some(inherited) = found.and_then(|(number, _)| self.inherited.get(&number)) {
                labelled += u64::from(inherited[0] != Value::Null);
                for (target, value) in targets.iter().zip(inherited) {
                    if let Some((position, _)) = target {
                        row[*position] = value.clone();
                    }
                }
            }
            writer.push(row).map(ControlFlow::Continue)
        })?;
        *file = writer.finish()?;
        Ok(labelled)
    }

    fn inherit(&mut self, number: usize, values: &[Value]) {
        for group in INHERITED_GROUPS.into_iter().filter(|it| values[it.start] != Value::Null) {
            let kept = self.inherited.entry(number).or_default();
            if kept[group.start] == Value::Null {
                kept[group.start..group.end].clone_from_slice(&values[group]);
            }
        }
    }

    fn find(&self, ids: &RowIds) -> Option<(usize, MatchedBy)> {
        let by_request = self.by_request.get(&ids.request).map(|it| (*it, MatchedBy::Request));
        by_request.or_else(|| Some((*self.by_key.get(&ids.key?)?, MatchedBy::Key)))
    }

    /// Returns the new row that replaces an earlier one, once all of those have been matched.
    fn replacing_row(&self, ids: &RowIds) -> Option<usize> {
        let (number, by) = self.find(ids)?;
        (self.best_matches[number] == Some(by)).then_some(number)
    }

    fn note_match(&mut self, ids: &RowIds) -> bool {
        let Some((number, by)) = self.find(ids) else { return false };
        self.best_matches[number] = self.best_matches[number].max(Some(by));
        true
    }

    fn ids_of_record(&self, record: &RequestRecord) -> RowIds {
        let key = self.key.as_deref().and_then(|key| {
            let row = Json::parse(&record.request)?.items().next()?;
            let top_level = row.entries().find(|(name, _)| &**name == key);
            top_level.map(|(_, value)| Value::of_json(value)).or_else(|| {
                let nested = nested_fields(&rows_of(record, None).concat());
                nested.into_iter().find(|(name, _)| *name == self.key_column).map(|it| it.1)
            })
        });
        RowIds::new(record.time.0, &record.request_id, &key.unwrap_or_default())
    }
}

impl RowIds {
    fn new(time_ms: u64, request_id: &str, key: &Value) -> Self {
        let timed = |id: &str| -> TimedId {
            let hash = blake3::hash(id.as_bytes());
            (time_ms, std::array::from_fn(|position| hash.as_bytes()[position]))
        };
        let key = (*key != Value::Null).then(|| timed(canonical_key(&key.to_string())));
        Self { request: timed(request_id), key }
    }
}

fn id_columns(key_column: &str) -> [&str; 5] {
    [TIME, REQUEST_ID, key_column, PATH, STATUS]
}

/// Reads the values of [`id_columns`]. Returns `None` for a gateway's row: if that was answered, it has a
/// path.
fn ids_of_row(values: &[Value]) -> Option<RowIds> {
    let [Value::Time(time_ms), Value::Text(id), key, path, Value::Int(200)] = values else {
        return None;
    };
    path.to_string().is_empty().then(|| RowIds::new(*time_ms, id, key))
}
