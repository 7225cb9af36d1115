//! Finds the Python requirements that follow a git branch or tag, and pins them to commits.
//!
//! A requirement's key is `URL@REF`. The URL has no `git+` prefix and no fragment, and keeps its
//! `${NAME}` references. `REF` is `HEAD` if the requirement names none.
//!
//! Two notations are recognized: pip's `git+URL@REF`, in any kind of file, and the TOML tables of
//! uv and Poetry, such as `{ git = "URL", branch = "REF" }`.

use std::collections::BTreeSet;
use std::ops::Range;

/// The ref of a requirement that names none.
const DEFAULT_REF: &str = "HEAD";

/// Returns the keys of the git requirements in `text` that do not name a full commit ID, sorted and
/// without duplicates.
pub fn find(text: &str) -> Vec<String> {
    let keys: BTreeSet<String> = mentions(text).into_iter().map(|mention| mention.key).collect();
    keys.into_iter().collect()
}

/// Returns `text` with each git requirement pinned to the commit that `commits` returns for its key.
pub fn pin(text: &str, commits: impl Fn(&str) -> Option<String>) -> String {
    let (mut pinned, mut copied) = (String::with_capacity(text.len()), 0);
    for Mention { key, replaced, around: (before, after) } in mentions(text) {
        let Some(commit) = commits(&key).filter(|_| replaced.start >= copied) else { continue };
        pinned.extend([&text[copied..replaced.start], before, &commit, after]);
        copied = replaced.end;
    }
    pinned + &text[copied..]
}

/// Splits a key into its URL and its ref.
pub fn split_key(key: &str) -> (&str, &str) {
    match ref_separator(key) {
        Some(at) => (&key[..at], &key[at + 1..]),
        None => (key, DEFAULT_REF),
    }
}

/// Returns a key without the URL's user and password, for display.
pub fn without_credentials(key: &str) -> String {
    let Some((scheme, rest)) = key.split_once("://") else { return key.to_owned() };
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}://{}", &rest[host..])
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
    replaced: Range<usize>,
    /// The text to write before and after the commit.
    around: (&'static str, &'static str),
}

impl Mention {
    fn new(
        (url, name): (&str, Option<&str>),
        replaced: Range<usize>,
        around: (&'static str, &'static str),
    ) -> Option<Self> {
        let name = name.filter(|name| !name.is_empty()).unwrap_or(DEFAULT_REF);
        (!is_commit(name)).then(|| Self { key: format!("{url}@{name}"), replaced, around })
    }
}

/// Returns the unpinned requirements in the order of their positions.
fn mentions(text: &str) -> Vec<Mention> {
    let mut found = Vec::new();
    let mut table = TomlSource::default();
    let mut start = 0;
    for line in text.split_inclusive('\n') {
        let code = without_comment(line);
        pip_mentions(code, start, &mut found);
        if code.trim_start().starts_with('[') {
            found.extend(std::mem::take(&mut table).mention(("\nrev = \"", "\"")));
        }
        table.read(code, start);
        let mut open = 0;
        while let Some(at) = code[open..].find('{') {
            open += at + 1;
            let (mention, length) = inline_mention(&code[open..], start + open);
            found.extend(mention);
            open += length;
        }
        start += line.len();
    }
    found.extend(table.mention(("\nrev = \"", "\"")));
    found.sort_by_key(|mention| mention.replaced.start);
    found
}

/// Removes a comment, which starts at a `#` that begins the line or follows whitespace.
fn without_comment(line: &str) -> &str {
    let is_start = |at: &usize| line[..*at].chars().next_back().is_none_or(char::is_whitespace);
    line.match_indices('#').map(|(at, _)| at).find(is_start).map_or(line, |at| &line[..at])
}

/// Adds the `git+URL@REF` requirements of a line that starts at byte `offset`.
fn pip_mentions(line: &str, offset: usize, found: &mut Vec<Mention>) {
    let mut start = offset;
    for word in line.split_inclusive(is_delimiter) {
        let begin = word.find("git+").map(|at| at + "git+".len());
        if let Some(begin) = begin {
            let rest = word[begin..].trim_end_matches(is_delimiter);
            let location = rest.split('#').next().unwrap_or_default().trim_end_matches('\\');
            if location.contains("://") || location.starts_with("${") {
                let end = ref_separator(location).unwrap_or(location.len());
                let replaced = start + begin + end..start + begin + location.len();
                let parts = (&location[..end], location.get(end + 1..));
                found.extend(Mention::new(parts, replaced, ("@", "")));
            }
        }
        start += word.len();
    }
}

fn is_delimiter(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\'' | ';' | ',')
}

/// Returns the position of the `@` before the ref: the last one in the URL's path, as in pip.
fn ref_separator(location: &str) -> Option<usize> {
    let path = match location.find("://") {
        Some(at) => at + 3 + location[at + 3..].find('/')?,
        None => 0,
    };
    location[path..].rfind('@').map(|at| path + at)
}

/// Reads the inline table whose content starts `rest`, at byte `offset`. Returns its requirement and
/// the number of bytes read.
fn inline_mention(rest: &str, offset: usize) -> (Option<Mention>, usize) {
    let (mut source, mut start, mut quote) = (TomlSource::default(), 0, None);
    for (at, c) in rest.char_indices() {
        match (quote, c) {
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            (None, ',' | '}' | '{') => {
                source.read(&rest[start..at], offset + start);
                start = at + 1;
                if c != ',' {
                    return (source.mention((", rev = \"", "\"")), at);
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
    name: Option<(&'t str, Range<usize>)>,
}

impl<'t> TomlSource<'t> {
    /// Reads an entry such as `branch = "main"` that starts at byte `offset`.
    fn read(&mut self, entry: &'t str, offset: usize) {
        let Some((key, value)) = entry.split_once('=') else { return };
        let unquoted = |quote| value.trim().strip_prefix(quote)?.strip_suffix(quote);
        let Some(value) = unquoted('"').or_else(|| unquoted('\'')) else { return };
        let start = offset + entry.len() - entry.trim_start().len();
        let found = Some((value, start..offset + entry.trim_end().len()));
        match key.trim() {
            "git" => self.url = found,
            "branch" | "tag" | "rev" => self.name = found,
            _ => {}
        }
    }

    /// Returns the table's requirement. `added` surrounds the commit in a table that has no ref.
    fn mention(self, added: (&'static str, &'static str)) -> Option<Mention> {
        let (url, entry) = self.url?;
        // The pip notation has already found such a URL.
        if url.starts_with("git+") {
            return None;
        }
        match self.name {
            Some((name, entry)) => Mention::new((url, Some(name)), entry, ("rev = \"", "\"")),
            None => Mention::new((url, None), entry.end..entry.end, added),
        }
    }
}

#[cfg(test)]
mod tests;
