//! Tests `overlap:`.

use std::path::Path;

use runyard_checks::{OverlapReport, find_overlap};

use crate::write_files;

/// `settings` are the keys of an `overlap:` whose inputs are `a` and `b`.
fn compare_paths(train: &Path, test: &Path, settings: &str) -> OverlapReport {
    let file = format!(
        "version: 3\nname: t\nstages:\n  s:\n    run: x\n    \
         inputs: {{ a: 'dataset://a', b: 'dataset://b' }}\n    overlap: {{ {settings} }}\n"
    );
    let parsed = runyard_pipeline::parse("runyard.yaml", &file).expect("the settings are valid");
    find_overlap(train, test, &parsed.pipeline.stages[0].overlap[0])
}

fn compare(train: &[(&str, &str)], test: &[(&str, &str)], settings: &str) -> OverlapReport {
    let settings = format!("train: a, test: b, {settings}");
    compare_paths(write_files(train).path(), write_files(test).path(), &settings)
}

#[test]
fn both_counts_are_reported_and_match_chooses_the_one_for_max() {
    let train = [("a.csv", "text\nHELLO!\nother\n"), ("b/c.csv", "text\nhello\nGood bye\n")];
    let test = [("t.csv", "text\nnew\ngoodbye\nhello\nnewer\n")];

    let report = compare(&train, &test, "on: text, max: 25%");
    let matches = [
        "test line 3 of t.csv = training line 3 of b/c.csv (normalized)",
        "test line 4 of t.csv = training line 2 of b/c.csv (exact)",
    ];
    assert_eq!(report.matches, matches);
    let failure = report.outcome.expect_err("half of the rows leak");
    let expected = "2 of 4 test rows (50%) are in the training data, but `max` is 25%: 1 exactly, and 1 \
                    more after normalizing text. Remove the rows";
    assert!(failure.starts_with(expected), "{failure}");
    assert!(runyard_pipeline::OverlapCheck::is_limit_exceeded(&failure));

    let report = compare(&train, &test, "on: text, max: 25%, match: exact");
    assert_eq!(report.matches, matches);
    assert!(
        report.outcome.expect("it is at the limit").starts_with("1 of 4 test rows (25%) is in")
    );
}

#[test]
fn equal_values_match_exactly_across_formats() {
    let csv = "n,x,at,ok,code,gap\n1, 1.50,2024-03-01 10:00:00,True,1.10,\n0,1e-05,2024-03-01,false,a,NA\n";
    let json = r#"{"n":1.0,"x":1.5,"at":"2024-03-01T12:00:00+02:00","ok":true,"code":"1.10","gap":null}
{"n":-0.0,"x":0.00001,"at":"2024-03-01T00:00:00","ok":false,"code":"a"}"#;
    let report = compare(&[("a.csv", csv)], &[("b.jsonl", json)], "on: [n, x, at, ok, code, gap]");
    assert!(
        report
            .outcome
            .is_err_and(|failure| failure.contains("(100%)") && failure.contains("all exactly"))
    );

    let same = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tables/tests/files/same");
    for other in ["brotli.parquet", "zstd.feather", "list.json.gz", "partitioned"] {
        let settings = "train: a, test: b, on: [id, y_true], match: exact";
        let outcome = compare_paths(&same.join(other), &same.join("plain.csv"), settings).outcome;
        assert!(
            outcome.as_ref().is_err_and(|text| text.contains("(100%)")),
            "{other}: {outcome:?}"
        );
    }
}

#[test]
fn different_values_and_nulls_do_not_match() {
    let train = "a,b\n15,x\n9007199254740993,x\n7,x\nab,c\n,x\n,\n";
    let test = "a,b\n-1.5,x\n9007199254740992,x\n007,x\na,bc\n?,x\n,\n";
    let report = compare(&[("a.csv", train)], &[("b.csv", test)], "on: [a, b]");
    assert_eq!(report.outcome, Ok("none of 5 test rows is among 5 training rows".to_owned()));
}

#[test]
fn column_in_two_notations_is_reported() {
    let train = [("a.csv", "day,price\n2024-03-01,1234.5\n2024-03-02,2\n")];
    let test = [("b.csv", "day,price\n01.03.2024,1234.5 EUR\n02.03.2024,2\n")];

    let failure = compare(&train, &test, "on: day").outcome.expect_err("nothing can match");
    assert!(failure.contains("`day` has dates in the training data, but text in"), "{failure}");
    let with_nulls = [[("a.csv", "n,label\n1,true\n2,\n")], [("b.csv", "n,label\n1,1\n2,\n")]];
    compare(&with_nulls[0], &with_nulls[1], "on: [n, label]")
        .outcome
        .expect_err("only nulls match");

    let warnings = compare(&train, &test, "on: price").warnings.join("; ");
    assert!(warnings.contains("but numbers and text in the test data"), "{warnings}");
}

#[test]
fn files_select_the_two_splits_of_one_folder() {
    let files = [("train/a.csv", "id\n1\n2\n"), ("train/b.xlsx", "x"), ("test/a.csv", "id\n3\n")];
    let dir = write_files(&files);
    let sides = "train: { input: a, files: train/ }, test: { input: a, files: test/ }, on: id";

    let report = compare_paths(dir.path(), dir.path(), sides);
    assert!(report.outcome.is_ok(), "{report:?}");
    assert!(report.warnings[0].starts_with("in the training data, train/b.xlsx was not checked"));
}

#[test]
fn side_that_cannot_be_compared_fails() {
    let good = [("a.csv", "id,text\n1,a\n")];
    for (file, words) in [
        (("a.csv", "id,body\n1,a\n"), "a.csv: column `text` is missing"),
        (("a.csv", "id,text\n1,\n"), "has no row with a value in `text`"),
        (("a.csv", "id,text\n"), "has no row with a value in `text`"),
        (("a.png", "x"), "has no table"),
        (("a.parquet", "PAR1 cut off"), "a.parquet: "),
    ] {
        let reports = [
            ("training", compare(&[file], &good, "on: text, max: 100%")),
            ("test", compare(&good, &[file], "on: text, max: 100%")),
        ];
        for (side, report) in reports {
            let failure = report.outcome.expect_err(words);
            assert!(failure.contains(words), "{failure}");
            assert!(failure.contains(&format!("the {side} data")), "{failure}");
        }
    }
}

#[test]
fn a_path_compares_single_turns_of_chats() {
    let train = r#"{"m":[{"role":"system","content":"Be kind"},{"role":"user","content":"one"},{"role":"assistant","content":"OK"},{"role":"user","content":"two"}]}
{"m":[{"role":"human","content":"three"}]}"#;
    let test = r#"{"m":[{"role":"user","content":[{"type":"text","text":"Two?"}]}]}
{"m":[{"role":"user","content":"ONE"},{"role":"user","content":"two"}]}
{"m":[{"role":"system","content":"Be kind"},{"role":"user","content":"OK"}]}"#;
    let on = |path| compare(&[("a.jsonl", train)], &[("b.jsonl", test)], &format!("on: '{path}'"));

    let report = on("m[role=user].content");
    let matches = [
        "test line 1 of b.jsonl = training line 1 of a.jsonl (normalized)",
        "test line 2 of b.jsonl = training line 1 of a.jsonl (exact)",
    ];
    assert_eq!(report.matches, matches);
    assert!(report.warnings.concat().contains("left out 1 training row with no value"));
    assert!(report.outcome.is_err_and(|failure| failure.starts_with("2 of 3 test rows")));

    for (path, count) in [
        ("m", 0),
        ("m.0.content", 1),
        ("m[role=user][0].content", 1),
        ("m[-1].content", 2),
        ("m[*].content", 3),
    ] {
        assert_eq!(on(path).matches.len(), count, "{path}");
    }
    assert!(on("m[0].typo").outcome.is_err_and(|failure| failure.contains("no row with a value")));
}

#[test]
fn a_column_named_like_a_path_matches_that_path_in_another_file() {
    let (train, test) = ([("a.csv", "q,q.text\nx,hi\n")], [("b.json", r#"[{"q":{"text":"hi"}}]"#)]);
    assert_eq!(compare(&train, &test, "on: q.text").matches.len(), 1);
}
