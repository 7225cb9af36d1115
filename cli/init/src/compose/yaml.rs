//! Formats fragments of YAML. A serializer cannot write the comments that the generated file has.

use std::collections::BTreeSet;

use runyard_pipeline::variable_suffix;

/// Formats a string as YAML: plain if that is safe, otherwise as a JSON string, which is valid
/// YAML.
pub(super) fn string(value: &str) -> String {
    let starts_with_letter = value.bytes().next().is_some_and(|b| b.is_ascii_alphabetic());
    let has_only_plain_chars =
        value.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-./".contains(&b));
    let is_keyword = matches!(
        value.to_ascii_lowercase().as_str(),
        "y" | "n" | "yes" | "no" | "true" | "false" | "on" | "off" | "null"
    );

    if starts_with_letter && has_only_plain_chars && !is_keyword {
        value.to_owned()
    } else {
        serde_json::Value::from(value).to_string()
    }
}

/// Derives a valid name from a path's last component.
pub(super) fn name_from_path(path: &str) -> String {
    let file_name = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    identifier(file_name.split('.').next().unwrap_or_default(), "data")
}

/// Maximum length of a derived name, which leaves room for a number.
const NAME_CHARS_MAX: usize = 56;

/// Derives a valid name from `text`, or returns `fallback` if it has no letter or digit.
pub(super) fn identifier(text: &str, fallback: &str) -> String {
    let sanitize = |c: char| match c {
        '_' | '.' => c,
        c if c.is_ascii_alphanumeric() => c.to_ascii_lowercase(),
        _ => '-',
    };
    let name: String = text.chars().map(sanitize).take(NAME_CHARS_MAX).collect();
    let name = name.trim_matches(['-', '_', '.']);
    if name.is_empty() { fallback } else { name }.to_owned()
}

/// Returns `name`, with a number if `taken_names` has a name with the same environment variable, and
/// records the result in `taken_names`.
pub(super) fn claim_unique_name(name: &str, taken_names: &mut BTreeSet<String>) -> String {
    let numbered = (2..).map(|number| format!("{name}-{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    names.find(|name| taken_names.insert(variable_suffix(name))).unwrap_or_default()
}

/// Derives a name from a path, and makes it unique with [`claim_unique_name`].
pub(super) fn unique_name_from_path(path: &str, taken_names: &mut BTreeSet<String>) -> String {
    claim_unique_name(&name_from_path(path), taken_names)
}

/// Formats a command as a YAML string: plain if possible, otherwise double-quoted.
pub(super) fn command(command: &str) -> String {
    let is_plain = command.starts_with(|c: char| c.is_ascii_alphabetic())
        && command.contains(' ')
        && !command.ends_with([' ', ':'])
        && !command.contains(": ")
        && !command.contains(" #")
        && !command.contains(|c: char| c.is_control() || "'{}".contains(c));

    if is_plain { command.to_owned() } else { serde_json::Value::from(command).to_string() }
}

/// Formats shell code as a YAML string: plain, or else as a block indented by `indent` spaces.
pub(super) fn script(code: &str, indent: usize) -> String {
    let one_line = command(code);
    let needs_escapes = code.contains(|c: char| c.is_control() && c != '\n' && c != '\t');
    if one_line == code || needs_escapes {
        return one_line;
    }

    let lines = code
        .lines()
        .map(|line| format!("\n{:1$}{line}", "", if line.is_empty() { 0 } else { indent }));
    std::iter::once("|-".to_owned()).chain(lines).collect()
}

pub(super) fn list(items: &[String]) -> String {
    format!("[{}]", items.iter().map(|item| string(item)).collect::<Vec<_>>().join(", "))
}

/// Comments out `block` so that removing `# ` restores it. Existing comments are unchanged.
pub(super) fn comment_out(block: &str) -> String {
    let comment_line = |line: &str| {
        if line.trim_start().starts_with('#') || line.is_empty() {
            format!("{line}\n")
        } else {
            format!("  # {}\n", line.strip_prefix("  ").unwrap_or(line))
        }
    };
    block.lines().map(comment_line).collect()
}

/// Replaces control characters so that `text` fits in a one-line comment.
pub(super) fn comment_text(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '?' } else { c }).collect()
}
