//! Checks the fault table in the docs: every test that it names exists, and every test with a fault
//! or attack number is listed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Returns the workspace root.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the names of all functions with a test attribute.
fn tests() -> &'static BTreeSet<String> {
    static TESTS: LazyLock<BTreeSet<String>> = LazyLock::new(find_tests);
    &TESTS
}

fn find_tests() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let rooms = ["agent", "cli", "coordinator", "libs", "proto", "tests"];
    for path in rooms.iter().flat_map(|room| rust_files(&root().join(room))) {
        collect(&fs_err::read_to_string(&path).expect("text"), &mut found);
    }
    found
}

/// Returns the Rust files below `folder`.
pub(crate) fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs_err::read_dir(folder).expect("a folder").flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        } else if path.is_dir() && !path.ends_with("node_modules") {
            files.extend(rust_files(&path));
        }
    }
    files
}

fn collect(text: &str, found: &mut BTreeSet<String>) {
    let mut is_test = false;
    for line in text.lines().map(str::trim) {
        if line.starts_with("#[") {
            is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
        } else if let Some((_, rest)) = line.split_once("fn ") {
            let name = rest.split(['(', '<']).next().unwrap_or_default();
            if std::mem::take(&mut is_test) {
                found.insert(name.to_owned());
            }
        } else if !line.starts_with("//") {
            // Other lines may separate the attribute from the function only if they are part of a
            // macro call.
            is_test &= line.is_empty() || line.starts_with(')') || line.ends_with(',');
        }
    }
}

fn page() -> String {
    fs_err::read_to_string(root().join("docs/reference/faults.md")).expect("the page")
}

/// Returns the test names in the last column of the page's tables.
fn named() -> Vec<String> {
    let page = page();
    let rows = page.lines().filter(|line| line.starts_with("| ") && line.ends_with(" |"));
    let last = rows.filter_map(|line| line.trim_end_matches(" |").rsplit_once(" | "));
    let names = last.flat_map(|(_, cell)| cell.split(", ").map(str::to_owned).collect::<Vec<_>>());
    let quoted = names.filter_map(|name| {
        name.strip_prefix('`').and_then(|name| name.strip_suffix('`')).map(str::to_owned)
    });
    quoted.collect()
}

#[test]
fn every_test_named_in_the_fault_table_exists() {
    let (tests, named) = (tests(), named());
    assert!(named.len() > 100, "the page is read: {} names", named.len());
    assert!(!tests.contains("collect"), "what is no test is not taken for one");
    let gone: Vec<&String> = named.iter().filter(|name| !tests.contains(*name)).collect();
    assert_eq!(
        gone,
        Vec::<&String>::new(),
        "docs/reference/faults.md names tests that are not there"
    );
}

/// Returns whether `name` has a prefix such as `f7_` or `a24_`.
fn has_number(name: &str) -> bool {
    let number = name.strip_prefix(['a', 'f']).and_then(|rest| rest.split_once('_'));
    number.is_some_and(|(number, _)| number.parse::<u8>().is_ok())
}

#[test]
fn every_numbered_test_is_listed_in_the_fault_table() {
    let named: BTreeSet<String> = named().into_iter().collect();
    let tests = tests();
    let left_out: Vec<&String> = tests.difference(&named).filter(|name| has_number(name)).collect();
    assert_eq!(left_out, Vec::<&String>::new(), "docs/reference/faults.md leaves them out");
}

/// Every attack from A1 to A45 and every fault from F1 to F45 has a test, unless the page explains
/// why not.
#[test]
fn every_fault_and_every_attack_has_a_row() {
    let (named, page) = (named(), page());
    let (_, excused) = page.split_once("## Without a test of their own").expect("the last part");
    let excused: BTreeSet<&str> = excused.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    let is_missing = |number: &String| {
        let test = format!("{}_", number.to_lowercase());
        !excused.contains(number.as_str()) && !named.iter().any(|name| name.starts_with(&test))
    };
    let all = (1..=45).flat_map(|number| [format!("A{number}"), format!("F{number}")]);
    assert_eq!(all.filter(is_missing).collect::<Vec<_>>(), Vec::<String>::new());
}
