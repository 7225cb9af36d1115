//! Finds the Python requirements that follow a git branch or tag, and pins them to commits.
//!
//! A requirement's key is `URL@REF`. The URL has no `git+` prefix and no fragment, and keeps its
//! `${NAME}` references. `REF` is `HEAD` if the requirement names none.
//!
//! Two notations are recognized: pip's `git+URL@REF`, in any kind of file, and the TOML tables of
//! uv and Poetry, such as `{ git = "URL", branch = "REF" }`.

use std::collections::BTreeSet;
use std::ops::Range;

pub use crate::model::without_credentials;

/// The ref of a requirement that names none.
const DEFAULT_REF: &str = "HEAD";

/// Returns the keys of the git requirements in `text` that do not name a full commit ID, sorted and
/// without duplicates.
pub fn find(text: &str) -> Vec<String> {
    let keys: BTreeSet<String> =
        find_mentions(text).into_iter().map(|mention| mention.key).collect();
    keys.into_iter().collect()
}

/// Returns `text` with each git requirement pinned to the commit that `commits` returns for its key.
pub fn pin(text: &str, commits: impl Fn(&str) -> Option<String>) -> String {
    let mut pinned = String::with_capacity(text.len());
    let mut copied_len = 0;
    for Mention { key, commit_range, affixes: (before, after) } in find_mentions(text) {
        let Some(commit) = commits(&key) else { continue };
        if commit_range.start < copied_len {
            continue;
        }

        pinned.extend([&text[copied_len..commit_range.start], before, &commit, after]);
        copied_len = commit_range.end;
    }
    pinned + &text[copied_len..]
}

/// Splits a key into its URL and its ref.
pub fn split_key(key: &str) -> (&str, &str) {
    match ref_separator(key) {
        Some(index) => (&key[..index], &key[index + 1..]),
        None => (key, DEFAULT_REF),
    }
}

/// Returns the names that `text` references as `${NAME}`.
pub fn variables(text: &str) -> impl Iterator<Item = &str> {
    text.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0))
}

/// Returns whether `text` is a full SHA-1 or SHA-256 commit ID.
pub fn is_commit(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// One occurrence of an unpinned requirement.
struct Mention {
    key: String,
    /// The bytes that the commit replaces.
    commit_range: Range<usize>,
    /// The text to write before and after the commit.
    affixes: (&'static str, &'static str),
}

impl Mention {
    fn new(
        url: &str,
        git_ref: Option<&str>,
        commit_range: Range<usize>,
        affixes: (&'static str, &'static str),
    ) -> Option<Self> {
        let git_ref = git_ref.filter(|git_ref| !git_ref.is_empty()).unwrap_or(DEFAULT_REF);
        (!is_commit(git_ref)).then(|| Self {
            key: format!("{url}@{git_ref}"),
            commit_range,
            affixes,
        })
    }
}

/// Returns the unpinned requirements in the order of their positions.
fn find_mentions(text: &str) -> Vec<Mention> {
    let mut mentions = Vec::new();
    let mut table = TomlSource::default();
    let mut line_start = 0;
    for line in text.split_inclusive('\n') {
        let code = without_comment(line);
        pip_mentions(code, line_start, &mut mentions);

        if code.trim_start().starts_with('[') {
            mentions.extend(std::mem::take(&mut table).mention(("\nrev = \"", "\"")));
        }
        table.read(code, line_start);

        let mut cursor = 0;
        while let Some(index) = code[cursor..].find('{') {
            cursor += index + 1;
            let (mention, length) = inline_mention(&code[cursor..], line_start + cursor);
            mentions.extend(mention);
            cursor += length;
        }
        line_start += line.len();
    }

    mentions.extend(table.mention(("\nrev = \"", "\"")));
    mentions.sort_by_key(|mention| mention.commit_range.start);
    mentions
}

/// Removes a comment, which starts at a `#` that begins the line or follows whitespace.
fn without_comment(line: &str) -> &str {
    let is_start =
        |index: &usize| line[..*index].chars().next_back().is_none_or(char::is_whitespace);
    line.match_indices('#')
        .map(|(index, _)| index)
        .find(is_start)
        .map_or(line, |index| &line[..index])
}

/// Adds the `git+URL@REF` requirements of a line that starts at byte `offset`.
fn pip_mentions(line: &str, offset: usize, mentions: &mut Vec<Mention>) {
    let mut word_start = offset;
    for word in line.split_inclusive(is_delimiter) {
        let url_start = word.find("git+").map(|index| index + "git+".len());
        if let Some(url_start) = url_start {
            let rest = word[url_start..].trim_end_matches(is_delimiter);
            let location = rest.split('#').next().unwrap_or_default().trim_end_matches('\\');
            if location.contains("://") || location.starts_with("${") {
                let url_len = ref_separator(location).unwrap_or(location.len());
                let commit_range =
                    word_start + url_start + url_len..word_start + url_start + location.len();
                let git_ref = location.get(url_len + 1..);
                mentions.extend(Mention::new(
                    &location[..url_len],
                    git_ref,
                    commit_range,
                    ("@", ""),
                ));
            }
        }
        word_start += word.len();
    }
}

fn is_delimiter(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\'' | ';' | ',')
}

/// Returns the position of the `@` before the ref: the last one in the URL's path, as in pip.
fn ref_separator(location: &str) -> Option<usize> {
    let path_start = match location.find("://") {
        Some(index) => index + 3 + location[index + 3..].find('/')?,
        None => 0,
    };
    location[path_start..].rfind('@').map(|index| path_start + index)
}

/// Reads the inline table whose content starts `rest`, at byte `offset`. Returns its requirement and
/// the number of bytes read.
fn inline_mention(rest: &str, offset: usize) -> (Option<Mention>, usize) {
    let mut source = TomlSource::default();
    let mut start = 0;
    let mut quote = None;

    for (index, c) in rest.char_indices() {
        match (quote, c) {
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            (None, ',' | '}' | '{') => {
                source.read(&rest[start..index], offset + start);
                start = index + 1;
                if c != ',' {
                    return (source.mention((", rev = \"", "\"")), index);
                }
            }
            _ => {}
        }
    }
    (None, rest.len())
}

/// The entries of a TOML table that describe a git source, each with the position of the entry.
#[derive(Default)]
struct TomlSource<'t> {
    url: Option<(&'t str, Range<usize>)>,
    git_ref: Option<(&'t str, Range<usize>)>,
}

impl<'t> TomlSource<'t> {
    /// Reads an entry such as `branch = "main"` that starts at byte `offset`.
    fn read(&mut self, entry: &'t str, offset: usize) {
        let Some((key, value)) = entry.split_once('=') else { return };
        let unquoted = |quote| value.trim().strip_prefix(quote)?.strip_suffix(quote);
        let Some(value) = unquoted('"').or_else(|| unquoted('\'')) else { return };

        let start = offset + entry.len() - entry.trim_start().len();
        let spanned_value = Some((value, start..offset + entry.trim_end().len()));
        match key.trim() {
            "git" => self.url = spanned_value,
            "branch" | "tag" | "rev" => self.git_ref = spanned_value,
            _ => {}
        }
    }

    /// Returns the table's requirement. `new_entry_affixes` surrounds the commit in a table that
    /// has no ref.
    fn mention(self, new_entry_affixes: (&'static str, &'static str)) -> Option<Mention> {
        let (url, entry) = self.url?;
        // The pip notation has already found such a URL.
        if url.starts_with("git+") {
            return None;
        }

        match self.git_ref {
            Some((git_ref, entry)) => Mention::new(url, Some(git_ref), entry, ("rev = \"", "\"")),
            None => Mention::new(url, None, entry.end..entry.end, new_entry_affixes),
        }
    }
}

#[cfg(test)]
mod tests;
