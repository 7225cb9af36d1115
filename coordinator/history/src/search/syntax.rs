//! Splits a filter, such as `params.lr < 0.01 and branch = main`, into its comparisons.

use runyard_search::Comparator;
use runyard_support::truncate_with_ellipsis;

use super::SearchError;

const QUOTES: [char; 3] = ['"', '\'', '`'];
const OPERATOR_CHARS: [char; 5] = ['=', '!', '<', '>', '~'];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FilterOperator {
    Compare(Comparator),
    Contains,
}

/// Returns the field, the operator and the unquoted value of each comparison.
pub(super) fn split_filter(filter: &str) -> Result<Vec<(&str, FilterOperator, &str)>, SearchError> {
    let mut comparisons = Vec::new();
    let mut rest = filter.trim();
    while !rest.is_empty() {
        let (field, tail) = split_field(rest)?;
        let (operator, tail) = split_operator(tail.trim_start())?;
        let (value, tail) = split_value(tail.trim_start())?;
        comparisons.push((field, operator, value));

        let tail = tail.trim();
        rest = match tail.split_once(char::is_whitespace) {
            _ if tail.is_empty() => "",
            Some((word, next)) if word.eq_ignore_ascii_case("and") => next.trim_start(),
            Some((word, _)) if word.eq_ignore_ascii_case("or") => {
                return Err(SearchError(
                    "invalid filter: `or` is not supported; search for each alternative".into(),
                ));
            }
            _ => return Err(expected("`and` and a comparison, or quotes around the value", tail)),
        };
    }
    Ok(comparisons)
}

fn split_field(text: &str) -> Result<(&str, &str), SearchError> {
    // A task's name has `=` in its brackets, as in `embed[shard=cats]`.
    let mut is_in_brackets = false;
    let is_end = |c: char| {
        is_in_brackets = c == '[' || (is_in_brackets && c != ']');
        !is_in_brackets && (c.is_whitespace() || OPERATOR_CHARS.contains(&c) || QUOTES.contains(&c))
    };
    let (field, rest) = text.split_at(text.find(is_end).unwrap_or(text.len()));
    if field.is_empty() || field.starts_with('(') {
        return Err(expected("a field such as `params.lr`", text));
    }

    let has_quoted_key = field.ends_with('.') && rest.starts_with(QUOTES);
    let (_key, rest) = if has_quoted_key { split_value(rest)? } else { ("", rest) };
    Ok(text.split_at(text.len() - rest.len()))
}

fn split_operator(text: &str) -> Result<(FilterOperator, &str), SearchError> {
    let rest = text.trim_start_matches(OPERATOR_CHARS);
    let operator = match &text[..text.len() - rest.len()] {
        "~" => return Ok((FilterOperator::Contains, rest)),
        "==" => "=",
        operator => operator,
    };
    match Comparator::SYMBOLS.iter().find(|(symbol, _)| *symbol == operator) {
        Some((_, comparator)) => Ok((FilterOperator::Compare(*comparator), rest)),
        None => Err(expected("one of =, !=, <, <=, >, >= and ~ (contains)", text)),
    }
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
            if value.contains(OPERATOR_CHARS) {
                let remedy = "` and ` between comparisons, or quotes around the value";
                return Err(expected(remedy, text));
            }
            Ok((value, rest))
        }
    }
}

fn expected(expectation: &str, remainder: &str) -> SearchError {
    SearchError(match remainder {
        "" => format!("invalid filter: expected {expectation} at its end"),
        _ => format!(
            "invalid filter: expected {expectation} at `{}`",
            truncate_with_ellipsis(remainder, 40)
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_may_name_a_shard() {
        let terms = split_filter("metrics.embed[shard=cats]:loss~5").ok();
        assert_eq!(
            terms,
            Some(vec![("metrics.embed[shard=cats]:loss", FilterOperator::Contains, "5")])
        );
    }
}
