//! Parses an input's `include:` and `checks:`.

mod drift;

use std::collections::{BTreeMap, BTreeSet};

use self::drift::read_drift;
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::include::IncludeFilter;
use crate::model::{CheckLimit, ColumnType, DataCheck, ValueRange};
use crate::read::context::{MapShape, ReadContext};
use crate::read::day_window::expand_day_window;
use crate::read::param_choices::choose_pattern;
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const DATA_CHECK: MapShape = MapShape::new("a data check", schema::data::DataCheck::KEYS);
const RANGE: MapShape = MapShape::new("a range", schema::data::Range::KEYS);

const PATTERNS_MAX: usize = 100;
const CHECKS_MAX: usize = 100;
const COLUMNS_MAX: usize = 1000;
const ALLOWED_VALUES_MAX: usize = 1000;

/// Parses patterns that select files of an input.
pub(super) fn read_file_patterns(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    subject: &str,
) -> Vec<String> {
    let mut patterns = Vec::new();
    for item in cx.one_or_many(node, subject, PATTERNS_MAX) {
        let Some(text) = cx.non_blank(item, &format!("a pattern in {subject}")) else { continue };
        if text.contains("${{") {
            cx.error(Code::Interpolation, &item.span, "`${{ }}` is not allowed here");
        } else if check_pattern(cx, item, text) {
            patterns.push(text.to_owned());
        }
    }
    patterns
}

/// Parses `include:`. Returns its patterns, and those of them that select files by a parameter.
pub(super) fn read_include(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
) -> (Vec<String>, Vec<String>) {
    let (mut patterns, mut chosen) = (Vec::new(), Vec::new());
    for item in cx.one_or_many(node, "`include`", PATTERNS_MAX) {
        let Some(text) = cx.non_blank(item, "a pattern in `include`") else { continue };
        let Some((earlier_days, text)) = expand_day_window(cx, &item.span, text) else { continue };
        let text = text.as_str();
        let is_chosen = text.contains("${{");
        let pattern =
            if is_chosen { choose_pattern(cx, &item.span, text) } else { Some(text.to_owned()) };

        if let Some(pattern) = pattern
            && check_pattern(cx, item, &pattern)
        {
            if is_chosen && !pattern.starts_with('!') {
                chosen.push(pattern.clone());
            }
            patterns.extend(earlier_days);
            patterns.push(pattern);
        }
    }
    (patterns, chosen)
}

/// Returns whether the pattern is valid, and otherwise reports it at `node`.
fn check_pattern(cx: &mut ReadContext<'_>, node: &YamlNode, pattern: &str) -> bool {
    let Err(message) = IncludeFilter::new(&[pattern.to_owned()]) else { return true };
    cx.error(Code::BadGlob, &node.span, message);
    cx.help("write relative patterns, such as `train/` or `\"*.parquet\"`");
    false
}

/// Parses `checks:`.
pub(super) fn read_checks(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<DataCheck> {
    cx.one_or_many(node, "`checks`", CHECKS_MAX)
        .iter()
        .filter_map(|node| read_check(cx, node))
        .collect()
}

fn read_check(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<DataCheck> {
    let Some(fields) = cx.fields(node, &DATA_CHECK) else {
        cx.help("for example, `checks: [{ min-rows: 1000 }, { columns: { label: int } }]`");
        return None;
    };

    let has_condition =
        DATA_CHECK.keys.iter().any(|key| *key != "files" && fields.get(key).is_some());
    // An unknown key is probably a misspelled condition, and has been reported already.
    if !has_condition && !cx.has_errors() {
        cx.error(Code::MissingKey, &node.span, "the data check has no condition");
        cx.help("add `columns`, `min-rows`, `max-nulls`, `ranges`, `unique`, `values` or `drift`");
    }

    let min_rows =
        fields.get("min-rows").and_then(|node| cx.integer_between(node, "`min-rows`", 1, u32::MAX));
    Some(DataCheck {
        files: fields
            .get("files")
            .map(|node| read_file_patterns(cx, node, "`files`"))
            .unwrap_or_default(),
        columns: fields.get("columns").map(|node| read_columns(cx, node)).unwrap_or_default(),
        min_rows: min_rows.map(u64::from),
        max_nulls: read_by_column(cx, fields.get("max-nulls"), "`max-nulls`", read_null_share),
        ranges: read_by_column(cx, fields.get("ranges"), "`ranges`", read_range),
        unique: read_column_names(cx, fields.get("unique"), "`unique`"),
        values: read_by_column(cx, fields.get("values"), "`values`", read_allowed_values),
        drift: fields.get("drift").and_then(|node| read_drift(cx, node)),
    })
}

/// Parses a column's name, or a list of different ones.
pub(super) fn read_column_names(
    cx: &mut ReadContext<'_>,
    node: Option<&YamlNode>,
    subject: &str,
) -> Vec<String> {
    let Some(node) = node else { return Vec::new() };
    let mut names = Vec::new();
    let mut seen = BTreeSet::new();
    for item in cx.one_or_many(node, subject, COLUMNS_MAX) {
        let Some(name) = cx.non_blank(item, "a column's name") else { continue };
        if seen.insert(name) {
            names.push(name.to_owned());
        } else {
            let message = format!("{subject} names the column `{}` twice", excerpt(name));
            cx.error(Code::DuplicateKey, &item.span, message);
        }
    }
    names
}

fn read_allowed_values(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<Vec<String>> {
    let mut values = Vec::new();
    for item in cx.one_or_many(node, "the list of allowed values", ALLOWED_VALUES_MAX) {
        if matches!(item.value, YamlValue::Null) {
            cx.error(Code::WrongType, &item.span, "`values` does not apply to nulls");
            cx.help("remove it, and limit them with `max-nulls`; quote it if it is text");
        } else {
            values.extend(cx.text(item, "an allowed value").map(str::to_owned));
        }
    }
    (!values.is_empty()).then_some(values)
}

/// Parses a list of column names, or a map from names to types.
fn read_columns(cx: &mut ReadContext<'_>, node: &YamlNode) -> BTreeMap<String, ColumnType> {
    if matches!(node.value, YamlValue::Map(_)) {
        let types = ColumnType::ALL.map(|column_type| (column_type.as_str(), column_type));
        let parse_type =
            |cx: &mut ReadContext<'_>, node: &YamlNode| cx.choice(node, "a column's type", &types);
        return read_by_column(cx, Some(node), "`columns`", parse_type);
    }

    let names = cx.one_or_many(node, "`columns`", COLUMNS_MAX).iter();
    let names = names.filter_map(|name| cx.non_blank(name, "a column's name"));
    names.map(|name| (name.to_owned(), ColumnType::Any)).collect()
}

/// Parses a map whose keys are column names.
fn read_by_column<T>(
    cx: &mut ReadContext<'_>,
    node: Option<&YamlNode>,
    subject: &str,
    parse_value: impl Fn(&mut ReadContext<'_>, &YamlNode) -> Option<T>,
) -> BTreeMap<String, T> {
    let Some(node) = node else { return BTreeMap::new() };
    let Some(entries) = cx.entries(node, subject) else {
        cx.help(format!("name each column: {subject} takes `{{ COLUMN: VALUE }}`"));
        return BTreeMap::new();
    };
    if entries.is_empty() || entries.len() > COLUMNS_MAX {
        let message = format!("{subject} must name 1 to {COLUMNS_MAX} columns");
        cx.error(Code::OutOfRange, &node.span, message);
        return BTreeMap::new();
    }

    entries
        .iter()
        .filter_map(|entry| Some((entry.key.clone(), parse_value(cx, &entry.node)?)))
        .collect()
}

fn read_null_share(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<CheckLimit> {
    let share = cx.ratio(node, "a share of nulls")?;
    if !(0.0..=1.0).contains(&share) {
        let text = cx.text(node, "a share of nulls").unwrap_or_default();
        let message =
            format!("a share of nulls must be from 0 to 1, but it is `{}`", excerpt(text));
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("write a percentage with `%`, such as `5%`");
        return None;
    }
    Some(CheckLimit(share))
}

/// Parses `[MIN, MAX]` or `{ min: MIN, max: MAX }`.
fn read_range(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<ValueRange> {
    let bounds = match &node.value {
        YamlValue::List(items) if items.len() == 2 => [items.first(), items.last()],
        YamlValue::Map(_) => {
            let fields = cx.fields(node, &RANGE)?;
            [fields.get("min"), fields.get("max")]
        }
        _ => [None, None],
    };
    if bounds.iter().all(Option::is_none) {
        cx.error(Code::WrongType, &node.span, "a range needs a minimum or a maximum");
        cx.help("write `[0, 120]`, `{ min: 0 }` or `{ max: 120 }`");
        return None;
    }

    let [min, max] =
        bounds.map(|bound| bound.and_then(|bound| cx.number(bound, "a range's limit")));
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        cx.error(Code::OutOfRange, &node.span, "the range's minimum is above its maximum");
        return None;
    }
    Some(ValueRange { min: min.map(CheckLimit), max: max.map(CheckLimit) })
}
