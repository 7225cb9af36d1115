//! Labels that are lists or objects, written as JSON or as Python prints them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::cell::{Cell, CellKind};
use super::json::parse_value;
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
        let (mut lengths, mut distinct, mut total) = (BTreeSet::new(), BTreeSet::new(), 0);
        let (mut is_sorted, mut has_repeats, mut has_fractions) = (true, false, false);
        for cell in cells {
            let mut items = items(cell)?;
            let numbers = || items.iter().map(|item| item.parse::<f64>().ok());
            is_sorted &=
                items.is_sorted() || numbers().all(|n| n.is_some()) && numbers().is_sorted();
            has_fractions |= !cell.text.contains(['"', '\''])
                && numbers().flatten().any(|number| number.fract() != 0.0);
            lengths.insert(items.len());
            total += items.len();
            items.sort_unstable();
            has_repeats |= items.windows(2).any(|pair| pair[0] == pair[1]);
            distinct.extend(items);
        }
        let length = *lengths.last()?;
        let is_fixed = lengths.len() == 1 && length > 1;
        Some(if is_fixed && distinct.iter().all(|item| item == "0" || item == "1") {
            Self::Indicators(length)
        } else if has_fractions {
            Self::Vectors
        } else if has_repeats {
            Self::Sequences
        } else if !is_fixed && (is_sorted || distinct.len() * 2 <= total) {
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
        let quote = |item: &Cow<'_, str>| match item.bytes().all(|byte| byte.is_ascii_digit()) {
            true if !item.is_empty() => item.to_string(),
            _ => Value::from(item.as_ref()).to_string(),
        };
        format!("[{}]", items.iter().map(quote).collect::<Vec<_>>().join(","))
    }

    /// Appends the classes that a cell names. Returns false for a malformed indicator vector.
    pub(super) fn classes<'a>(self, cell: Cell<'a>, classes: &mut Vec<Cow<'a, str>>) -> bool {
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
    let inside = |open, close| text.strip_prefix(open)?.strip_suffix(close);
    let set = inside("{", "}").filter(|inner| !inner.is_empty()).or_else(|| inside("set(", ")"));
    let tuple = inside("(", ")").filter(|inner| inner.is_empty() || inner.contains(','));
    flat_items(inside("[", "]").or(tuple).or(set)?).or_else(|| {
        let Value::Array(values) = parse_value(text).ok()? else { return None };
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
            rest = rest.split_once('(')?.1;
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
                cell.number().filter(|_| end > 0)?;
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
    let label = text_label(Cell::new(CellKind::Text, text));
    label.filter(|_| text.trim() == text).unwrap_or(text.into())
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
    parse_value(text).ok().map(|value| canonical(&value))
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
            let sorted: BTreeMap<&str, &Value> = object.iter().map(|(k, v)| (&**k, v)).collect();
            let entry = |(key, value)| format!("{}:{}", Value::from(key), canonical(value));
            format!("{{{}}}", sorted.into_iter().map(entry).collect::<Vec<_>>().join(","))
        }
        _ => value.to_string(),
    }
}
