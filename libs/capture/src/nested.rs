//! Flattens a request's nested objects into columns such as `customer.age`, beside their JSON text.

use std::collections::BTreeMap;

use runyard_tables::Json;

use crate::columns;
use crate::shapes::{FIELDS_MAX, is_usable_name};
use crate::value::Value;

/// Maximum nesting depth at which values get columns.
const DEPTH_MAX: usize = 4;

/// Returns the scalars in the objects of a row, by column. The row's own columns take precedence.
pub fn nested_fields(row: &[(String, Value)]) -> BTreeMap<String, Value> {
    let mut nested = BTreeMap::new();
    for (column, value) in row {
        let Value::Text(text) = value else { continue };
        let object = Some(text.trim_start()).filter(|text| text.starts_with('{'));
        let Some(object) = object.and_then(Json::parse) else { continue };

        if let Some(field) = columns::request_field(column) {
            add_scalars(&mut nested, field, object, 1);
        } else if column == columns::REQUEST {
            object.entries().for_each(|(field, value)| add_scalars(&mut nested, &field, value, 1));
        }
    }

    for (column, _) in row {
        nested.remove(column);
    }
    nested
}

fn add_scalars(nested: &mut BTreeMap<String, Value>, path: &str, object: Json<'_>, depth: usize) {
    if depth > DEPTH_MAX || !is_usable_name(path) {
        return;
    }
    for (name, value) in object.entries() {
        let path = format!("{path}.{name}");
        if value.is_object() {
            add_scalars(nested, &path, value, depth + 1);
        } else if !value.is_list() && is_usable_name(&path) && nested.len() < FIELDS_MAX {
            nested.insert(columns::of_request_field(&path), Value::of_json(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::RequestRecord;
    use crate::{Schema, TableFile, read_rows, write_period};

    /// Returns the columns of the fields, and the first row's values in them.
    fn first_row(bodies: impl IntoIterator<Item = String>) -> String {
        let record = |request| RequestRecord { request, ..RequestRecord::default() };
        let requests: Vec<_> = bodies.into_iter().map(record).collect();
        let mut schema = Schema::default();
        let file = write_period(&requests, None, &mut schema).expect("it writes").expect("rows");
        assert_eq!(file.extra_values, 0);

        let (names, mut rows) = (schema.names().split_off(columns::BOOKKEEPING.len()), Vec::new());
        read_rows(TableFile::Memory(&file.bytes), &schema, &names, &mut |row| {
            rows.push(row.to_vec())
        })
        .expect("it reads");
        let cells = names.iter().zip(&rows[0]).map(|(name, value)| format!("{name}={value}"));
        Vec::from_iter(cells).join(" ")
    }

    #[test]
    fn objects_get_columns_beside_their_text() {
        for (body, expected) in [
            (r#"{"n":1,"a":{"b":{"c":2},"d":[3]}}"#, r#"n=1 a={"b":{"c":2},"d":[3]} a.b.c=2"#),
            (r#"{"a":{"b":2}}"#, r#"request={"a":{"b":2}} a.b=2"#),
            (r#"{"a.b":1,"a":{"b":2}}"#, r#"a.b=1 a={"b":2}"#),
            (r#"[{"answer":{"p":2}}]"#, r#"request.answer={"p":2} request.answer.p=2"#),
        ] {
            assert_eq!(first_row([body.to_owned()]), expected);
        }
    }

    #[test]
    fn keys_of_a_map_get_no_columns() {
        let bodies = (0..50).map(|item| format!(r#"{{"n":1,"cart":{{"item{item}":1}}}}"#));
        assert_eq!(first_row(bodies), r#"n=1 cart={"item0":1}"#);
    }
}
