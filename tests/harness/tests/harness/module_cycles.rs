//! Checks that the top-level modules of each product crate have no import cycle.
//!
//! The check reads source text. A module depends on another if it contains a `crate::…` or
//! `super::…` path that leads there, directly or through a name that the crate root imports.
//! Comments, strings and `#[cfg(test)]` code do not count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

/// The directories that contain product crates, relative to the repository root.
const PRODUCT_DIRS: &[&str] = &["agent", "cli", "coordinator", "libs", "proto"];

/// A word, a string literal with its quotes, `::`, or one punctuation character.
#[derive(Clone, Copy)]
struct Token<'a> {
    text: &'a str,
    line: usize,
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Splits Rust source into tokens, dropping whitespace and comments.
fn tokenize(source: &str) -> Vec<Token<'_>> {
    let (mut tokens, mut rest, mut line) = (Vec::new(), source, 1);
    while let Some(first) = rest.chars().next() {
        let (text, after) = rest.split_at(token_len(rest, first));
        if !(first.is_whitespace() || text.starts_with("//") || text.starts_with("/*")) {
            tokens.push(Token { text, line });
        }
        line += text.matches('\n').count();
        rest = after;
    }
    tokens
}

/// Returns the length in bytes of the token or comment at the start of `text`.
fn token_len(text: &str, first: char) -> usize {
    match first {
        '/' if text.starts_with("//") => text.find('\n').unwrap_or(text.len()),
        '/' if text.starts_with("/*") => block_comment_len(text),
        ':' if text.starts_with("::") => 2,
        '"' => quoted_len(text),
        // A character literal; any other apostrophe starts a lifetime.
        '\'' if text.starts_with("'\\") || text.chars().nth(2) == Some('\'') => quoted_len(text),
        _ if is_word_char(first) => raw_string_len(text)
            .unwrap_or_else(|| text.find(|c| !is_word_char(c)).unwrap_or(text.len())),
        _ => first.len_utf8(),
    }
}

fn block_comment_len(text: &str) -> usize {
    let (mut depth, mut at) = (0, 0);
    while at < text.len() {
        match text.as_bytes()[at..] {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] if depth == 1 => return at + 2,
            [b'*', b'/', ..] => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
    text.len()
}

fn quoted_len(text: &str) -> usize {
    let bytes = text.as_bytes();
    let mut at = 1;
    while at < bytes.len() && bytes[at] != bytes[0] {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    text.len().min(at + 1)
}

fn raw_string_len(text: &str) -> Option<usize> {
    let hashes = text.strip_prefix(['b', 'c']).unwrap_or(text).strip_prefix('r')?;
    let quoted = hashes.trim_start_matches('#');
    let body = quoted.strip_prefix('"')?;
    let end = format!("\"{}", &hashes[..hashes.len() - quoted.len()]);
    Some(text.len() - body.len() + body.find(&end)? + end.len())
}

fn text_at<'a>(tokens: &[Token<'a>], at: usize) -> &'a str {
    tokens.get(at).map_or("", |token| token.text)
}

/// Returns the index after the bracket that closes the one at `open`.
fn skip_group(tokens: &[Token], open: usize) -> usize {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate().skip(open) {
        match token.text {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 1 => return at + 1,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
    }
    tokens.len()
}

/// Returns the index after the item, statement, field or match arm that starts at `at`.
fn skip_item(tokens: &[Token], mut at: usize) -> usize {
    // A comma ends a field, but not an item with generic parameters.
    let mut ends_at_comma = true;
    loop {
        match text_at(tokens, at) {
            "" | ")" | "]" | "}" => return at,
            "{" => return skip_group(tokens, at),
            ";" => return at + 1,
            "," if ends_at_comma => return at + 1,
            "(" | "[" => at = skip_group(tokens, at),
            word => {
                ends_at_comma &= !(is_definition(word) || matches!(word, "impl" | "let"));
                at += 1;
            }
        }
    }
}

fn is_definition(keyword: &str) -> bool {
    matches!(keyword, "const" | "enum" | "fn" | "static" | "struct" | "trait" | "type")
}

/// A path in the source. A `use` group gives one for each of its leaves.
struct SourcePath {
    segments: Vec<String>,
    /// The name that a `use` of this path binds.
    name: String,
    line: usize,
}

/// Appends the leaves of the path or `use` tree at `at` to `paths`; returns the index after it.
fn parse_paths(
    tokens: &[Token],
    mut at: usize,
    mut segments: Vec<String>,
    paths: &mut Vec<SourcePath>,
) -> usize {
    let line = tokens.get(at).map_or(0, |token| token.line);
    loop {
        match text_at(tokens, at) {
            "{" => {
                let end = skip_group(tokens, at);
                while at + 2 < end {
                    at = parse_paths(tokens, at + 1, segments.clone(), paths);
                }
                return end;
            }
            "self" => {}
            word if word == "*" || word.starts_with(is_word_char) => segments.push(word.into()),
            _ => break,
        }
        at += 1;
        if text_at(tokens, at) != "::" {
            break;
        }
        at += 1;
    }
    let mut name = segments.last().cloned().unwrap_or_default();
    if text_at(tokens, at) == "as" {
        name = text_at(tokens, at + 1).into();
        at += 2;
    }
    paths.push(SourcePath { segments, name, line });
    at
}

/// For each top-level module, the modules that it uses, each with one `file:line` where it does.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// A use, inside the top-level module `from`, of a name in the crate root.
struct Reference {
    from: String,
    name: String,
    location: String,
}

/// Collects the references between the top-level modules of one crate.
struct Scanner<'a> {
    read: &'a dyn Fn(&Path) -> Option<String>,
    /// The top-level modules, each with the names that are defined in it.
    modules: BTreeMap<String, BTreeSet<String>>,
    /// The `use` declarations of the crate root.
    root_imports: Vec<SourcePath>,
    references: Vec<Reference>,
}

impl Scanner<'_> {
    /// Scans the tokens of `module`, which are in `file`. Its submodules' files are in `dir`.
    fn scan(&mut self, tokens: &[Token], module: &[String], file: &Path, dir: &Path) {
        let mut path_attribute = None;
        let mut at = 0;
        while at < tokens.len() {
            let next = text_at(tokens, at + 1);
            at = match tokens[at].text {
                "#" if next == "[" || next == "!" => {
                    let is_inner = next == "!";
                    let open = at + 1 + usize::from(is_inner);
                    let end = skip_group(tokens, open);
                    let words: Vec<_> = tokens[open + 1..end].iter().map(|t| t.text).collect();
                    match words[..] {
                        ["cfg", "(", "test", ..] | ["cfg", "(", "all", "(", "test", ..] => {
                            path_attribute = None;
                            if is_inner { tokens.len() } else { skip_item(tokens, end) }
                        }
                        ["path", "=", path, "]"] => {
                            path_attribute = Some(path.trim_matches('"'));
                            end
                        }
                        _ => end,
                    }
                }
                "mod" if matches!(text_at(tokens, at + 2), ";" | "{") => {
                    let child = [module, &[next.to_owned()]].concat();
                    self.modules.entry(child[0].clone()).or_default();
                    if text_at(tokens, at + 2) == "{" {
                        let end = skip_group(tokens, at + 2);
                        self.scan(&tokens[at + 3..end], &child, file, &dir.join(next));
                        end
                    } else {
                        let explicit = path_attribute.take().map(|path| file.with_file_name(path));
                        self.scan_module_file(&child, explicit, &dir.join(next));
                        at + 3
                    }
                }
                "use" if module.is_empty() => {
                    parse_paths(tokens, at + 1, Vec::new(), &mut self.root_imports)
                }
                "crate" | "super" if next == "::" && !module.is_empty() => {
                    let mut paths = Vec::new();
                    let end = parse_paths(tokens, at, Vec::new(), &mut paths);
                    self.references.extend(paths.iter().filter_map(|path| {
                        let location = format!("{}:{}", file.display(), path.line);
                        let name = name_in_root(module, &path.segments)?;
                        Some(Reference { from: module[0].clone(), name, location })
                    }));
                    end
                }
                keyword if is_definition(keyword) && !module.is_empty() => {
                    self.modules.entry(module[0].clone()).or_default().insert(next.into());
                    at + 1
                }
                _ => at + 1,
            };
        }
    }

    /// Scans the file of `module`: `explicit` if it has a `#[path]`, else `dir.rs` or `dir/mod.rs`.
    fn scan_module_file(&mut self, module: &[String], explicit: Option<PathBuf>, dir: &Path) {
        let (candidates, dir) = match &explicit {
            Some(file) => (vec![file.clone()], file.parent().expect("a directory")),
            None => (vec![dir.with_extension("rs"), dir.join("mod.rs")], dir),
        };
        let found = candidates.iter().find_map(|file| Some((file, (self.read)(file)?)));
        let (file, source) = found.unwrap_or_else(|| panic!("cannot read any of {candidates:?}"));
        self.scan(&tokenize(&source), module, file, dir);
    }

    /// Returns the top-level modules that a name in the crate root stands for.
    fn resolve(&self, name: &str) -> Vec<&String> {
        if let Some((module, _)) = self.modules.get_key_value(name) {
            return vec![module];
        }
        // A glob import of the crate root would hide every dependency, so it counts as all.
        if name == "*" {
            return self.modules.keys().collect();
        }
        let source = |import: &SourcePath| {
            let (module, defined) =
                self.modules.get_key_value(&name_in_root(&[], &import.segments)?)?;
            (import.name == name || import.name == "*" && defined.contains(name)).then_some(module)
        };
        self.root_imports.iter().filter_map(source).collect()
    }
}

/// Returns the first segment of the absolute form of `path`, which is written in `module`.
fn name_in_root(module: &[String], path: &[String]) -> Option<String> {
    let mut absolute = module.to_vec();
    for segment in path {
        match segment.as_str() {
            "crate" => absolute.clear(),
            "super" => absolute.truncate(absolute.len().saturating_sub(1)),
            _ => absolute.push(segment.clone()),
        }
    }
    absolute.into_iter().next()
}

/// Builds the graph of the crate whose root is the file `root`.
fn module_graph(root: &Path, read: &dyn Fn(&Path) -> Option<String>) -> Graph {
    let mut scanner = Scanner {
        read,
        modules: BTreeMap::new(),
        root_imports: Vec::new(),
        references: Vec::new(),
    };
    scanner.scan_module_file(&[], Some(root.to_owned()), root);
    let mut graph = Graph::new();
    for Reference { from, name, location } in &scanner.references {
        for to in scanner.resolve(name).into_iter().filter(|to| *to != from) {
            let edges = graph.entry(from.clone()).or_default();
            edges.entry(to.clone()).or_insert_with(|| location.clone());
        }
    }
    graph
}

/// Returns the modules on a shortest cycle through `start`, beginning with the smallest name.
fn shortest_cycle<'a>(graph: &'a Graph, start: &'a str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::new();
    let mut queue = VecDeque::from([vec![start]]);
    while let Some(mut path) = queue.pop_front() {
        for next in graph.get(*path.last()?).into_iter().flat_map(BTreeMap::keys) {
            if next == start {
                let smallest = (0..path.len()).min_by_key(|&at| path[at])?;
                path.rotate_left(smallest);
                return Some(path);
            }
            if visited.insert(next) {
                queue.push_back([&path[..], &[next.as_str()]].concat());
            }
        }
    }
    None
}

/// Describes a shortest cycle through each module that is on one. Empty if there is no cycle.
fn describe_cycles(graph: &Graph) -> String {
    let cycles: BTreeSet<_> = graph.keys().filter_map(|from| shortest_cycle(graph, from)).collect();
    let mut report = String::new();
    for mut cycle in cycles {
        cycle.push(cycle[0]);
        writeln!(report, "cycle: {}", cycle.join(" -> ")).unwrap();
        for edge in cycle.windows(2) {
            let (from, to) = (edge[0], edge[1]);
            writeln!(report, "  {from} uses {to} at {}", graph[from][to]).unwrap();
        }
    }
    report
}

/// Describes the cycles in the library and the main binary of the crate in `base/dir`.
fn crate_cycles(base: &Path, dir: &Path) -> String {
    let read = |file: &Path| fs::read_to_string(base.join(file)).ok();
    let roots = ["src/lib.rs", "src/main.rs"].map(|root| dir.join(root));
    let roots: Vec<_> = roots.iter().filter(|root| base.join(root).exists()).collect();
    assert!(!roots.is_empty(), "{} has no src/lib.rs or src/main.rs", dir.display());
    roots.iter().map(|root| describe_cycles(&module_graph(root, &read))).collect()
}

/// Returns the directories of the product crates, relative to `repository`.
fn product_crates(repository: &Path) -> BTreeSet<PathBuf> {
    let mut dirs = BTreeSet::new();
    for dir in PRODUCT_DIRS.iter().map(Path::new) {
        let entries = fs::read_dir(repository.join(dir)).expect("a product directory");
        dirs.extend(entries.map(|entry| dir.join(entry.expect("an entry").file_name())));
        dirs.insert(dir.to_owned());
    }
    dirs.retain(|dir| repository.join(dir).join("Cargo.toml").exists());
    dirs
}

#[test]
fn top_level_modules_of_product_crates_have_no_import_cycle() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let crates = product_crates(&repository);
    for dir in ["coordinator/server", "agent/daemon"] {
        assert!(crates.contains(Path::new(dir)), "{dir} is not a product crate");
    }

    let report: String = crates.iter().map(|dir| crate_cycles(&repository, dir)).collect();
    assert!(report.is_empty(), "\n{report}");
}

#[test]
fn modules_of_the_worker_lifecycle_have_no_import_cycle() {
    let daemon = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../agent/daemon/src");
    // Reads `worker` as if it were a crate of its own.
    let root = Path::new("worker/lib.rs");
    let read = |file: &Path| {
        let file = if file == root { Path::new("worker.rs") } else { file };
        let source = fs::read_to_string(daemon.join(file)).ok()?;
        Some(source.replace("crate::", "daemon::").replace("daemon::worker::", "crate::"))
    };

    let graph = module_graph(root, &read);
    assert!(graph.contains_key("prepare"), "{graph:?}");
    assert_eq!(describe_cycles(&graph), "");
}

/// Describes the cycles of a crate that consists of `files`.
fn cycles_in(files: &[(&str, &str)]) -> String {
    let read = |file: &Path| {
        files.iter().find(|(name, _)| Path::new(name) == file).map(|(_, text)| (*text).to_owned())
    };
    describe_cycles(&module_graph(Path::new("src/lib.rs"), &read))
}

#[test]
fn cycle_is_reported_with_the_location_of_each_edge() {
    let report = cycles_in(&[
        ("src/lib.rs", "mod a; mod b; mod c; mod d; pub use c::{Inner as Renamed}; pub use d::*;"),
        ("src/a.rs", "use crate::{\n    a::{self, X},\n    b::{nested::{Y, Z}},\n};"),
        ("src/b/mod.rs", "#[path = \"other.rs\"] mod nested;"),
        ("src/b/other.rs", "\nfn f<'a>(_: &'a str) -> super::super::Renamed {}"),
        ("src/c.rs", "#[cfg(test)]\nuse std::fs;\nconst QUOTE: char = '\"';\nuse crate::Globbed;"),
        ("src/d.rs", "pub struct Globbed;\nmod inline { fn f() { crate::a::g::<u8>() } }"),
    ]);
    let expected = [
        "cycle: a -> b -> c -> d -> a",
        "  a uses b at src/a.rs:3",
        "  b uses c at src/b/other.rs:2",
        "  c uses d at src/c.rs:4",
        "  d uses a at src/d.rs:2",
    ];
    assert_eq!(report.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn comments_strings_test_code_and_local_paths_are_not_dependencies() {
    let b = r##"
        //! See [`crate::a`].
        /* /* nested */ crate::a::X */
        const TEXT: [&str; 2] = ["\" crate::a::X", r#"" crate::a::X"#];
        mod inner { use super::a; }
        struct S { #[cfg(test)] field: crate::a::X, other: u8 }
        #[cfg(test)] impl<T, U> From<crate::a::X> for Pair<T, U> {}
        #[cfg(test)] mod tests { use crate::a::X; }
        #[cfg(test)] #[path = "missing.rs"] mod more_tests;
    "##;
    let with_b = |b: &str| {
        cycles_in(&[
            ("src/lib.rs", "mod a; mod b;"),
            ("src/a.rs", "use crate::b;"),
            ("src/b.rs", b),
        ])
    };
    assert_eq!(with_b(b), "");
    for import in ["use super::a;", "use crate::*;"] {
        assert!(with_b(&format!("{b}{import}")).starts_with("cycle: a -> b -> a\n"), "{import}");
    }
}
