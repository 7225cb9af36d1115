//! Decides how a column is compared. Identifiers, times and free text differ in every export, so their
//! distributions say nothing about its quality.

use serde::{Deserialize, Serialize};

use super::column_distribution::{ColumnDistribution, ValueClass};
use super::histogram::Histogram;

/// Integers with up to this many different values in the reference are categories.
const INTEGER_CATEGORIES_MAX: usize = 20;

const IDENTIFIER_ENDINGS: [&str; 4] = ["id", "uuid", "guid", "idx"];
/// A name with one of these words is that of a category even if it ends like an identifier.
const CATEGORY_WORDS: [&str; 5] = ["label", "class", "category", "target", "type"];
const CALENDAR_NAMES: [&str; 6] = ["year", "quarter", "month", "week", "day", "date"];

/// The ranges of `YYYYMMDD`, and of Unix times from 1989 to 2042 in s, ms, µs and ns.
const TIME_RANGES: [(f64, f64); 5] =
    [(19_700_101.0, 20_991_231.0), (6e8, 2.3e9), (6e11, 2.3e12), (6e14, 2.3e15), (6e17, 2.3e18)];

/// How a column is compared. Nulls and the type are compared in every column that both sides have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ColumnRole {
    Numbers,
    Categories,
    /// Text with too many different values for categories. Its frequent values are compared.
    Text,
    Identifier,
    Time,
    /// Lists, structs, bytes, or only nulls in the reference.
    Other,
    /// Only the current side has the column.
    Added,
    /// Only the reference has the column.
    Removed,
}

impl ColumnRole {
    /// Without a `name`, only the values decide.
    pub(super) fn of(name: Option<&str>, sides: [&ColumnDistribution; 2]) -> Self {
        let words = name.map(name_words).unwrap_or_default();
        let reference = sides[0];
        let numbers = sides.map(|side| &side.numbers);

        match reference.main_class() {
            ValueClass::Other => Self::Other,
            ValueClass::Time => Self::Time,
            _ if matches!(&words[..], [word] if CALENDAR_NAMES.contains(&word.as_str())) => {
                Self::Time
            }
            _ if is_identifier_name(&words) => Self::Identifier,
            ValueClass::Text => match reference.texts.distinct() {
                Some(distinct) if distinct * 2 <= reference.texts.total() => Self::Categories,
                _ => Self::Text,
            },
            ValueClass::Number if are_times(numbers) => Self::Time,
            ValueClass::Number if are_counters(sides) => Self::Identifier,
            ValueClass::Number if are_categories(numbers) => Self::Categories,
            ValueClass::Number => Self::Numbers,
        }
    }
}

/// Splits `user_id`, `User ID` and `userId` into `user` and `id`.
fn name_words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut follows_lowercase = false;
    for character in name.chars() {
        if follows_lowercase && character.is_uppercase() {
            spaced.push(' ');
        }
        spaced.push(if character.is_alphanumeric() { character } else { ' ' });
        follows_lowercase = character.is_lowercase();
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}

fn is_identifier_name(words: &[String]) -> bool {
    let has_ending = words.last().is_some_and(|last| IDENTIFIER_ENDINGS.contains(&last.as_str()));
    let names_category = words.iter().any(|word| CATEGORY_WORDS.contains(&word.as_str()));
    (has_ending && !names_category) || words == ["index"]
}

/// Returns whether both sides look like times in the same unit. Seconds that became milliseconds do not.
fn are_times(sides: [&Histogram; 2]) -> bool {
    TIME_RANGES.iter().any(|(start, end)| {
        let quantiles = sides.iter().flat_map(|side| [side.quantile(0.02), side.quantile(0.98)]);
        quantiles.flatten().all(|number| (*start..=*end).contains(&number))
    })
}

/// Returns whether both sides count upwards at a similar pace, which a new unit would change.
fn are_counters(sides: [&ColumnDistribution; 2]) -> bool {
    let [Some(old_step), Some(new_step)] = sides.map(counter_step) else { return false };
    old_step.max(new_step) < 8.0 * old_step.min(new_step)
}

/// Returns the mean step if the numbers are integers that rise in each file, or that fill their range
/// without repeats.
fn counter_step(column: &ColumnDistribution) -> Option<f64> {
    let (min, max) = column.numbers.range()?;
    let step = (max - min) / (column.numbers.count() - 1).max(1) as f64;

    let is_rising = column.steps > 0 && column.rising_steps == column.steps;
    let is_dense = step <= 1.1 && column.numbers.may_be_distinct_integers();
    (!column.numbers.has_fractions() && (is_rising || is_dense)).then_some(step)
}

fn are_categories([reference, current]: [&Histogram; 2]) -> bool {
    let repeats = |integers: Vec<(f64, u64)>| integers.len() as u64 * 2 <= reference.count();
    reference.few_integers(INTEGER_CATEGORIES_MAX).is_some_and(repeats)
        && current.few_integers(2 * INTEGER_CATEGORIES_MAX).is_some()
}
