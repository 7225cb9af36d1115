//! Interprets the cells of a table of labels. An error is the end of a sentence about the cell.

use runyard_checks::{Value, cell_json};
use runyard_tables::{Cell, CellKind, time_readings};

/// What a spreadsheet writes for a formula that failed. `#N/A` is null.
const SPREADSHEET_ERRORS: [&str; 6] = ["#DIV/0!", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!"];

/// Returns a label as JSON, or `None` for a cell that data checks count as null.
pub(super) fn label_json(cell: Cell<'_>) -> Result<Option<String>, &'static str> {
    let text = cell.text.trim();
    if Value::of(cell, None).is_none() || text.is_empty() {
        return Ok(None);
    }

    let json = match cell.kind {
        CellKind::Number if !text.parse().is_ok_and(f64::is_finite) => {
            return Err("is not a finite number");
        }
        CellKind::Number | CellKind::Bool | CellKind::Nested => text.to_owned(),
        CellKind::Unquoted | CellKind::Quoted => untyped_json(text)?,
        CellKind::Text | CellKind::Null => serde_json::Value::from(cell.text).to_string(),
    };
    Ok(Some(json))
}

/// Returns the JSON value that the text of a CSV cell stands for. `007` is a code, and stays text.
fn untyped_json(text: &str) -> Result<String, &'static str> {
    if SPREADSHEET_ERRORS.contains(&text) {
        return Err("is the error of a formula; correct or empty the cell");
    }
    if text.starts_with("['") {
        return Err("is a Python list; write it as JSON, with double quotes");
    }

    if text.starts_with(['[', '{'])
        && let Ok(nested) = serde_json::from_str::<serde_json::Value>(text)
    {
        return Ok(nested.to_string());
    }

    // As a label, `+1` is a class and not a phone number.
    let unsigned = text.strip_prefix('+').filter(|it| it.parse::<serde_json::Number>().is_ok());
    Ok(cell_json(Cell::new(CellKind::Quoted, unsigned.unwrap_or(text))))
}

/// Returns a position in a batch. pandas writes `2.0` in a column that has a null.
pub(super) fn batch_row(cell: Cell<'_>) -> Result<Option<u32>, &'static str> {
    if Value::of(cell, None).is_none() {
        return Ok(None);
    }

    let text = cell.text.trim();
    let row = text.strip_suffix(".0").unwrap_or(text).parse();
    row.map(Some).map_err(|_| "is not a position in a batch, which counts from 0")
}

/// Returns the [`time_readings`] of a cell.
pub(super) fn times(cell: Cell<'_>) -> Result<Option<[Option<u64>; 2]>, &'static str> {
    Value::of(cell, None).map(|_| time_readings(cell.text)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn csv(text: &str) -> Cell<'_> {
        Cell::new(CellKind::Unquoted, text)
    }

    #[test]
    fn csv_label_gets_its_type_and_codes_stay_text() {
        for (text, json) in [
            (" 1 ", "1"),
            ("+1", "1"),
            ("-.5", "-0.5"),
            ("TRUE", "true"),
            ("[1, 0]", "[1,0]"),
            ("007", r#""007""#),
            (".net", r#"".net""#),
            ("[deleted]", r#""[deleted]""#),
            (r#"say "hi""#, r#""say \"hi\"""#),
        ] {
            assert_eq!(label_json(csv(text)), Ok(Some(json.to_owned())), "{text}");
        }
        for text in ["", " ", "NA", "nan", "null"] {
            assert_eq!(label_json(csv(text)), Ok(None), "{text}");
        }
        assert!(label_json(csv("['a', 'b']")).is_err());
        assert!(label_json(csv("#DIV/0!")).is_err());
    }

    #[test]
    fn typed_label_keeps_its_type() {
        let label = |kind, text| label_json(Cell::new(kind, text));
        assert_eq!(label(CellKind::Text, "1"), Ok(Some(r#""1""#.to_owned())));
        assert_eq!(label(CellKind::Text, "None"), Ok(Some(r#""None""#.to_owned())));
        assert_eq!(label(CellKind::Number, "NaN"), Ok(None));
        assert!(label(CellKind::Number, "inf").is_err());
    }

    #[test]
    fn batch_row_is_a_whole_number() {
        assert_eq!(batch_row(csv("2.0")), Ok(Some(2)));
        assert_eq!(batch_row(csv("")), Ok(None));
        assert!(batch_row(csv("-1")).is_err() && batch_row(csv("1.5")).is_err());
    }
}
