//! Checks that the pages and sections which messages and comments name exist in the docs, and that
//! `runyard docs` prints them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::offline::{Home, code, err, out};

/// What the messages of released binaries name. These must resolve even if no source names them.
const RELEASED_REFERENCES: &str = r#"
docs/guide/install.md
docs/guide/recover.md, "Fix clock skew"
docs/guide/recover.md, "Rotate the CA"
docs/reference/health.md
"#;
const SOURCE_FOLDERS: [&str; 8] =
    ["agent", "cli", "coordinator", "deploy", "examples", "libs", "proto", "tests"];
const SOURCE_EXTENSIONS: [&str; 9] =
    ["json", "proto", "py", "rs", "sh", "ts", "tsx", "yaml", "yml"];

#[test]
fn docs_paths_in_sources_exist() {
    let mut failures = Vec::new();
    for path in SOURCE_FOLDERS.iter().flat_map(|folder| source_files(&root().join(folder))) {
        let bytes = fs_err::read(&path).expect("the file is readable");
        for reference in broken_references(&String::from_utf8_lossy(&bytes)) {
            failures.push(format!("{}: {reference}", path.display()));
        }
    }
    assert!(failures.is_empty(), "the docs lack these pages or sections: {failures:#?}");
}

#[test]
fn docs_paths_in_released_messages_exist() {
    assert_eq!(broken_references(RELEASED_REFERENCES), Vec::<String>::new());
}

#[test]
fn missing_pages_anchors_and_headings_are_found() {
    for name in ["guide/gone.md", "guide/install.md#gone", r#"guide/install.md, \"Gone\""#] {
        assert_eq!(broken_references(&format!("see docs/{name}.")).len(), 1, "{name}");
    }
}

#[test]
fn docs_prints_what_each_message_names() {
    let mut named = BTreeSet::from_iter(references(RELEASED_REFERENCES));
    // The help's source is comments, which are skipped below.
    named.extend(references(&read("docs/reference/cli.md")));
    for path in SOURCE_FOLDERS.iter().flat_map(|folder| source_files(&root().join(folder))) {
        if path.strip_prefix(root()).expect("a source").iter().any(|part| part == "tests") {
            continue;
        }

        let bytes = fs_err::read(&path).expect("the file is readable");
        for line in String::from_utf8_lossy(&bytes).lines() {
            if line.contains(".md") && !line.trim_start().starts_with(['/', '#', '*']) {
                named.extend(references(line));
            }
        }
    }
    assert!(named.len() > references(RELEASED_REFERENCES).len(), "{named:?}");

    let home = Home::new();
    for (path, section) in named {
        let text = docs(&home, &[&format!("{path}{section}")]);
        let first_line = text.lines().next().expect("a heading");
        if section.is_empty() {
            assert_eq!(Some(first_line), read(&path).lines().next());
        } else {
            assert!(is_heading_of(first_line, &section), "{path}{section}: {first_line}");
        }
    }
}

#[test]
fn docs_lists_the_guides_and_reference_pages_of_the_contents() {
    let contents = read("docs/SUMMARY.md");
    let expected: Vec<&str> = contents
        .lines()
        .filter_map(|line| line.split_once("](")?.1.strip_suffix(".md)"))
        .filter(|name| name.starts_with("guide/") || name.starts_with("reference/"))
        .chain(["changelog"])
        .collect();
    let listed = docs(&Home::new(), &["-q"]);
    assert_eq!(Vec::from_iter(listed.lines()), expected, "update `PAGES` in the CLI");
}

#[test]
fn docs_takes_names_links_and_pasted_messages() {
    let home = Home::new();
    let page = read("docs/guide/recover.md");
    for name in ["recover", "guide/recover", "../guide/recover.md", "docs/guide/recover.md."] {
        assert_eq!(docs(&home, &[name]), page, "{name}");
    }

    // A shell splits a pasted message after the comma.
    let section = docs(&home, &["docs/guide/recover.md,", "Rotate the CA"]);
    assert_eq!(section, docs(&home, &["recover#rotate-the-ca."]));
    assert!(page.contains(&section) && section.len() < page.len(), "{section}");
}

#[test]
fn docs_refuses_unknown_and_ambiguous_names() {
    let home = Home::new();
    for (name, exit_code, remedy) in [
        ("", 5, "lists"),
        ("design/serving.md", 5, "source"),
        ("tutoral", 5, "try guide/tutorial"),
        ("deployment", 5, "try guide/deploy"),
        ("rollback", 5, "reference/releases"),
        ("./Recover.md#gone", 5, "rotate"),
        ("pipeline", 3, "reference/pipeline"),
    ] {
        let output = home.run(&["docs", name]);
        assert_eq!(code(&output), exit_code, "{name}");
        assert!(err(&output).contains(remedy), "{}", err(&output));
    }
}

fn docs(home: &Home, arguments: &[&str]) -> String {
    let output = home.run(&[&["docs"], arguments].concat());
    assert_eq!(code(&output), 0, "{}", err(&output));
    out(&output)
}

pub(crate) fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

fn read(path: &str) -> String {
    fs_err::read_to_string(root().join(path)).expect("the page is readable")
}

pub(crate) fn source_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs_err::read_dir(folder).expect("a folder").flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with('.') || path.ends_with("node_modules") {
            continue;
        }

        let extension = path.extension().and_then(|text| text.to_str()).unwrap_or_default();
        if path.is_dir() {
            files.extend(source_files(&path));
        } else if SOURCE_EXTENSIONS.contains(&extension) {
            files.push(path);
        }
    }
    files
}

/// Returns the references in `text` that lead to no page or section.
fn broken_references(text: &str) -> Vec<String> {
    let is_broken = |(path, section): &(String, String)| {
        let Ok(page) = fs_err::read_to_string(root().join(path)) else { return true };
        !section.is_empty() && !page.lines().any(|line| is_heading_of(line, section))
    };
    references(text).into_iter().filter(is_broken).map(|(path, section)| path + &section).collect()
}

/// Returns each page's path in `text`, and the section after it, which may be empty.
fn references(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for after in text.split("docs/").skip(1) {
        let name = leading_name(after);
        let Some(rest) = after[name.len()..].strip_prefix(".md") else { continue };
        // Other paths belong to the repositories that tests make up.
        let parts = ["benchmarks", "design/", "guide/", "reference/"];
        if parts.iter().any(|part| name.starts_with(*part)) {
            found.push((format!("docs/{name}.md"), named_section(rest).unwrap_or_default()));
        }
    }
    found
}

/// Returns the `#anchor` or `, "Heading"` with which the text after a page's path starts.
fn named_section(text: &str) -> Option<String> {
    if let Some(anchor) = text.strip_prefix('#') {
        return Some(format!("#{}", leading_name(anchor)));
    }
    let quoted = text.strip_prefix(", ")?.trim_start_matches('\\').strip_prefix('"')?;
    quoted.split(['"', '\\']).next().map(|heading| format!(", \"{heading}\""))
}

fn is_heading_of(line: &str, section: &str) -> bool {
    line.starts_with('#') && anchor_of(line) == anchor_of(section)
}

fn leading_name(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && !"/-_".contains(c)).next().unwrap_or_default()
}

fn anchor_of(heading: &str) -> String {
    let kept: String =
        heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect();
    kept.trim().to_lowercase().replace(' ', "-")
}
