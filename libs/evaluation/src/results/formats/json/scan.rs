//! Finds the extent of JSON values, as Python writes them: `NaN` and `Infinity` are numbers.
//!
//! serde_json would round large integers, drop duplicate keys and allocate for every value.

/// Maximum nesting of lists and objects.
const DEPTH_MAX: usize = 128;

/// The place where a text stops being JSON.
#[derive(Debug, Clone, Copy)]
pub(super) struct Invalid {
    pub(super) offset: usize,
    pub(super) problem: &'static str,
}

fn invalid<T>(bytes: &[u8], offset: usize, problem: &'static str) -> Result<T, Invalid> {
    let problem = if offset < bytes.len() { problem } else { "the file ends inside a value" };
    Err(Invalid { offset, problem })
}

pub(super) fn skip_space(bytes: &[u8], mut at: usize) -> usize {
    while matches!(bytes.get(at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
        at += 1;
    }
    at
}

/// Validates the value that starts at `at`, and returns its end.
pub(super) fn end_of_value(bytes: &[u8], at: usize, depth: usize) -> Result<usize, Invalid> {
    match bytes.get(at) {
        Some(b'"') => end_of_string(bytes, at),
        Some(b'[' | b'{') if depth == DEPTH_MAX => {
            invalid(bytes, at, "more than 128 levels of nesting")
        }
        Some(b'[') => end_of_container(bytes, at, b']', depth),
        Some(b'{') => end_of_container(bytes, at, b'}', depth),
        _ => {
            let is_part =
                |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');
            let end = at + bytes[at..].iter().take_while(is_part).count();
            let word = &bytes[at..end];
            match is_number(word)
                || matches!(word, b"true" | b"false" | b"null")
                || is_not_finite(word)
            {
                true => Ok(end),
                false => invalid(bytes, at, "expected a value"),
            }
        }
    }
}

fn end_of_container(bytes: &[u8], start: usize, close: u8, depth: usize) -> Result<usize, Invalid> {
    let mut at = skip_space(bytes, start + 1);
    if bytes.get(at) == Some(&close) {
        return Ok(at + 1);
    }
    loop {
        if close == b'}' {
            if bytes.get(at) != Some(&b'"') {
                return invalid(bytes, at, "expected a key in double quotes");
            }
            at = skip_space(bytes, end_of_string(bytes, at)?);
            if bytes.get(at) != Some(&b':') {
                return invalid(bytes, at, "expected `:`");
            }
            at = skip_space(bytes, at + 1);
        }
        at = skip_space(bytes, end_of_value(bytes, at, depth + 1)?);
        match bytes.get(at) {
            Some(b',') => at = skip_space(bytes, at + 1),
            Some(byte) if *byte == close => return Ok(at + 1),
            _ => return invalid(bytes, at, "expected `,` or a closing bracket"),
        }
    }
}

fn end_of_string(bytes: &[u8], start: usize) -> Result<usize, Invalid> {
    let mut at = start + 1;
    loop {
        at += match &bytes[at..] {
            [b'"', ..] => return Ok(at + 1),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', a, b, c, d, ..]
                if [a, b, c, d].iter().all(|digit| digit.is_ascii_hexdigit()) =>
            {
                6
            }
            [b'\\', ..] => return invalid(bytes, at, "invalid escape in a string"),
            [b' '..=0xff, ..] => 1,
            _ => return invalid(bytes, at, "a line break or control character in a string"),
        };
    }
}

fn is_number(word: &[u8]) -> bool {
    fn after_digits(bytes: &[u8]) -> Option<&[u8]> {
        let digits = bytes.iter().take_while(|byte| byte.is_ascii_digit()).count();
        (digits > 0).then(|| &bytes[digits..])
    }
    let word = word.strip_prefix(b"-").unwrap_or(word);
    let rest = word.strip_prefix(b"0").or_else(|| after_digits(word));
    let rest = rest.and_then(|rest| rest.strip_prefix(b".").map_or(Some(rest), after_digits));
    match rest {
        Some([b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..]) => {
            after_digits(exponent).is_some_and(<[u8]>::is_empty)
        }
        rest => rest.is_some_and(<[u8]>::is_empty),
    }
}

fn is_not_finite(word: &[u8]) -> bool {
    let word = word.strip_prefix(b"-").or_else(|| word.strip_prefix(b"+")).unwrap_or(word);
    ["nan", "inf", "infinity"].iter().any(|known| known.as_bytes().eq_ignore_ascii_case(word))
}
