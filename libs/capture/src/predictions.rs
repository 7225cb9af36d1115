//! Turns the rows of a table of predictions into the records that a gateway would have written.

mod column;
mod fingerprint;
mod header;

use std::collections::{BTreeMap, BTreeSet};

use runyard_tables::{
    CellBuffer, CellKind, Json, first_five, parse_time_ms, quote_cell, shorten, time_readings,
};
use runyard_types::{CaptureSettings, TimestampMs};

use self::column::TableColumn;
pub use self::fingerprint::RowHasher;
use self::header::{ColumnMeaning, read_header};
use crate::columns;
use crate::record::{DropFields, RequestRecord, TABLE_METHOD};
use crate::schema::Schema;
use crate::shapes::{FIELDS_MAX, is_usable_name};
use crate::value::ColumnType;

/// How far a row's time may be ahead of the clock.
const CLOCK_SKEW_MS: u64 = 600_000;
/// How much earlier than in UTC a day can begin.
const OFFSET_MAX_MS: u64 = 14 * 3_600_000;
pub(crate) const DAY_MS: u64 = 86_400_000;
/// Bounds the memory and the time that a table's headers take.
const COLUMNS_MAX: usize = 100_000;

/// What the sender has found in the whole table, which arrives in parts.
#[derive(Debug, Default)]
pub struct TableTraits {
    /// The columns in which a number has a leading zero.
    pub code_columns: BTreeSet<String>,
    pub is_day_first: Option<bool>,
}

/// Reads the parts of one table of predictions.
#[derive(Debug)]
pub struct PredictionReader {
    settings: CaptureSettings,
    /// The columns that the dataset has.
    schema: Schema,
    traits: TableTraits,
    /// The columns of all headers so far, and the position of each.
    columns: Vec<TableColumn>,
    positions: BTreeMap<(ColumnMeaning, String), usize>,
    /// The current header, and its positions in `columns`.
    names: Option<Vec<String>>,
    header: Vec<usize>,
    rows_dated_now: u64,
    /// Reused for the request and the answer of each row.
    bodies: [String; 2],
}

/// One row of a table of predictions.
#[derive(Debug)]
pub struct Prediction {
    /// Has no revision and no model yet. Its request ID is empty if the row has none.
    pub record: RequestRecord,
    pub model_version: Option<u64>,
    /// Whether the table gave the time.
    pub has_time: bool,
}

impl PredictionReader {
    pub fn new(settings: CaptureSettings, schema: Schema, traits: TableTraits) -> Self {
        Self {
            settings,
            schema,
            traits,
            columns: Vec::new(),
            positions: BTreeMap::new(),
            names: None,
            header: Vec::new(),
            rows_dated_now: 0,
            bodies: Default::default(),
        }
    }

    /// Sets the columns of the next rows.
    ///
    /// # Errors
    /// Returns the cause and the remedy if the rows could not be judged by their labels.
    pub fn set_header(&mut self, names: &[String]) -> Result<(), String> {
        if self.names.as_deref() == Some(names) {
            return Ok(());
        }
        if names.len().max(self.columns.len()) > COLUMNS_MAX {
            return Err(format!("the table has over {COLUMNS_MAX} columns; leave some out"));
        }
        let meanings = read_header(names, &self.settings, &self.schema)?;
        self.names = Some(names.to_vec());
        self.header.clear();

        let mut seen = BTreeSet::new();
        for (name, identity) in names.iter().zip(meanings) {
            let position =
                *self.positions.entry(identity).or_insert_with_key(|(meaning, field)| {
                    self.columns.push(TableColumn::new(name, *meaning, field, &self.schema));
                    self.columns.len() - 1
                });
            self.columns[position].has_codes |= self.traits.code_columns.contains(name);
            self.columns[position].is_repeated |= !seen.insert(position);
            self.header.push(position);
        }
        Ok(())
    }

    /// Reads a row, which is a JSON list. Its time is `now` if the table has no times.
    ///
    /// # Errors
    /// Returns what is wrong with the row.
    pub fn read_row(&mut self, line: &str, now: TimestampMs) -> Result<Prediction, String> {
        let row = Json::parse_list(line).ok_or("it is not a JSON list")?;
        let (mut request_id, mut model_version) = (String::new(), None);
        let has_time =
            self.header.iter().any(|it| self.columns[*it].meaning == ColumnMeaning::Time);
        self.rows_dated_now += u64::from(!has_time);
        let mut time = (!has_time).then_some(now);
        let mut buffer = CellBuffer::default();
        // Wrap the row in a batch of one, so that none of its fields is mistaken for a batch.
        let [request, answer] = &mut self.bodies;
        "[{".clone_into(request);
        "[{".clone_into(answer);

        for (position, value) in self.header.iter().zip(row) {
            let (column, cell) = (&mut self.columns[*position], value.cell(&mut buffer));
            let invalid = |problem: &str| {
                let (text, name) = (quote_cell(cell.text), shorten(&column.name));
                format!("{text} in `{name}` {problem} (for a feature, write `request.{name}`)")
            };
            match column.meaning {
                _ if cell.kind == CellKind::Null => {}
                ColumnMeaning::RequestId => cell.text.clone_into(&mut request_id),
                ColumnMeaning::Time => {
                    let read = read_time(cell.text, self.traits.is_day_first, now);
                    time = Some(read.map_err(invalid)?);
                }
                ColumnMeaning::ModelVersion => {
                    let read = cell.text.parse::<u64>();
                    model_version = Some(read.map_err(|_| invalid("is not a version number"))?);
                }
                ColumnMeaning::Key | ColumnMeaning::Feature => column.write_entry(request, cell),
                ColumnMeaning::Answer => column.write_entry(answer, cell),
            }
        }

        let record = RequestRecord {
            request_id,
            time: time.ok_or("it has no `time`; give one to every row, or to none")?,
            method: TABLE_METHOD.to_owned(),
            status: 200,
            request: [request.as_str(), "}]"].concat(),
            answer: Some([answer.as_str(), "}]"].concat()),
            ..RequestRecord::default()
        };
        Ok(Prediction { record, model_version, has_time })
    }

    /// Says what will not be stored as the table has it.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.rows_dated_now > 0 {
            warnings.push(format!(
                "dated the rows now ({}), because they have no column `time`; if they are older, \
                 labels with an earlier time miss them",
                self.rows_dated_now
            ));
        }
        let mut warn = |found: Vec<&TableColumn>, problem: &str| {
            if !found.is_empty() {
                let names = found.iter().map(|column| &column.name);
                let names = first_five(names, |name| format!("`{}`", shorten(name)));
                warnings.push(format!("cannot store all of {names}: {problem}"));
            }
        };

        let dropped = DropFields::new(&self.settings.drop);
        let sent =
            || self.columns.iter().filter(|it| it.votes.total() > 0 && !dropped.matches(&it.field));
        warn(
            sent().filter(|it| it.has_unfit_values()).collect(),
            "in a column of numbers, text and codes with a leading zero become null, and go to \
             `extra`; correct them, or send the column as text under a new name",
        );
        warn(
            sent().filter(|it| it.is_repeated).collect(),
            "of several columns with one name, only the last counts; rename the others",
        );
        warn(
            sent().filter(|it| !is_usable_name(&it.field)).collect(),
            "a name with a control character or over 200 bytes leaves its rows as JSON text; rename it",
        );

        let stored = self.schema.columns().filter_map(|(name, _)| columns::request_field(name));
        let new = sent()
            .filter(|it| it.meaning != ColumnMeaning::Answer && it.stored_type == ColumnType::Null);
        warn(
            new.skip(FIELDS_MAX.saturating_sub(stored.count())).collect(),
            &format!("a dataset has columns for {FIELDS_MAX} features; leave some out"),
        );
        warnings
    }
}

/// An error is the end of a sentence about the cell.
fn read_time(
    text: &str,
    is_day_first: Option<bool>,
    now: TimestampMs,
) -> Result<TimestampMs, &'static str> {
    let in_order = is_day_first.and_then(|it| time_readings(text).ok()?[usize::from(it)]);
    let time_ms = in_order.map_or_else(|| parse_time_ms(text), Ok)?;
    // A date has no time zone, and may have begun further east.
    let offset_ms = if time_ms.is_multiple_of(DAY_MS) { OFFSET_MAX_MS } else { 0 };
    if time_ms > now.0 + CLOCK_SKEW_MS + offset_ms {
        return Err("is in the future; a time without an offset is in UTC");
    }
    Ok(TimestampMs(time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::period::write_period;
    use crate::recent::update_recent;
    use crate::shapes::rows_of;

    const NOW: TimestampMs = TimestampMs(1_800_000_000_000);

    /// The dataset has the numeric columns `stored`.
    fn open(header: &str, stored: &[&str]) -> Result<PredictionReader, String> {
        let mut settings = CaptureSettings::new("traffic".parse().expect("a name"));
        settings.key = Some("id".to_owned());
        settings.columns.insert("y_score".to_owned(), "risk".to_owned());
        let names = Vec::from_iter(header.split(',').map(str::to_owned));
        let mut schema = Schema::default();
        for name in stored {
            schema.widen(name, ColumnType::Int);
        }

        let traits =
            TableTraits { code_columns: ["zip".to_owned()].into(), is_day_first: Some(true) };
        let mut reader = PredictionReader::new(settings, schema, traits);
        reader.set_header(&names)?;
        Ok(reader)
    }

    fn read(header: &str, line: &str) -> Result<Prediction, String> {
        open(header, &[])?.read_row(line, NOW)
    }

    #[test]
    fn row_gets_the_columns_of_a_request_and_is_not_replayed() {
        let header = "id,inputs,request.time,time,model_version,risk";
        let Prediction { record, model_version, .. } =
            read(header, "[12e45,[1,2],9,1700000000,3,0.5]").expect("valid");
        assert_eq!((record.time.0, model_version), (1_700_000_000_000, Some(3)));

        let fields = rows_of(&record, Some("id")).concat();
        let fields = Vec::from_iter(fields.iter().map(|(name, value)| format!("{name}={value}")));
        assert_eq!(fields, ["id=12e45", "inputs=[1,2]", "request.time=9", "answer.risk=0.5"]);
        assert!(update_recent(&[], &[record], 0).expect("readable").is_empty());
    }

    #[test]
    fn header_in_upper_case_has_the_same_meaning() {
        let record = read("ID,TIME,AGE,RISK", "[7,1700000000,41,0.5]").expect("valid").record;
        assert_eq!(record.time.0, 1_700_000_000_000);
        assert_eq!(record.request, r#"[{"id":7,"AGE":41}]"#);
        assert_eq!(record.answer.as_deref(), Some(r#"[{"risk":0.5}]"#));
    }

    #[test]
    fn header_in_words_and_dates_are_read_like_those_of_labels() {
        let record = read("Request Id,Time,Y Pred", r#"[7,"02/01/1970",1]"#).expect("valid").record;
        assert_eq!((record.request_id.as_str(), record.time.0), ("7", 86_400_000));
    }

    #[test]
    fn date_is_accepted_once_it_has_begun_anywhere() {
        let at_hour = |hour: u64| TimestampMs(hour * 3_600_000);
        assert_eq!(read_time("1970-01-02", None, at_hour(10)), Ok(at_hour(24)));
        assert!(read_time("1970-01-02", None, at_hour(9)).is_err());
        assert!(read_time("1970-01-02T02:00:00", None, at_hour(23)).is_err());
    }

    #[test]
    fn stored_columns_keep_their_names() {
        let mut reader = open("id,Time,Net Spend,risk", &["Time", "net_spend"]).expect("valid");
        let record = reader.read_row(r#"[7,406,"01.5",1]"#, NOW).expect("valid").record;
        assert_eq!(record.request, r#"[{"id":7,"Time":406,"net_spend":1.5}]"#);
        assert!(reader.warnings()[0].starts_with("dated the rows now (1)"));
    }

    #[test]
    fn codes_are_text_in_a_new_column_and_reported_in_a_numeric_one() {
        for (stored, extra_values) in [("age", 0), ("zip", 1)] {
            let mut reader = open("id,risk,zip", &[stored]).expect("valid");
            let lines = ["[1,1,10115]", "[2,1,80331]", r#"[3,1,"01067"]"#];
            let records = lines.map(|line| reader.read_row(line, NOW).expect("valid").record);
            assert_eq!(reader.warnings().concat().contains("`zip`"), extra_values > 0);

            let file = write_period(&records, None, &mut reader.schema).expect("written");
            assert_eq!(file.expect("rows").extra_values, extra_values);
        }
    }

    #[test]
    fn table_that_could_be_misread_is_refused() {
        for (header, line, problem) in [
            ("id,churned", "[1,1]", "no column `prediction`"),
            ("age,risk", "[1,1]", "no label could find"),
            ("id,risk,label", "[1,1,1]", "`label` may be"),
            ("id,risk,time", "[1,1]", "no `time`"),
            ("id,risk,time", "[1,1,1900000000]", "in the future"),
            ("id,risk,model_version", r#"[1,1,"new"]"#, "not a version"),
        ] {
            let error = read(header, line).expect_err("refused");
            assert!(error.contains(problem), "{error}");
        }
    }
}
