//! Tests of the patterns that select branches, tags and paths.

use runyard_pipeline::PatternDialect::{Code, Include, Plain, Trigger};
use runyard_pipeline::{
    PathPatterns, PatternDialect, PatternError, PullRequestTrigger, PushTrigger, any_path_matches,
    check_pattern, matches_base, matches_patterns, matches_ref, skips_ci,
};

const DIALECTS: [PatternDialect; 4] = [Code, Plain, Include, Trigger];

fn list(words: &str) -> Vec<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn each_dialect_keeps_its_released_meaning() {
    // The patterns, a path, and the dialects that select it.
    let table: &[(&str, &str, &[PatternDialect])] = &[
        ("*.py", "a.py", &DIALECTS),
        ("*.py", ".a.py", &DIALECTS),
        ("*.py", "a.PY", &[]),
        ("{a,b}[0-9]", "b1", &DIALECTS),
        (r"a\*", "a*", &DIALECTS),
        (r"a\*", "ab", &[]),
        ("src/**/*.py", "src/a.py", &DIALECTS),
        ("src/**/*.py", "src/x/y/a.py", &DIALECTS),
        ("*.py", "src/a.py", &[Code, Include]),
        ("src/*.py", "src/x/a.py", &[Code]),
        ("a?b", "a/b", &[Code]),
        ("src/**.py", "src/x/a.py", &[Code, Trigger]),
        ("a.py", "src/a.py", &[Include]),
        ("src", "src/a.py", &[Code, Include]),
        ("src/", "src/a.py", &[Code, Include]),
        ("src/", "src", &[]),
        ("./a", "a", &[Plain, Include]),
        ("/a", "a", &[Include]),
        ("/a", "src/a", &[]),
        ("* !a", "a", &[Code, Plain]),
        ("* !a a", "a", &DIALECTS),
        ("b !a", "!a", &[Code, Plain]),
        ("!a", "b", &[Include]),
        ("", "a", &[Include]),
    ];
    for (patterns, path, selecting_dialects) in table {
        for dialect in DIALECTS {
            let matcher = PathPatterns::new(dialect, &list(patterns)).expect("valid patterns");
            let expected = selecting_dialects.contains(&dialect);
            assert_eq!(matcher.matches(path), expected, "{dialect:?}: `{patterns}` on `{path}`");
        }
    }
}

#[test]
fn invalid_pattern_is_named_or_skipped_in_every_dialect() {
    for dialect in DIALECTS {
        let error = PathPatterns::new(dialect, &["b", "a["]).expect_err("an unclosed class");
        assert!(matches!(error, PatternError::Invalid { pattern, .. } if pattern == "a["));

        let matcher = PathPatterns::lenient(dialect, &["b", "a["]);
        assert!(matcher.matches("b") && !matcher.matches("a["), "{dialect:?}");
    }
}

#[test]
fn star_stops_at_a_slash_and_the_last_match_wins() {
    for (patterns, matching, others) in [
        ("", "", "main"),
        ("main", "main", "Main main2 a/main"),
        ("*", "main", "a/b"),
        ("*.py", "a.py", "src/a.py"),
        ("**", "main a/b/c", ""),
        ("release/*", "release/1", "release/1/fix release"),
        ("src/**", "src/a src/a/b", "src2/a a/src/b"),
        ("**/a.md", "a.md x/y/a.md", "xa.md"),
        ("**.py", "a.py src/a.py src/x/y/a.py", "a.pyc"),
        ("fix**", "fix fix-1 fix/1 fix-a/b/c", "a/fix"),
        ("** !docs/** docs/api/**", "a docs/api/x", "docs/x"),
        ("!a a", "a", ""),
    ] {
        for (names, expected) in [(matching, true), (others, false)] {
            for name in list(names) {
                assert_eq!(matches_patterns(&list(patterns), &name), expected, "{patterns} {name}");
            }
        }
    }
}

#[test]
fn push_matches_every_branch_unless_it_lists_branches_or_tags() {
    let matched = |branches, tags| {
        let push = PushTrigger { branches: list(branches), tags: list(tags), ..Default::default() };
        ["refs/heads/main", "refs/heads/v1", "refs/tags/v1", "refs/pull/1/head"]
            .map(|name| matches_ref(&push, name))
    };
    assert_eq!(matched("", ""), [true, true, false, false]);
    assert_eq!(matched("main", ""), [true, false, false, false]);
    assert_eq!(matched("", "v*"), [false, false, true, false]);
    assert_eq!(matched("main", "v*"), [true, false, true, false]);
}

#[test]
fn empty_base_and_path_filters_accept_anything() {
    assert!(matches_base(&PullRequestTrigger::default(), "any"));
    let pull = PullRequestTrigger { branches: list("main"), ..Default::default() };
    assert!(matches_base(&pull, "main") && !matches_base(&pull, "dev"));
    assert!(any_path_matches(&[], &[]));
    assert!(any_path_matches(&list("** !*.md"), &list("a.md a.py")));
    assert!(!any_path_matches(&list("** !*.md"), &list("a.md")));
}

#[test]
fn invalid_patterns_are_refused_and_match_nothing() {
    for pattern in ["", "!", "a[", "{a", "a\\", "a\nb", &"a".repeat(257)] {
        assert!(check_pattern(pattern).is_err(), "{pattern:?}");
        assert!(!matches_patterns(&[pattern.to_owned()], pattern));
    }
}

#[test]
fn skip_markers_are_found_in_any_case() {
    assert!(["a [skip ci]", "a\n\n[CI Skip]", "[NO CI]"].into_iter().all(skips_ci));
    assert!(!skips_ci("skip ci"));
}
