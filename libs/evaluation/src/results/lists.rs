//! Labels that are lists or objects, written as JSON or as Python prints them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::cell::{Cell, CellKind};
use super::json::parse_lenient_json;
use super::labels::{number_label, text_label};

/// What the lists of a ground-truth column mean. Only `Sets` are compared without their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListKind {
    /// Vectors of this length, with 0 or 1 for each class.
    Indicators(usize),
    /// Sets of classes.
    Sets,
    /// Lists without repeats that may be sets of classes, or rankings.
    Ordered,
    /// Lists with repeats, such as tokens or tags.
    Sequences,
    /// Lists with fractions, which are measurements and not labels.
    Vectors,
}

impl ListKind {
    /// Returns `None` unless every cell is a list.
    pub(super) fn of<'a>(cells: impl Iterator<Item = Cell<'a>>) -> Option<Self> {
        let mut lengths = BTreeSet::new();
        let mut distinct = BTreeSet::new();
        let mut item_count = 0;
        let mut is_sorted = true;
        let mut has_repeats = false;
        let mut has_fractions = false;
        for cell in cells {
            let mut items = items(cell)?;
            let numbers = || items.iter().map(|item| item.parse::<f64>().ok());
            is_sorted &= items.is_sorted()
                || numbers().all(|number| number.is_some()) && numbers().is_sorted();
            has_fractions |= !cell.text.contains(['"', '\''])
                && numbers().flatten().any(|number| number.fract() != 0.0);
            lengths.insert(items.len());
            item_count += items.len();
            items.sort_unstable();
            has_repeats |= items.windows(2).any(|pair| pair[0] == pair[1]);
            distinct.extend(items);
        }

        let length = *lengths.last()?;
        let has_fixed_length = lengths.len() == 1 && length > 1;
        Some(if has_fixed_length && distinct.iter().all(|item| item == "0" || item == "1") {
            Self::Indicators(length)
        } else if has_fractions {
            Self::Vectors
        } else if has_repeats {
            Self::Sequences
        } else if !has_fixed_length && (is_sorted || distinct.len() * 2 <= item_count) {
            Self::Sets
        } else {
            Self::Ordered
        })
    }

    /// Returns a text that is equal for equal lists.
    pub(super) fn label(self, cell: Cell<'_>) -> String {
        let mut items = items_or_single(cell);
        if self == Self::Sets {
            items.sort_unstable();
            items.dedup();
        }

        let quote = |item: &Cow<'_, str>| {
            let is_digits = !item.is_empty() && item.bytes().all(|byte| byte.is_ascii_digit());
            if is_digits { item.to_string() } else { Value::from(item.as_ref()).to_string() }
        };
        format!("[{}]", items.iter().map(quote).collect::<Vec<_>>().join(","))
    }

    /// Appends the classes that a cell names. Returns false for a malformed indicator vector.
    pub(super) fn append_classes<'a>(
        self,
        cell: Cell<'a>,
        classes: &mut Vec<Cow<'a, str>>,
    ) -> bool {
        let items = items_or_single(cell);
        let Self::Indicators(length) = self else {
            classes.extend(items);
            return true;
        };

        let is_valid = items.len() == length && items.iter().all(|item| item == "0" || item == "1");
        let ones = items.iter().enumerate().filter(|(_, item)| is_valid && *item == "1");
        classes.extend(ones.map(|(index, _)| index.to_string().into()));
        is_valid
    }
}

/// Returns a list's items, or a single label as the only item.
pub(super) fn items_or_single(cell: Cell<'_>) -> Vec<Cow<'_, str>> {
    items(cell).unwrap_or_else(|| vec![text_label(cell).unwrap_or_default()])
}

/// Returns the normalized items of a JSON array, a Python list, tuple or set, or a NumPy array.
fn items(cell: Cell<'_>) -> Option<Vec<Cow<'_, str>>> {
    let text = cell.trimmed();
    let between = |open, close| text.strip_prefix(open)?.strip_suffix(close);
    let set = between("{", "}").filter(|inner| !inner.is_empty()).or_else(|| between("set(", ")"));
    let tuple = between("(", ")").filter(|inner| inner.is_empty() || inner.contains(','));
    flat_items(between("[", "]").or(tuple).or(set)?).or_else(|| {
        let Value::Array(values) = parse_lenient_json(text).ok()? else { return None };
        Some(values.iter().map(|value| json_item(value).into()).collect())
    })
}

/// Splits quoted strings and numbers at commas or spaces. Returns `None` for anything else.
fn flat_items(mut rest: &str) -> Option<Vec<Cow<'_, str>>> {
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let mut items = Vec::new();
    loop {
        rest = rest.trim_start_matches(is_separator);
        // NumPy 2 prints a scalar as `np.int64(3)`.
        let is_wrapped = rest.starts_with("np.");
        if is_wrapped {
            (_, rest) = rest.split_once('(')?;
        }

        match rest.chars().next() {
            None => return Some(items),
            Some(quote @ ('"' | '\'')) => {
                let (text, after) = rest[1..].split_once(quote)?;
                if quote == '"' && text.contains('\\') {
                    return None;
                }
                items.push(string_item(text));
                rest = after;
            }
            Some(_) => {
                let end = rest.find(|c| is_separator(c) || c == ')').unwrap_or(rest.len());
                let cell = Cell::new(CellKind::Untyped, &rest[..end]);
                if end == 0 || cell.number().is_none() {
                    return None;
                }
                items.push(number_label(cell));
                rest = &rest[end..];
            }
        }

        if is_wrapped {
            rest = rest.strip_prefix(')')?;
        }
    }
}

/// Spaces are kept, because they distinguish tokens.
fn string_item(text: &str) -> Cow<'_, str> {
    if text.trim() != text {
        return text.into();
    }
    text_label(Cell::new(CellKind::Text, text)).unwrap_or(text.into())
}

fn json_item(value: &Value) -> String {
    match value {
        Value::String(text) => string_item(text).into_owned(),
        Value::Bool(value) => u8::from(*value).to_string(),
        _ => canonical(value),
    }
}

/// Returns JSON with sorted keys, no spaces and the shortest spelling of each number.
pub(super) fn canonical_json(text: &str) -> Option<String> {
    parse_lenient_json(text).ok().map(|value| canonical(&value))
}

fn canonical(value: &Value) -> String {
    match value {
        Value::Number(number) => {
            number_label(Cell::new(CellKind::Number, &number.to_string())).into_owned()
        }
        Value::Array(values) => {
            format!("[{}]", values.iter().map(canonical).collect::<Vec<_>>().join(","))
        }
        Value::Object(object) => {
            let sorted: BTreeMap<&str, &Value> =
                object.iter().map(|(key, value)| (&**key, value)).collect();
            let entry = |(key, value)| format!("{}:{}", Value::from(key), canonical(value));
            format!("{{{}}}", sorted.into_iter().map(entry).collect::<Vec<_>>().join(","))
        }
        _ => value.to_string(),
    }
}
