//! The terms of a filter and of an order, and what they mean.

use runyard_search::{Comparator, FieldValue};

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

/// The operator of a filter term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterOperator {
    Compare(Comparator),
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
        let accepts = |order| matches!(self.operator, Op::Compare(op) if op.accepts(order));
        match (value, &self.operand) {
            (_, FilterOperand::None) => {
                matches!(value, FieldValue::Missing) == (self.operator == Op::IsNull)
            }
            (FieldValue::Number(value), FilterOperand::Number(operand)) => {
                accepts(value.partial_cmp(operand))
            }
            (FieldValue::Text(text), FilterOperand::Text(operand)) => match self.operator {
                Op::Like => is_like(text, operand),
                Op::LikeIgnoringCase => is_like(&text.to_lowercase(), &operand.to_lowercase()),
                _ => accepts(Some(text.cmp(operand))),
            },
            (FieldValue::Text(text), FilterOperand::List(list)) => {
                let is_listed = list.binary_search_by(|item| item.as_str().cmp(text)).is_ok();
                is_listed == (self.operator == Op::In)
            }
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

/// Matches SQL's `LIKE`, in which `%` is any text and `_` any character. It backtracks only to the
/// last `%`, so the time is at most the product of the lengths.
fn is_like(text: &str, pattern: &str) -> bool {
    let (mut text, mut pattern) = (text.chars(), pattern.chars());
    let mut backtrack_point = None;
    loop {
        let pattern_char = pattern.next();
        if pattern_char == Some('%') {
            backtrack_point = Some((text.clone(), pattern.clone()));
            continue;
        }
        match (pattern_char, text.next()) {
            (None, None) => return true,
            (Some(pattern_char), Some(text_char))
                if pattern_char == '_' || pattern_char == text_char => {}
            _ => {
                let Some((wildcard_end, after_wildcard)) = &mut backtrack_point else {
                    return false;
                };
                if wildcard_end.next().is_none() {
                    return false;
                }
                (text, pattern) = (wildcard_end.clone(), after_wildcard.clone());
            }
        }
    }
}
