//! Finds a section in a Markdown page.

/// A heading of a page.
pub(super) struct Heading {
    pub(super) anchor: String,
    level: usize,
    /// The byte offset of its line.
    start: usize,
}

/// Returns the first section with this heading or anchor, including its subsections. Without one,
/// the shortest heading that has these words stands for it.
pub(super) fn find_section<'a>(markdown: &'a str, name: &str) -> Option<&'a str> {
    let (words, headings) = (format!("-{}-", anchor_of(name)), headings(markdown));
    let matches =
        headings.iter().filter(|heading| format!("-{}-", heading.anchor).contains(&words));
    let first = matches.min_by_key(|heading| heading.anchor.len())?;
    let next = headings.iter().find(|it| it.start > first.start && it.level <= first.level);
    markdown.get(first.start..next.map_or(markdown.len(), |heading| heading.start))
}

/// Returns the headings outside code blocks.
pub(super) fn headings(markdown: &str) -> Vec<Heading> {
    let mut headings = Vec::new();
    let (mut start, mut is_code) = (0, false);
    for line in markdown.split_inclusive('\n') {
        let level = line.bytes().take_while(|byte| *byte == b'#').count();
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if level > 0 && !is_code {
            headings.push(Heading { anchor: anchor_of(line), level, start });
        }
        start += line.len();
    }
    headings
}

fn anchor_of(heading: &str) -> String {
    let kept: String =
        heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect();
    kept.trim().to_lowercase().replace(' ', "-")
}

#[cfg(test)]
mod tests {
    use super::find_section;

    #[test]
    fn section_has_its_code_and_subsections_and_ends_at_the_next_one() {
        let section = "## A shell's `gc`\n```sh\n# comment\n```\n### Größe\n";
        let page = format!("# Title\n{section}## Last\ntext");
        assert_eq!(find_section(&page, "a-shells-gc"), Some(section));
        assert_eq!(find_section(&page, "A shell's gc"), Some(section));
        assert_eq!(find_section(&page, "gc"), Some(section));
        assert_eq!(find_section(&page, "last"), Some("## Last\ntext"));
        assert_eq!(find_section(&page, "comment"), None);
    }
}
