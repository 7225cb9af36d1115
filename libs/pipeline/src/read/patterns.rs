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
        warn_of_plus(cx, node, key, text);
        return Some(text.to_owned());
    };

    let message = format!("invalid pattern `{}` in `{key}`: {reason}", excerpt(text));
    cx.error(Code::BadGlob, &node.span, message);
    cx.help(help);
    None
}

/// Warns of a `+` that GitHub Actions would read as "one or more". `c++` cannot mean that.
fn warn_of_plus(cx: &mut ReadContext<'_>, node: &YamlNode, key: &str, pattern: &str) {
    let repeats = |(at, _): (usize, &str)| {
        let (before, after) = (&pattern[..at], &pattern[at + 1..]);
        let is_in_class = before.rfind('[') > before.rfind(']');
        let follows_item = before.ends_with(|c: char| c == ']' || c.is_alphanumeric());
        follows_item && !is_in_class && !after.starts_with('+')
    };
    if pattern.match_indices('+').any(repeats) {
        let message = format!(
            "in the `{key}` pattern `{}`, `+` matches only a plus sign, unlike in GitHub Actions",
            excerpt(pattern)
        );
        cx.warn(Code::LiteralPlus, &node.span, message);
        cx.help("write `[0-9]*` for a digit and any text after it, or `[+]` for a plus sign");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plus_warns_only_where_github_would_repeat() {
        let warns = |pattern: &str| {
            let text = format!(
                "version: 3\nname: t\ntriggers: {{ push: {{ tags: ['{pattern}'] }} }}\nstages: {{ a: {{ run: x }} }}"
            );
            let parsed = crate::parse("runyard.yaml", &text).expect("valid");
            parsed.warnings.iter().any(|warning| warning.code == Code::LiteralPlus)
        };
        assert_eq!(["v[0-9]+.[0-9]+", "v1+"].map(warns), [true; 2]);
        assert_eq!(["c++/*", "v1[a+]x", r"v1\+x", "v*+cu12"].map(warns), [false; 4]);
    }
}
