//! Generates `docs/reference/pipeline.md` from the JSON Schema and checks that the page is current.

use serde_json::Value;

const SCHEMA: &str = include_str!("../../runyard.schema.json");
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/pipeline.md");
const UPDATE: &str = "RUNYARD_UPDATE_DOCS=1 cargo test -p runyard-pipeline pipeline_reference";
const INTRODUCTION: &str = "\
This page lists every key of `runyard.yaml`. For examples, see the
[pipeline guide](../guide/pipeline.md). `runyard validate` checks a file, and `runyard schema` prints
the JSON Schema for editors. Unknown keys are errors, except those that start with `x-`.
[Sweeps](../guide/tune.md) explains `tune`, and [Gateway](gateway.md) gives the defaults of `gateway`.
";
const TOP_LEVEL: &str = "Top level";

#[test]
fn pipeline_reference_is_current() {
    let schema: Value = serde_json::from_str(SCHEMA).expect("the schema is JSON");
    let generated = page(&schema);
    if std::env::var_os("RUNYARD_UPDATE_DOCS").is_some() {
        std::fs::write(PAGE, &generated).expect("the page is writable");
    }
    let stored = std::fs::read_to_string(PAGE).expect("the page exists");
    assert!(stored == generated, "docs/reference/pipeline.md is out of date; run `{UPDATE}`");
}

fn page(root: &Value) -> String {
    let mut page = format!(
        "# runyard.yaml reference\n\n<!-- Generated from the JSON Schema. To update: {UPDATE} -->\n\n{INTRODUCTION}"
    );
    // Describing a type appends the objects that it links to.
    let mut sections = vec![TOP_LEVEL.to_owned()];
    let mut written = 0;
    while let Some(name) = sections.get(written).cloned() {
        let object = if name == TOP_LEVEL { root } else { &root["definitions"][&name] };
        page += &format!("\n## {name}\n\n");
        if let Some(description) = object["description"].as_str() {
            page += &format!("{description}\n\n");
        }
        page += &key_table(root, object, &mut sections);
        written += 1;
    }
    page
}

/// Returns a table of an object's keys: the required ones first, each group in alphabetical order.
/// Panics if a key has no description of its own.
fn key_table(root: &Value, object: &Value, sections: &mut Vec<String>) -> String {
    let is_required =
        |key: &str| elements(&object["required"]).iter().any(|name| name.as_str() == Some(key));
    let mut keys: Vec<(&String, &Value)> =
        object["properties"].as_object().expect("an object has properties").iter().collect();
    keys.sort_by_key(|&(key, _)| (!is_required(key), key));
    let mut table = String::from("| Key | Type | Required | Description |\n|---|---|---|---|\n");
    for (key, schema) in keys {
        assert!(
            schema["description"].as_str().is_some_and(|text| !text.trim().is_empty()),
            "`{key}` has no description; document it in src/schema.rs and regenerate the schema"
        );
        let required = match &schema["default"] {
            _ if is_required(key) => "yes".to_owned(),
            Value::Null => "no".to_owned(),
            default => format!("no, default `{default}`"),
        };
        let kind = cell(&types(root, schema, sections).join(" or "));
        let kind = if kind.is_empty() { "any" } else { &kind };
        let description = cell(&descriptions(root, schema).join(" "));
        table += &format!("| `{key}` | {kind} | {required} | {description} |\n");
    }
    table
}

/// Returns the types that a schema allows, except null. Adds linked objects to `sections`.
fn types(root: &Value, schema: &Value, sections: &mut Vec<String>) -> Vec<String> {
    if let Some((name, target)) = reference(root, schema) {
        if !target["properties"].is_object() {
            return types(root, target, sections);
        }
        if !sections.iter().any(|section| section == name) {
            sections.push(name.to_owned());
        }
        return vec![format!("[{name}](#{})", name.to_lowercase())];
    }
    let literals = schema.get("enum").or(schema.get("const"));
    if let Some(literals) = literals {
        let literals = elements(literals).iter().filter(|value| !value.is_null());
        return literals
            .map(|value| format!("`{}`", value.to_string().trim_matches('"')))
            .collect();
    }
    let mut found = Vec::new();
    for alternative in alternatives(schema) {
        found.extend(types(root, alternative, sections));
    }
    for kind in elements(&schema["type"]).iter().filter_map(Value::as_str) {
        let (container, element) = match kind {
            "null" => continue,
            "array" => ("list", &schema["items"]),
            "object" => ("map", &schema["additionalProperties"]),
            scalar => {
                found.push(scalar.to_owned());
                continue;
            }
        };
        let inner = types(root, element, sections);
        found.push(match inner.as_slice() {
            [] => container.to_owned(),
            [only] => format!("{container} of {only}"),
            _ => format!("{container} of ({})", inner.join(" or ")),
        });
    }
    found.dedup();
    found
}

/// Returns the description of a key, followed by those of the types that have no section.
fn descriptions(root: &Value, schema: &Value) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    found.extend(schema["description"].as_str().map(str::to_owned));
    let element = &schema["additionalProperties"];
    for candidate in alternatives(schema).into_iter().chain([schema, element]) {
        let Some((_, target)) = reference(root, candidate) else { continue };
        if target["properties"].is_object() {
            continue;
        }
        let is_new = |text: &&str| !found.iter().any(|earlier| earlier.contains(text));
        let description = target["description"].as_str().filter(is_new);
        found.extend(description.map(str::to_owned));
        // A pattern of the form `^(a|b)$` is a list of allowed values.
        let choices = target["pattern"]
            .as_str()
            .and_then(|pattern| pattern.strip_prefix("^(")?.strip_suffix(")$"));
        found.extend(choices.map(|choices| format!("One of `{}`.", choices.replace('|', "`, `"))));
    }
    found
}

/// Resolves a schema's `$ref` to the name and schema of a definition.
fn reference<'a>(root: &'a Value, schema: &'a Value) -> Option<(&'a str, &'a Value)> {
    let name = schema["$ref"].as_str()?.strip_prefix("#/definitions/")?;
    Some((name, &root["definitions"][name]))
}

/// Returns the subschemas of `anyOf`, `oneOf` and `allOf`, which only ever wraps one `$ref` here.
fn alternatives(schema: &Value) -> Vec<&Value> {
    ["anyOf", "oneOf", "allOf"].into_iter().flat_map(|key| elements(&schema[key])).collect()
}

/// Returns an array's elements, nothing for null, and any other value as the only element.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Array(elements) => elements,
        Value::Null => &[],
        _ => std::slice::from_ref(value),
    }
}

/// Makes text fit into one table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}
