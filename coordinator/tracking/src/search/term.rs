//! The terms of a filter and of an order, and what they mean.

use std::cmp::Ordering;

/// The kind of a field, which its prefix names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldKind {
    /// `attributes.`, or no prefix.
    Attribute,
    Metric,
    Param,
    Tag,
    Dataset,
}

/// A field of an entity, such as `metrics.loss`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchField {
    pub kind: FieldKind,
    pub key: String,
}

/// What an entity has in a field.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FieldValue<'a> {
    Missing,
    Number(f64),
    Text(&'a str),
}

impl<'a> FieldValue<'a> {
    /// Converts the result of a lookup in a map of tags or parameters.
    pub fn text(text: Option<&'a String>) -> Self {
        text.map_or(Self::Missing, |text| Self::Text(text))
    }

    /// Ranks values before NaN, and NaN before a missing value.
    fn rank(&self) -> u8 {
        match self {
            Self::Number(number) if number.is_nan() => 1,
            Self::Number(_) | Self::Text(_) => 0,
            Self::Missing => 2,
        }
    }
}

/// The operator of a filter term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterOperator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Like,
    LikeIgnoringCase,
    In,
    NotIn,
    IsNull,
    IsNotNull,
}

/// The right side of a filter term.
#[derive(Debug, Clone, PartialEq)]
pub enum FilterOperand {
    /// After `IS NULL` and `IS NOT NULL`.
    None,
    Number(f64),
    Text(String),
    /// Sorted.
    List(Vec<String>),
}

/// One comparison of a filter.
#[derive(Debug, Clone, PartialEq)]
pub struct FilterTerm {
    pub field: SearchField,
    pub operator: FilterOperator,
    pub operand: FilterOperand,
}

impl FilterTerm {
    /// Returns whether `value` satisfies the term. As in SQL, a missing value satisfies only
    /// `IS NULL`. NaN satisfies only `!=`.
    pub fn matches(&self, value: FieldValue<'_>) -> bool {
        use FilterOperator as Op;
        match (value, &self.operand) {
            (_, FilterOperand::None) => {
                matches!(value, FieldValue::Missing) == (self.operator == Op::IsNull)
            }
            (FieldValue::Number(value), FilterOperand::Number(operand)) => {
                self.accepts(value.partial_cmp(operand))
            }
            (FieldValue::Text(text), FilterOperand::Text(operand)) => match self.operator {
                Op::Like => is_like(text, operand),
                Op::LikeIgnoringCase => is_like(&text.to_lowercase(), &operand.to_lowercase()),
                _ => self.accepts(Some(text.cmp(operand))),
            },
            (FieldValue::Text(text), FilterOperand::List(list)) => {
                let is_listed = list.binary_search_by(|item| item.as_str().cmp(text)).is_ok();
                is_listed == (self.operator == Op::In)
            }
            _ => false,
        }
    }

    fn accepts(&self, order: Option<Ordering>) -> bool {
        match self.operator {
            FilterOperator::Equal => order.is_some_and(Ordering::is_eq),
            FilterOperator::NotEqual => order.is_none_or(Ordering::is_ne),
            FilterOperator::Less => order.is_some_and(Ordering::is_lt),
            FilterOperator::LessOrEqual => order.is_some_and(Ordering::is_le),
            FilterOperator::Greater => order.is_some_and(Ordering::is_gt),
            FilterOperator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
            _ => false,
        }
    }
}

/// One key of an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrderTerm {
    pub field: SearchField,
    pub is_ascending: bool,
}

impl OrderTerm {
    /// Compares two values of the field. In both directions, NaN and then missing values are last.
    pub fn compare(&self, one: FieldValue<'_>, other: FieldValue<'_>) -> Ordering {
        let order = match (one, other) {
            (FieldValue::Number(one), FieldValue::Number(other)) => {
                one.partial_cmp(&other).unwrap_or(Ordering::Equal)
            }
            (FieldValue::Text(one), FieldValue::Text(other)) => one.cmp(other),
            (FieldValue::Number(_), FieldValue::Text(_)) => Ordering::Less,
            (FieldValue::Text(_), FieldValue::Number(_)) => Ordering::Greater,
            _ => Ordering::Equal,
        };
        one.rank().cmp(&other.rank()).then(if self.is_ascending { order } else { order.reverse() })
    }
}

/// Matches SQL's `LIKE`, in which `%` is any text and `_` any character. It backtracks only to the
/// last `%`, so the time is at most the product of the lengths.
fn is_like(text: &str, pattern: &str) -> bool {
    let (mut text, mut pattern) = (text.chars(), pattern.chars());
    let mut retry = None;
    loop {
        let wanted = pattern.next();
        if wanted == Some('%') {
            retry = Some((text.clone(), pattern.clone()));
            continue;
        }
        match (wanted, text.next()) {
            (None, None) => return true,
            (Some(wanted), Some(found)) if wanted == '_' || wanted == found => {}
            _ => {
                let Some((from, after_wildcard)) = &mut retry else { return false };
                if from.next().is_none() {
                    return false;
                }
                (text, pattern) = (from.clone(), after_wildcard.clone());
            }
        }
    }
}
