//! Writes Markdown, escaping untrusted text.

/// Formats a table with the given headings.
pub(super) fn table(titles: &[String], rows: impl Iterator<Item = Vec<String>>) -> String {
    let line = |cells: &[String]| {
        let cells: Vec<String> = cells.iter().map(|cell| escape(cell)).collect();
        format!("| {} |\n", cells.join(" | "))
    };
    let mut out = line(titles);
    out.push_str(&format!("|{}\n", "---|".repeat(titles.len())));
    for row in rows {
        out.push_str(&line(&row));
    }
    out
}

/// Escapes text for use in a table cell or a sentence.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in super::plain(text).chars() {
        match c {
            '<' => out.push_str("&lt;"),
            '&' => out.push_str("&amp;"),
            '|' | '`' | '*' | '[' | ']' | '\\' => {
                out.push('\\');
                out.push(c);
            }
            // On sites such as GitHub, a mention or an issue number would notify people. Break it
            // with a zero-width space.
            '@' | '#' => {
                out.push(c);
                out.push('\u{200b}');
            }
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a35_markdown_cell_escapes_pipes_newlines_and_html() {
        let rows = [vec!["a|b\nc".to_owned(), "<img src=x>".to_owned()]];
        insta::assert_snapshot!(table(&["X".into(), "Y".into()], rows.into_iter()), @r"
        | X | Y |
        |---|---|
        | a\|b c | &lt;img src=x> |
        ");
    }
}
