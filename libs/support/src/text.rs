//! Truncates text from users and agents to fit the size limits of the state and of messages.

/// Truncates `text` to at most `bytes_max` bytes at a character boundary, and appends an ellipsis
/// if anything was cut.
pub fn truncate_with_ellipsis(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }

    let mut end = bytes_max;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}…", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_respects_utf8_character_boundaries() {
        assert_eq!(truncate_with_ellipsis("fine", 4), "fine");
        assert_eq!(truncate_with_ellipsis("", 0), "");
        assert_eq!(truncate_with_ellipsis("äöü", 6), "äöü");
        assert_eq!(truncate_with_ellipsis("äöü", 5), "äö…");
        assert_eq!(truncate_with_ellipsis("äöü", 1), "…");
    }
}
