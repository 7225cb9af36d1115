//! Parses the format of `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;

/// A section's settings by their name in lower case. A setting that is indented below an empty one,
/// such as `s3 =`, is named `s3.NAME`.
pub(super) type IniSection = BTreeMap<String, String>;

/// Returns the sections by their name, or the number of the first line that is invalid.
pub(super) fn parse_ini(text: &str) -> Result<BTreeMap<String, IniSection>, usize> {
    let mut sections = BTreeMap::<String, IniSection>::new();
    let mut section_name = None;
    // The last setting without a value, and its indentation.
    let mut parent: Option<(String, usize)> = None;

    for (number, line) in (1_usize..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        let indentation = line.len() - line.trim_start().len();
        let line = without_comment(line).trim();
        if line.is_empty() {
            continue;
        }

        if let Some(header) = line.strip_prefix('[') {
            let (name, _) = header.split_once(']').ok_or(number)?;
            let words: Vec<_> = name.split_whitespace().collect();
            let name = words.join(" ").replace(['"', '\''], "");
            sections.entry(name.clone()).or_default();
            (section_name, parent) = (Some(name), None);
            continue;
        }

        let (name, value) = line.split_once(['=', ':']).ok_or(number)?;
        let (mut name, value) = (name.trim().to_ascii_lowercase(), unquoted(value.trim()));
        match &parent {
            Some((outer, outer_indentation)) if indentation > *outer_indentation => {
                name = format!("{outer}.{name}");
            }
            _ => parent = value.is_empty().then(|| (name.clone(), indentation)),
        }

        let section =
            section_name.as_ref().and_then(|name| sections.get_mut(name)).ok_or(number)?;
        if !value.is_empty() {
            section.insert(name, value.to_owned());
        }
    }
    Ok(sections)
}

/// A comment starts with `#` or `;`, at the start of the line or after a space.
fn without_comment(line: &str) -> &str {
    let mut starts = line.match_indices(['#', ';']).map(|(start, _)| start);
    let start =
        starts.find(|start| line[..*start].chars().next_back().is_none_or(char::is_whitespace));
    &line[..start.unwrap_or(line.len())]
}

fn unquoted(value: &str) -> &str {
    let inside = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}
