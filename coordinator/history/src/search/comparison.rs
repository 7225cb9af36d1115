//! One comparison of a filter: its checks, and whether it holds for a run.

use std::cmp::Ordering;
use std::time::UNIX_EPOCH;

use runyard_search::{Comparator, FieldValue};
use runyard_state::entity::TriggerKind;
use runyard_support::truncate_with_ellipsis;
use runyard_types::states::RunState;

use super::SearchError;
use super::field::{RunField, closest_match};
use super::row::SearchRow;
use super::syntax::FilterOperator;
use crate::run_values::{compare_numbers, is_same_param};

const DAY_MS: f64 = 86_400_000.0;

/// A comparison of a field with a value.
#[derive(Debug, Clone)]
pub(super) struct FieldComparison {
    pub(super) field: RunField,
    operator: FilterOperator,
    text: String,
    /// For a numeric field, the lowest and the highest number that equal the value. They differ for
    /// a date, which covers a day.
    bounds: Option<(f64, f64)>,
}

impl FieldComparison {
    pub(super) fn new(
        field: RunField,
        operator: FilterOperator,
        text: &str,
    ) -> Result<Self, SearchError> {
        let invalid = |remedy: &str| {
            SearchError(format!(
                "invalid value `{}` for `{field}`; {remedy}",
                truncate_with_ellipsis(text, 100)
            ))
        };
        let exact_bounds = |number: Option<f64>, example: &str| match number {
            Some(number) => Ok(Some((number, number))),
            None => Err(invalid(&format!("write {example}"))),
        };

        let bounds = match &field {
            RunField::Metric(_) => exact_bounds(text.parse().ok(), "a number")?,
            RunField::PullRequest => {
                let number = text.trim_start_matches('#').parse::<u32>().ok();
                exact_bounds(number.map(f64::from), "the number of a pull request")?
            }
            RunField::Age | RunField::Duration => {
                let ms = humantime::parse_duration(text).ok().map(|span| span.as_millis() as f64);
                exact_bounds(ms, "a duration such as 90s, 10m, 2h or 7d")?
            }
            RunField::Created => match unix_ms(&format!("{text}T00:00:00")) {
                Some(midnight) => Some((midnight, midnight + DAY_MS - 1.0)),
                None => exact_bounds(
                    unix_ms(text),
                    "a UTC time such as 2026-01-31 or 2026-01-31T12:00:00",
                )?,
            },
            RunField::State | RunField::Trigger if operator != FilterOperator::Contains => {
                let valid_values =
                    if field == RunField::State { RunState::NAMES } else { TriggerKind::NAMES };
                if !valid_values.contains(&text) {
                    return Err(invalid(
                        &match closest_match(text, valid_values.iter().copied()) {
                            Some(word) => format!("did you mean `{word}`?"),
                            None => format!("use one of {}", valid_values.join(", ")),
                        },
                    ));
                }
                None
            }
            _ => None,
        };
        if bounds.is_some() && operator == FilterOperator::Contains {
            return Err(SearchError(format!("`{field}` is not text; compare it with =, < or >")));
        }

        let is_lowercase = operator == FilterOperator::Contains || field == RunField::Commit;
        let text = if is_lowercase { text.to_lowercase() } else { text.to_owned() };
        Ok(Self { field, operator, text, bounds })
    }

    /// Returns whether the comparison holds for any of the field's values in `row`.
    pub(super) fn holds(&self, row: &SearchRow, now_ms: u64) -> bool {
        // `tags != draft` means that the run lacks that tag, not that it has another.
        if self.field == RunField::TagNames
            && self.operator == FilterOperator::Compare(Comparator::NotEqual)
        {
            return row.tags().all(|(name, _)| *name != self.text);
        }

        self.field.values(row, now_ms).into_iter().any(|value| match self.operator {
            FilterOperator::Compare(comparator) => comparator.accepts(self.order(value)),
            FilterOperator::Contains => {
                matches!(value, FieldValue::Text(text) if text.to_lowercase().contains(&self.text))
            }
        })
    }

    /// Orders `value` against the comparison's. Returns `None` if they have no order, as a number
    /// and a word have not.
    fn order(&self, value: FieldValue<'_>) -> Option<Ordering> {
        let text = match value {
            FieldValue::Missing => return None,
            FieldValue::Text(text) => text,
            FieldValue::Number(number) => {
                let (lowest, highest) = self.bounds?;
                let is_equal =
                    (lowest..=highest).contains(&number) || number.is_nan() && lowest.is_nan();
                return if is_equal { Some(Ordering::Equal) } else { number.partial_cmp(&lowest) };
            }
        };

        let is_number = |text: &str| text.parse::<f64>().is_ok();
        match self.field {
            RunField::Commit if !self.text.is_empty() && text.starts_with(&self.text) => {
                Some(Ordering::Equal)
            }
            RunField::Param(_) | RunField::Tag(_) if is_same_param(text, &self.text) => {
                Some(Ordering::Equal)
            }
            RunField::Param(_) | RunField::Tag(_) if is_number(text) || is_number(&self.text) => {
                compare_numbers(text, &self.text)
            }
            _ => Some(text.cmp(&self.text)),
        }
    }
}

fn unix_ms(text: &str) -> Option<f64> {
    let since_epoch = humantime::parse_rfc3339_weak(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(since_epoch.as_millis() as f64)
}
