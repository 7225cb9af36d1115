//! Checks that no code decides by the text of one of Runyard's own messages. A reason, note or error that
//! code reads must have a kind. `FrozenText` has the sentences for which it is too late.

use std::path::Path;

use regex_lite::Regex;

use crate::docs_paths::{root, source_files};

const EXEMPT_FILES: &[&str] = &[
    // It is a part of the tests.
    "libs/blobs/src/store/collect/model.rs",
    // These read the messages of other programs.
    "agent/daemon/src/worker/logged_error/parse.rs",
    "agent/devices/src/kernel_log.rs",
    "coordinator/forge/src/api.rs",
    "coordinator/history/src/read_model/store.rs",
    "libs/blobs/src/store/backend/bucket.rs",
    "libs/pipeline/src/yaml.rs",
];

/// The names of values that are messages.
#[rustfmt::skip]
const MESSAGES: &[&str] = &[
    "reason", "message", "warning", "note", "remark", "sentence", "problem", "status", "summary", "render()",
    "error.to_string()",
];
/// The methods that search a text.
#[rustfmt::skip]
const SEARCHES: &[&str] = &[
    "contains", "starts_with", "ends_with", "strip_prefix", "strip_suffix", "split_once", "rsplit_once", "find",
    "includes", "startsWith", "endsWith", "indexOf", "match", "replace", "startswith", "endswith", "removeprefix", "removesuffix",
];

/// Returns whether a line is worth the pattern, which is slow without optimization.
fn may_search(line: &str) -> bool {
    let mut called = line.split('.').skip(1).filter_map(|call| Some(call.split_once('(')?.0));
    line.contains("= \"")
        || called.any(|name| SEARCHES.contains(&name) || ["exec", "test"].contains(&name))
}

/// Matches a search for words in a value that is named like a message, in Rust, TypeScript or Python.
fn search_pattern() -> Regex {
    let message =
        format!(r"({})s?(\(\))?", MESSAGES.join("|").replace('(', r"\(").replace(')', r"\)"));
    let search = SEARCHES.join("|");
    let words = r#"&?(format!\()?("[^"\n]*[a-z]{3}[^"\n]*"|/[^/\n]*[a-z]{3}|[A-Z_]{3,}\)|[A-Za-z]+::[A-Z_]{3,}\))"#;
    let by_method = format!(r"({message})\??\s*\.({search})\(\s*{words}");
    let by_regex = format!(r"[a-z]{{3}}[^/\n]*/[a-z]*\.(exec|test)\([\w.]*({message})\)");
    let by_equality = format!(r#"({message}) [!=]==? "[a-z]+ [a-z ]+""#);
    Regex::new(&[by_method, by_regex, by_equality].join("|")).expect("a pattern")
}

fn is_product_code(path: &str) -> bool {
    let is_test =
        path.split(['/', '.', '_']).any(|part| matches!(part, "test" | "tests" | "testing"));
    let is_code = [".rs", ".ts", ".tsx", ".py"].iter().any(|extension| path.ends_with(extension));
    is_code && !is_test && !path.contains("node_modules") && !EXEMPT_FILES.contains(&path)
}

#[test]
fn no_code_decides_by_the_text_of_a_message() {
    let (root, pattern) = (root(), search_pattern());
    let mut found = Vec::new();
    for path in ["agent", "cli", "coordinator", "deploy", "libs", "proto"]
        .iter()
        .flat_map(|it| source_files(&root.join(it)))
    {
        let name = path.strip_prefix(root).ok().and_then(Path::to_str).expect("a relative path");
        if is_product_code(name) {
            let source = fs_err::read_to_string(&path).expect("the file is readable");
            let lines: Vec<&str> =
                source.lines().take_while(|line| !line.ends_with("mod tests {")).collect();
            // The formatter may put the method on a line of its own.
            let pairs =
                lines.windows(2).filter(|pair| may_search(pair[1])).map(|pair| pair.join("\n"));
            for pair in pairs.filter(|pair| MESSAGES.iter().any(|name| pair.contains(name))) {
                found.extend(
                    pattern.find(&pair).map(|search| format!("{name}: {}", search.as_str())),
                );
            }
        }
    }
    assert!(found.is_empty(), "give these messages a kind, and decide by that: {found:#?}");
}

#[test]
fn the_usual_ways_of_deciding_by_text_are_found() {
    let pattern = search_pattern();
    for code in [
        r#"error.message().contains("is protected")"#,
        r#"message.ends_with(" missing")"#,
        "reason.ends_with(CLOSED_REASON)",
        r#"gate.reason.startsWith("inconclusive, waits")"#,
        "/^(.*) did not succeed$/.exec(reason)",
        r#"task.reason === "no change""#,
        r#"reason.endswith(" did not succeed")"#,
    ] {
        assert!(may_search(code) && pattern.is_match(code), "{code}");
    }
    assert!(
        !pattern
            .is_match(r#"reason.split_once('\n'); path.ends_with(".yaml"); status == "running""#)
    );
}
