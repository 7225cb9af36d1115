//! Diagnostics for pipeline files: the problem, its source location and a suggested fix.

use std::fmt::Write as _;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::bundle::{BundledFile, bundled_files, main_file_text, resolve_import_path};
use crate::codes::Code;
use crate::model::IgnoredWarnings;
pub(crate) use crate::model::{closest_match, excerpt};

/// The severity of a diagnostic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The file is rejected.
    Error,
    /// The file is accepted but may contain a mistake.
    Warning,
}

/// A source location with an optional annotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// Byte range in its file.
    pub span: Range<usize>,
    /// The 1-based line number.
    pub line: u32,
    /// The 1-based column, in characters.
    pub column: u32,
    /// The annotation for this location; may be empty if the message is enough.
    #[serde(default)]
    pub text: String,
    /// The name of its file. Set only if the pipeline imports files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Where its file starts in the parsed [text](crate::PipelineText); 0 for the main file.
    #[serde(skip)]
    pub file_offset: usize,
}

impl Label {
    /// Returns the text of the label's file, given the whole text that was parsed.
    pub fn file_text<'s>(&self, source: &'s str) -> &'s str {
        main_file_text(source.get(self.file_offset..).unwrap_or_default())
    }
}

/// An error or warning. The first label is its primary location; any others are related locations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnostic {
    pub code: Code,
    pub severity: Severity,
    /// A single sentence, without a full stop, that names the offending item.
    pub message: String,
    #[serde(default)]
    pub labels: Vec<Label>,
    /// The suggested fix, as one sentence.
    #[serde(default)]
    pub help: Option<String>,
    /// The file name, as given by the caller, or that of the imported file with the first label.
    #[serde(default)]
    pub file: String,
}

/// Maximum number of characters of a source line that [`Diagnostic::render`] shows.
const LINE_CHARS_MAX: usize = 100;
/// The number of characters shown before the marked span when the start of a line is truncated.
const CONTEXT_CHARS: usize = 20;

impl Diagnostic {
    /// Returns whether `ignored` silences this. It never silences an error, which may share its code with
    /// a warning.
    pub fn is_silenced_by(&self, ignored: &IgnoredWarnings) -> bool {
        self.severity == Severity::Warning && ignored.contains(self.code.as_str())
    }

    /// Returns the key that sorts diagnostics by file, and by location within a file.
    pub fn position(&self) -> Option<usize> {
        self.labels.first().map(|label| label.file_offset + label.span.start)
    }

    /// Returns whether the source lines may be shown. They may not if they contain a secret.
    pub fn shows_source(&self) -> bool {
        self.code != Code::LiteralSecret
    }

    /// Renders the diagnostic as plain text: its code and message, `file:line:column`, the source
    /// line with the span underlined, and the suggested fix. Control and bidirectional characters
    /// in the source are replaced.
    pub fn render(&self, source: &str) -> String {
        let mut out = String::new();
        let kind = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        let _ = writeln!(out, "{kind}[{}]: {}", self.code, sanitize(&self.message));

        let width = self.labels.iter().map(|label| label.line.to_string().len()).max().unwrap_or(1);
        for (index, label) in self.labels.iter().enumerate() {
            let arrow = if index == 0 { "-->" } else { ":::" };
            let _ = writeln!(
                out,
                "{:width$} {arrow} {}:{}:{}",
                "",
                sanitize(label.file.as_ref().unwrap_or(&self.file)),
                label.line,
                label.column
            );
            if self.shows_source() {
                render_line(&mut out, label.file_text(source), label, width);
            }
        }

        if let Some(help) = &self.help {
            let _ = writeln!(out, "{:width$} = help: {}", "", sanitize(help));
        }
        out
    }
}

fn render_line(out: &mut String, source: &str, label: &Label, width: usize) {
    let Some(line) = source.lines().nth((label.line as usize).saturating_sub(1)) else { return };
    let column = (label.column as usize).saturating_sub(1);
    let marked_text = source.get(label.span.clone()).unwrap_or("");
    let marked_chars = marked_text.lines().next().unwrap_or("").chars().count().max(1);

    // Show a long line starting shortly before the marked span.
    let is_beyond_limit = column + marked_chars > LINE_CHARS_MAX;
    let skipped_chars = if is_beyond_limit { column.saturating_sub(CONTEXT_CHARS) } else { 0 };
    let mut visible_line: String =
        line.chars().skip(skipped_chars).take(LINE_CHARS_MAX).map(sanitize_char).collect();
    if line.chars().nth(skipped_chars + LINE_CHARS_MAX).is_some() {
        visible_line.push('…');
    }
    let ellipsis = if skipped_chars > 0 { "…" } else { "" };
    let marked_chars =
        marked_chars.min(LINE_CHARS_MAX.saturating_sub(column - skipped_chars)).max(1);

    let _ = writeln!(out, "{:width$} |", "");
    let _ = writeln!(out, "{:>width$} | {ellipsis}{}", label.line, visible_line.trim_end());

    let underline = "^".repeat(marked_chars);
    let text = sanitize(&label.text);
    let padding = " ".repeat(column - skipped_chars + usize::from(skipped_chars > 0));
    let _ = writeln!(out, "{:width$} | {padding}{underline} {text}", "").map(|()| {
        let end = out.trim_end().len();
        out.truncate(end);
        out.push('\n');
    });
}

/// Replaces characters that are unsafe to print: control characters, which could start an escape
/// sequence, and invisible or bidirectional ones.
fn sanitize_char(c: char) -> char {
    match c {
        '\t' => ' ',
        c if c.is_control() => '\u{fffd}',
        '\u{200b}'..='\u{200f}'
        | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{2069}'
        | '\u{feff}' => '\u{fffd}',
        c => c,
    }
}

fn sanitize(text: &str) -> String {
    text.chars().map(sanitize_char).collect()
}

/// Source text with an index of line starts, for converting byte offsets to lines and columns.
#[derive(Debug)]
pub(crate) struct SourceFile<'a> {
    pub(crate) name: &'a str,
    /// A bundle: the file, followed by its `imports`.
    pub(crate) text: &'a str,
    pub(crate) imports: Vec<BundledFile<'a>>,
    line_starts: Vec<usize>,
}

impl<'a> SourceFile<'a> {
    pub(crate) fn new(name: &'a str, text: &'a str) -> Self {
        let starts = text.bytes().enumerate().filter(|(_, b)| *b == b'\n').map(|(i, _)| i + 1);
        let line_starts = std::iter::once(0).chain(starts).collect();
        Self { name, text, imports: bundled_files(text), line_starts }
    }

    /// Creates a label for the byte range `span`, clamped to the source.
    pub(crate) fn label(&self, span: Range<usize>, text: impl Into<String>) -> Label {
        let start = self.floor_char_boundary(span.start);
        let end = self.floor_char_boundary(span.end).max(start);
        let line = self.line_starts.partition_point(|&offset| offset <= start).max(1);
        let line_start = self.line_starts.get(line - 1).copied().unwrap_or(0);
        let column = self.text.get(line_start..start).map_or(0, |prefix| prefix.chars().count());

        let import = self.imports.iter().rfind(|file| file.range.start <= start);
        let file_offset = import.map_or(0, |file| file.range.start);
        let lines_before_file = self.line_starts.partition_point(|&offset| offset < file_offset);
        let file = match import {
            Some(file) => Some(resolve_import_path(self.name, file.path)),
            None => (!self.imports.is_empty()).then(|| self.name.to_owned()),
        };

        Label {
            span: start - file_offset..end - file_offset,
            line: to_u32(line.saturating_sub(lines_before_file).max(1)),
            column: to_u32(column + 1),
            text: text.into(),
            file,
            file_offset,
        }
    }

    /// Returns the nearest character boundary at or before `offset`.
    fn floor_char_boundary(&self, offset: usize) -> usize {
        let mut offset = offset.min(self.text.len());
        while !self.text.is_char_boundary(offset) {
            offset -= 1;
        }
        offset
    }
}

fn to_u32(value: usize) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_and_columns_count_characters_from_one() {
        let source = SourceFile::new("f", "a: ü\nkey: välue\n");
        let at = source.text.find("välue").unwrap();
        let label = source.label(at..at + "välue".len(), "");
        assert_eq!((label.line, label.column), (2, 6));
        let past = source.label(9_999..10_000, "");
        assert_eq!(past.line, 3);
    }

    #[test]
    fn rendered_diagnostic_has_no_control_or_bidi_characters() {
        let text = "name: a\u{202e}b\u{1b}[31m\n";
        let source = SourceFile::new("f\u{1b}", text);
        let diagnostic = Diagnostic {
            code: Code::BadName,
            severity: Severity::Error,
            message: "x\u{7}".into(),
            labels: vec![source.label(6..8, "\u{200b}")],
            help: None,
            file: source.name.into(),
        };
        let out = diagnostic.render(text);
        assert!(!out.contains(['\u{202e}', '\u{1b}', '\u{7}', '\u{200b}']), "{out:?}");
    }

    #[test]
    fn diagnostic_truncates_long_line_around_its_span() {
        let text = format!("a: {}HERE{}\n", "x".repeat(500), "y".repeat(500));
        let at = text.find("HERE").unwrap();
        let source = SourceFile::new("f", &text);
        let diagnostic = Diagnostic {
            code: Code::BadName,
            severity: Severity::Error,
            message: "m".into(),
            labels: vec![source.label(at..at + 4, "")],
            help: None,
            file: "f".into(),
        };
        let out = diagnostic.render(&text);
        let lines: Vec<&str> = out.lines().collect();
        assert!(lines.iter().all(|line| line.chars().count() <= 110), "{out}");
        let (shown, marks) = (lines[3], lines[4]);
        assert!(shown.contains("| …xxx") && shown.ends_with("y…"), "{out}");
        let column = |line: &str, what: &str| {
            line.find(what).map(|at| line[..at].chars().count()).expect("is there")
        };
        assert_eq!(column(shown, "HERE"), column(marks, "^^^^"), "{out}");
    }
}
