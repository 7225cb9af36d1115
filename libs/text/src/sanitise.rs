//! Makes untrusted text safe for a terminal by removing escape sequences, control characters and
//! characters that reorder text.

/// A streaming filter for untrusted bytes. Chunks may be split anywhere, even inside an escape
/// sequence or a character.
#[derive(Debug, Default)]
pub struct Sanitiser {
    state: EscapeState,
    /// The bytes of an incomplete UTF-8 character.
    partial_char: Vec<u8>,
    /// Length of the current sequence. It is limited so that an unterminated sequence cannot hide
    /// the rest of the stream.
    sequence_len: usize,
    after_cr: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum EscapeState {
    #[default]
    Text,
    /// After ESC.
    Escape,
    /// After `ESC [`, until the final byte.
    Csi,
    /// Inside a control string (OSC, DCS, APC, PM, SOS), until BEL or ST.
    String,
    /// Inside a control string, after ESC.
    StringEscape,
}

/// Maximum length of a discarded sequence, in characters.
const SEQUENCE_MAX: usize = 4096;

impl Sanitiser {
    /// Filters the next chunk and returns its safe text.
    pub fn push(&mut self, bytes: &[u8]) -> String {
        let mut out = String::with_capacity(bytes.len());
        let joined;
        let mut rest = if self.partial_char.is_empty() {
            bytes
        } else {
            joined = [std::mem::take(&mut self.partial_char).as_slice(), bytes].concat();
            joined.as_slice()
        };

        loop {
            match std::str::from_utf8(rest) {
                Ok(text) => {
                    text.chars().for_each(|c| self.step(c, &mut out));
                    return out;
                }
                Err(error) => {
                    let (valid, invalid) = rest.split_at(error.valid_up_to());
                    // The conversion is lossless, because this part is valid UTF-8.
                    String::from_utf8_lossy(valid).chars().for_each(|c| self.step(c, &mut out));
                    let Some(length) = error.error_len() else {
                        self.partial_char = invalid.to_vec();
                        return out;
                    };
                    self.step(char::REPLACEMENT_CHARACTER, &mut out);
                    rest = &invalid[length..];
                }
            }
        }
    }

    /// Returns any buffered text at the end of the stream.
    pub fn finish(&mut self) -> String {
        let mut out = String::new();
        if !std::mem::take(&mut self.partial_char).is_empty() {
            self.step(char::REPLACEMENT_CHARACTER, &mut out);
        }
        if std::mem::take(&mut self.after_cr) {
            out.push('\n');
        }
        out
    }

    fn step(&mut self, c: char, out: &mut String) {
        if self.state != EscapeState::Text {
            self.sequence_len += 1;
            if self.sequence_len > SEQUENCE_MAX || c == '\n' && self.state != EscapeState::String {
                self.state = EscapeState::Text;
            }
        }

        self.state = match (self.state, c) {
            (EscapeState::Text, '\u{1b}') => self.begin_sequence(EscapeState::Escape),
            (EscapeState::Text, '\u{9b}') => self.begin_sequence(EscapeState::Csi),
            (EscapeState::Text, '\u{90}' | '\u{98}' | '\u{9d}' | '\u{9e}' | '\u{9f}') => {
                self.begin_sequence(EscapeState::String)
            }
            (EscapeState::Text, c) => {
                self.emit(c, out);
                EscapeState::Text
            }
            (EscapeState::Escape, '[') => EscapeState::Csi,
            (EscapeState::Escape, ']' | 'P' | 'X' | '^' | '_') => EscapeState::String,
            // Intermediate bytes are followed by a final byte.
            (EscapeState::Escape, ' '..='/' | '\u{1b}') => EscapeState::Escape,
            (EscapeState::Escape, _) => EscapeState::Text,
            (EscapeState::Csi, '@'..='~') => EscapeState::Text,
            (EscapeState::Csi, '\u{1b}') => EscapeState::Escape,
            (EscapeState::Csi, _) => EscapeState::Csi,
            (EscapeState::String, '\u{7}' | '\u{9c}') => EscapeState::Text,
            (EscapeState::String, '\u{1b}') => EscapeState::StringEscape,
            (EscapeState::String, _) => EscapeState::String,
            (EscapeState::StringEscape, '\\') => EscapeState::Text,
            (EscapeState::StringEscape, '[') => EscapeState::Csi,
            (EscapeState::StringEscape, _) => EscapeState::String,
        };
    }

    fn begin_sequence(&mut self, state: EscapeState) -> EscapeState {
        self.sequence_len = 0;
        state
    }

    /// Emits an ordinary character. A lone carriage return would overwrite the line, so it becomes
    /// a newline.
    fn emit(&mut self, c: char, out: &mut String) {
        let after_cr = std::mem::take(&mut self.after_cr);
        match c {
            '\r' => {
                if after_cr {
                    out.push('\n');
                }
                self.after_cr = true;
            }
            '\n' => out.push('\n'),
            c => {
                if after_cr {
                    out.push('\n');
                }
                if c == '\t' || !is_unsafe_terminal_char(c) {
                    out.push(c);
                }
            }
        }
    }
}

/// Returns whether `c` is a control character, or one that reorders or hides text.
fn is_unsafe_terminal_char(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Makes a name or message safe to print on one line. Control characters are escaped rather than
/// removed, so nothing is hidden.
pub fn escape_controls(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\t' => out.push(' '),
            c if is_unsafe_terminal_char(c) => out.extend(c.escape_unicode()),
            c => out.push(c),
        }
    }
    out
}

/// Like [`escape_controls`], but separates the lines with semicolons, so that a list stays readable.
pub fn join_lines(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if !out.is_empty() {
            out.push_str(if out.ends_with([':', ';', ',', '.']) { " " } else { "; " });
        }
        out.push_str(&escape_controls(line));
    }
    out
}

/// Returns the first `chars_max` characters of `text`, followed by `…` if there were more.
pub fn shorten(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(bytes: &[u8]) -> String {
        let mut sanitiser = Sanitiser::default();
        let mut out = sanitiser.push(bytes);
        out.push_str(&sanitiser.finish());
        out
    }

    #[test]
    fn joined_lines_stay_apart_and_hold_no_control_characters() {
        assert_eq!(join_lines("failed:\n  a\n\nb\u{1b}\n"), r"failed: a; b\u{1b}");
    }

    const EVIL: &[(&[u8], &str)] = &[
        (b"\x1b[31mred\x1b[0m", "red"),
        (b"a\x1b]52;c;ZXZpbA==\x07b", "ab"),
        (b"\x1b]8;;http://evil\x1b\\click\x1b]8;;\x1b\\", "click"),
        (b"\x1bPq#0\x1b\\x", "x"),
        (b"\x1b(Bplain", "plain"),
        ("\u{9b}31mred".as_bytes(), "red"),
        ("\u{9d}0;title\u{9c}x".as_bytes(), "x"),
        (b"safe\rEVIL", "safe\nEVIL"),
        (b"one\r\ntwo\r\n", "one\ntwo\n"),
        (b"50%\r100%\r\n", "50%\n100%\n"),
        (b"bell\x07 back\x08 del\x7f", "bell back del"),
        ("abc\u{202e}cba".as_bytes(), "abccba"),
        (b"\xff\xfe", "\u{fffd}\u{fffd}"),
        (b"tab\tkept \xc3\xa9", "tab\tkept \u{e9}"),
        (b"cut \xc3", "cut \u{fffd}"),
    ];

    #[test]
    fn a35_escape_sequences_and_controls_do_not_reach_a_terminal() {
        for (bytes, text) in EVIL {
            assert_eq!(&all(bytes), text, "{bytes:?}");
        }
    }

    #[test]
    fn a35_escape_sequence_split_across_chunks_is_sanitised() {
        for (bytes, text) in EVIL {
            for cut in 0..=bytes.len() {
                let mut sanitiser = Sanitiser::default();
                let mut out = sanitiser.push(&bytes[..cut]);
                out.push_str(&sanitiser.push(&bytes[cut..]));
                out.push_str(&sanitiser.finish());
                assert_eq!(&out, text, "{bytes:?} cut at {cut}");
            }
        }
    }

    #[test]
    fn a35_a_sequence_that_never_ends_does_not_hide_the_log() {
        let mut log = b"\x1b]0;".to_vec();
        log.extend(std::iter::repeat_n(b'x', SEQUENCE_MAX + 10));
        log.extend(b" the end\n");
        assert!(all(&log).ends_with(" the end\n"));
        assert_eq!(all(b"\x1b[12;\nnext\n"), "\nnext\n", "a line end ends a CSI sequence");
    }

    #[test]
    fn a35_control_characters_in_names_are_shown_escaped() {
        assert_eq!(escape_controls("a\u{1b}[2Jb\r\n"), "a\\u{1b}[2Jb\\u{d} ");
        assert_eq!(escape_controls("x\u{202e}y"), "x\\u{202e}y");
    }
}
