//! The syntax of pip's requirements files, and the paths in them.

/// Splits text into logical lines as pip does: joins lines that end in `\`, and drops comments and
/// empty lines.
pub(super) fn logical_lines(text: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for line in text.lines() {
        let last = lines.last_mut().expect("`lines` is never empty");
        match line.strip_suffix('\\').filter(|_| !line.trim_start().starts_with('#')) {
            Some(continued) => last.push_str(continued),
            None => {
                last.push_str(line);
                lines.push(String::new());
            }
        }
    }

    let strip = |line: &String| without_comment(line).trim().to_owned();
    lines.iter().map(strip).filter(|line| !line.is_empty()).collect()
}

fn without_comment(line: &str) -> &str {
    let starts_comment =
        |(at, _): &(usize, &str)| line[..*at].chars().next_back().is_none_or(char::is_whitespace);
    line.match_indices('#').find(starts_comment).map_or(line, |(at, _)| &line[..at])
}

/// Returns the value of an option that occupies a whole line.
pub(super) fn option_value<'l>(line: &'l str, short: &str, long: &str) -> Option<&'l str> {
    let by_long = line.strip_prefix(long).and_then(|rest| {
        rest.starts_with(|c: char| c == '=' || c.is_whitespace()).then(|| &rest[1..])
    });
    let by_short = || if line.starts_with("--") { None } else { line.strip_prefix(short) };
    let value = by_long.or_else(by_short)?.trim();
    Some(value.trim_matches(['"', '\'']))
}

/// Returns the directory and extras of a requirement that is a local path, such as `./libs/x[dev]`.
pub(super) fn local_project(requirement: &str, is_editable: bool) -> Option<(&str, Vec<&str>)> {
    let requirement = requirement.split(';').next().unwrap_or_default().trim();
    let is_path = (is_editable || requirement.starts_with('.') || requirement.contains('/'))
        && !requirement.starts_with('-')
        && !requirement.contains('@')
        && !requirement.contains("://");
    if !is_path {
        return None;
    }

    let (directory, extras) = requirement.split_once('[').unwrap_or((requirement, ""));
    let extras = extras.trim_end_matches(']').split(',').map(str::trim);
    Some((directory, extras.filter(|extra| !extra.is_empty()).collect()))
}

pub(super) fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(".", |(folder, _)| folder)
}

/// Resolves `path` against `folder`. The result is relative to the snapshot, with `.` for its root.
///
/// # Errors
/// Fails if it leads outside the snapshot, where no cache key would cover the file.
pub fn resolve_path(folder: &str, path: &str) -> Result<String, String> {
    match runyard_text::resolve_path(folder, path).inside_root() {
        Some(resolved) if !path.starts_with('/') => {
            Ok(if resolved.is_empty() { ".".to_owned() } else { resolved })
        }
        _ => Err(format!("`{path}` is outside the code snapshot")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comment_line_is_not_continued() {
        let lines = logical_lines("# old==1 \\\n-i http://corp\na==1 \\\n--hash=x\n");
        assert_eq!(lines, ["-i http://corp", "a==1 --hash=x"]);
    }
}
