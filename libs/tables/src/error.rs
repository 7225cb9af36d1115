//! The error of reading a table, and how messages show text from a file.

/// Why a table cannot be read. The message does not name the file. It may contain text from the
/// file, including control characters.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    #[error("cannot read the file: {0}")]
    Io(std::io::Error),
    #[error("{}{problem}", line_prefix(*.line))]
    Malformed {
        line: Option<u64>,
        /// The cause and its remedy.
        problem: String,
    },
    #[error("line {line}: the row exceeds {} MiB; is a quote never closed?", .bytes_max >> 20)]
    RowTooLarge { line: u64, bytes_max: usize },
    #[error("it exceeds {} MiB after decompression; split it into several files", .bytes_max >> 20)]
    DecompressedTooLarge { bytes_max: u64 },
    /// The sink ended the read.
    #[error("the read was stopped")]
    Stopped,
}

impl TableError {
    /// Returns an error about the whole file.
    pub(crate) fn in_file(problem: impl Into<String>) -> Self {
        Self::Malformed { line: None, problem: problem.into() }
    }

    pub(crate) fn line(&self) -> Option<u64> {
        match self {
            Self::Malformed { line, .. } => *line,
            Self::RowTooLarge { line, .. } => Some(*line),
            _ => None,
        }
    }

    pub(crate) fn at_line(line: u64, problem: impl Into<String>) -> Self {
        Self::Malformed { line: Some(line), problem: problem.into() }
    }
}

impl From<std::io::Error> for TableError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}

pub(crate) fn line_prefix(line: Option<u64>) -> String {
    line.map(|line| format!("line {line}: ")).unwrap_or_default()
}

/// Truncates `text` to a length that fits in a message.
pub fn shorten(text: &str) -> String {
    const CHARS_MAX: usize = 60;
    runyard_text::shorten(text, CHARS_MAX)
}

/// Quotes the value of a cell for a message. Only such values get curly quotes, so that they can be
/// removed from a message that is posted to a forge.
pub fn quote_cell(text: &str) -> String {
    format!("“{}”", shorten(text).replace(['“', '”'], "\""))
}

/// Lists the first few items for a message.
pub fn first_five<S: AsRef<str>>(
    items: impl IntoIterator<Item = S>,
    show: fn(&str) -> String,
) -> String {
    let mut items = items.into_iter();
    let shown: Vec<String> = items.by_ref().take(5).map(|item| show(item.as_ref())).collect();
    let ellipsis = if items.next().is_some() { ", …" } else { "" };
    format!("{}{ellipsis}", shown.join(", "))
}
