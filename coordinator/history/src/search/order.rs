//! The order of a search's results, and the page tokens that are positions in it.

use std::cmp::Ordering;

use runyard_search::{FieldValue, SearchValue, compare_keys};
use runyard_types::{RunName, decode, encode};
use serde::{Deserialize, Serialize};

use super::SearchError;
use super::field::RunField;
use super::row::SearchRow;

/// Fields to sort by, each with whether its order is ascending. Ties are listed newest first.
#[derive(Debug)]
pub(super) struct SearchOrder(Vec<(RunField, bool)>);

/// A run's sort keys, creation time and name. They stay valid when other runs come and go.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SortPosition(Vec<Option<SortValue>>, u64, String);

/// A run's name sorts as (pipeline, run number), and any other text as (text, 0).
type SortValue = SearchValue<(String, u64)>;

impl SearchOrder {
    /// Parses fields such as `metrics.loss` and `-created`.
    pub(super) fn parse(texts: &[String], is_mlflow: bool) -> Result<Self, SearchError> {
        let parse = |text: &String| {
            let after_minus = text.trim().strip_prefix('-');
            let field = RunField::parse(after_minus.unwrap_or(text.trim()), is_mlflow)?;
            // Sort by creation time in place of age, which would change before the next page.
            Ok(match field {
                RunField::Age => (RunField::Created, after_minus.is_some()),
                field => (field, after_minus.is_none()),
            })
        };
        texts.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = &RunField> {
        self.0.iter().map(|(field, _)| field)
    }

    /// Returns the position of `row`. Of several values of a field, the foremost counts.
    pub(super) fn position(&self, row: &SearchRow, now_ms: u64) -> SortPosition {
        let values = self.0.iter().map(|(field, is_ascending)| {
            let values = field.values(row, now_ms).into_iter();
            let values = values.filter_map(|value| sort_value(field, value));
            values.min_by(|a, b| a.compare(b, *is_ascending))
        });
        SortPosition(values.collect(), row.message.created_ms, row.message.target.clone())
    }

    /// Orders two positions. In either direction, runs without a value come last.
    pub(super) fn compare(&self, a: &SortPosition, b: &SortPosition) -> Ordering {
        let ascending = self.0.iter().map(|(_, is_ascending)| *is_ascending);
        let SortPosition(_, a_created_ms, a_name) = a;
        let SortPosition(_, b_created_ms, b_name) = b;
        // Comparing lengths first puts `churn-10` before `churn-9`.
        let newest_first =
            || (b_created_ms, b_name.len(), b_name).cmp(&(a_created_ms, a_name.len(), a_name));
        compare_keys(a.keys().zip(b.keys()), ascending).then_with(newest_first)
    }

    /// Parses the output of [`SortPosition::token`].
    pub(super) fn parse_token(&self, token: &str) -> Result<SortPosition, SearchError> {
        let position = hex::decode(token).ok().and_then(|bytes| decode("a token", &bytes).ok());
        position
            .filter(|position: &SortPosition| position.0.len() == self.0.len())
            .ok_or_else(|| SearchError("invalid page token; restart the search".into()))
    }
}

impl SortPosition {
    pub(super) fn token(&self) -> String {
        hex::encode(encode(self))
    }

    fn keys(&self) -> impl Iterator<Item = &SortValue> {
        self.0.iter().map(|key| key.as_ref().unwrap_or(&SortValue::Missing))
    }
}

/// Returns `None` for NaN and empty text, which sort as missing values.
fn sort_value(field: &RunField, value: FieldValue<'_>) -> Option<SortValue> {
    let number = |number: f64| (!number.is_nan()).then_some(SortValue::Number(number));
    let text = match value {
        FieldValue::Number(value) => return number(value),
        FieldValue::Missing | FieldValue::Text("") => return None,
        FieldValue::Text(text) => text,
    };
    // A parameter or tag that parses as a number sorts as one.
    if let (Some(_), Ok(value)) = (field.kind_and_key(), text.parse()) {
        return number(value);
    }

    let name = (*field == RunField::Name).then(|| text.parse::<RunName>().ok()).flatten();
    Some(SortValue::Text(match name {
        Some(name) => (name.pipeline.to_string(), name.number),
        None => (text.to_owned(), 0),
    }))
}
