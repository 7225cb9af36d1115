//! Notices a column that the two sides write differently, such as dates in two notations. Its rows would
//! never be equal, and the check would pass without having compared anything.

use crate::checks::keyed_rows::KeyedRow;
use crate::wording::quoted;

const NULLS: u8 = 1;
const NUMBERS: u8 = 1 << 1;
const DATES: u8 = 1 << 2;
const BOOLEANS: u8 = 1 << 3;
const TEXT: u8 = 1 << 4;

/// For each column of one side, the set of the kinds of its values.
pub(super) struct ColumnKinds(Vec<u8>);

impl ColumnKinds {
    pub(super) fn new(column_count: usize) -> Self {
        Self(vec![0; column_count])
    }

    pub(super) fn add(&mut self, row: &KeyedRow<'_>) {
        for (kinds, value) in self.0.iter_mut().zip(row.values()) {
            *kinds |= value.map_or(NULLS, kind_of);
        }
    }
}

/// Warns about each column that has text on only one side.
///
/// # Errors
/// Fails if the two sides of a column have no kind in common.
pub(super) fn compare_kinds(
    columns: &[String],
    train: &ColumnKinds,
    test: &ColumnKinds,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    for (name, (&train, &test)) in columns.iter().zip(train.0.iter().zip(&test.0)) {
        let difference = format!(
            "column {} has {} in the training data, but {} in the test data",
            quoted(name),
            describe(train),
            describe(test)
        );
        let shares_only_nulls = train & test == NULLS && train != NULLS && test != NULLS;
        if train & test == 0 || shares_only_nulls {
            return Err(format!(
                "{difference}, so no rows can be equal; write it the same way in both, or remove it \
                 from `on`"
            ));
        }
        if (train ^ test) & TEXT != 0 {
            warnings.push(format!("{difference}; `overlap` misses values in another notation"));
        }
    }
    Ok(())
}

/// Classifies a value in its exact form, in which every date has a time.
fn kind_of(value: &str) -> u8 {
    match value.as_bytes() {
        b"true" | b"false" => BOOLEANS,
        [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, b'T', ..] => DATES,
        _ if value.parse::<f64>().is_ok() => NUMBERS,
        _ => TEXT,
    }
}

fn describe(kinds: u8) -> String {
    let names = [(NUMBERS, "numbers"), (DATES, "dates"), (BOOLEANS, "booleans"), (TEXT, "text")];
    let present = names.into_iter().filter(|(kind, _)| kinds & kind != 0);
    let present: Vec<&str> = present.map(|(_, name)| name).collect();
    if present.is_empty() { "only nulls".to_owned() } else { present.join(" and ") }
}
