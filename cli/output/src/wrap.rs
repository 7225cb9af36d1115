//! Wraps text to a terminal's width.

/// Wraps text at spaces into lines of at most `width` columns. A longer word gets its own line.
pub fn wrap_text(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let line = lines.last_mut().expect("`lines` is never empty");
        let is_full = line.chars().count() + 1 + word.chars().count() > width;
        if line.is_empty() {
            word.clone_into(line);
        } else if is_full {
            lines.push(word.to_owned());
        } else {
            line.push(' ');
            line.push_str(word);
        }
    }
    lines
}

/// Wraps a line to `width` with a hanging indent, and appends a newline.
pub fn wrap_with_indent(line: &str, width: Option<u16>) -> String {
    let text = line.trim_start();
    let indent = " ".repeat(line.len() - text.len());
    let hanging_indent = indent.len() + 2;
    let text_width =
        width.map_or(usize::MAX, |width| usize::from(width).saturating_sub(hanging_indent));
    format!("{indent}{}\n", wrap_text(text, text_width).join(&format!("\n{indent}  ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_continuation_lines_are_indented() {
        let line = "  margin 2 pt: fail, by far";
        assert_eq!(wrap_with_indent(line, None), format!("{line}\n"));
        assert_eq!(wrap_with_indent(line, Some(20)), "  margin 2 pt:\n    fail, by far\n");
        assert_eq!(wrap_with_indent("", Some(20)), "\n");
    }

    #[test]
    fn wrapping_breaks_between_words_and_loses_nothing() {
        let text = "start the host anew; if it comes again, have it replaced";
        assert_eq!(
            wrap_text(text, 22),
            ["start the host anew;", "if it comes again,", "have it replaced"]
        );
        assert_eq!(wrap_text("a GPU-00000000-0000 b", 8), ["a", "GPU-00000000-0000", "b"]);
        for width in 0..60 {
            assert_eq!(wrap_text(text, width).join(" "), text);
        }
        assert_eq!(wrap_text("", 8), [""]);
    }
}
