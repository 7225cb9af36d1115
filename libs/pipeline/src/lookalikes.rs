//! Finds characters that look like YAML's spaces and punctuation and make a file invalid.
//!
//! They arrive with text copied from web pages and chat, and the error that they cause is often on
//! another line. They are harmless in comments and strings, so a line is blamed only if parsing
//! shows that it makes the file worse.

use crate::codes::Code;
use crate::diagnostic::{Diagnostic, Severity, SourceFile};
use crate::read::ReadContext;

/// Maximum number of lines that are tried. Each costs one parse of the file.
const LINES_TRIED_MAX: usize = 16;

/// Returns a look-alike's name and the text that it stands for.
fn lookalike(c: char) -> Option<(&'static str, &'static str)> {
    Some(match c {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", " "),
        '\u{3000}' => ("an ideographic space", " "),
        '\u{2000}'..='\u{200a}' | '\u{205f}' => ("a typographic space", " "),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            ("an invisible character", "")
        }
        '\u{ff1a}' => ("a full-width colon", ": "),
        '\u{ff0c}' => ("a full-width comma", ", "),
        '\u{2018}' | '\u{2019}' => ("a curly quote", "'"),
        '\u{201c}' | '\u{201d}' => ("a curly quote", "\""),
        '\u{2010}'..='\u{2014}' | '\u{2212}' => ("a typographic dash", "-"),
        _ => return None,
    })
}

/// Returns one error for each line whose look-alikes cause some of `diagnostics`, or nothing if
/// `diagnostics` has other causes. `diagnose` returns the diagnostics of a text.
pub(crate) fn find_character_errors(
    file_name: &str,
    source: &str,
    diagnostics: &[Diagnostic],
    diagnose: impl Fn(&str) -> Vec<Diagnostic>,
) -> Vec<Diagnostic> {
    let suspects = find_suspects(source);
    // The error about an invalid name already shows its characters.
    let is_explained =
        |diagnostic: &Diagnostic| matches!(diagnostic.code, Code::BadName | Code::FileTooLarge);
    if suspects.is_empty() || errors(diagnostics).all(is_explained) {
        return Vec::new();
    }

    let skipped_line = None;
    let repaired_badness = badness(&diagnose(&replace_lookalikes(source, skipped_line)));
    if repaired_badness >= badness(diagnostics) {
        return Vec::new();
    }

    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    for (line, offset, c) in suspects {
        let Some((name, replacement)) = lookalike(c) else { continue };
        if badness(&diagnose(&replace_lookalikes(source, Some(line)))) > repaired_badness {
            let line_in_file = cx.source.label(offset..offset, "").line;
            let message = format!("line {line_in_file} contains {name} (U+{:04X})", u32::from(c));
            cx.error(Code::Syntax, &(offset..offset + c.len_utf8()), message);
            cx.help(match replacement {
                "" => "delete it".to_owned(),
                " " => "replace it with an ordinary space".to_owned(),
                replacement => format!("replace it with `{replacement}`"),
            });
        }
    }
    cx.finish()
}

/// Returns the 0-based line, byte offset and value of the first look-alike of each line. One that
/// is outside quotes is preferred, and comments are skipped.
fn find_suspects(source: &str) -> Vec<(usize, usize, char)> {
    let mut suspects = Vec::new();
    let mut line_start = 0;
    for (index, line) in source.split_inclusive('\n').enumerate() {
        let mut suspect = None;
        let mut quote = None;
        for (offset, c) in line.char_indices() {
            let is_byte_order_mark = line_start + offset == 0 && c == '\u{feff}';
            match (c, quote) {
                ('#', None) if offset == 0 || line[..offset].ends_with(' ') => break,
                ('"' | '\'', None) => quote = Some(c),
                _ if quote == Some(c) => quote = None,
                _ if is_byte_order_mark || lookalike(c).is_none() => {}
                (_, Some(_)) => suspect = suspect.or(Some((index, line_start + offset, c))),
                (_, None) => {
                    suspect = Some((index, line_start + offset, c));
                    break;
                }
            }
        }

        suspects.extend(suspect);
        if suspects.len() == LINES_TRIED_MAX {
            break;
        }
        line_start += line.len();
    }
    suspects
}

/// Replaces the look-alikes on every line except `skipped_line`.
fn replace_lookalikes(source: &str, skipped_line: Option<usize>) -> String {
    let mut out = String::with_capacity(source.len());
    for (index, line) in source.split_inclusive('\n').enumerate() {
        for c in line.chars() {
            match lookalike(c) {
                Some((_, replacement)) if skipped_line != Some(index) => out.push_str(replacement),
                _ => out.push(c),
            }
        }
    }
    out
}

fn errors(diagnostics: &[Diagnostic]) -> impl Iterator<Item = &Diagnostic> {
    diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error)
}

/// Ranks outcomes: a syntax error is worse than any other errors, and worse the earlier it is.
fn badness(diagnostics: &[Diagnostic]) -> (u32, usize) {
    let syntax_label = diagnostics
        .iter()
        .find(|diagnostic| diagnostic.code == Code::Syntax)
        .and_then(|diagnostic| diagnostic.labels.first());
    (syntax_label.map_or(0, |label| u32::MAX - label.line), errors(diagnostics).count())
}
