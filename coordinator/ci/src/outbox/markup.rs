//! Puts users' text into a comment's Markdown.

use runyard_text::{escape_markdown, escape_markdown_keeping_code, shorten};

/// Maximum length of a name or reason, in characters.
const TEXT_CHARS_MAX: usize = 500;
/// Maximum number of names in a list.
const NAMES_MAX: usize = 10;

/// Returns users' text as one short line without Markdown, links or mentions.
pub(super) fn escape(text: &str) -> String {
    escape_markdown(&shorten(text, TEXT_CHARS_MAX))
}

/// Like [`escape`], for a message whose keys and commands are in backticks.
pub(super) fn message(text: &str) -> String {
    escape_markdown_keeping_code(&shorten(text, TEXT_CHARS_MAX))
}

/// Like [`message`], and ends the text with a full stop.
pub(super) fn sentence(text: &str) -> String {
    let text = message(text.trim());
    if text.ends_with(['.', '…']) { text } else { format!("{text}.") }
}

pub(super) fn name_list(names: &[impl ToString]) -> String {
    let shown: Vec<_> =
        names.iter().take(NAMES_MAX).map(|name| escape(&name.to_string())).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
