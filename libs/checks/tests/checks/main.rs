//! Tests summaries and checks on files in each format.

mod changed_files;
mod copies;
mod drift;
mod false_alarms;
mod keys_and_values;
mod ordinary_tables;
mod overlap;
mod requests;
mod samples;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use runyard_checks::{CheckReport, FileSummary, run_checks, summarize};
use runyard_pipeline::DataCheck;

/// Returns a file that pandas, polars or pyarrow wrote.
fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../evaluation/tests/files").join(name)
}

fn parse_checks(checks: &str) -> Vec<DataCheck> {
    let file = format!(
        "version: 3\nname: t\nstages:\n  a:\n    run: x\n    \
         outputs: {{ model: {{ path: m, register: m }} }}\n    inputs:\n      \
         d: {{ from: 'dataset://d', checks: [{checks}] }}\n"
    );
    let parsed = runyard_pipeline::parse("runyard.yaml", &file).expect("the checks are valid");
    let stage = &parsed.pipeline.stages[0];
    stage.inputs.values().next().expect("one input").checks.clone()
}

fn check_path(input: &Path, checks: &str) -> CheckReport {
    run_checks(input, &parse_checks(checks), &BTreeMap::new())
}

fn write_files(files: &[(&str, impl AsRef<[u8]>)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, content) in files {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(path, content).expect("a file");
    }
    dir
}

fn check(files: &[(&str, impl AsRef<[u8]>)], checks: &str) -> CheckReport {
    check_path(write_files(files).path(), checks)
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text).expect("memory is writable");
    encoder.finish().expect("memory is writable")
}

#[test]
fn the_same_rows_pass_in_every_text_form() {
    let checks = "{ columns: { id: int, note: string, at: timestamp, ok: bool, p: float }, \
                  min-rows: 2, max-nulls: { p: 50%, id: 0 }, ranges: { p: [0, 1] } }";
    let csv =
        "id,note,at,ok,p\n1,\"a,\nb\",2024-02-29,True,1\n2,7,2024-03-01T10:00:00Z,false,NaN\n";
    let json = br#"{"id":1,"note":"NaN \" ","at":"2024-02-29","ok":true,"p":NaN}

{"id":2,"note":"7","at":"2024-03-01 10:00:00","ok":false,"p":0.5}"#;
    for (name, content) in [
        ("a.csv", csv.as_bytes().to_vec()),
        ("a.CSV", format!("\u{feff}{}", csv.replace(',', ";").replace('\n', "\r\n")).into_bytes()),
        ("cr.csv", csv.replace('\n', "\r").into_bytes()),
        ("a.tsv", csv.replace(',', "\t").into_bytes()),
        ("a.csv.gz", gzip(csv.as_bytes())),
        ("a.jsonl", json.to_vec()),
    ] {
        let report = check(&[(name, content), ("README.md", b"text".to_vec())], checks);
        assert_eq!(report.failures, [""; 0], "{name}");
        let passed = "at least 2 rows, 5 columns, 2 null limits, 1 range: 2 rows in 1 file";
        assert_eq!(report.passed, [passed], "{name}");
    }
}

#[test]
fn a_failure_names_the_file_column_line_and_value() {
    let text = "id,age\n1,30\n\n2,150\n3.5,\n4,-1\n";
    for text in [text.to_owned(), text.replace('\n', "\r\n")] {
        let checks = "{ columns: { id: int, label: any }, ranges: { age: [0, 120] } }";
        assert_eq!(
            check(&[("train/a.csv", text.as_bytes())], checks).failures,
            [
                "train/a.csv: column `age` must be at least 0, but line 6 has -1",
                "train/a.csv: column `age` must be at most 120, but line 4 has 150",
                "train/a.csv: column `id` must be int, but line 5 has `3.5`",
                "train/a.csv: column `label` is missing; the file has `id`, `age`",
            ]
        );
    }
}

#[test]
fn rows_and_nulls_are_counted_over_the_selected_files() {
    let files: [(&str, &[u8]); 4] = [
        ("train/a.csv", b"x,y\n1,\n2,1\n"),
        ("train/b.jsonl", b"{\"x\":1}\n{\"x\":1,\"y\":2}\n"),
        ("train/empty.jsonl", b""),
        ("test/a.csv", b"other\n1\n"),
    ];
    assert_eq!(
        check(&files, "{ files: train/, min-rows: 5, max-nulls: { y: 0.49 } }").failures,
        [
            "found 4 rows in 2 files matching `train/`, but `min-rows` is 5",
            "column `y` is null in 2 of 4 rows in 2 files matching `train/` (50%), but `max-nulls` is 49%",
        ]
    );
}

#[test]
fn a_file_that_cannot_be_read_completely_never_passes() {
    let compressed = gzip(&b"x\n1\n".repeat(1000));
    let parquet = std::fs::read(fixture("polars.parquet")).expect("a fixture");
    let files: [(&str, &[u8], &str); 11] = [
        ("a.csv", b"x,y\n1,\"a\n2,b\n", "never closed"),
        ("a.csv", b"x,y\n1,2\n3\n", "line 3: the row has 1 cell"),
        ("a.csv", b"x,x\n1,2\n", "appears twice"),
        ("a.csv", b"", "the input has no table"),
        ("a.csv", b"x,y\n\"1,5\",a\n", "must be float, but line 2 has `1,5`"),
        ("a.csv.gz", &compressed[..compressed.len() - 9], "truncated"),
        ("a.csv.bz2", b"", "compression is not supported"),
        ("a.jsonl", b"{\"x\":1}\n{\"x\":", "line 2: invalid JSON"),
        ("a.jsonl", b"{\"x\":-Infinity}\n", "must be at least 0"),
        ("a.parquet", &parquet[..parquet.len() - 20], "Parquet file is"),
        ("a.txt", b"x\n1\n", "the input has no table"),
    ];
    for (name, content, words) in files {
        let report = check(&[(name, content)], "{ ranges: { x: { min: 0 } } }");
        assert!(report.failures.concat().contains(words), "{words}: {report:?}");
        assert_eq!(report.passed, [""; 0]);
    }
}

#[test]
fn parquet_values_are_compared_in_their_logical_types() {
    let path = fixture("pyarrow-types.parquet");
    let Ok(FileSummary::Table(summary, _)) = summarize(&fixture(""), "pyarrow-types.parquet")
    else {
        panic!("the file is a valid table");
    };
    let types: Vec<_> = summary.columns.iter().map(|column| column.kind.as_str()).collect();
    assert_eq!(types, ["int", "float", "float", "timestamp", "timestamp", "any"]);
    let checks =
        "{ ranges: { id: { min: 8 }, half: { min: 0 }, price: [0, 12], day: { min: 0 } } }";
    assert_eq!(
        check_path(&path, checks).failures,
        [
            "pyarrow-types.parquet: column `day` must be float, but it is timestamp",
            "pyarrow-types.parquet: column `half` must be at least 0, but row 2 has -2.5",
            "pyarrow-types.parquet: column `id` must be at least 8, but row 2 has 7",
            "pyarrow-types.parquet: column `price` must be at least 0, but row 1 has -0.05",
            "pyarrow-types.parquet: column `price` must be at most 12, but row 2 has 12.3",
        ]
    );
}

#[test]
fn nested_columns_have_the_same_nulls_in_parquet_and_json() {
    let checks =
        "{ columns: { tags: list, judge: struct }, max-nulls: { tags: 0, grid: 34%, judge: 0 } }";
    for name in ["pyarrow-nested.parquet", "polars-nested.parquet", "polars-nested.jsonl"] {
        let nulls = |column| {
            format!(
                "column `{column}` is null in 1 of 3 rows in 1 file (33.3333%), but `max-nulls` is 0%"
            )
        };
        assert_eq!(check_path(&fixture(name), checks).failures, [nulls("judge"), nulls("tags")]);
    }
    let long = check_path(&fixture("pyarrow-long.parquet"), "{ max-nulls: { id: 0, steps: 0 } }");
    assert_eq!(long.passed, ["2 null limits: 2500 rows in 1 file"]);
}

#[test]
fn files_pattern_that_matches_no_table_fails_unless_it_excludes() {
    let files: [(&str, &[u8]); 2] = [("train/a.csv", b"n\n1\n"), ("test/a.csv", b"n\n1\n")];
    let report = check(&files, "{ files: [train/, tset/], min-rows: 1 }");
    assert_eq!(
        report.failures,
        ["the `files` pattern `tset/` matches no table; correct or remove it"]
    );
    let report = check(&files, "{ files: [train/, '!tset/'], min-rows: 1 }");
    assert!(report.failures.is_empty(), "{report:?}");
}
