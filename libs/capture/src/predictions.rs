//! Turns the rows of a table of predictions into the records that a gateway would have written.

use runyard_tables::{CellBuffer, CellKind, Json, parse_time_ms, quote_cell};
use runyard_types::{CaptureSettings, TimestampMs};

use crate::columns;
use crate::record::RequestRecord;

/// The `method` of a record from a table. No server has received it, so it is never replayed.
pub(crate) const TABLE_METHOD: &str = "(table)";
/// The columns that belong to the answer without `capture.columns`, besides `proba_CLASS`.
const ANSWER_COLUMNS: [&str; 4] = [columns::PREDICTION, "y_pred", "y_score", "probability"];
const MODEL_VERSION: &str = "model_version";
/// How far a row's time may be ahead of the clock.
const CLOCK_SKEW_MS: u64 = 600_000;

/// What each column of a table of predictions means.
#[derive(Debug)]
pub struct PredictionColumns(Vec<ColumnMeaning>);

/// The strings are the names of fields, as JSON.
#[derive(Debug, PartialEq, Eq)]
enum ColumnMeaning {
    RequestId,
    Time,
    ModelVersion,
    Key(String),
    Feature(String),
    Answer(String),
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

impl PredictionColumns {
    /// # Errors
    /// Returns the cause and the remedy if the rows could not be judged by their labels.
    pub fn new(names: &[String], settings: &CaptureSettings) -> Result<Self, String> {
        // Some warehouses export all names in upper case. In other tables, `Time` may be a feature.
        let is_upper_case = !names.iter().any(|name| name.contains(char::is_lowercase));
        let meanings = names.iter().map(|name| {
            let known = known_name(name, settings).filter(|_| is_upper_case);
            meaning_of(known.as_deref().unwrap_or(name), settings)
        });
        let meanings = meanings.collect::<Result<Vec<_>, _>>()?;

        if !meanings.iter().any(|it| matches!(it, ColumnMeaning::Answer(_))) {
            return Err(
                "the table has no column `prediction` or `y_score`; add one, or name yours \
                        with `capture: { columns: { y_pred: COLUMN } }`"
                    .to_owned(),
            );
        }
        if !meanings.iter().any(|it| matches!(it, ColumnMeaning::RequestId | ColumnMeaning::Key(_)))
        {
            return Err("no label could find these rows; add the column `request_id`, or the one \
                        that `capture.key` names"
                .to_owned());
        }
        Ok(Self(meanings))
    }

    /// Reads a row, which is a JSON list. Its time is `now` if the table has no times.
    ///
    /// # Errors
    /// Returns what is wrong with the row.
    pub fn read_row(&self, line: &str, now: TimestampMs) -> Result<Prediction, String> {
        let row = Json::parse(line).filter(|row| row.is_list()).ok_or("it is not a JSON list")?;
        let (mut request_id, mut model_version) = (String::new(), None);
        let has_time = self.0.contains(&ColumnMeaning::Time);
        let mut time = (!has_time).then_some(now);
        let (mut request, mut answer, mut buffer) = (Vec::new(), Vec::new(), CellBuffer::default());

        for (meaning, value) in self.0.iter().zip(row.items()) {
            let cell = value.cell(&mut buffer);
            let text = cell.text;
            let field = |name: &str| match cell.kind {
                CellKind::Text => format!("{name}:{}", json_string(text)),
                _ => format!("{name}:{text}"),
            };
            match meaning {
                _ if cell.kind == CellKind::Null => {}
                ColumnMeaning::RequestId => text.clone_into(&mut request_id),
                ColumnMeaning::Time => time = Some(read_time(text, now)?),
                ColumnMeaning::ModelVersion => {
                    model_version = Some(text.parse::<u64>().map_err(|_| {
                        format!("{} in `{MODEL_VERSION}` is not a version number", quote_cell(text))
                    })?);
                }
                // A hexadecimal key such as `12e45` only looks like a number.
                ColumnMeaning::Key(name) if text.contains(['e', 'E']) => {
                    request.push(format!("{name}:{}", json_string(text)));
                }
                ColumnMeaning::Key(name) | ColumnMeaning::Feature(name) => {
                    request.push(field(name))
                }
                ColumnMeaning::Answer(name) => answer.push(field(name)),
            }
        }

        // Wrap the row in a batch of one, so that none of its fields is mistaken for a batch.
        let batch = |fields: &[String]| format!("[{{{}}}]", fields.join(","));
        let record = RequestRecord {
            request_id,
            time: time.ok_or("it has no `time`; give one to every row, or to none")?,
            method: TABLE_METHOD.to_owned(),
            status: 200,
            request: batch(&request),
            answer: Some(batch(&answer)),
            ..RequestRecord::default()
        };
        Ok(Prediction { record, model_version, has_time })
    }
}

/// Returns the fields of a prediction's request or answer in a form that does not depend on the
/// table's order of columns, or on how it writes numbers: `14.0` is `14`, and `1e-03` is `0.001`.
pub fn canonical_fields(body: &str) -> Vec<(String, String)> {
    let mut buffer = CellBuffer::default();
    let rows = Json::parse(body).into_iter().flat_map(Json::items);
    let mut fields = Vec::from_iter(rows.flat_map(Json::entries).map(|(name, value)| {
        let cell = value.cell(&mut buffer);
        // A long integer would lose digits as a float.
        let is_float = cell.kind == CellKind::Number && cell.text.contains(['.', 'e', 'E']);
        let float = cell.text.parse::<f64>().ok().filter(|_| is_float);
        (name.into_owned(), float.map_or_else(|| cell.text.to_owned(), |it| it.to_string()))
    }));
    fields.sort_unstable();
    fields
}

/// Returns the name with a special meaning that `name` is in upper case, if any.
fn known_name(name: &str, settings: &CaptureSettings) -> Option<String> {
    let configured = settings.key.iter().chain(settings.columns.values()).map(String::as_str);
    let fixed = [columns::REQUEST_ID, columns::TIME, columns::LABEL, MODEL_VERSION];
    let mut known = configured.chain(fixed).chain(ANSWER_COLUMNS);
    known
        .find(|it| it.eq_ignore_ascii_case(name))
        .map(str::to_owned)
        .or_else(|| name.strip_prefix("PROBA_").map(|class| format!("proba_{class}")))
}

fn meaning_of(name: &str, settings: &CaptureSettings) -> Result<ColumnMeaning, String> {
    let is_answer = settings.columns.values().any(|field| field == name)
        || ANSWER_COLUMNS.contains(&name)
        || name.starts_with("proba_");
    if let Some(field) = columns::answer_field(name).or(is_answer.then_some(name)) {
        return Ok(ColumnMeaning::Answer(json_string(field)));
    }

    let field = columns::request_field(name).unwrap_or(name);
    match name {
        columns::REQUEST_ID => Ok(ColumnMeaning::RequestId),
        columns::TIME => Ok(ColumnMeaning::Time),
        MODEL_VERSION => Ok(ColumnMeaning::ModelVersion),
        columns::LABEL => {
            Err("the column `label` may be the prediction or the outcome; rename it \
                               to `prediction`, or send it with `runyard deploy labels` instead"
                .to_owned())
        }
        _ if settings.key.as_deref() == Some(field) => Ok(ColumnMeaning::Key(json_string(field))),
        _ => Ok(ColumnMeaning::Feature(json_string(field))),
    }
}

fn read_time(text: &str, now: TimestampMs) -> Result<TimestampMs, String> {
    let problem = match parse_time_ms(text) {
        Ok(time_ms) if time_ms <= now.0 + CLOCK_SKEW_MS => return Ok(TimestampMs(time_ms)),
        Ok(_) => "is in the future; a time without an offset is in UTC",
        Err(problem) => problem,
    };
    Err(format!("{} in `time` {problem} (for a feature, write `request.time`)", quote_cell(text)))
}

fn json_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recent::update_recent;
    use crate::shapes::rows_of;

    const NOW: TimestampMs = TimestampMs(1_800_000_000_000);

    fn read(header: &str, line: &str) -> Result<Prediction, String> {
        let mut settings = CaptureSettings::new("traffic".parse().expect("a name"));
        settings.key = Some("id".to_owned());
        settings.columns.insert("y_score".to_owned(), "risk".to_owned());
        let names = Vec::from_iter(header.split(',').map(str::to_owned));
        PredictionColumns::new(&names, &settings)?.read_row(line, NOW)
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
    fn canonical_fields_ignore_column_order_and_number_format() {
        let fields = |header: &str, line: &str| {
            canonical_fields(&read(header, line).expect("valid").record.request)
        };
        let row = fields("id,risk,age,rate", "[9007199254740993,1,14,0.00002]");
        assert_eq!(row, fields("id,risk,rate,age", "[9007199254740993,1,2e-05,14.0]"));
        assert_ne!(row, fields("id,risk,age,rate", "[9007199254740992,1,14,0.00002]"));
    }

    #[test]
    fn header_in_upper_case_has_the_same_meaning() {
        let record = read("ID,TIME,AGE,RISK", "[7,1700000000,41,0.5]").expect("valid").record;
        assert_eq!(record.time.0, 1_700_000_000_000);
        assert_eq!(record.request, r#"[{"id":7,"AGE":41}]"#);
        assert_eq!(record.answer.as_deref(), Some(r#"[{"risk":0.5}]"#));
        assert!(!read("id,Time,risk", "[7,406,0.5]").expect("valid").has_time);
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
