//! Incremental UTF-8 decoding of bytes that may be split at any position.

/// Decodes UTF-8 incrementally, buffering an incomplete character until the rest arrives.
#[derive(Debug, Default)]
pub(crate) struct Utf8Decoder {
    pending: Vec<u8>,
}

impl Utf8Decoder {
    /// Appends `bytes` and returns the text that is now complete. Invalid UTF-8 becomes U+FFFD.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> String {
        self.pending.extend_from_slice(bytes);
        let incomplete_len = incomplete_char_len(&self.pending);
        let rest = self.pending.split_off(self.pending.len() - incomplete_len);
        let text = String::from_utf8_lossy(&self.pending).into_owned();
        self.pending = rest;
        text
    }

    /// Returns the buffered bytes as text at the end of the input.
    pub(crate) fn finish(&mut self) -> String {
        String::from_utf8_lossy(&std::mem::take(&mut self.pending)).into_owned()
    }

    /// Returns the number of buffered bytes that have not been returned as text yet.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }
}

/// Returns the length of the incomplete character at the end of `bytes`, or 0 if there is none.
fn incomplete_char_len(bytes: &[u8]) -> usize {
    for from_end in 1..=bytes.len().min(3) {
        let byte = bytes[bytes.len() - from_end];
        let length = match byte {
            0xC2..=0xDF => 2,
            0xE0..=0xEF => 3,
            0xF0..=0xF4 => 4,
            0x80..=0xBF => continue,
            _ => return 0,
        };
        return if length > from_end { from_end } else { 0 };
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_decoding_is_independent_of_chunk_boundary() {
        let bytes = "a ö € 🙂 z".as_bytes();
        for cut in 0..=bytes.len() {
            let mut utf8 = Utf8Decoder::default();
            let mut text = utf8.push(&bytes[..cut]);
            assert!(utf8.pending_len() < 4);
            text += &utf8.push(&bytes[cut..]);
            assert_eq!(text, "a ö € 🙂 z", "cut at {cut}");
        }
    }

    #[test]
    fn invalid_utf8_is_replaced_and_incomplete_tail_is_flushed() {
        let mut utf8 = Utf8Decoder::default();
        assert_eq!(utf8.push(b"a\xffb"), "a\u{fffd}b");
        assert_eq!(utf8.push(b"\x80\x80\x80\x80"), "\u{fffd}".repeat(4));
        assert_eq!((utf8.push(b"c\xe2\x82"), utf8.pending_len()), ("c".to_owned(), 2));
        assert_eq!((utf8.finish(), utf8.pending_len()), ("\u{fffd}".to_owned(), 0));
    }
}
