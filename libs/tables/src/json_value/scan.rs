//! Finds the extent of JSON values, as Python writes them: `NaN` and `Infinity` are numbers.
//!
//! serde_json would round large integers, drop duplicate keys and allocate for every value.

use std::ops::Range;

/// Maximum nesting of lists and objects.
const DEPTH_MAX: usize = 128;

/// The place where a text stops being JSON.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyntaxError {
    pub(crate) offset: usize,
    pub(crate) problem: &'static str,
    /// Whether the text is valid as far as it goes.
    pub(crate) is_truncated: bool,
    pub(crate) is_too_deep: bool,
}

/// The positions of an object's key, with its quotes, and of its value.
pub(crate) type EntrySpan = (Range<usize>, Range<usize>);

pub(crate) fn invalid<T>(
    bytes: &[u8],
    offset: usize,
    problem: &'static str,
) -> Result<T, SyntaxError> {
    let is_truncated = offset >= bytes.len();
    let problem = if is_truncated { "the file ends inside a value" } else { problem };
    Err(SyntaxError { offset, problem, is_truncated, is_too_deep: false })
}

pub(crate) fn skip_space(bytes: &[u8], mut position: usize) -> usize {
    while matches!(bytes.get(position), Some(b' ' | b'\t' | b'\n' | b'\r')) {
        position += 1;
    }
    position
}

/// Validates the value that starts at `position`, and returns its end.
pub(crate) fn end_of_value(
    bytes: &[u8],
    position: usize,
    depth: usize,
) -> Result<usize, SyntaxError> {
    match bytes.get(position) {
        Some(b'"') => end_of_string(bytes, position),
        Some(b'[' | b'{') if depth == DEPTH_MAX => {
            invalid(bytes, position, "more than 128 levels of nesting")
                .map_err(|error| SyntaxError { is_too_deep: true, ..error })
        }
        Some(b'[') => end_of_container(bytes, position, b']', depth, |_| ()),
        Some(b'{') => end_of_container(bytes, position, b'}', depth, |_| ()),
        _ => {
            let is_word_byte =
                |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');
            let plain_end = position + plain_decimal_len(&bytes[position..]);
            let end = plain_end + bytes[plain_end..].iter().take_while(is_word_byte).count();
            let word = &bytes[position..end];
            let is_value = (end == plain_end && end > position)
                || is_number(word)
                || matches!(word, b"true" | b"false" | b"null")
                || is_not_finite(word);
            if is_value { Ok(end) } else { invalid(bytes, position, "expected a value") }
        }
    }
}

/// Like [`end_of_value`], but also appends the entries of an object to `entries`.
pub(crate) fn end_of_value_with_entries(
    bytes: &[u8],
    depth: usize,
    entries: &mut Vec<EntrySpan>,
) -> Result<usize, SyntaxError> {
    match bytes.first() {
        Some(b'{') => end_of_container(bytes, 0, b'}', depth, |entry| entries.push(entry)),
        _ => end_of_value(bytes, 0, depth),
    }
}

pub(super) fn end_of_container(
    bytes: &[u8],
    start: usize,
    closing_bracket: u8,
    depth: usize,
    mut visit: impl FnMut(EntrySpan),
) -> Result<usize, SyntaxError> {
    let mut position = skip_space(bytes, start + 1);
    if bytes.get(position) == Some(&closing_bracket) {
        return Ok(position + 1);
    }

    loop {
        let mut key = position..position;
        if closing_bracket == b'}' {
            if bytes.get(position) != Some(&b'"') {
                return invalid(bytes, position, "expected a key in double quotes");
            }
            key.end = end_of_string(bytes, position)?;
            position = skip_space(bytes, key.end);
            if bytes.get(position) != Some(&b':') {
                return invalid(bytes, position, "expected `:`");
            }
            position = skip_space(bytes, position + 1);
        }

        // Most values are plain numbers, which need no recursive call.
        let mut end = position + plain_decimal_len(&bytes[position..]);
        if end == position || bytes.get(end) != Some(&b',') {
            end = end_of_value(bytes, position, depth + 1)?;
        }
        visit((key, position..end));
        position = skip_space(bytes, end);
        match bytes.get(position) {
            Some(b',') => position = skip_space(bytes, position + 1),
            Some(byte) if *byte == closing_bracket => return Ok(position + 1),
            _ => return invalid(bytes, position, "expected `,` or a closing bracket"),
        }
    }
}

/// Returns the position of the next quote, backslash or control character, or the end.
#[inline]
fn end_of_plain_text(bytes: &[u8], mut position: usize) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let each = |byte: u8| ONES * u64::from(byte);
    // The lowest bit that this sets is in the first byte below `limit`.
    let below = |word: u64, limit: u8| word.wrapping_sub(each(limit)) & !word & each(0x80);

    while let Some(word) = bytes[position..].first_chunk::<8>() {
        let word = u64::from_le_bytes(*word);
        let found = below(word, b' ') | below(word ^ each(b'"'), 1) | below(word ^ each(b'\\'), 1);
        if found != 0 {
            return position + found.trailing_zeros() as usize / 8;
        }
        position += 8;
    }
    let is_plain = |byte: &&u8| **byte >= b' ' && **byte != b'"' && **byte != b'\\';
    position + bytes[position..].iter().take_while(is_plain).count()
}

#[inline]
fn end_of_string(bytes: &[u8], start: usize) -> Result<usize, SyntaxError> {
    let end = end_of_plain_text(bytes, start + 1);
    if bytes.get(end) == Some(&b'"') { Ok(end + 1) } else { end_of_escaped_string(bytes, end) }
}

#[inline(never)]
fn end_of_escaped_string(bytes: &[u8], mut position: usize) -> Result<usize, SyntaxError> {
    loop {
        position = end_of_plain_text(bytes, position);
        position += match &bytes[position..] {
            [b'"', ..] => return Ok(position + 1),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', a, b, c, d, ..]
                if [a, b, c, d].iter().all(|digit| digit.is_ascii_hexdigit()) =>
            {
                6
            }
            [b'\\', ..] => return invalid(bytes, position, "invalid escape in a string"),
            _ => return invalid(bytes, position, "a line break or control character in a string"),
        };
    }
}

/// Returns whether `text` is a number in JSON's syntax, without an exponent.
pub fn is_plain_decimal(text: &str) -> bool {
    !text.is_empty() && plain_decimal_len(text.as_bytes()) == text.len()
}

/// Returns the length of the number without an exponent with which `bytes` start, or 0.
#[inline]
fn plain_decimal_len(bytes: &[u8]) -> usize {
    let end_of_digits =
        |start: usize| start + bytes[start..].iter().take_while(|it| it.is_ascii_digit()).count();
    let start = usize::from(bytes.first() == Some(&b'-'));
    let end = match bytes.get(start) {
        Some(b'0') => start + 1,
        Some(b'1'..=b'9') => end_of_digits(start),
        _ => return 0,
    };
    if matches!(bytes[end..], [b'.', b'0'..=b'9', ..]) { end_of_digits(end + 1) } else { end }
}

fn is_number(word: &[u8]) -> bool {
    match word.split_at(plain_decimal_len(word)) {
        ([], _) => false,
        (_, [b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..]) => {
            !exponent.is_empty() && exponent.iter().all(u8::is_ascii_digit)
        }
        (_, rest) => rest.is_empty(),
    }
}

fn is_not_finite(word: &[u8]) -> bool {
    let word = word.strip_prefix(b"-").or_else(|| word.strip_prefix(b"+")).unwrap_or(word);
    ["nan", "inf", "infinity"].iter().any(|spelling| spelling.as_bytes().eq_ignore_ascii_case(word))
}
