//! A set of labels that are about to be joined, and their checks.

use std::sync::Arc;

use runyard_tables::{Json, bool_letter, quote_cell};

use crate::columns;
use crate::error::{CaptureError, Result};
use crate::record::{LabelRecord, LabelTarget};
use crate::type_votes::TypeVotes;
use crate::value::{ColumnType, TIME_MS_MAX, Value};

/// Maximum number of labels in one join. Each item of a batch's list counts.
const ENTRIES_MAX: usize = 2_000_000;
/// How far a label's time may lie ahead. A later one would outrank all corrections.
const TIME_AHEAD_MAX_MS: u64 = 86_400_000;

/// Checks the `time` of a label, from a table or from the feedback route.
///
/// # Errors
/// Returns the cause and the remedy.
pub fn check_label_time(time_ms: u64, now_ms: u64) -> Result<(), &'static str> {
    if time_ms.saturating_sub(now_ms) > TIME_AHEAD_MAX_MS {
        return Err("`time` is more than a day ahead; send when the outcome happened");
    }
    Ok(())
}

/// One line of a table of labels.
#[derive(Debug, Clone, Copy)]
pub struct Label<'a> {
    /// The request's ID, or the key.
    pub id: &'a str,
    /// The position in a batch. Only for labels by request.
    pub row: Option<u32>,
    /// When the outcome happened. Only for labels by key.
    pub time_ms: Option<u64>,
    /// The label as JSON. For a request without `row`, a list has one label for each row.
    pub json: &'a str,
}

/// The labels of one table, or of the feedback route. They are numbered from 0.
#[derive(Debug, Default)]
pub struct Labels {
    pub(crate) entries: Vec<Entry>,
    pub(crate) key_column: Option<String>,
    /// What became of each label so far.
    pub(crate) fates: Vec<Fate>,
    is_feedback: bool,
    pub(crate) replaces: bool,
    /// `Some` if the labels are the scores of ratings: the comment of each.
    pub(crate) comments: Option<Vec<Value>>,
}

/// What became of a label. Where a label has several entries, the greatest counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    NoRow,
    Unfit,
    Matched,
}

/// The label of one row of a request, or of a key's rows.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) id: Arc<str>,
    pub(crate) target: Target,
    /// Null only in a table that replaces labels.
    pub(crate) value: Value,
    /// When feedback arrived. `None` for a table.
    pub(crate) received_ms: Option<u64>,
    /// The number of the label that the entry is a part of.
    pub(crate) number: u32,
}

/// Which of the rows with an entry's ID it is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// One row of a request, which must have `batch_rows` rows if that is given.
    Row { row: u32, batch_rows: Option<u32> },
    /// No row: the entry only names a key whose labels are replaced.
    KeyOnly,
    /// All rows of a key.
    Key,
    /// The rows of a key up to this time.
    KeyUntil(u64),
}

impl Target {
    pub(crate) fn is_by_key(self) -> bool {
        !matches!(self, Self::Row { .. })
    }
}

impl Labels {
    /// Starts a table whose labels are joined by this field of the requests, or else by request ID.
    pub fn of_table(key: Option<&str>) -> Self {
        Self { key_column: key.map(columns::of_request_field), ..Self::default() }
    }

    /// Starts a table that has all labels of the keys or rows that it names. They lose any other, so a
    /// null label withdraws theirs.
    pub fn of_replacing_table(key: Option<&str>) -> Self {
        Self { replaces: true, ..Self::of_table(key) }
    }

    /// Takes labels from the feedback route. No client's label can make the join fail.
    pub fn of_feedback(records: &[LabelRecord], key: Option<&str>) -> Self {
        let mut labels = Self { is_feedback: true, ..Self::of_table(key) };
        for record in records {
            let (id, row, is_by_key) = match &record.target {
                LabelTarget::Request { id, row } => (id, *row, false),
                LabelTarget::Key { field, value } if Some(&**field) == key => (value, None, true),
                // The deployment's key has changed since, so the value means something else.
                LabelTarget::Key { .. } => {
                    labels.fates.push(Fate::Unfit);
                    continue;
                }
            };
            let (json, time_ms) = (&record.label.to_string(), record.time.map(|time| time.0));

            // Labels beyond the limit wait for the next join.
            let is_full = labels.entries.len() >= ENTRIES_MAX;
            let label = Label { id, row, time_ms, json };
            let is_unfit =
                !is_full && labels.add_entries(label, is_by_key, Some(record.received.0)).is_err();
            labels.fates.push(if is_unfit { Fate::Unfit } else { Fate::NoRow });
        }
        labels
    }

    /// Takes ratings. They are joined like labels by request, but into columns of their own.
    pub fn of_ratings<'a>(records: impl IntoIterator<Item = &'a LabelRecord>) -> Self {
        let (mut labels, mut comments) = (Self::default(), Vec::new());
        for (number, record) in (0..).zip(records) {
            let rating = record.rating();
            labels.fates.push(if rating.is_some() { Fate::NoRow } else { Fate::Unfit });
            labels.entries.extend(rating.map(|rating| Entry {
                id: rating.request_id.into(),
                target: Target::Row { row: 0, batch_rows: None },
                value: Value::Float(rating.score),
                received_ms: Some(record.received.0),
                number,
            }));

            let comment = rating.and_then(|rating| rating.comment);
            comments.push(comment.map_or(Value::Null, |text| Value::Text(text.to_owned())));
        }
        Self { is_feedback: true, comments: Some(comments), ..labels }
    }

    /// Adds a table's next label. Fails if it is not JSON, if it is null and replaces nothing, or if
    /// there are too many.
    pub fn add(&mut self, label: Label<'_>) -> Result<()> {
        self.add_entries(label, self.key_column.is_some(), None).map_err(|problem| {
            CaptureError::InvalidLabels(format!("the label of {} {problem}", quote_cell(label.id)))
        })?;
        self.fates.push(Fate::NoRow);

        if self.entries.len() > ENTRIES_MAX {
            return Err(CaptureError::InvalidLabels(format!(
                "the table has more than {ENTRIES_MAX} labels, counting the items of lists; split it"
            )));
        }
        Ok(())
    }

    fn add_entries(
        &mut self,
        label: Label<'_>,
        is_by_key: bool,
        received_ms: Option<u64>,
    ) -> Result<(), &'static str> {
        let json = Json::parse(label.json.trim_start()).ok_or("is not JSON; write it again")?;
        let of_row = |row, batch_rows| Target::Row { row, batch_rows };
        let parts = match (label.row, label.time_ms) {
            (_, Some(time_ms)) if is_by_key && time_ms > TIME_MS_MAX => {
                return Err("has a time after the year 2199; check the unit of its time");
            }
            (_, time_ms) if is_by_key => {
                vec![(time_ms.map_or(Target::Key, Target::KeyUntil), json)]
            }
            (Some(row), _) => vec![(of_row(row, None), json)],
            (None, _) if json.is_list() => {
                let batch_rows = Some(json.items().count() as u32);
                (0..).map(|row| of_row(row, batch_rows)).zip(json.items()).collect()
            }
            (None, _) => vec![(of_row(0, Some(1)), json)],
        };

        let id: Arc<str> = if is_by_key { canonical_key(label.id) } else { label.id }.into();
        let (number, entries_before) = (self.fates.len() as u32, self.entries.len());
        for (target, json) in parts {
            // A class must not become a float because pandas wrote it as `1.0`.
            let value = Value::of_json(json).without_zero_fraction();
            if value != Value::Null && !value.as_f64().is_some_and(f64::is_nan) {
                self.entries.push(Entry { id: id.clone(), target, value, received_ms, number });
            } else if self.replaces {
                let (target, value) =
                    (if is_by_key { Target::KeyOnly } else { target }, Value::Null);
                self.entries.push(Entry { id: id.clone(), target, value, received_ms, number });
            }
        }
        if self.entries.len() > entries_before { Ok(()) } else { Err("is empty; leave it out") }
    }

    /// Checks the times of a table. Those of feedback were checked when it arrived.
    pub(crate) fn check_times(&self, now_ms: u64) -> Result<()> {
        for entry in self.entries.iter().filter(|_| !self.is_feedback) {
            let Target::KeyUntil(time_ms) = entry.target else { continue };
            check_label_time(time_ms, now_ms).map_err(|problem| {
                let (id, time) = (quote_cell(&entry.id), Value::Time(time_ms));
                CaptureError::InvalidLabels(format!("the label of {id} at {time}: {problem}"))
            })?;
        }
        Ok(())
    }

    /// Makes booleans of labels that are all `t` or `f`.
    fn read_bool_letters(&mut self) {
        let booleans = self.entries.iter().map(|entry| match &entry.value {
            Value::Text(text) => bool_letter(text).map(Value::Bool),
            Value::Null => Some(Value::Null),
            _ => None,
        });
        let booleans: Option<Vec<Value>> = booleans.collect();
        for (entry, value) in self.entries.iter_mut().zip(booleans.unwrap_or_default()) {
            entry.value = value;
        }
    }

    /// Converts all labels to one type, which can also hold the dataset's labels of type `current`.
    /// Returns that type, and a warning if numbers became text.
    pub(crate) fn unify_types(
        &mut self,
        current: ColumnType,
    ) -> Result<(ColumnType, Option<String>)> {
        if !self.is_feedback && current != ColumnType::Text {
            self.read_bool_letters();
        }

        let mut votes = TypeVotes::default();
        self.entries.iter().for_each(|entry| votes.add(&entry.value));
        let is_first_table = !self.is_feedback && current == ColumnType::Null;
        let label_type =
            if is_first_table { votes.exact_type(current) } else { votes.usual_type(current) };

        for entry in &mut self.entries {
            match std::mem::take(&mut entry.value).cast(label_type) {
                Ok(value) => entry.value = value,
                Err(_) if self.is_feedback => self.fates[entry.number as usize] = Fate::Unfit,
                Err(value) => return Err(type_error(&entry.id, &value, current)),
            }
        }
        self.entries.retain(|entry| self.fates[entry.number as usize] != Fate::Unfit);

        let warning = (label_type == ColumnType::Text && votes.numbers > 0).then(|| {
            format!(
                "other labels are text, so numbers and booleans are stored as text too ({} of \
                 them); check that all labels name the classes in the same way",
                votes.numbers
            )
        });
        Ok((label_type, warning))
    }
}

fn type_error(id: &str, value: &Value, current: ColumnType) -> CaptureError {
    let (id, value) = (quote_cell(id), quote_cell(&value.to_string()));
    let kind = if current == ColumnType::Bool { "`true` or `false`" } else { "numbers" };
    CaptureError::InvalidLabels(format!(
        "the label of {id} is the text {value}, but the dataset's labels are {kind}; write them \
         in the same way, or capture to a new dataset"
    ))
}

/// Returns the text by which keys are compared. pandas writes 7 as `7.0` if its column has a gap.
pub(crate) fn canonical_key(key: &str) -> &str {
    let key = key.trim();
    let is_run_of = |text: &str, is_allowed: fn(&u8) -> bool| {
        !text.is_empty() && text.as_bytes().iter().all(is_allowed)
    };
    match key.split_once('.') {
        Some((whole, fraction))
            if is_run_of(whole.strip_prefix('-').unwrap_or(whole), u8::is_ascii_digit)
                && is_run_of(fraction, |digit| *digit == b'0') =>
        {
            whole
        }
        _ => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn t_and_f_are_booleans_unless_other_labels_are_text() {
        for (other, current, expected) in [
            (r#""t""#, ColumnType::Null, Value::Bool(false)),
            (r#""t""#, ColumnType::Int, Value::Int(0)),
            (r#""t""#, ColumnType::Text, Value::Text("f".into())),
            (r#""m""#, ColumnType::Null, Value::Text("f".into())),
        ] {
            let mut labels = Labels::of_table(None);
            for (id, json) in [("a", r#""f""#), ("b", other)] {
                labels.add(Label { id, row: None, time_ms: None, json }).expect("a label");
            }
            labels.unify_types(current).expect("one type");
            assert_eq!(labels.entries[0].value, expected);
        }
    }
}
