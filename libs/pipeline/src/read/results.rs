//! Parses `results:`, which says where an evaluation writes its per-example results and how to
//! interpret them.
//!
//! An *error row* is one in which the evaluation reported an error instead of an answer.

use std::collections::BTreeMap;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{ErrorRows, Missing, Results};
use crate::number::parse_float;
use crate::read::context::{MapShape, ReadContext};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const RESULTS: MapShape = MapShape::new("`results`", schema::gate::Results::KEYS);

const COLUMNS: MapShape = MapShape::new("`columns`", schema::gate::Columns::KEYS);

/// Parses `results:`, which is one or more glob patterns or a map.
pub(crate) fn read_results(cx: &mut ReadContext<'_>, node: &YamlNode) -> Results {
    let mut results = Results::default();
    if !matches!(node.value, YamlValue::Map(_)) {
        results.files = cx.globs(node, "`results`");
        return results;
    }

    let Some(fields) = cx.fields(node, &RESULTS) else { return results };
    if let Some(node) = fields.get("files") {
        results.files = cx.globs(node, "`files`");
    }
    results.id = fields.get("id").and_then(|node| cx.non_blank(node, "`id`")).map(str::to_owned);
    if let Some(node) = fields.get("error-rows") {
        (results.error_rows, results.error_rows_max) =
            read_error_rows(cx, node).unwrap_or_default();
    }

    if let Some(node) = fields.get("columns") {
        results.columns = read_columns(cx, node);
        if let Some(id) = results.columns.remove("id") {
            if results.id.as_ref().is_some_and(|top_level_id| *top_level_id != id) {
                let message = "`id` and `columns` name different ID columns";
                cx.error(Code::KeyOutOfPlace, &node.span, message);
                cx.help("remove one of them");
            }
            results.id = Some(id);
        }
    }

    if let Some(node) = fields.get("missing") {
        results.missing = read_missing(cx, node).unwrap_or_default();
    }
    results
}

/// Parses `columns:`, which maps roles such as `y_true` to the column names that the files use.
fn read_columns(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeMap<String, String> {
    let mut columns = BTreeMap::new();
    let is_role = |text: &str| COLUMNS.keys.contains(&text);
    if let YamlValue::Map(entries) = &node.value {
        for entry in
            entries.iter().filter(|entry| !is_role(&entry.key) && !entry.key.starts_with("x-"))
        {
            if let YamlValue::Text(role) = &entry.node.value
                && is_role(role)
            {
                let column = excerpt(&entry.key);
                cx.error(Code::UnknownKey, &entry.key_span, format!("`{column}` is not a role"));
                cx.help(format!("write the role first: `{role}: {column}`"));
                return columns;
            }
        }
    }

    let Some(fields) = cx.fields(node, &COLUMNS) else { return columns };
    for &role in COLUMNS.keys {
        let Some(node) = fields.get(role) else { continue };
        let Some(column) = cx.non_blank(node, &format!("`{role}`")) else { continue };
        let is_label_column =
            columns.get("y_true").is_some_and(|label_column| label_column == column);
        if is_label_column && matches!(role, "y_pred" | "y_score") {
            let message = format!(
                "`y_true` and `{role}` are both `{}`, so every prediction would be right",
                excerpt(column)
            );
            cx.error(Code::OutOfRange, &node.span, message);
            cx.help(format!("set `{role}` to the column that holds the model's output"));
        }
        columns.insert(role.to_owned(), column.to_owned());
    }
    columns
}

/// Parses an `error-rows:` policy and its limit.
fn read_error_rows(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<(ErrorRows, Option<f64>)> {
    let text = cx.text(node, "`error-rows`")?;
    let policy = match text {
        "zero" => Some((ErrorRows::Zero, None)),
        "drop" => Some((ErrorRows::Drop, None)),
        "fail" => Some((ErrorRows::Fail, None)),
        // A bare 1 would allow every row to be dropped, where 1% was probably meant.
        _ => drop_limit(text)
            .filter(|limit| *limit < 1.0 || text.trim_end().ends_with('%'))
            .map(|limit| (ErrorRows::Drop, Some(limit))),
    };

    if policy.is_none() {
        let message = format!("invalid policy `error-rows: {}`", excerpt(text));
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("use `zero`, `fail`, `drop`, or a limit such as `drop <= 10%`");
    }
    policy
}

/// Returns the fraction in a policy such as `drop <= 1%`, if it is from 0 to 1.
fn drop_limit(text: &str) -> Option<f64> {
    let limit = text.trim().strip_prefix("drop")?.trim_start().strip_prefix("<=")?.trim();
    let fraction = match limit.strip_suffix('%') {
        Some(percent) => parse_float(&format!("{}e-2", percent.trim_end())),
        None => parse_float(limit),
    };
    fraction.filter(|fraction| (0.0..=1.0).contains(fraction))
}

/// Parses a `missing:` policy such as `drop <= 1%`.
fn read_missing(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Missing> {
    let text = cx.text(node, "`missing`")?;
    match drop_limit(text) {
        Some(at_most) => Some(Missing::Drop { at_most }),
        None => {
            let message = format!("invalid policy `missing: {}`", excerpt(text));
            cx.error(Code::OutOfRange, &node.span, message);
            cx.help("use a policy such as `missing: drop <= 1%`");
            None
        }
    }
}
