//! Tokenizes Python source into names, string literals and punctuation.

#[derive(Debug, Clone, PartialEq)]
pub(super) enum PyToken {
    /// A dotted name, or a number.
    Name(String),
    Text(String),
    Punct(char),
}

/// Tokenizes `text`, dropping comments and whitespace.
pub(super) fn tokens(text: &str) -> Vec<PyToken> {
    let chars: Vec<char> = text.chars().collect();
    let mut tokens = Vec::new();
    let mut position = 0;

    while let Some(&c) = chars.get(position) {
        match c {
            '#' => position += chars[position..].iter().take_while(|c| **c != '\n').count(),
            '\'' | '"' => {
                let is_raw = false;
                let (text, next) = read_string(&chars, position, is_raw);
                tokens.push(PyToken::Text(text));
                position = next;
            }
            c if is_word_char(c)
                || c == '.' && chars.get(position + 1).is_some_and(char::is_ascii_digit) =>
            {
                let (word, next) = read_word(&chars, position);
                match chars.get(next) {
                    // A string prefix: `r""`, `f""`, `b""`.
                    Some('\'' | '"')
                        if word.len() <= 2 && word.chars().all(|c| "rRbBfFuU".contains(c)) =>
                    {
                        let (text, next) = read_string(&chars, next, word.contains(['r', 'R']));
                        // An f-string's value is unknown until run time.
                        let is_formatted = word.contains(['f', 'F']) && text.contains('{');
                        tokens.push(if is_formatted {
                            PyToken::Name("f-string".into())
                        } else {
                            PyToken::Text(text)
                        });
                        position = next;
                    }
                    _ => {
                        tokens.push(PyToken::Name(word));
                        position = next;
                    }
                }
            }
            c if c.is_whitespace() || c == '\\' => position += 1,
            c => {
                tokens.push(PyToken::Punct(c));
                position += 1;
            }
        }
    }
    tokens
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Reads a dotted name, or a number with its decimal point and exponent. Returns it with its end
/// position.
fn read_word(chars: &[char], start: usize) -> (String, usize) {
    let is_number = !chars[start].is_alphabetic() && chars[start] != '_';
    let mut end = start;
    while let Some(&c) = chars.get(end) {
        let is_exponent_sign = is_number
            && matches!(c, '+' | '-')
            && end > start
            && matches!(chars[end - 1], 'e' | 'E')
            && !chars[start..].starts_with(&['0', 'x']);
        if is_word_char(c) || c == '.' || is_exponent_sign { end += 1 } else { break }
    }
    (chars[start..end].iter().collect(), end)
}

/// Reads the string literal whose quote is at `start`. An unterminated literal runs to the end of
/// the line or the text.
fn read_string(chars: &[char], start: usize, is_raw: bool) -> (String, usize) {
    let quote = chars[start];
    let is_triple_quoted =
        chars.get(start + 1) == Some(&quote) && chars.get(start + 2) == Some(&quote);
    let mut position = start + if is_triple_quoted { 3 } else { 1 };
    let mut text = String::new();

    while let Some(&c) = chars.get(position) {
        if c == '\\' && !is_raw {
            match chars.get(position + 1) {
                Some('n') => text.push('\n'),
                Some('t') => text.push('\t'),
                Some('\n') | None => {}
                Some(escaped) => text.push(*escaped),
            }
            position += 2;
        } else if c == quote && !is_triple_quoted {
            return (text, position + 1);
        } else if c == quote
            && chars.get(position + 1) == Some(&quote)
            && chars.get(position + 2) == Some(&quote)
        {
            return (text, position + 3);
        } else if c == '\n' && !is_triple_quoted {
            return (text, position);
        } else {
            text.push(c);
            position += 1;
        }
    }
    (text, chars.len())
}
