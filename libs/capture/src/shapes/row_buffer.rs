//! Reads many records that are batches of one row, as a table's are, without naming their columns anew.

use runyard_tables::Json;

use super::request::TENSOR_FIELDS;
use super::{FIELDS_MAX, Fields, is_scalar, is_usable_name, rows_of};
use crate::columns;
use crate::record::{RequestRecord, TABLE_METHOD};
use crate::value::Value;

#[derive(Default)]
pub(crate) struct RowBuffer {
    row: Fields,
    /// For each column of `row`, its field, and whether that is the answer's.
    sources: Vec<(String, bool)>,
    /// The rows of a record with any other shape.
    other_rows: Vec<Fields>,
}

impl RowBuffer {
    /// Returns what [`rows_of`] does. The caller may take the values, but must leave the columns.
    pub(crate) fn read(&mut self, record: &RequestRecord, key: Option<&str>) -> &mut [Fields] {
        if record.method == TABLE_METHOD && self.read_only_row(record).is_some() {
            return std::slice::from_mut(&mut self.row);
        }
        self.other_rows = rows_of(record, key);
        &mut self.other_rows
    }

    fn read_only_row(&mut self, record: &RequestRecord) -> Option<()> {
        let answer = Json::parse_only_row(record.answer.as_deref()?)?;
        if !answer.iter().all(|(_, value)| is_scalar(*value)) {
            return None;
        }
        let request = Json::parse_only_row(&record.request)?;
        let has = |wanted: &str| request.iter().any(|(name, _)| name == wanted);
        if request.len() > FIELDS_MAX || TENSOR_FIELDS.into_iter().all(has) {
            return None;
        }

        self.row.resize_with(request.len() + answer.len(), Default::default);
        self.sources.resize_with(self.row.len(), Default::default);
        for (position, (name, json)) in request.iter().chain(&answer).enumerate() {
            let (name, is_answer) = (&**name, position >= request.len());
            let (column, value) = &mut self.row[position];
            let (field, was_answer) = &mut self.sources[position];
            // Only a new slot has a column without a name.
            if column.is_empty() || field.as_str() != name || *was_answer != is_answer {
                if !is_usable_name(name) {
                    return None;
                }
                *column = if is_answer {
                    columns::of_answer_field(name)
                } else {
                    columns::of_request_field(name)
                };
                name.clone_into(field);
                *was_answer = is_answer;
            }
            *value = Value::of_json(*json);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_those_of_rows_of_whatever_was_read_before() {
        let wide = format!("[{{{}}}]", vec![r#""a":1"#; FIELDS_MAX + 1].join(","));
        let bodies = [
            r#"[{"":1,"a":"x\n","time":null}]"#,
            r#"[{"a":1.5,"a":true}]"#,
            r#"[{"\u0061":9007199254740993}]"#,
            r#"[{"a":[1,2],"b":{"c":1}}]"#,
            r#"[{"b":1,"\n":2}]"#,
            r#"[{"datatype":1,"shape":2,"data":3}]"#,
            r#"[{"object":"response","choices":1,"predictions":2,"inputs":3}]"#,
            r#"[{"a":1},{"a":2}]"#,
            r#"[{"a":1"#,
            "[{}]",
            "[]",
            wide.as_str(),
        ];
        let mut buffer = RowBuffer::default();
        for request in bodies {
            for answer in bodies {
                let record = RequestRecord {
                    method: TABLE_METHOD.to_owned(),
                    request: request.to_owned(),
                    answer: Some(answer.to_owned()),
                    ..RequestRecord::default()
                };
                assert_eq!(buffer.read(&record, None).to_vec(), rows_of(&record, None));
            }
        }
    }
}
