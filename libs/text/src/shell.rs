//! Quotes text as one word of a POSIX shell command.

/// Puts `word` in single quotes.
pub fn shell_quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Quotes an argument only if the shell would change it, for commands that people read.
pub fn shell_quote_if_needed(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_-./=:,+@%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) { word.to_owned() } else { shell_quote(word) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_the_shell_would_change_are_quoted() {
        for (word, quoted) in [
            ("--out=données/a.csv", "--out=données/a.csv"),
            ("", "''"),
            ("a b", "'a b'"),
            ("~/$HOME*", "'~/$HOME*'"),
            ("it's", r"'it'\''s'"),
        ] {
            assert_eq!(shell_quote_if_needed(word), quoted);
        }
    }
}
