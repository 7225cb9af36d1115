//! Splits a filter, such as `params.lr < 0.01 and branch = main`, into its comparisons.

use runyard_support::shortened;

use super::SearchError;

const QUOTES: [char; 3] = ['"', '\'', '`'];
const OPERATOR_CHARS: [char; 5] = ['=', '!', '<', '>', '~'];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FilterOperator {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Contains,
}

/// Returns the field, the operator and the unquoted value of each comparison.
pub(super) fn split_filter(filter: &str) -> Result<Vec<(&str, FilterOperator, &str)>, SearchError> {
    let (mut comparisons, mut rest) = (Vec::new(), filter.trim());
    while !rest.is_empty() {
        let (field, after) = split_field(rest)?;
        let (operator, after) = split_operator(after.trim_start())?;
        let (value, after) = split_value(after.trim_start())?;
        comparisons.push((field, operator, value));
        let after = after.trim();
        rest = match after.split_once(char::is_whitespace) {
            _ if after.is_empty() => "",
            Some((word, next)) if word.eq_ignore_ascii_case("and") => next.trim_start(),
            Some((word, _)) if word.eq_ignore_ascii_case("or") => {
                return Err(SearchError(
                    "invalid filter: `or` is not supported; search for each alternative".into(),
                ));
            }
            _ => return Err(expected("`and` and a comparison, or quotes around the value", after)),
        };
    }
    Ok(comparisons)
}

fn split_field(text: &str) -> Result<(&str, &str), SearchError> {
    let is_end =
        |it: char| it.is_whitespace() || OPERATOR_CHARS.contains(&it) || QUOTES.contains(&it);
    let (start, rest) = text.split_at(text.find(is_end).unwrap_or(text.len()));
    if start.is_empty() || start.starts_with('(') {
        return Err(expected("a field such as `params.lr`", text));
    }
    match start.ends_with('.') && rest.starts_with(QUOTES) {
        true => Ok(text.split_at(text.len() - split_value(rest)?.1.len())),
        false => Ok((start, rest)),
    }
}

fn split_operator(text: &str) -> Result<(FilterOperator, &str), SearchError> {
    let rest = text.trim_start_matches(OPERATOR_CHARS);
    let operator = match &text[..text.len() - rest.len()] {
        "=" | "==" => FilterOperator::Equal,
        "!=" => FilterOperator::NotEqual,
        "<" => FilterOperator::Less,
        "<=" => FilterOperator::AtMost,
        ">" => FilterOperator::Greater,
        ">=" => FilterOperator::AtLeast,
        "~" => FilterOperator::Contains,
        _ => return Err(expected("one of =, !=, <, <=, >, >= and ~ (contains)", text)),
    };
    Ok((operator, rest))
}

fn split_value(text: &str) -> Result<(&str, &str), SearchError> {
    match text.chars().next() {
        None => Err(expected("a value", text)),
        Some(quote) if QUOTES.contains(&quote) => {
            text[1..].split_once(quote).ok_or_else(|| expected("a closing quote", text))
        }
        Some(_) => {
            let (value, rest) = text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()));
            // `a=1,b=2` would otherwise be one comparison that never holds.
            match value.contains(OPERATOR_CHARS) {
                true => {
                    Err(expected("` and ` between comparisons, or quotes around the value", text))
                }
                false => Ok((value, rest)),
            }
        }
    }
}

fn expected(what: &str, at: &str) -> SearchError {
    SearchError(match at {
        "" => format!("invalid filter: expected {what} at its end"),
        _ => format!("invalid filter: expected {what} at `{}`", shortened(at, 40)),
    })
}
