//! Recognizes the usual spellings of numbers, which is faster than parsing and formatting them.

use super::cell::{Cell, CellKind};

/// Decimals with up to this many digits are all different doubles.
const EXACT_DIGITS_MAX: usize = f64::DIGITS as usize;

/// Returns true only if the cell is a number, and not NaN. It misses unusual spellings.
#[inline]
pub(super) fn is_plain_number(cell: Cell<'_>) -> bool {
    match cell.kind {
        // The file's format guarantees that the text parses.
        CellKind::Number => cell.text.as_bytes().last().is_some_and(u8::is_ascii_digit),
        CellKind::Untyped => split(cell.text).is_some(),
        _ => false,
    }
}

/// Returns true only if `text` is a fraction in the shortest spelling of its double, so that
/// parsing it and calling `to_string` gives the same text. It may miss such a text.
pub(super) fn is_shortest_fraction(text: &str) -> bool {
    let digits = text.len().saturating_sub(1 + usize::from(text.starts_with('-')));
    if digits <= EXACT_DIGITS_MAX {
        return split(text).is_some_and(|(whole, fraction)| {
            !matches!(whole, [] | [b'0', _, ..]) && !matches!(fraction, [] | [.., b'0'])
        });
    }

    // serde_json is faster than `to_string`, and gives the same text with two exceptions. It writes
    // exponents for very small and large numbers. And it may choose the other of two shortest
    // spellings that are equally near. Such a double has at most 18 significant digits, so it is a
    // multiple of 2^-25.
    let Ok(value) = text.parse::<f64>() else { return false };
    let scaled = value * f64::from(1 << 25);
    let may_be_tied = scaled == scaled as i64 as f64;
    let mut buffer = [0; 32];
    let mut spelling = std::io::Cursor::new(&mut buffer[..]);
    (1e-4..1e9).contains(&value.abs())
        && !may_be_tied
        && serde_json::to_writer(&mut spelling, &value).is_ok()
        && spelling.get_ref()[..spelling.position() as usize] == *text.as_bytes()
}

/// Returns the digits before and after the decimal point, of which there is at least one.
fn split(text: &str) -> Option<(&[u8], &[u8])> {
    let unsigned = text.strip_prefix('-').unwrap_or(text).as_bytes();
    let whole_digits = unsigned.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (whole, rest) = unsigned.split_at(whole_digits);
    let fraction = if rest.is_empty() { rest } else { rest.strip_prefix(b".")? };

    let has_digit = !whole.is_empty() || !fraction.is_empty();
    (has_digit && are_digits(fraction)).then_some((whole, fraction))
}

fn are_digits(bytes: &[u8]) -> bool {
    // Without an early exit, the compiler checks the bytes of a word at once.
    let is_all_digits =
        |word: &[u8; 8]| word.iter().fold(true, |all, byte| all & byte.is_ascii_digit());
    let (words, tail) = bytes.as_chunks();
    words.iter().all(is_all_digits) && tail.iter().all(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn assert_agrees_with_to_string(text: &str) {
        if is_shortest_fraction(text) {
            assert_eq!(text.parse::<f64>().expect("a number").to_string(), text);
        }
    }

    #[test]
    fn usual_fractions_are_recognized_and_other_spellings_are_not() {
        for text in ["0.5", "-12.25", "0.30000000000000004", "20.085536923187668"] {
            assert!(is_shortest_fraction(text), "{text}");
        }
        for text in ["1", "1.", ".5", "0.50", "01.5", "-0.0", "1e-3", "0.10000000000000001", ""] {
            assert!(!is_shortest_fraction(text), "{text}");
        }
    }

    #[test]
    fn double_between_two_shortest_spellings_keeps_the_spelling_of_to_string() {
        for numerator in (1..2_000).step_by(2) {
            for exponent in 10..30 {
                let value = 1.0 + f64::from(numerator) / f64::from(1 << exponent);
                for value in [value, value - 1.0] {
                    assert_agrees_with_to_string(&serde_json::json!(value).to_string());
                }
            }
        }
    }

    #[test]
    fn spelling_with_an_exponent_is_not_taken_for_that_of_to_string() {
        for exponent in -30..30 {
            let value = std::f64::consts::PI * 10_f64.powi(exponent);
            assert_agrees_with_to_string(&serde_json::json!(value).to_string());
        }
    }

    proptest! {
        #[test]
        fn recognized_texts_agree_with_parsing(text in "-?[0-9]{0,4}[.e-]?[0-9]{0,18}") {
            assert_agrees_with_to_string(&text);
            let cell = Cell::new(CellKind::Untyped, &text);
            prop_assert!(!is_plain_number(cell) || cell.number().is_some_and(f64::is_finite));
        }
    }
}
