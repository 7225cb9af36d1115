//! The comparisons, order and paging that Runyard's and MLflow's search grammars share.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// An operator that tests how a value is ordered against an operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparator {
    /// Longer symbols come first, so that a scanner does not read `<=` as `<`.
    pub const SYMBOLS: [(&str, Self); 6] = [
        ("!=", Self::NotEqual),
        ("<=", Self::LessOrEqual),
        (">=", Self::GreaterOrEqual),
        ("=", Self::Equal),
        ("<", Self::Less),
        (">", Self::Greater),
    ];

    /// Returns whether `order` satisfies the operator. Unordered values satisfy only `!=`.
    pub fn accepts(self, order: Option<Ordering>) -> bool {
        match self {
            Self::Equal => order.is_some_and(Ordering::is_eq),
            Self::NotEqual => order.is_none_or(Ordering::is_ne),
            Self::Less => order.is_some_and(Ordering::is_lt),
            Self::LessOrEqual => order.is_some_and(Ordering::is_le),
            Self::Greater => order.is_some_and(Ordering::is_gt),
            Self::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        }
    }
}

/// A value by which a search filters or sorts. Page tokens contain the names of its variants.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum SearchValue<Text> {
    Number(f64),
    Text(Text),
    Missing,
}

/// What an entity has in a field.
pub type FieldValue<'a> = SearchValue<&'a str>;

impl<'a> FieldValue<'a> {
    /// Converts the result of a lookup in a map of tags or parameters.
    pub fn text(text: Option<&'a String>) -> Self {
        text.map_or(Self::Missing, |text| Self::Text(text))
    }
}

impl<Text: PartialOrd> SearchValue<Text> {
    /// Orders two values. In both directions, numbers come first, then text, NaN and missing values.
    pub fn compare(&self, other: &Self, is_ascending: bool) -> Ordering {
        let rank = |value: &Self| match value {
            Self::Number(number) if !number.is_nan() => 0,
            Self::Text(_) => 1,
            Self::Number(_) => 2,
            Self::Missing => 3,
        };
        let order = self.partial_cmp(other).unwrap_or(Ordering::Equal);
        rank(self).cmp(&rank(other)).then(if is_ascending { order } else { order.reverse() })
    }
}

/// Orders two results by their first differing sort key. `ascending` has each key's direction.
pub fn compare_keys<'a, Text: PartialOrd + 'a>(
    pairs: impl Iterator<Item = (&'a SearchValue<Text>, &'a SearchValue<Text>)>,
    ascending: impl Iterator<Item = bool>,
) -> Ordering {
    let mut orders = pairs.zip(ascending).map(|((a, b), is_ascending)| a.compare(b, is_ascending));
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

/// One page of results.
#[derive(Debug, Clone, PartialEq)]
pub struct SearchPage<T> {
    pub items: Vec<T>,
    /// `None` on the last page.
    pub next_token: Option<String>,
}

impl<T> SearchPage<T> {
    /// Takes sorted results until `is_full`, which is asked after each, or until they end.
    pub fn fill<Position>(
        mut results: impl Iterator<Item = (Position, T)>,
        mut is_full: impl FnMut(&[T]) -> bool,
        token_after: impl FnOnce(Position) -> String,
    ) -> Self {
        let mut items = Vec::new();
        while let Some((position, item)) = results.next() {
            items.push(item);
            if is_full(&items) {
                return Self { items, next_token: results.next().map(|_| token_after(position)) };
            }
        }
        Self { items, next_token: None }
    }
}
