//! Writes values in the grammar of Hydra's command-line overrides.

use serde::de::IgnoredAny;

/// The characters that an unquoted value can contain only after a backslash.
const ESCAPABLE: &str = "\\()[]{}:=, \t";
const BLANKS: [char; 2] = [' ', '\t'];
/// Hydra's functions, of which `json_str` and `extend_list` are new in version 1.4.
const FUNCTIONS: &str =
    "int str bool float json_str choice range interval tag sort shuffle glob extend_list";
/// Bounds the parser's stack.
const DEPTH_MAX: usize = 64;

/// What a comma outside brackets and quotes means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Commas {
    Text,
    /// With multirun, it separates the values of a sweep.
    MaySweep,
}

/// Returns the form in which Hydra accepts `value`, or `None` if it is passed unchanged, as is every
/// single value of Hydra's grammar.
pub(crate) fn rewrite(value: &str, commas: Commas) -> Option<String> {
    if is_in_grammar(value) {
        let after_first = skip_element(skip_blanks(value), 0)?;
        let is_sweep = skip_sign(after_first, ',').is_some();
        return (is_sweep && commas == Commas::Text).then(|| quote(value));
    }
    // A list, map or sweep with a mistake gets Hydra's error, and does not become a string.
    if is_container(value.trim()) {
        return from_json(value).filter(|text| is_in_grammar(text));
    }
    (commas == Commas::Text || !value.contains(',')).then(|| quote(value))
}

/// Returns whether `text` starts with a bracket that does not close before its end.
fn is_container(text: &str) -> bool {
    if !text.starts_with(['[', '{']) {
        return false;
    }
    let mut depth = 0_usize;
    let first_close = text.bytes().position(|byte| {
        match byte {
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        depth == 0
    });
    // JSON can have unbalanced brackets in its strings.
    first_close.is_none_or(|index| index + 1 == text.len()) || is_json(text)
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Converts JSON token by token, which keeps the order of keys and the text of numbers.
fn from_json(json: &str) -> Option<String> {
    if !is_json(json) {
        return None;
    }
    let (mut converted, mut rest) = (String::new(), json);
    while let Some(start) = rest.find('"') {
        converted.extend(rest[..start].split_whitespace());
        let after = skip_quoted(&rest[start..])?;
        let text: String = serde_json::from_str(&rest[start..rest.len() - after.len()]).ok()?;
        let is_key = after.trim_start().starts_with(':');
        converted += &if is_key { escape(&text) } else { quote(&text) };
        rest = after;
    }
    converted.extend(rest.split_whitespace());
    Some(converted)
}

/// Escapes a map's key, which cannot be quoted.
fn escape(key: &str) -> String {
    key.chars().flat_map(|c| ESCAPABLE.contains(c).then_some('\\').into_iter().chain([c])).collect()
}

/// Quotes a string. Hydra takes backslashes literally, except before a quote.
fn quote(text: &str) -> String {
    let double_last_backslashes =
        |part: &str| format!("{part}{}", &part[part.trim_end_matches('\\').len()..]);
    let parts: Vec<_> = text.split('\'').map(double_last_backslashes).collect();
    format!("'{}'", parts.join("\\'"))
}

fn is_in_grammar(value: &str) -> bool {
    let value = skip_blanks(value);
    value.is_empty() || skip_items(value, |text| skip_element(text, 0)) == Some("")
}

// Each `skip_` function returns the text after what it names, or `None` if the text does not start
// with that.

/// Skips one or more items with commas between them.
fn skip_items(text: &str, skip_item: impl Fn(&str) -> Option<&str>) -> Option<&str> {
    let mut rest = skip_item(text)?;
    while let Some(next) = skip_sign(rest, ',') {
        rest = skip_item(next)?;
    }
    Some(rest)
}

fn skip_element(text: &str, depth: usize) -> Option<&str> {
    if depth > DEPTH_MAX {
        return None;
    }
    if text.starts_with(['\'', '"']) {
        return skip_quoted(text);
    }
    if let Some(items) = skip_sign(text, '[') {
        return skip_until(items, ']', |item| skip_element(item, depth + 1));
    }
    if let Some(entries) = skip_sign(text, '{') {
        return skip_until(entries, '}', |entry| {
            let after_key = skip_unquoted(entry, skip_key_token)?;
            skip_element(skip_sign(after_key, ':')?, depth + 1)
        });
    }
    let call = FUNCTIONS.split(' ').find_map(|name| skip_sign(text.strip_prefix(name)?, '('));
    if let Some(arguments) = call {
        return skip_until(arguments, ')', |argument| {
            let after_name = argument.trim_start_matches(|c: char| c.is_alphabetic() || c == '_');
            skip_element(skip_sign(after_name, '=').unwrap_or(argument), depth + 1)
        });
    }
    skip_unquoted(text, skip_value_token)
}

/// Skips any number of items, and the bracket `close` after them.
fn skip_until(text: &str, close: char, skip_item: impl Fn(&str) -> Option<&str>) -> Option<&str> {
    text.strip_prefix(close)
        .or_else(|| skip_blanks(skip_items(text, skip_item)?).strip_prefix(close))
}

fn skip_quoted(text: &str) -> Option<&str> {
    let mut chars = text.chars();
    let quote = chars.next()?;
    loop {
        match chars.next()? {
            '\\' => drop(chars.next()),
            c if c == quote => return Some(chars.as_str()),
            _ => {}
        }
    }
}

/// Skips one or more tokens.
fn skip_unquoted(text: &str, skip_token: fn(&str) -> Option<&str>) -> Option<&str> {
    std::iter::successors(skip_token(text), |rest| skip_token(rest)).last()
}

fn skip_key_token(text: &str) -> Option<&str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_/-\\+.$%*@?| \t".contains(c);
    let escaped = text.strip_prefix('\\').and_then(|it| it.strip_prefix(|c| ESCAPABLE.contains(c)));
    escaped.or_else(|| text.strip_prefix(is_plain))
}

fn skip_value_token(text: &str) -> Option<&str> {
    match text.strip_prefix("${").and_then(|it| it.split_once('}')) {
        Some((interpolation, rest)) if !interpolation.is_empty() => Some(rest),
        _ => text.strip_prefix(':').or_else(|| skip_key_token(text)),
    }
}

/// Skips `sign` and the blanks around it.
fn skip_sign(text: &str, sign: char) -> Option<&str> {
    skip_blanks(text).strip_prefix(sign).map(skip_blanks)
}

fn skip_blanks(text: &str) -> &str {
    text.trim_start_matches(BLANKS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_hydras_grammar_are_unchanged() {
        for value in [
            "",
            "1e-3",
            "null",
            "two words",
            "s3://b/x-*.csv",
            "'a=b'",
            r"a\=b",
            "'a,b'",
            r#"[1, "é", [x] ]"#,
            "{a: 1, b: {c: 'd'}}",
            "${oc.env:HOME,x}/data",
            "range(1, 9, step=2)",
        ] {
            assert_eq!(rewrite(value, Commas::Text), None, "{value}");
        }
    }

    #[test]
    fn other_text_is_quoted_and_json_is_converted() {
        for (value, expected) in [
            ("s3://b/dt=2026-03-01/x", "'s3://b/dt=2026-03-01/x'"),
            ("résumé", "'résumé'"),
            ("Answer (briefly), please", "'Answer (briefly), please'"),
            ("f(x)", "'f(x)'"),
            ("[INST] hi [/INST]", "'[INST] hi [/INST]'"),
            (r"it's \' \n \", r"'it\'s \\\' \n \\'"),
            (r#"{"z": 1.50, "a:b": ["]\n", null]}"#, "{z:1.50,a\\:b:[']\n',null]}"),
        ] {
            assert_eq!(rewrite(value, Commas::Text).as_deref(), Some(expected));
        }
    }

    #[test]
    fn commas_are_quoted_only_where_they_cannot_be_a_sweep() {
        for value in ["a,b", "Hello, world", "dt=1,dt=2"] {
            assert_eq!(rewrite(value, Commas::Text), Some(format!("'{value}'")));
            assert_eq!(rewrite(value, Commas::MaySweep), None);
        }
    }

    #[test]
    fn list_or_map_that_hydra_cannot_take_does_not_become_a_string() {
        for value in ["[64, 128", "[dt=1, dt=2]", r#"{"é": 1}"#, &"[".repeat(100_000)] {
            assert_eq!(rewrite(value, Commas::Text), None, "{value}");
        }
    }
}
