//! The order of a search's results, and the page tokens that are positions in it.

use std::cmp::Ordering;

use runyard_types::{RunName, decode, encode};
use serde::{Deserialize, Serialize};

use super::SearchError;
use super::field::{FieldValue, RunField};
use super::row::SearchRow;

/// Fields to sort by, each with whether its order is descending. Ties are listed newest first.
#[derive(Debug)]
pub(super) struct SearchOrder(Vec<(RunField, bool)>);

/// A run's place in an order. It stays valid when other runs come and go.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SortPosition(Vec<Option<SortValue>>, u64, String);

/// Numbers sort before text.
#[derive(Debug, Clone, PartialEq, PartialOrd, Serialize, Deserialize)]
enum SortValue {
    Number(f64),
    /// The number orders the runs of one pipeline.
    Text(String, u64),
}

impl SearchOrder {
    /// Parses fields such as `metrics.loss` and `-created`.
    pub(super) fn parse(texts: &[String], is_mlflow: bool) -> Result<Self, SearchError> {
        let parse = |text: &String| {
            let descending = text.trim().strip_prefix('-');
            let field = RunField::parse(descending.unwrap_or(text.trim()), is_mlflow)?;
            // Unlike an age, a creation time is the same for the next page.
            Ok(match field {
                RunField::Age => (RunField::Created, descending.is_none()),
                field => (field, descending.is_some()),
            })
        };
        texts.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn fields(&self) -> impl Iterator<Item = &RunField> {
        self.0.iter().map(|(field, _)| field)
    }

    /// Returns the position of `row`. Of several values of a field, the foremost counts.
    pub(super) fn position(&self, row: &SearchRow, now_ms: u64) -> SortPosition {
        let values = self.0.iter().map(|(field, is_descending)| {
            let values = field.values(row, now_ms).into_iter();
            let values = values.filter_map(|value| SortValue::of(field, value));
            values.min_by(|a, b| a.compare(b, *is_descending))
        });
        SortPosition(values.collect(), row.head.created_ms, row.head.target.clone())
    }

    /// Orders two positions. In either direction, runs without a value come last.
    pub(super) fn compare(&self, a: &SortPosition, b: &SortPosition) -> Ordering {
        let pairs = a.0.iter().zip(&b.0).zip(&self.0);
        let mut orders = pairs.map(|(pair, (_, is_descending))| match pair {
            (Some(a), Some(b)) => a.compare(b, *is_descending),
            (a, b) => a.is_none().cmp(&b.is_none()),
        });
        let newest_first = || (b.1, b.2.len(), &b.2).cmp(&(a.1, a.2.len(), &a.2));
        orders.find(|order| order.is_ne()).unwrap_or_else(newest_first)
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
}

impl SortValue {
    /// Returns `None` for NaN and empty text, which sort as missing values.
    fn of(field: &RunField, value: FieldValue<'_>) -> Option<Self> {
        let number = |number: f64| (!number.is_nan()).then_some(Self::Number(number));
        let text = match value {
            FieldValue::Number(value) => return number(value),
            FieldValue::Text("") => return None,
            FieldValue::Text(text) => text,
        };
        if let (Some(_), Ok(value)) = (field.user_defined(), text.parse()) {
            return number(value);
        }
        let name = (*field == RunField::Name).then(|| text.parse::<RunName>().ok()).flatten();
        Some(match name {
            Some(name) => Self::Text(name.pipeline.to_string(), name.number),
            None => Self::Text(text.to_owned(), 0),
        })
    }

    fn compare(&self, other: &Self, is_descending: bool) -> Ordering {
        let order = self.partial_cmp(other).unwrap_or(Ordering::Equal);
        let is_same_kind = std::mem::discriminant(self) == std::mem::discriminant(other);
        if is_descending && is_same_kind { order.reverse() } else { order }
    }
}
