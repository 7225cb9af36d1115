//! Finds signs that a table's labels are mistyped or incomplete.

use runyard_tables::quote_cell;

use crate::labels::Entry;
use crate::value::Value;

/// With more distinct labels, rare ones are usual.
const CLASSES_MAX: usize = 10;
/// A label is rare if it has less than an even share divided by this.
const RARITY: usize = 20;
/// The number of equal labels from which the other classes seem to be left out.
const EQUAL_LABELS_MIN: usize = 50;

/// Returns a warning if a table has very rare labels, or only one value although the capture has no
/// default label. Feedback gets none.
pub(super) fn warning(entries: &[Entry], has_default: bool) -> Option<String> {
    let classes = count_classes(entries)?;
    let total: usize = classes.iter().map(|(_, count)| count).sum();
    let quote = |value: &Value| quote_cell(&value.to_string());

    match classes[..] {
        [(value, EQUAL_LABELS_MIN..)] if !has_default => Some(format!(
            "all {total} labels are {}; rows without a label are left out of live metrics and \
             training, so unless another table has the other outcomes, send those too, or set \
             `delay` and `default` in `capture.labels`",
            quote(value)
        )),
        // One of two classes may well be rare.
        [] | [_] | [_, _] => None,
        _ => {
            let rare = classes.iter().filter(|(_, count)| count * classes.len() * RARITY < total);
            let rare: Vec<_> =
                rare.map(|(value, count)| format!("{} ({count})", quote(value))).collect();
            (!rare.is_empty()).then(|| {
                format!(
                    "very few of the {total} labels are {}; if they are mistakes, correct them and \
                     send the table again",
                    rare.join(", ")
                )
            })
        }
    }
}

/// Returns each distinct label of a table with its count, or `None` if there are too many.
fn count_classes(entries: &[Entry]) -> Option<Vec<(&Value, usize)>> {
    let mut classes: Vec<(&Value, usize)> = Vec::new();
    for entry in
        entries.iter().filter(|entry| entry.received_ms.is_none() && entry.value != Value::Null)
    {
        match classes.iter().position(|(value, _)| **value == entry.value) {
            Some(position) => classes[position].1 += 1,
            None if classes.len() == CLASSES_MAX => return None,
            None => classes.push((&entry.value, 1)),
        }
    }
    Some(classes)
}
