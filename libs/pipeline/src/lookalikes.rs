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

/// Returns one error for each line whose look-alikes cause some of `found`, or nothing if `found`
/// has other causes. `diagnose` returns the diagnostics of a text.
pub(crate) fn blame(
    file_name: &str,
    source: &str,
    found: &[Diagnostic],
    diagnose: impl Fn(&str) -> Vec<Diagnostic>,
) -> Vec<Diagnostic> {
    let suspects = suspects(source);
    // The error about an invalid name already shows its characters.
    let is_explained = |d: &Diagnostic| matches!(d.code, Code::BadName | Code::FileTooLarge);
    if suspects.is_empty() || errors(found).all(is_explained) {
        return Vec::new();
    }
    let best = badness(&diagnose(&repaired(source, None)));
    if best >= badness(found) {
        return Vec::new();
    }
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    for (line, at, c) in suspects {
        let Some((name, plain)) = lookalike(c) else { continue };
        if badness(&diagnose(&repaired(source, Some(line)))) > best {
            let message = format!("line {} contains {name} (U+{:04X})", line + 1, u32::from(c));
            cx.error(Code::Syntax, &(at..at + c.len_utf8()), message);
            cx.help(match plain {
                "" => "delete it".to_owned(),
                " " => "replace it with an ordinary space".to_owned(),
                plain => format!("replace it with `{plain}`"),
            });
        }
    }
    cx.finish()
}

/// Returns the 0-based line, byte offset and value of the first look-alike of each line. One that
/// is outside quotes is preferred, and comments are skipped.
fn suspects(source: &str) -> Vec<(usize, usize, char)> {
    let mut found = Vec::new();
    let mut start = 0;
    for (index, line) in source.split_inclusive('\n').enumerate() {
        let (mut first, mut quote) = (None, None);
        for (at, c) in line.char_indices() {
            let is_byte_order_mark = start + at == 0 && c == '\u{feff}';
            match (c, quote) {
                ('#', None) if at == 0 || line[..at].ends_with(' ') => break,
                ('"' | '\'', None) => quote = Some(c),
                _ if quote == Some(c) => quote = None,
                _ if is_byte_order_mark || lookalike(c).is_none() => {}
                (_, Some(_)) => first = first.or(Some((index, start + at, c))),
                (_, None) => {
                    first = Some((index, start + at, c));
                    break;
                }
            }
        }
        found.extend(first);
        if found.len() == LINES_TRIED_MAX {
            break;
        }
        start += line.len();
    }
    found
}

/// Replaces the look-alikes on every line except `kept`.
fn repaired(source: &str, kept: Option<usize>) -> String {
    let mut out = String::with_capacity(source.len());
    for (index, line) in source.split_inclusive('\n').enumerate() {
        for c in line.chars() {
            match lookalike(c).filter(|_| kept != Some(index)) {
                Some((_, plain)) => out.push_str(plain),
                None => out.push(c),
            }
        }
    }
    out
}

fn errors(found: &[Diagnostic]) -> impl Iterator<Item = &Diagnostic> {
    found.iter().filter(|d| d.severity == Severity::Error)
}

/// Ranks outcomes: a syntax error is worse than any other errors, and worse the earlier it is.
fn badness(found: &[Diagnostic]) -> (u32, usize) {
    let syntax = found.iter().find(|d| d.code == Code::Syntax).and_then(|d| d.labels.first());
    (syntax.map_or(0, |label| u32::MAX - label.line), errors(found).count())
}
