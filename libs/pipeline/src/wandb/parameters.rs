//! Rewrites a W&B sweep's `parameters` so that the program receives the text that W&B passes.

use super::ConversionRemarks;
use crate::read::json_text;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// How values are written as text, which depends on the macro in the sweep's `command`, such as
/// `${args}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueSpelling {
    /// As Python's `str` does: `True`, `None`, `['a', 'b']`.
    Python,
    /// Like `Python`, except that a boolean is a flag that is present or absent.
    Switches,
    Json,
}

/// Returns a `parameters` map with its listed values in the given spelling. Whatever is invalid is
/// kept for the reader of `tune:` to report. The limit on YAML nesting bounds the recursion.
pub(super) fn with_value_spelling(
    source: &str,
    parameters: &YamlNode,
    spelling: ValueSpelling,
) -> YamlNode {
    let mut parameters = parameters.clone();
    respell_group(source, &mut parameters, spelling);
    parameters
}

fn children(node: &mut YamlNode) -> &mut [MapEntry] {
    match &mut node.value {
        YamlValue::Map(entries) => entries,
        _ => &mut [],
    }
}

fn respell_group(source: &str, group: &mut YamlNode, spelling: ValueSpelling) {
    for parameter in children(group) {
        for MapEntry { key, node, .. } in children(&mut parameter.node) {
            match (key.as_str(), &mut node.value) {
                ("parameters", _) => respell_group(source, node, spelling),
                ("values", YamlValue::List(items)) => respell(source, items, spelling),
                ("value", _) => respell(source, std::slice::from_mut(node), spelling),
                _ => {}
            }
        }
    }
}

fn respell(source: &str, values: &mut [YamlNode], spelling: ValueSpelling) {
    values.iter_mut().for_each(|node| resolve_yaml_1_1(source, node));
    let is_switch = values.iter().all(|node| matches!(node.value, YamlValue::Bool(_)));
    if spelling == ValueSpelling::Json || (spelling == ValueSpelling::Switches && is_switch) {
        return;
    }

    for node in values {
        if !matches!(node.value, YamlValue::Text(_) | YamlValue::Number(_))
            && let Some(text) = python_text(node)
        {
            node.value = YamlValue::Text(text);
        }
    }
}

/// Reads an unquoted scalar as W&B does. In YAML 1.1, `yes` and `off` are booleans, and `1_000` is
/// a number.
fn resolve_yaml_1_1(source: &str, node: &mut YamlNode) {
    let has_digit_groups = |text: &str| {
        text.starts_with(|c: char| ('1'..='9').contains(&c))
            && text.bytes().all(|b| b.is_ascii_digit() || b == b'_')
    };

    match &mut node.value {
        YamlValue::Text(text) if source.get(node.span.clone()) == Some(text.as_str()) => {
            node.value = match text.as_str() {
                "yes" | "Yes" | "YES" | "on" | "On" | "ON" => YamlValue::Bool(true),
                "no" | "No" | "NO" | "off" | "Off" | "OFF" => YamlValue::Bool(false),
                text if has_digit_groups(text) => YamlValue::Number(text.replace('_', "")),
                _ => return,
            }
        }
        YamlValue::List(items) => items.iter_mut().for_each(|item| resolve_yaml_1_1(source, item)),
        YamlValue::Map(entries) => {
            entries.iter_mut().for_each(|entry| resolve_yaml_1_1(source, &mut entry.node));
        }
        _ => {}
    }
}

/// Formats a value as a Python literal. Returns `None` if it contains a number that is not finite.
fn python_text(node: &YamlNode) -> Option<String> {
    let quoted = |text: &str| format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"));
    Some(match &node.value {
        YamlValue::Null => "None".to_owned(),
        YamlValue::Bool(true) => "True".to_owned(),
        YamlValue::Bool(false) => "False".to_owned(),
        YamlValue::Number(_) => json_text(node)?,
        YamlValue::Text(text) => quoted(text),
        YamlValue::List(items) => {
            format!("[{}]", items.iter().map(python_text).collect::<Option<Vec<_>>>()?.join(", "))
        }
        YamlValue::Map(entries) => {
            let entries = entries.iter().map(|entry| {
                Some(format!("{}: {}", quoted(&entry.key), python_text(&entry.node)?))
            });
            format!("{{{}}}", entries.collect::<Option<Vec<_>>>()?.join(", "))
        }
    })
}

/// Returns each hyperparameter of a valid `parameters` map with its full name.
pub(super) fn flattened<'n>(
    parameters: &'n YamlNode,
    remarks: &mut ConversionRemarks,
) -> Vec<(String, &'n YamlNode)> {
    let YamlValue::Map(entries) = &parameters.value else { return Vec::new() };
    let mut flat_parameters = Vec::new();
    for MapEntry { key, node, .. } in entries {
        let YamlValue::Map(fields) = &node.value else { continue };
        let Some(nested) = super::field(fields, "parameters") else {
            flat_parameters.push((key.clone(), node));
            continue;
        };

        let nested_parameters = flattened(nested, &mut ConversionRemarks::default());
        let nested_parameters: Vec<_> = nested_parameters
            .into_iter()
            .map(|(name, node)| (format!("{key}.{name}"), node))
            .collect();
        remarks.action_items.extend(nested_parameters.first().map(|(name, _)| {
            format!(
                "W&B passes the nested `{key}` as one dictionary, whereas a trial gets separate values \
                 such as `{name}`: check that the program reads them"
            )
        }));
        flat_parameters.extend(nested_parameters);
    }
    flat_parameters
}
