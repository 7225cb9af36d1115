//! Parses an input's `include:` and `checks:`.

use std::collections::BTreeMap;

use crate::codes::Code;
use crate::diagnostic::shown;
use crate::include::IncludeFilter;
use crate::model::{CheckLimit, ColumnType, DataCheck, ValueRange};
use crate::read::context::{MapShape, ReadContext};
use crate::yaml::{YamlNode, YamlValue};

pub(crate) const DATA_CHECK: MapShape = MapShape {
    what: "a data check",
    keys: &["files", "columns", "min-rows", "max-nulls", "ranges"],
    unbuilt: &[],
};
pub(crate) const RANGE: MapShape =
    MapShape { what: "a range", keys: &["min", "max"], unbuilt: &[] };

const PATTERNS_MAX: usize = 100;
const CHECKS_MAX: usize = 100;
const COLUMNS_MAX: usize = 1000;

/// Parses patterns that select files of an input.
pub(super) fn file_patterns(cx: &mut ReadContext<'_>, node: &YamlNode, what: &str) -> Vec<String> {
    let mut patterns = Vec::new();
    for item in cx.one_or_many(node, what, PATTERNS_MAX) {
        let Some(text) = cx.filled(item, &format!("a pattern in {what}")) else { continue };
        if text.contains("${{") {
            cx.error(Code::Interpolation, &item.span, "`${{ }}` is only allowed in `env:`");
        } else if let Err(message) = IncludeFilter::new(&[text.to_owned()]) {
            cx.error(Code::BadGlob, &item.span, message);
            cx.help("write patterns relative to the input, such as `train/` or `\"*.parquet\"`");
        } else {
            patterns.push(text.to_owned());
        }
    }
    patterns
}

/// Parses `checks:`.
pub(super) fn checks(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<DataCheck> {
    cx.one_or_many(node, "`checks`", CHECKS_MAX).iter().filter_map(|n| check(cx, n)).collect()
}

fn check(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<DataCheck> {
    let Some(fields) = cx.fields(node, &DATA_CHECK) else {
        cx.help("for example, `checks: [{ min-rows: 1000 }, { columns: { label: int } }]`");
        return None;
    };
    let has_condition = DATA_CHECK.keys.iter().any(|k| *k != "files" && fields.get(k).is_some());
    // An unknown key is probably a misspelled condition, and has been reported already.
    if !has_condition && !cx.has_errors() {
        cx.error(Code::MissingKey, &node.span, "the data check has no condition");
        cx.help("add `columns`, `min-rows`, `max-nulls` or `ranges`");
    }
    let min_rows = fields.get("min-rows").and_then(|n| cx.integer(n, "`min-rows`", 1, u32::MAX));
    Some(DataCheck {
        files: fields.get("files").map(|n| file_patterns(cx, n, "`files`")).unwrap_or_default(),
        columns: fields.get("columns").map(|node| columns(cx, node)).unwrap_or_default(),
        min_rows: min_rows.map(u64::from),
        max_nulls: by_column(cx, fields.get("max-nulls"), "`max-nulls`", null_share),
        ranges: by_column(cx, fields.get("ranges"), "`ranges`", range),
    })
}

/// Parses a list of column names, or a map from names to types.
fn columns(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeMap<String, ColumnType> {
    if matches!(node.value, YamlValue::Map(_)) {
        let types = ColumnType::ALL.map(|kind| (kind.as_str(), kind));
        let kind = |cx: &mut ReadContext<'_>, n: &YamlNode| cx.choice(n, "a column's type", &types);
        return by_column(cx, Some(node), "`columns`", kind);
    }
    let names = cx.one_or_many(node, "`columns`", COLUMNS_MAX).iter();
    let names = names.filter_map(|name| cx.filled(name, "a column's name"));
    names.map(|name| (name.to_owned(), ColumnType::Any)).collect()
}

/// Parses a map whose keys are column names.
fn by_column<T>(
    cx: &mut ReadContext<'_>,
    node: Option<&YamlNode>,
    what: &str,
    value: impl Fn(&mut ReadContext<'_>, &YamlNode) -> Option<T>,
) -> BTreeMap<String, T> {
    let Some(node) = node else { return BTreeMap::new() };
    let Some(entries) = cx.entries(node, what) else {
        cx.help(format!("name each column: {what} takes `{{ COLUMN: VALUE }}`"));
        return BTreeMap::new();
    };
    if entries.is_empty() || entries.len() > COLUMNS_MAX {
        let message = format!("{what} must name 1 to {COLUMNS_MAX} columns");
        cx.error(Code::OutOfRange, &node.span, message);
        return BTreeMap::new();
    }
    entries.iter().filter_map(|entry| Some((entry.key.clone(), value(cx, &entry.node)?))).collect()
}

fn null_share(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<CheckLimit> {
    let share = cx.ratio(node, "a share of nulls")?;
    if !(0.0..=1.0).contains(&share) {
        let written = cx.text(node, "a share of nulls").unwrap_or_default();
        let message =
            format!("a share of nulls must be from 0 to 1, but it is `{}`", shown(written));
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("write a percentage with `%`, such as `5%`");
        return None;
    }
    Some(CheckLimit(share))
}

/// Parses `[MIN, MAX]` or `{ min: MIN, max: MAX }`.
fn range(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<ValueRange> {
    let ends = match &node.value {
        YamlValue::List(items) if items.len() == 2 => [items.first(), items.last()],
        YamlValue::Map(_) => {
            let fields = cx.fields(node, &RANGE)?;
            [fields.get("min"), fields.get("max")]
        }
        _ => [None, None],
    };
    if ends.iter().all(Option::is_none) {
        cx.error(Code::WrongType, &node.span, "a range needs a minimum or a maximum");
        cx.help("write `[0, 120]`, `{ min: 0 }` or `{ max: 120 }`");
        return None;
    }
    let [min, max] = ends.map(|end| end.and_then(|end| cx.number(end, "a range's limit")));
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        cx.error(Code::OutOfRange, &node.span, "the range's minimum is above its maximum");
        return None;
    }
    Some(ValueRange { min: min.map(CheckLimit), max: max.map(CheckLimit) })
}
