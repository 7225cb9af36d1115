//! Writes JSON values as block-style YAML.

use serde_json::Value;

/// Formats a value as a YAML document that ends in a newline.
pub(super) fn document(value: &Value) -> String {
    let mut out = String::new();
    write_block(value, 0, &mut out);
    out
}

fn write_block(value: &Value, indent: usize, out: &mut String) {
    match value {
        Value::Object(map) if !map.is_empty() => {
            for (key, value) in map {
                out.push_str(&" ".repeat(indent));
                out.push_str(&scalar_text(key));
                out.push(':');
                write_map_value(value, indent, out);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for item in items {
                out.push_str(&" ".repeat(indent));
                out.push('-');
                write_yaml_list_item(item, indent, out);
            }
        }
        other => {
            out.push_str(&flow_text(other));
            out.push('\n');
        }
    }
}

fn is_block(value: &Value) -> bool {
    match value {
        Value::Object(map) => !map.is_empty(),
        Value::Array(items) => !items.is_empty(),
        _ => false,
    }
}

fn write_map_value(value: &Value, indent: usize, out: &mut String) {
    if is_block(value) {
        out.push('\n');
        write_block(value, indent + 2, out);
    } else {
        out.push(' ');
        write_block(value, 0, out);
    }
}

/// Writes a list item. A mapping's first key goes on the same line as the dash.
fn write_yaml_list_item(value: &Value, indent: usize, out: &mut String) {
    if is_block(value) {
        let mut text = String::new();
        write_block(value, indent + 2, &mut text);
        out.push(' ');
        out.push_str(text.trim_start_matches(' '));
    } else {
        out.push(' ');
        write_block(value, 0, out);
    }
}

fn flow_text(value: &Value) -> String {
    match value {
        Value::String(text) => scalar_text(text),
        Value::Object(_) => "{}".into(),
        Value::Array(_) => "[]".into(),
        other => other.to_string(),
    }
}

/// Formats a string: plain if no YAML 1.1 or 1.2 parser could misread it, otherwise as a JSON
/// string.
fn scalar_text(text: &str) -> String {
    let has_plain_start =
        text.bytes().next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_' || b == b'/');
    let has_only_plain_chars =
        text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-./@+".contains(&b));
    let is_keyword = matches!(
        text.to_ascii_lowercase().as_str(),
        "y" | "n" | "yes" | "no" | "true" | "false" | "on" | "off" | "null"
    );

    if has_plain_start && has_only_plain_chars && !is_keyword {
        text.to_owned()
    } else {
        Value::from(text).to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn yaml_renders_maps_lists_and_ambiguous_strings() {
        let value = json!({
            "name": "digits-1", "on": "no", "n": 3, "none": null, "empty": [], "text": "a: b\n",
            "version": "3.10",
            "items": [{"a": 1, "b": ["x", {"c": {}}]}, [1, 2]],
        });
        insta::assert_snapshot!(document(&value));
    }
}
