//! Writes Markdown tables, escaping untrusted text.

use runyard_text::escape_markdown;

/// Formats a table with the given headings.
pub(super) fn table(titles: &[String], rows: impl Iterator<Item = Vec<String>>) -> String {
    let format_row = |cells: &[String]| {
        let cells: Vec<String> = cells.iter().map(|cell| escape_markdown(cell)).collect();
        format!("| {} |\n", cells.join(" | "))
    };

    let mut out = format_row(titles);
    out.push_str(&format!("|{}\n", "---|".repeat(titles.len())));
    for row in rows {
        out.push_str(&format_row(&row));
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
