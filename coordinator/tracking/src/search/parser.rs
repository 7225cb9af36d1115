//! Parses filters and order clauses, in one pass and without recursion.

use runyard_search::Comparator;

use super::term::{FieldKind, FilterOperand, FilterOperator, FilterTerm, OrderTerm, SearchField};
use crate::error::{TrackingError, escape_for_message};
use crate::limits;

pub(super) fn parse_filter(text: &str) -> Result<Vec<FilterTerm>, TrackingError> {
    let mut scanner = QueryScanner::new("filter", text)?;
    let mut terms = Vec::new();
    while !scanner.is_at_end() {
        if !terms.is_empty() && !scanner.take_keyword("AND") {
            return Err(scanner.expected("AND (OR and parentheses are not supported)"));
        }
        terms.push(scanner.term()?);
        limits::check_count("comparisons", terms.len(), limits::FILTER_TERMS_MAX)?;
    }
    Ok(terms)
}

pub(super) fn parse_order(text: &str) -> Result<OrderTerm, TrackingError> {
    let mut scanner = QueryScanner::new("order_by clause", text)?;
    let field = scanner.field()?;
    let is_ascending = scanner.take_keyword("ASC") || !scanner.take_keyword("DESC");
    if !scanner.is_at_end() {
        return Err(scanner.expected("ASC, DESC or the end"));
    }
    Ok(OrderTerm { field, is_ascending })
}

/// Parses a field whose key is not quoted, and may contain any character.
pub(super) fn parse_field(text: &str) -> Result<SearchField, TrackingError> {
    let (kind, key) = match text.split_once('.') {
        Some((prefix, key)) => (kind_of(prefix)?, key),
        None => (FieldKind::Attribute, text),
    };
    Ok(SearchField { kind, key: key.to_owned() })
}

fn kind_of(prefix: &str) -> Result<FieldKind, TrackingError> {
    Ok(match prefix {
        "attribute" | "attributes" | "attr" | "run" => FieldKind::Attribute,
        "metric" | "metrics" => FieldKind::Metric,
        "parameter" | "parameters" | "param" | "params" => FieldKind::Param,
        "tag" | "tags" => FieldKind::Tag,
        "dataset" | "datasets" => FieldKind::Dataset,
        _ => {
            return Err(TrackingError::Invalid(format!(
                "Invalid entity type '{}'. Valid values are metrics, params, tags, attributes and \
                 datasets",
                escape_for_message(prefix)
            )));
        }
    })
}

struct QueryScanner<'a> {
    input_kind: &'static str,
    rest: &'a str,
}

impl<'a> QueryScanner<'a> {
    fn new(input_kind: &'static str, rest: &'a str) -> Result<Self, TrackingError> {
        limits::check_length(input_kind, rest, limits::FILTER_CHARS_MAX)
            .map(|()| Self { input_kind, rest })
    }

    fn term(&mut self) -> Result<FilterTerm, TrackingError> {
        let field = self.field()?;
        let operator = self.operator()?;
        let operand = match operator {
            FilterOperator::IsNull | FilterOperator::IsNotNull => FilterOperand::None,
            FilterOperator::In | FilterOperator::NotIn => FilterOperand::List(self.list()?),
            _ => self.value()?,
        };
        Ok(FilterTerm { field, operator, operand })
    }

    fn field(&mut self) -> Result<SearchField, TrackingError> {
        let prefix = self.name(|c| c == '.')?;
        let Some(rest) = self.rest.strip_prefix('.') else {
            return Ok(SearchField { kind: FieldKind::Attribute, key: prefix.to_owned() });
        };
        self.rest = rest;
        Ok(SearchField { kind: kind_of(prefix)?, key: self.name(|_| false)?.to_owned() })
    }

    fn name(&mut self, is_end: impl Fn(char) -> bool) -> Result<&'a str, TrackingError> {
        match self.quoted(&['`', '"', '\''])? {
            Some(name) => Ok(name),
            None => self.word(is_end).ok_or_else(|| self.expected("a field, such as metrics.loss")),
        }
    }

    fn operator(&mut self) -> Result<FilterOperator, TrackingError> {
        if let Some((_, comparator)) =
            Comparator::SYMBOLS.iter().find(|(symbol, _)| self.take_symbol(symbol))
        {
            return Ok(FilterOperator::Compare(*comparator));
        }

        let keyword_operators: [(&[&str], FilterOperator); 6] = [
            (&["LIKE"], FilterOperator::Like),
            (&["ILIKE"], FilterOperator::LikeIgnoringCase),
            (&["IN"], FilterOperator::In),
            (&["NOT", "IN"], FilterOperator::NotIn),
            (&["IS", "NULL"], FilterOperator::IsNull),
            (&["IS", "NOT", "NULL"], FilterOperator::IsNotNull),
        ];
        let start = self.rest;
        for (words, operator) in keyword_operators {
            if words.iter().all(|word| self.take_keyword(word)) {
                return Ok(operator);
            }
            self.rest = start;
        }
        Err(self.expected("one of = != < <= > >= LIKE ILIKE IN, NOT IN, IS NULL and IS NOT NULL"))
    }

    fn value(&mut self) -> Result<FilterOperand, TrackingError> {
        if let Some(text) = self.quoted(&['"', '\''])? {
            return Ok(FilterOperand::Text(text.to_owned()));
        }

        let start = self.rest;
        let number = self.word(|_| false).and_then(|word| word.parse::<f64>().ok());
        number.filter(|number| number.is_finite()).map(FilterOperand::Number).ok_or_else(|| {
            self.rest = start;
            self.expected("a number or a quoted string")
        })
    }

    fn list(&mut self) -> Result<Vec<String>, TrackingError> {
        let mut items = Vec::new();
        let mut separator = "(";
        // Python writes a tuple of one item with a trailing comma.
        while self.take_symbol(separator)
            && let Some(item) = self.quoted(&['"', '\''])?
        {
            items.push(item.to_owned());
            separator = ",";
        }

        if items.is_empty() || !self.take_symbol(")") {
            return Err(self.expected("a list of quoted strings, such as ('a', 'b')"));
        }
        items.sort();
        Ok(items)
    }

    /// Consumes a quoted text, if one is next. As in MLflow, a quote that is doubled or follows a
    /// backslash does not end the text, and nothing is unescaped.
    fn quoted(&mut self, quotes: &[char]) -> Result<Option<&'a str>, TrackingError> {
        self.rest = self.rest.trim_start();
        let Some(quote) = self.rest.chars().next().filter(|c| quotes.contains(c)) else {
            return Ok(None);
        };

        let body = &self.rest[1..];
        let mut chars = body.char_indices().peekable();
        while let Some((index, c)) = chars.next() {
            let is_escape =
                (c == quote || c == '\\') && chars.next_if(|(_, next)| *next == quote).is_some();
            if c == quote && !is_escape {
                self.rest = &body[index + 1..];
                return Ok(Some(&body[..index]));
            }
        }
        Err(self.expected("a closing quote"))
    }

    /// Consumes the characters up to a space, an operator, a quote, or one for which `is_end` holds.
    fn word(&mut self, is_end: impl Fn(char) -> bool) -> Option<&'a str> {
        let rest = self.rest.trim_start();
        let end = rest.find(|c: char| c.is_whitespace() || "=!<>(),;'\"`".contains(c) || is_end(c));
        let (word, rest) = rest.split_at(end.unwrap_or(rest.len()));
        self.rest = rest;
        Some(word).filter(|word| !word.is_empty())
    }

    fn take_keyword(&mut self, keyword: &str) -> bool {
        let start = self.rest;
        let is_next = self.word(|_| false).is_some_and(|word| word.eq_ignore_ascii_case(keyword));
        if !is_next {
            self.rest = start;
        }
        is_next
    }

    fn take_symbol(&mut self, symbol: &str) -> bool {
        let after_symbol = self.rest.trim_start().strip_prefix(symbol);
        self.rest = after_symbol.unwrap_or(self.rest);
        after_symbol.is_some()
    }

    fn is_at_end(&self) -> bool {
        self.rest.trim_start().is_empty()
    }

    fn expected(&self, expectation: &str) -> TrackingError {
        let location = match self.rest.trim_start() {
            "" => "the end".to_owned(),
            rest => format!("`{}`", runyard_types::escape_invisible(rest, 40)),
        };
        TrackingError::Invalid(format!(
            "Invalid {}: expected {expectation} at {location}",
            self.input_kind
        ))
    }
}
