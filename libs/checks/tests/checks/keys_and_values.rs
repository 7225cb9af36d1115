//! Tests `unique` and `values`.

use crate::check;

#[test]
fn key_that_repeats_in_another_file_and_format_is_located() {
    let files = [("test.jsonl", "{\"id\":1}\n{\"id\":27}\n"), ("train.csv", "ID\n2.0\n27.0\n")];
    assert_eq!(
        check(&files, "{ unique: id }").failures,
        [
            "column `id` must be unique, but `27` is in line 2 of test.jsonl and in line 3 of train.csv \
          (1 of 4 rows repeat an earlier one)"
        ]
    );
    let apart = check(&files, "{ files: train.csv, unique: id }");
    assert_eq!(apart.passed, ["1 unique key: 2 rows in 1 file matching `train.csv`"]);
}

#[test]
fn keys_keep_all_their_digits_and_null_keys_are_named() {
    let ids = "id,n\n7,1\n007,1\n1.1,1\n1.10,1\n9007199254740992,1\n9007199254740993,1\n,1\nNA,1\n";
    let report = check(&[("a.csv", ids)], "{ unique: id }");
    assert_eq!(report.failures, [""; 0]);
    assert_eq!(report.warnings, ["`unique` left out 2 rows in which column `id` is null"]);
}

#[test]
fn several_columns_are_one_key() {
    let checks = "{ unique: [user, day] }";
    let files = [("day=1/a.csv", "user\n11\n1\n"), ("day=11/a.csv", "user\n1\n")];
    assert_eq!(check(&files, checks).failures, [""; 0]);

    let report = check(&[("a.csv", "day,user\n,a\n1,a\n,a\n")], checks);
    let start =
        "the key `user`, `day` must be unique, but `a`, null is in line 2 of a.csv and in line 4";
    assert!(report.failures.concat().starts_with(start), "{report:?}");
}

#[test]
fn allowed_values_are_compared_by_meaning() {
    let checks = "{ values: { label: [0, 1], ok: [true], country: [DE, \"NA\"], zip: [\"007\"] } }";
    let good = "label,ok,country,zip\n1.0,TRUE,\"NA\",007\n00,t,DE,007\n,,,\n1,true,DE,007\n";
    assert_eq!(check(&[("a.csv", good)], checks).passed, ["4 value lists: 4 rows in 1 file"]);

    let bad = "label,ok,country,zip\n7,f,de,7\n-1,t,DE,007\n";
    assert_eq!(
        check(&[("a.csv", bad)], checks).failures,
        [
            "a.csv: column `country` must be one of `DE`, `NA`, but line 2 has `de`",
            "a.csv: column `label` must be one of `0`, `1`, but line 2 has `7` (2 rows have other values)",
            "a.csv: column `ok` must be one of `true`, but line 2 has `f`",
            "a.csv: column `zip` must be one of `007`, but line 2 has `7`",
        ]
    );
}

#[test]
fn two_checks_keep_their_own_lists_for_one_column() {
    let report = check(&[("a.csv", "n\n2\n")], "{ values: { n: [1, 2] } }, { values: { n: [1] } }");
    assert_eq!((report.passed.len(), report.failures.len()), (1, 1), "{report:?}");
}

#[test]
fn json_table_that_another_check_recognizes_is_searched_for_repeats() {
    let rows = r#"{"0": {"n": 1}, "1": {"n": 1, "id": 7}, "2": {"n": 1, "id": 7}}"#;
    let report = check(&[("a.json", rows)], "{ unique: id }, { columns: [n] }");
    assert!(report.failures.concat().contains("must be unique, but `7`"), "{report:?}");
}

#[test]
fn label_that_passes_only_after_trimming_gets_a_warning() {
    let checks = "{ values: { label: [cat, dog], size: [3] } }";
    let report = check(&[("a.csv", "size,label\r\n 3,dog\r\n3,cat \r\n")], checks);
    assert_eq!((report.failures.len(), report.warnings.len()), (0, 1), "{report:?}");
    let start = "a.csv: column `label` passes `values` only after trimming: line 3 has `cat `";
    assert!(report.warnings[0].starts_with(start), "{report:?}");
}
