//! Checks that the pages and sections which messages and comments name exist in the docs.

use std::path::{Path, PathBuf};

use crate::faults::root;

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

fn source_files(folder: &Path) -> Vec<PathBuf> {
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
    let mut broken = Vec::new();
    for after in text.split("docs/").skip(1) {
        let name = leading_name(after);
        let Some(rest) = after[name.len()..].strip_prefix(".md") else { continue };
        // Other paths belong to the repositories that tests make up.
        if !["benchmarks", "design/", "guide/", "reference/"]
            .iter()
            .any(|part| name.starts_with(*part))
        {
            continue;
        }

        let path = format!("docs/{name}.md");
        let Ok(page) = fs_err::read_to_string(root().join(&path)) else {
            broken.push(path);
            continue;
        };
        if let Some(anchor) = named_section(rest)
            && !page.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor)
        {
            broken.push(format!("{path}#{anchor}"));
        }
    }
    broken
}

/// Returns the anchor that the text after a page's path names, as `#anchor` or as `, "Heading"`.
fn named_section(text: &str) -> Option<String> {
    if let Some(anchor) = text.strip_prefix('#') {
        return Some(leading_name(anchor).to_owned());
    }
    let quoted = text.strip_prefix(", ")?.trim_start_matches('\\').strip_prefix('"')?;
    quoted.split('"').next().map(anchor_of)
}

fn leading_name(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && !"/-_".contains(c)).next().unwrap_or_default()
}

fn anchor_of(heading: &str) -> String {
    let kept: String =
        heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect();
    kept.trim().to_lowercase().replace(' ', "-")
}
