//! Parses JSON Lines results and MLflow's JSON table format.

use serde_json::{Map, Value};

use super::cell::{Cell, CellKind};
use super::error::ResultsError;
use super::raw::RawTable;

/// Parses a file with one JSON object per line, skipping blank lines.
pub(crate) fn read_lines(file: &str, bytes: &[u8]) -> Result<RawTable, ResultsError> {
    let mut table = RawTable::new(file);
    for (number, line) in (1..).zip(bytes.split(|byte| *byte == b'\n')) {
        let syntax =
            |problem: String| ResultsError::Syntax { file: file.to_owned(), line: number, problem };
        let line = std::str::from_utf8(line).map_err(|_| syntax("invalid UTF-8".to_owned()))?;
        let line = line.trim().trim_start_matches('\u{feff}');
        if line.is_empty() {
            continue;
        }
        let value = parse_value(line).map_err(|error| syntax(format!("invalid JSON: {error}")))?;
        let Value::Object(object) = value else {
            return Err(syntax(
                "expected a JSON object; write one {\"id\": …} per line".to_owned(),
            ));
        };
        let cells: Vec<_> = object.values().map(cell).collect();
        table
            .push_row(object.keys().zip(cells.iter().map(|(kind, text)| Cell::new(*kind, text))))?;
    }
    table.finish()
}

/// Parses a table of the form `{"columns": […], "data": [[…], …]}`. Returns `None` if the object
/// has another shape.
pub(crate) fn read_split(
    file: &str,
    object: &Map<String, Value>,
) -> Option<Result<RawTable, ResultsError>> {
    let columns = object.get("columns")?.as_array()?;
    let data = object.get("data")?.as_array()?;
    let names: Vec<String> = columns.iter().map(|name| cell(name).1).collect();
    Some(split_rows(file, &names, data))
}

fn split_rows(file: &str, names: &[String], data: &[Value]) -> Result<RawTable, ResultsError> {
    let mut table = RawTable::new(file);
    for (index, row) in data.iter().enumerate() {
        let row = row.as_array().filter(|row| row.len() == names.len());
        let Some(row) = row else {
            let problem =
                format!("row {} of `data` does not have {} cells", index + 1, names.len());
            return Err(ResultsError::Syntax { file: file.to_owned(), line: 1, problem });
        };
        let cells: Vec<_> = row.iter().map(cell).collect();
        table
            .push_row(names.iter().zip(cells.iter().map(|(kind, text)| Cell::new(*kind, text))))?;
    }
    table.finish()
}

pub(crate) fn cell(value: &Value) -> (CellKind, String) {
    match value {
        Value::Null => (CellKind::Null, String::new()),
        Value::Bool(_) => (CellKind::Bool, value.to_string()),
        Value::Number(_) => (CellKind::Number, value.to_string()),
        Value::String(text) => (CellKind::Text, text.clone()),
        Value::Array(_) | Value::Object(_) => (CellKind::Nested, value.to_string()),
    }
}

/// Parses JSON as Python writes it, accepting bare `NaN` and `Infinity` (also `nan` and `inf`, from
/// other writers) and numbers outside the range of a double.
pub(crate) fn parse_value(text: &str) -> Result<Value, serde_json::Error> {
    serde_json::from_str(text)
        .or_else(|error| serde_json::from_str(&quote_non_finite_numbers(text)).map_err(|_| error))
}

/// Replaces non-finite numbers with quoted strings so that the text is valid JSON. Existing strings
/// are unchanged.
fn quote_non_finite_numbers(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 16);
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '"' => end_of_string(rest),
            '-' | 'a'..='z' | 'A'..='Z' | '0'..='9' => rest
                .find(|c: char| !(c.is_ascii_alphanumeric() || matches!(c, '-' | '+' | '.')))
                .unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(end);
        out.push_str(match token.parse::<f64>() {
            Ok(number) if number.is_nan() => "\"NaN\"",
            Ok(f64::INFINITY) => "\"Infinity\"",
            Ok(f64::NEG_INFINITY) => "\"-Infinity\"",
            _ => token,
        });
        rest = after;
    }
    out
}

fn end_of_string(text: &str) -> usize {
    let mut escaped = false;
    for (index, byte) in text.bytes().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return index + 1,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a7_jsonl_reader_accepts_python_nan_and_infinity() {
        let line = r#"{"id":"NaN \"x","a":NaN,"b":-Infinity,"c":1e309,"d":-1e999,"e":[NaN]}"#;
        let table = read_lines("r.jsonl", line.as_bytes()).expect("jsonl");
        let number = |name: &str| table.columns[name].get(0).number().expect("a number");
        assert_eq!(table.columns["id"].get(0).text, "NaN \"x");
        assert!(number("a").is_nan());
        assert_eq!(number("b"), f64::NEG_INFINITY);
        assert_eq!(number("c"), f64::INFINITY);
        assert_eq!(number("d"), f64::NEG_INFINITY);
    }

    #[test]
    fn columns_missing_from_jsonl_rows_are_null() {
        let text = "{\"id\":1}\n\n{\"id\":2,\"x\":3}\r\n{\"id\":3}";
        let table = read_lines("r.jsonl", text.as_bytes()).expect("jsonl");
        let kinds: Vec<CellKind> = table.columns["x"].iter().map(|cell| cell.kind).collect();
        assert_eq!(kinds, [CellKind::Null, CellKind::Number, CellKind::Null]);
    }

    #[test]
    fn refusals_name_the_line() {
        let message =
            |text: &str| read_lines("r.jsonl", text.as_bytes()).expect_err("refused").to_string();
        assert!(message("{\"id\":1}\n{\"id\":").starts_with("r.jsonl, line 2: invalid JSON"));
        assert!(message("[1]").contains("line 1: expected a JSON object"));
        let deep = "[".repeat(100_000);
        assert!(message(&deep).contains("invalid JSON"));
        let name = format!("{{\"{}\":1}}", "k".repeat(10_000_000));
        assert!(message(&name).contains("a column name of 10000000 bytes"));
    }
}
