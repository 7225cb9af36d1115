//! Parses `$RUNYARD_OUTPUT`, which holds values for later stages: one `key=value` per line, or a
//! multi-line value between delimiters:
//!
//! ```text
//! notes<<END
//! first line
//! second line
//! END
//! ```

use std::collections::BTreeMap;

/// Maximum size of the file.
pub(super) const FILE_BYTES_MAX: u64 = 256 << 10;
/// Maximum number of values per worker.
const VALUES_MAX: usize = 200;

/// Parses the values. An error names the offending line.
pub(super) fn read(bytes: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count() + 1;
        format!("line {line} of $RUNYARD_OUTPUT is not UTF-8")
    })?;

    let mut values = BTreeMap::new();
    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let line_error =
            |reason: String| format!("line {} of $RUNYARD_OUTPUT: {reason}", number + 1);
        if line.trim().is_empty() {
            continue;
        }

        let heredoc =
            line.find("<<").filter(|arrows_at| line.find('=').is_none_or(|eq| *arrows_at < eq));
        let (key, value) = match heredoc {
            Some(arrows_at) => {
                let (key, delimiter) = (line[..arrows_at].trim(), line[arrows_at + 2..].trim());
                if delimiter.is_empty() {
                    return Err(line_error("missing delimiter after `<<`".into()));
                }
                let mut value = Vec::new();
                loop {
                    match lines.next() {
                        Some((_, line)) if line == delimiter => break,
                        Some((_, line)) => value.push(line),
                        None => {
                            return Err(line_error(format!(
                                "missing closing delimiter `{}`",
                                escape_for_message(delimiter)
                            )));
                        }
                    }
                }
                (key, value.join("\n"))
            }
            None => match line.split_once('=') {
                Some((key, value)) => (key.trim(), value.to_owned()),
                None => {
                    return Err(line_error(format!(
                        "`{}` is not of the form key=value",
                        escape_for_message(line)
                    )));
                }
            },
        };

        let is_key_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
        if key.is_empty() || key.len() > 128 || !key.chars().all(is_key_char) {
            let key = escape_for_message(key);
            return Err(line_error(format!(
                "invalid key `{key}` (expected 1 to 128 characters from a-z, A-Z, 0-9, _ - .)"
            )));
        }

        values.insert(key.to_owned(), value);
        if values.len() > VALUES_MAX {
            return Err(line_error(format!("there are more than {VALUES_MAX} values")));
        }
    }
    Ok(values)
}

fn escape_for_message(text: &str) -> String {
    text.chars().take(60).flat_map(char::escape_default).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_values_parse_key_value_lines_and_heredocs() {
        let text = "a=1\nb = x=y\n\nnotes<<END\nfirst\n\nlast=1\nEND\na=2\nurl=http://h/?q=<<x\n";
        let values = read(text.as_bytes()).expect("read");
        let expected =
            [("a", "2"), ("b", " x=y"), ("notes", "first\n\nlast=1"), ("url", "http://h/?q=<<x")];
        assert_eq!(values, expected.map(|(k, v)| (k.to_owned(), v.to_owned())).into());
        assert!(read(b"").expect("empty").is_empty());
    }

    #[test]
    fn malformed_output_values_are_rejected_with_line_number() {
        for (text, words) in [
            (&b"a=1\nrubbish\n"[..], "line 2"),
            (b"a b=1\n", "invalid key `a b`"),
            (b"x<<END\nno end", "missing closing delimiter `END`"),
            (b"x<<\n", "missing delimiter after `<<`"),
            (b"ok=1\n\xff=2\n", "line 2 of $RUNYARD_OUTPUT is not UTF-8"),
        ] {
            let message = read(text).expect_err(words);
            assert!(message.contains(words), "{message}");
        }
        let many: String = (0..300).map(|n| format!("k{n}=1\n")).collect();
        assert!(read(many.as_bytes()).expect_err("too many").contains("more than 200"));
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            let _ = read(&bytes);
        }
    }
}
