//! A filter and an order, checked against the fields that a kind of entity has.

use runyard_search::Comparator::{Equal, NotEqual};
use runyard_search::{FieldValue, compare_keys};

use super::parser::{parse_filter, parse_order};
use super::term::{FieldKind, FilterOperand, FilterOperator, FilterTerm, OrderTerm, SearchField};
use crate::error::{TrackingError, escape_for_message};
use crate::limits;

const DATASET_KEYS: [&str; 3] = ["name", "digest", "context"];

/// The fields of a kind of entity.
#[derive(Debug, Clone, Copy)]
pub struct SearchSchema {
    pub text_attributes: &'static [&'static str],
    pub number_attributes: &'static [&'static str],
    /// Other names of attributes, each with the name that it stands for.
    pub aliases: &'static [(&'static str, &'static str)],
    /// The kinds of fields besides attributes.
    pub kinds: &'static [FieldKind],
}

impl SearchSchema {
    /// Replaces an alias, checks that the field exists, and returns whether it is a number.
    pub(super) fn resolve(&self, field: &mut SearchField) -> Result<bool, TrackingError> {
        if field.kind == FieldKind::Attribute
            && let Some((_, name)) = self.aliases.iter().find(|(alias, _)| *alias == field.key)
        {
            field.key = (*name).to_owned();
        }

        let (key, name) = (field.key.as_str(), escape_for_message(&field.key));
        let message = match field.kind {
            FieldKind::Attribute if self.text_attributes.contains(&key) => return Ok(false),
            FieldKind::Attribute if self.number_attributes.contains(&key) => return Ok(true),
            FieldKind::Attribute => {
                let valid_keys = [self.text_attributes, self.number_attributes].concat().join(", ");
                format!("Invalid attribute key '{name}' specified. Valid keys are: {valid_keys}")
            }
            kind if !self.kinds.contains(&kind) => {
                let kind = format!("{kind:?}").to_lowercase();
                format!("Invalid entity type '{kind}': this search has no such fields")
            }
            FieldKind::Dataset if !DATASET_KEYS.contains(&key) => {
                let valid_keys = DATASET_KEYS.join(", ");
                format!("Invalid dataset key '{name}' specified. Valid keys are: {valid_keys}")
            }
            kind => return Ok(kind == FieldKind::Metric),
        };
        Err(TrackingError::Invalid(message))
    }

    fn check_term(&self, term: &mut FilterTerm) -> Result<(), TrackingError> {
        use FilterOperator as Op;
        let is_number = self.resolve(&mut term.field)?;
        let is_pattern = matches!(term.operator, Op::Like | Op::LikeIgnoringCase);
        let is_equality = matches!(term.operator, Op::Compare(Equal | NotEqual));

        let remedy = match (&term.operand, is_number) {
            (FilterOperand::Number(_), true) if !is_pattern => return Ok(()),
            (_, true) => "is a number; compare it with =, !=, <, <=, > or >= and a number",
            (FilterOperand::Text(pattern), false) if is_pattern => {
                return limits::check_length("LIKE pattern", pattern, limits::PATTERN_CHARS_MAX);
            }
            (FilterOperand::Text(_), false) if is_equality => return Ok(()),
            (FilterOperand::List(_), false) => return Ok(()),
            (FilterOperand::None, false) => match term.field.kind {
                FieldKind::Param | FieldKind::Tag => return Ok(()),
                _ => "always has a value; IS NULL is only supported for tags and params",
            },
            (_, false) => "is text; compare it with =, !=, LIKE or ILIKE and a quoted value",
        };
        Err(TrackingError::Invalid(format!(
            "Invalid filter: '{}' {remedy}",
            escape_for_message(&term.field.key)
        )))
    }
}

/// A parsed filter and order. An entity matches if it satisfies all terms.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SearchQuery {
    pub filter: Vec<FilterTerm>,
    pub order: Vec<OrderTerm>,
}

impl SearchQuery {
    /// Parses a filter and the clauses of an order. Attributes get their names in `schema`.
    ///
    /// # Errors
    /// `Invalid` for bad syntax, an unknown field, a value of the wrong type, or excessive size.
    pub fn parse(
        filter: &str,
        order_by: &[String],
        schema: &SearchSchema,
    ) -> Result<Self, TrackingError> {
        limits::check_count("order_by clauses", order_by.len(), limits::ORDER_TERMS_MAX)?;
        let mut query = Self { filter: parse_filter(filter)?, order: Vec::new() };
        query.filter.iter_mut().try_for_each(|term| schema.check_term(term))?;

        for clause in order_by {
            let mut term = parse_order(clause)?;
            schema.resolve(&mut term.field)?;
            let message = if term.field.kind == FieldKind::Dataset {
                "datasets have no order"
            } else if query.order.iter().any(|earlier| earlier.field == term.field) {
                "the field is listed twice"
            } else {
                query.order.push(term);
                continue;
            };
            let message =
                format!("Invalid order_by clause '{}': {message}", escape_for_message(clause));
            return Err(TrackingError::Invalid(message));
        }
        Ok(query)
    }

    /// Appends an attribute to the order, to break ties.
    #[must_use]
    pub fn then_by(mut self, attribute: &str, is_ascending: bool) -> Self {
        let field = SearchField { kind: FieldKind::Attribute, key: attribute.to_owned() };
        self.order.push(OrderTerm { field, is_ascending });
        self
    }

    /// Returns whether the entity whose fields `value_of` returns satisfies the filter.
    pub fn matches<'a>(&self, value_of: impl Fn(&SearchField) -> FieldValue<'a>) -> bool {
        self.filter.iter().all(|term| term.matches(value_of(&term.field)))
    }

    /// Returns `items` in the query's order. Items that are equal in it keep theirs.
    pub fn sort<'a, T>(
        &self,
        items: impl IntoIterator<Item = &'a T>,
        value_of: impl Fn(&'a T, &SearchField) -> FieldValue<'a>,
    ) -> Vec<&'a T> {
        let keys =
            |item: &'a T| self.order.iter().map(|term| value_of(item, &term.field)).collect();
        let mut keyed_items: Vec<(Vec<FieldValue<'a>>, &'a T)> =
            items.into_iter().map(|item| (keys(item), item)).collect();
        let ascending = || self.order.iter().map(|term| term.is_ascending);
        keyed_items.sort_by(|(a, _), (b, _)| compare_keys(a.iter().zip(b), ascending()));
        keyed_items.into_iter().map(|(_, item)| item).collect()
    }
}
