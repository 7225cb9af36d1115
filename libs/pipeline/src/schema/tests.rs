//! Tests of the generated schema.

use std::collections::BTreeSet;

use super::*;

fn properties<'s>(schema: &'s Value, name: &str) -> BTreeSet<&'s str> {
    let object = if name == "File" { schema } else { &schema["definitions"][name] };
    let properties = object["properties"].as_object();
    let properties = properties.unwrap_or_else(|| panic!("{name} is not in the schema"));
    properties.keys().map(String::as_str).collect()
}

#[test]
fn the_schema_and_the_reader_know_the_same_keys() {
    let schema = schema();
    let modules = [
        KEYS_BY_TYPE,
        data::KEYS_BY_TYPE,
        deploy::KEYS_BY_TYPE,
        gate::KEYS_BY_TYPE,
        triggers::KEYS_BY_TYPE,
        tune::KEYS_BY_TYPE,
    ];
    for (name, keys) in modules.concat() {
        let keys: BTreeSet<_> = keys.iter().copied().collect();
        assert_eq!(properties(&schema, name), keys, "{name}");
    }
}

#[test]
fn schema_allows_x_prefixed_keys_in_every_closed_map() {
    fn walk(value: &Value) {
        if value["additionalProperties"] == Value::Bool(false) {
            assert_eq!(value["patternProperties"]["^x-"], Value::Bool(true), "{value}");
        }
        match value {
            Value::Object(fields) => fields.values().for_each(walk),
            Value::Array(items) => items.iter().for_each(walk),
            _ => {}
        }
    }
    walk(&schema());
}

/// Run `RUNYARD_UPDATE_SCHEMA=1 cargo test -p runyard-pipeline` to regenerate the schema file.
#[test]
fn the_committed_schema_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/runyard.schema.json");
    let current = format!("{:#}\n", schema());
    if std::env::var_os("RUNYARD_UPDATE_SCHEMA").is_some() {
        std::fs::write(path, &current).expect("the schema is writable");
    }
    let committed = std::fs::read_to_string(path).expect("the schema is committed");
    assert!(committed == current, "run the test with RUNYARD_UPDATE_SCHEMA=1 and commit");
}
