//! Clips long source lines around a diagnostic's spans so that they fit the terminal.

use std::ops::Range;

use miette::{MietteError, MietteSpanContents, SourceCode, SourceSpan, SpanContents};

/// Columns of context kept before the span when the start of a line is clipped.
const LEADING_CONTEXT: usize = 16;

/// Source text with its long lines clipped for display.
#[derive(Debug)]
pub(super) struct ClippedSource {
    name: String,
    text: String,
    /// The requested spans, as offsets into the clipped text.
    pub(super) spans: Vec<Range<usize>>,
    /// Zero-based column of the first span in the original source.
    column: usize,
}

impl ClippedSource {
    /// Clips each line of `text` to at most `columns` characters, keeping its first span visible.
    pub(super) fn new(name: &str, text: &str, spans: &[Range<usize>], columns: usize) -> Self {
        let mut out = String::with_capacity(text.len().min(1 << 20));
        let mut clipped_spans = spans.to_vec();
        let mut line_start = 0;

        for line in text.split_inclusive('\n') {
            let line_spans: Vec<usize> = (0..spans.len())
                .filter(|&i| {
                    spans[i].start >= line_start && spans[i].start < line_start + line.len().max(1)
                })
                .collect();
            let body = line.strip_suffix('\n').unwrap_or(line);
            let first_offset =
                line_spans.iter().map(|&i| spans[i].start - line_start).min().unwrap_or(0);
            let window = visible_range(body, first_offset, columns);
            let ellipsis = if window.start > 0 { "…" } else { "" };
            let base = out.len() + ellipsis.len();

            // Clamp offsets outside the visible window to its nearest edge.
            let clipped_offset =
                |offset: usize| base + offset.clamp(window.start, window.end) - window.start;
            for i in line_spans {
                let (from, to) =
                    (spans[i].start - line_start, spans[i].end.max(spans[i].start) - line_start);
                // A multi-line span is shortened to its first line, which is enough to locate it;
                // later lines may be clipped.
                clipped_spans[i] = clipped_offset(from)..clipped_offset(to.min(body.len()));
            }

            out.push_str(ellipsis);
            out.push_str(&body[window.clone()]);
            if window.end < body.len() {
                out.push('…');
            }
            out.push_str(&line[body.len()..]);
            line_start += line.len();
        }

        for (i, span) in spans.iter().enumerate() {
            // The span starts after the last newline.
            if span.start >= text.len() {
                clipped_spans[i] = out.len()..out.len();
            }
        }

        let column = spans.first().map_or(0, |span| {
            let before = text.get(..span.start).unwrap_or(text);
            before.rsplit('\n').next().unwrap_or_default().chars().count()
        });
        Self { name: name.to_owned(), text: out, spans: clipped_spans, column }
    }
}

/// Returns the byte range of `line` to show: all of it, or about `columns` characters that include
/// `offset`.
fn visible_range(line: &str, offset: usize, columns: usize) -> Range<usize> {
    let boundaries: Vec<usize> = line.char_indices().map(|(i, _)| i).chain([line.len()]).collect();
    let char_count = boundaries.len() - 1;
    if char_count <= columns {
        return 0..line.len();
    }

    let span_column = boundaries.partition_point(|&boundary| boundary < offset).min(char_count);
    // Start at the beginning of the line if the span and some context after it fit, and otherwise
    // shortly before the span.
    let visible_chars = columns.saturating_sub(2).max(1);
    let first_column = if span_column + LEADING_CONTEXT < visible_chars {
        0
    } else {
        span_column.saturating_sub(LEADING_CONTEXT)
    };
    let first_column = first_column.min(char_count.saturating_sub(visible_chars));
    boundaries[first_column]..boundaries[(first_column + visible_chars).min(char_count)]
}

impl SourceCode for ClippedSource {
    fn read_span<'a>(
        &'a self,
        span: &SourceSpan,
        before: usize,
        after: usize,
    ) -> Result<Box<dyn SpanContents<'a> + 'a>, MietteError> {
        let contents = self.text.read_span(span, before, after)?;
        let is_first_span = self.spans.first().is_some_and(|first| first.start == span.offset());
        // A request without context lines is only used to print the location, so report the column
        // in the original file.
        let column = if is_first_span && before == 0 && after == 0 {
            self.column
        } else {
            contents.column()
        };

        Ok(Box::new(MietteSpanContents::new_named(
            self.name.clone(),
            contents.data(),
            *contents.span(),
            contents.line(),
            column,
            contents.line_count(),
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str, at: Range<usize>, columns: usize) -> (String, String) {
        let clipped = ClippedSource::new("f", text, &[at], columns);
        let place = clipped.text[clipped.spans[0].clone()].to_owned();
        (clipped.text, place)
    }

    #[test]
    fn short_lines_stay_as_they_are() {
        let text = "a: 1\nb: [x]\n";
        assert_eq!(shown(text, 8..11, 40), (text.to_owned(), "[x]".to_owned()));
    }

    #[test]
    fn long_source_line_is_clipped_on_both_sides_of_span() {
        let text = format!("a: 1\n{}HERE{}\nlast: 1\n", "é".repeat(300), "y".repeat(300));
        let at = text.find("HERE").expect("is there");
        let (out, place) = shown(&text, at..at + 4, 60);
        assert_eq!(place, "HERE");
        let line = out.lines().nth(1).expect("a second line");
        assert_eq!(line.chars().count(), 60, "{line}");
        assert!(line.starts_with('…') && line.ends_with('…'), "{line}");
        assert!(out.starts_with("a: 1\n") && out.ends_with("\nlast: 1\n"), "{out}");
    }

    #[test]
    fn source_clipping_respects_char_boundaries() {
        let text = format!("{}\nx: é\n", "aé".repeat(200));
        for start in (0..=text.len()).filter(|n| text.is_char_boundary(*n)) {
            for columns in [1, 2, 10, 80, 1_000] {
                let span = start..text.len();
                let clipped = ClippedSource::new("f", &text, std::slice::from_ref(&span), columns);
                assert!(clipped.text.get(clipped.spans[0].clone()).is_some(), "{start} {columns}");
            }
        }
    }
}
