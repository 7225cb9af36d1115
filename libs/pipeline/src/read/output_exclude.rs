//! Parses an output's `exclude:` patterns, rejecting those that cannot match.

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::patterns::check_glob_syntax;
use crate::read::context::ReadContext;
use crate::yaml::YamlNode;

/// Maximum number of patterns per output.
const PATTERNS_MAX: usize = 100;
/// Maximum length of a pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 256;

/// Parses `exclude:`, whose patterns have the syntax of `.gitignore` and are relative to the output.
pub(super) fn read_exclude(cx: &mut ReadContext<'_>, node: &YamlNode) -> Vec<String> {
    let items = cx.one_or_many(node, "`exclude`", PATTERNS_MAX);
    let patterns: Vec<String> = items.iter().filter_map(|item| read_pattern(cx, item)).collect();

    let all_valid = !items.is_empty() && patterns.len() == items.len();
    if all_valid && patterns.iter().all(|pattern| pattern.starts_with('!')) {
        let message = "`exclude` has only `!` patterns, so it excludes nothing";
        cx.error(Code::BadGlob, &node.span, message);
        cx.help("`!` keeps files that an earlier pattern excludes");
    }
    patterns
}

fn read_pattern(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.non_blank(node, "a pattern in `exclude`")?;
    let body = text.strip_prefix('!').unwrap_or(text);
    let body = body.strip_prefix('/').unwrap_or(body);
    let body = body.strip_suffix('/').unwrap_or(body);

    let reason = if text.len() > PATTERN_BYTES_MAX {
        format!("it is longer than {PATTERN_BYTES_MAX} bytes")
    } else if text.contains(char::is_control) {
        "it contains a control character".to_owned()
    } else if text.starts_with('#') {
        "it is a comment; write `\\#` for a name that starts with `#`".to_owned()
    } else if body.split('/').any(|part| matches!(part, "" | "." | "..")) {
        "it has an empty, `.` or `..` component".to_owned()
    } else if let Err(reason) = check_glob_syntax(body) {
        reason
    } else {
        return Some(text.to_owned());
    };

    let message = format!("invalid pattern `{}` in `exclude`: {reason}", excerpt(text));
    cx.error(Code::BadGlob, &node.span, message);
    cx.help(
        "write patterns as in .gitignore, relative to the output: `\"*.tmp\"`, `checkpoint-*/`",
    );
    None
}
