//! Prepares rejected input for an error message.

/// Returns the first `max` characters of `text` as typed, except that control and invisible
/// characters are escaped.
pub fn escape_invisible(text: &str, max: usize) -> String {
    let mut out = String::new();
    for c in text.chars().take(max) {
        if is_visible(c) {
            out.push(c);
        } else {
            out.extend(c.escape_default());
        }
    }
    out
}

fn is_visible(c: char) -> bool {
    match c {
        ' '..='~' => true,
        // Fillers and variation selectors count as printable but have no shape.
        '\u{34f}'
        | '\u{115f}'..='\u{1160}'
        | '\u{17b4}'..='\u{17b5}'
        | '\u{180b}'..='\u{180f}'
        | '\u{2800}'
        | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}'
        | '\u{ffa0}'
        | '\u{e0100}'..='\u{e01ef}' => false,
        // After a letter, `escape_debug` keeps every printable character, including accents.
        _ => format!("a{c}").escape_debug().count() == 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_and_invisible_characters_are_escaped() {
        for text in ["Größe", "u\u{308}", "模型", "हिंदी", r#"it's "a\b""#] {
            assert_eq!(escape_invisible(text, 80), text);
        }
        assert_eq!(
            escape_invisible("\n\u{1b}\u{a0}\u{200b}\u{202e}\u{3164}", 80),
            r"\n\u{1b}\u{a0}\u{200b}\u{202e}\u{3164}"
        );
        assert_eq!(escape_invisible("äöü", 2), "äö");
    }
}
