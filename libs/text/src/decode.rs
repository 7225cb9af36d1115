//! Turns the bytes of a user's file into text.

use std::fmt;

/// Decodes UTF-8, or the UTF-16 that a byte order mark announces, and drops the mark.
///
/// # Errors
/// If a byte is not valid in that encoding.
pub fn decode_text(bytes: &[u8]) -> Result<String, InvalidText> {
    let (text, _, is_invalid) = encoding_rs::UTF_8.decode(bytes);
    let text = text.into_owned();
    if is_invalid { Err(InvalidText { lossy: text }) } else { Ok(text) }
}

/// The error of [`decode_text`]. Its message names the line and the remedy, but not the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidText {
    lossy: String,
}

impl InvalidText {
    /// Returns the text with U+FFFD in place of invalid bytes. Different words can become equal, so
    /// this suits settings whose comments may be in any encoding, but never labels or IDs.
    pub fn into_lossy(self) -> String {
        self.lossy
    }
}

impl fmt::Display for InvalidText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let valid = self.lossy.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        let line = valid.split('\n').count();
        write!(f, "line {line} is not UTF-8 text; save the file as UTF-8")
    }
}

impl std::error::Error for InvalidText {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding_and_is_dropped() {
        for bytes in [
            &b"\xff\xfe-\0\xe9\0"[..],
            b"\xfe\xff\0-\0\xe9",
            b"\xef\xbb\xbf-\xc3\xa9",
            b"-\xc3\xa9",
        ] {
            assert_eq!(decode_text(bytes).as_deref(), Ok("-é"));
        }
        assert_eq!(decode_text(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_bytes_are_an_error_that_names_their_line() {
        let error = decode_text(b"a\ncaf\xe9\n").expect_err("Latin-1");
        assert_eq!(error.to_string(), "line 2 is not UTF-8 text; save the file as UTF-8");
        assert_eq!(error.into_lossy(), "a\ncaf\u{fffd}\n");

        assert!(decode_text(b"\xff\xfea\0b").is_err(), "truncated UTF-16");
    }
}
