//! Parses the `branches`, `tags` and `paths` of a trigger, rejecting patterns that cannot match.

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::read::context::{MapFields, ReadContext};
use crate::trigger_filters::check_pattern;
use crate::yaml::YamlNode;

/// Maximum number of patterns in one list.
const PATTERNS_MAX: usize = 100;

/// Parses the patterns under `key`. Returns an empty list if the key is absent.
pub(super) fn read_patterns(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    key: &str,
) -> Vec<String> {
    let Some(node) = fields.get(key) else { return Vec::new() };
    let items = cx.one_or_many(node, &format!("`{key}`"), PATTERNS_MAX);
    let patterns: Vec<String> =
        items.iter().filter_map(|item| read_pattern(cx, item, key)).collect();

    let all_valid = !items.is_empty() && patterns.len() == items.len();
    if all_valid && patterns.iter().all(|pattern| pattern.starts_with('!')) {
        let message = format!("`{key}` has only `!` patterns, so it matches nothing");
        cx.error(Code::BadGlob, &node.span, message);
        cx.help("start the list with \"**\" to match everything else");
    }
    patterns
}

fn read_pattern(cx: &mut ReadContext<'_>, node: &YamlNode, key: &str) -> Option<String> {
    let text = cx.non_blank(node, &format!("a pattern in `{key}`"))?;
    let body = text.strip_prefix('!').unwrap_or(text);

    let (reason, help) = if let Err(reason) = check_pattern(text) {
        (reason, "`*` matches within one path component, `**` across them, and `!` excludes")
    } else if body.ends_with('/') {
        ("it ends with `/`".to_owned(), "append `**` to match everything below it")
    } else if body.split('/').any(|part| matches!(part, "" | "." | "..")) {
        let help = match key {
            "paths" => "write paths relative to the repository's root, such as `src/**`",
            _ => "write the name as git shows it, such as `main` or `release/*`",
        };
        ("it has an empty, `.` or `..` component".to_owned(), help)
    } else if key != "paths" && (body.starts_with("refs/heads/") || body.starts_with("refs/tags/"))
    {
        ("it is a full ref".to_owned(), "remove `refs/heads/` or `refs/tags/`")
    } else {
        return Some(text.to_owned());
    };

    let message = format!("invalid pattern `{}` in `{key}`: {reason}", excerpt(text));
    cx.error(Code::BadGlob, &node.span, message);
    cx.help(help);
    None
}
