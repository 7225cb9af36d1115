//! The error of reading a table.

use std::fmt::Display;

/// Why a table cannot be read. The message does not name the file.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    #[error("cannot read the file: {0}")]
    Io(std::io::Error),
    #[error("{0}")]
    Malformed(String),
}

impl TableError {
    pub(crate) fn at_line(line: u64, problem: impl Display) -> Self {
        Self::Malformed(format!("line {line}: {problem}"))
    }
}

impl From<std::io::Error> for TableError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}

/// Quotes text from a user's file for a one-line message.
pub(crate) fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 60;
    let start: String = text.chars().take(CHARS_MAX).collect();
    let ellipsis = if start.len() < text.len() { "…" } else { "" };
    format!(
        "`{}{ellipsis}`",
        runyard_text::escape_controls(&start.replace(['\n', '\r', '\t'], " "))
    )
}
