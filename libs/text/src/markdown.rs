//! Keeps untrusted text from forming Markdown, HTML, links or mentions.

use crate::sanitise::{Sanitiser, escape_controls};

const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// Escapes text for use in a table cell or a sentence.
pub fn escape_markdown(text: &str) -> String {
    let chars: Vec<char> = break_links(&escape_controls(text)).chars().collect();
    let is_letter = |index: usize| chars.get(index).is_some_and(|c| c.is_alphanumeric());

    let mut out = String::with_capacity(text.len());
    for (index, &c) in chars.iter().enumerate() {
        let is_in_word = || index > 0 && is_letter(index - 1) && is_letter(index + 1);
        match c {
            '<' => out.push_str("&lt;"),
            '&' => out.push_str("&amp;"),
            '|' | '`' | '*' | '[' | ']' | '\\' | '~' | '$' => out.extend(['\\', c]),
            '>' if out.trim().is_empty() => out.extend(['\\', c]),
            '_' if !is_in_word() => out.extend(['\\', c]),
            c => out.push(c),
        }
    }
    out
}

/// Like [`escape_markdown`], but words in backticks, such as a key or a command, stay code.
pub fn escape_markdown_keeping_code(text: &str) -> String {
    let is_word = |code: &str| {
        code.contains(|c: char| c.is_ascii_alphanumeric())
            && code.chars().all(|c| c.is_ascii_alphanumeric() || " :_./-".contains(c))
            && !code.contains("//")
    };
    let parts = Vec::from_iter(text.split('`'));
    let is_balanced = parts.len() % 2 == 1 && !text.contains("``");
    if !is_balanced || !parts.iter().skip(1).step_by(2).all(|code| is_word(code)) {
        return escape_markdown(text);
    }

    let parts = parts.into_iter().enumerate().map(|(index, part)| match index % 2 {
        0 => escape_markdown(part),
        _ => format!("`{part}`"),
    });
    parts.collect()
}

/// Breaks mentions, issue references and URLs with a zero-width space. Forges find them after they
/// have rendered Markdown, so a backslash does not help.
pub fn break_links(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for (index, c) in text.char_indices() {
        out.push(c);

        let (before, after) = (&text.as_bytes()[..index], &text[index + c.len_utf8()..]);
        let follows =
            |word: &[u8]| before[index.saturating_sub(word.len())..].eq_ignore_ascii_case(word);
        let precedes_digit = after.starts_with(|next: char| next.is_ascii_digit());
        let would_link = match c {
            '@' | '#' => true,
            ':' => after.starts_with("//"),
            '.' => follows(b"www"),
            '-' => precedes_digit && follows(b"gh"),
            // GitLab's merge requests, epics, milestones and snippets.
            '!' | '&' | '%' | '$' => precedes_digit,
            _ => false,
        };
        if would_link {
            out.push(ZERO_WIDTH_SPACE);
        }
    }
    out
}

/// Returns a fenced code block that `text` cannot close, without escape sequences or control
/// characters. It has no trailing newline.
pub fn code_block(language: &str, text: &str) -> String {
    let text = Sanitiser::default().push(text.as_bytes());
    let longest_run = text.split(|c| c != '`').map(str::len).max().unwrap_or(0);
    let fence = "`".repeat(longest_run.max(2) + 1);
    format!("{fence}{language}\n{}\n{fence}", text.trim_end_matches('\n'))
}

/// Returns a table whose titles and cells are escaped.
pub fn markdown_table<Row: AsRef<[String]>>(
    titles: &[&str],
    rows: impl IntoIterator<Item = Row>,
) -> String {
    let rule = format!("|{}\n", "---|".repeat(titles.len()));
    let rows = rows.into_iter().map(|row| table_row(row.as_ref()));
    [table_row(titles), rule].into_iter().chain(rows).collect()
}

fn table_row(cells: &[impl AsRef<str>]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| escape_markdown(cell.as_ref())).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Returns a list of trusted labels, each with its escaped text.
pub fn markdown_facts(facts: &[(&str, String)]) -> String {
    facts
        .iter()
        .map(|(label, text)| format!("- **{label}**: {}\n", escape_markdown(text)))
        .collect()
}

/// Keeps a quoted line of a pull request comment from being read as a command. The comment's author
/// has write access, so a fork could otherwise approve itself through its log.
pub fn disarm_commands(body: &str) -> String {
    let disarm = |line: &str| {
        let is_command = line.trim_start().to_ascii_lowercase().starts_with("/runyard");
        // After the indentation, which keeps a code block inside its list item.
        if is_command { line.replacen('/', "\u{200b}/", 1) } else { line.to_owned() }
    };
    body.split_inclusive('\n').map(disarm).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_forms_no_markup_link_or_mention() {
        for (text, escaped) in [
            ("top_1 is 98 % (a-b)", "top_1 is 98 % (a-b)"),
            ("_a_ __b__ ~~c~~ $d$", r"\_a\_ \_\_b\_\_ \~\~c\~\~ \$d\$"),
            ("> <b> &commat;x\n# h", r"\> &lt;b> &amp;commat;x #· h"),
            ("@team #1 GH-2 !3", "@·team #·1 GH-·2 !·3"),
            ("![a](https://b.example) WWW.c.example", r"!\[a\](https:·//b.example) WWW.·c.example"),
        ] {
            assert_eq!(escape_markdown(text).replace(ZERO_WIDTH_SPACE, "·"), escaped);
        }
    }

    #[test]
    fn only_plain_words_in_backticks_stay_code() {
        for (text, escaped) in [
            ("raise `max` <b>", "raise `max` &lt;b>"),
            (r"\`max`", r"\\`max`"),
            ("`<b>` `max`", r"\`&lt;b>\` \`max\`"),
            ("`a``b`", r"\`a\`\`b\`"),
            ("`max", r"\`max"),
        ] {
            assert_eq!(escape_markdown_keeping_code(text), escaped);
        }
    }

    #[test]
    fn a35_markdown_cell_escapes_pipes_newlines_and_html() {
        let table = markdown_table(&["X", "Y"], [["a|b\nc", "<img src=x>"].map(String::from)]);
        assert_eq!(table, "| X | Y |\n|---|---|\n| a\\|b c | &lt;img src=x> |\n");
    }

    #[test]
    fn disarmed_command_keeps_its_indentation() {
        assert_eq!(disarm_commands("/bin\n  /Runyard run\n"), "/bin\n  \u{200b}/Runyard run\n");
    }

    #[test]
    fn fence_is_longer_than_any_run_of_backticks() {
        assert_eq!(code_block("text", "\u{1b}[31ma\u{7}\n"), "```text\na\n```");
        // The run only forms once the escape sequence is gone.
        assert_eq!(code_block("", "``\u{1b}[0m``"), "`````\n````\n`````");
    }
}
