//! Tests of messages about characters and commas that YAML does not read as the user meant.

use crate::common::{clean, only, refused, with_stages, with_task};

#[test]
fn invalid_names_are_quoted_as_typed() {
    let found = only(&with_stages("  größe: { run: x }\n"));
    assert!(found.contains("`größe` is not a valid"), "{found}");
    let found = only(&with_stages("  tr\u{430}in: { run: x }\n"));
    assert!(found.ends_with("(U+0430)"), "{found}");
    let found = only(&with_task("image: bücher"));
    assert!(found.contains("`bücher`"), "{found}");
}

#[test]
fn lookalike_that_breaks_the_file_is_named_on_its_line() {
    for (line, expected) in [
        ("timeout:\u{a0}1h", "6:13 RY0101 line 6 contains a no-break space (U+00A0)"),
        ("timeout\u{ff1a}1h", "6:12 RY0101 line 6 contains a full-width colon (U+FF1A)"),
        ("timeout:\u{200b} 1h", "6:13 RY0101 line 6 contains an invisible character (U+200B)"),
        ("timeout: \u{201c}1h\u{201d}", "6:14 RY0101 line 6 contains a curly quote (U+201C)"),
    ] {
        assert_eq!(only(&with_task(&format!("{line}\nenv: {{ A: 'a\u{a0}b' }}"))), expected);
    }
    let first_line = only("name:\u{a0} x\nversion: 3\nstages: { a: { run: x } }\n");
    assert_eq!(first_line, "1:6 RY0101 line 1 contains a no-break space (U+00A0)");
    let indented = refused(&with_stages("\u{a0}\u{a0}a:\n\u{a0}\u{a0}\u{a0}\u{a0}run: x\n"));
    assert!(indented.iter().all(|d| d.message.contains("no-break space")), "{indented:?}");
}

#[test]
fn lookalikes_in_comments_and_strings_are_not_blamed() {
    let harmless = "# a:\u{a0}b\nenv: { A: 'a:\u{a0}b \u{2013} c' }";
    clean(&with_task(harmless));
    let found = only(&with_task(&format!("{harmless}\ntimeout: soon")));
    assert!(found.contains("RY0110"), "{found}");
}

#[test]
fn comma_that_splits_a_value_in_a_flow_map_is_explained() {
    for (keys, help) in [
        ("metric: exact_match,strict-match, min: 0.5", "`metric: \"exact_match,strict-match\"`"),
        ("metric: correct, min: 0,95", "`0.95`"),
    ] {
        let found = refused(&with_stages(&format!(
            "  e: {{ run: x, results: r.csv }}\n  g: {{ gate: {{ results: e, checks: {{ a: {{ {keys} }} }} }} }}\n"
        )));
        assert!(found[0].help.as_ref().is_some_and(|text| text.contains(help)), "{found:?}");
    }
}
