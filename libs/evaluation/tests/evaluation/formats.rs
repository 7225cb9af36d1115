//! Tests that every format gives the same results, and that damaged or ambiguous files are refused.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use runyard_evaluation::results::{
    FlatMetrics, Results, ResultsError, ResultsOptions, ResultsPart, Table, parse, parse_parts,
};
use runyard_tables::{FileKind, preview};
use runyard_testkit::case_step;

/// The table `ROWS` of `../files/generate.py`.
const CSV: &str = "id,y_true,y_pred,latency,fluent,city\na,1,1,0.1,True,Köln\nb,0,1,2.5,False,Paris\n\
                   c,1,1,,True,Köln\nd,0,0,1234.75,True,東京\n";

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/files/{name}", env!("CARGO_MANIFEST_DIR"))).expect(name)
}

fn read(name: &str, bytes: impl AsRef<[u8]>) -> Result<Results, ResultsError> {
    parse(&[(name, bytes.as_ref())], &ResultsOptions::default())
}

fn read_all(files: &[(&str, &str)]) -> Result<Results, ResultsError> {
    let files: Vec<_> = files.iter().map(|(name, text)| (*name, text.as_bytes())).collect();
    parse(&files, &ResultsOptions::default())
}

fn rows(results: Result<Results, ResultsError>) -> Table {
    match results.expect("understood") {
        Results::Rows(table) => table,
        Results::Flat(flat) => panic!("rows, not {flat:?}"),
    }
}

fn flat(files: &[(&str, &str)]) -> FlatMetrics {
    match read_all(files).expect("understood") {
        Results::Flat(flat) => flat,
        Results::Rows(_) => panic!("metrics, not rows"),
    }
}

#[track_caller]
fn assert_same_as_csv(name: &str, bytes: impl AsRef<[u8]>) {
    assert_table_equals_csv(name, &rows(read(name, bytes)));
}

#[track_caller]
fn assert_table_equals_csv(name: &str, table: &Table) {
    let clean = rows(read("r.csv", CSV));
    assert_eq!(table.ids(), clean.ids(), "{name}");
    assert_eq!(table.slices()["city"], clean.slices()["city"], "{name}");
    assert_eq!(format!("{:?}", table.metrics()), format!("{:?}", clean.metrics()), "{name}");
    assert_eq!(table.set_digest(), clean.set_digest(), "{name}");
}

#[track_caller]
fn assert_refused(name: &str, bytes: impl AsRef<[u8]>, expected: &str) {
    let message = read(name, bytes).expect_err(expected).to_string();
    assert!(message.starts_with(name) && message.contains(expected), "{message}");
}

#[track_caller]
fn assert_warns(warnings: &[String], expected: &str) {
    assert!(warnings.iter().any(|warning| warning.contains(expected)), "{warnings:?}");
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("written");
    encoder.finish().expect("finished")
}

#[test]
fn parquet_of_pandas_polars_and_pyarrow_equals_csv() {
    let pandas = ["snappy", "zstd", "gzip", "lz4", "brotli", "named-index"]
        .map(|kind| format!("pandas-{kind}"));
    for name in
        pandas.iter().map(String::as_str).chain(["polars", "pyarrow-pages-1", "pyarrow-pages-2"])
    {
        let name = format!("{name}.parquet");
        assert_same_as_csv(&name, fixture(&name));
    }
}

/// Returns the files at or below `path`, with names relative to `root`.
fn files_below(root: &Path, path: &Path) -> Vec<(String, Vec<u8>)> {
    match std::fs::read_dir(path) {
        Ok(entries) => {
            entries.flat_map(|entry| files_below(root, &entry.expect("listed").path())).collect()
        }
        Err(_) => {
            let name = path.strip_prefix(root).expect("below the root").to_string_lossy();
            vec![(name.into_owned(), std::fs::read(path).expect("readable"))]
        }
    }
}

#[test]
fn gates_and_previews_read_the_same_rows_from_every_format() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tables/tests/files/same");
    for entry in std::fs::read_dir(&root).expect("the fixtures") {
        let files = files_below(&root, &entry.expect("listed").path());
        let name = &files[0].0;
        let borrowed: Vec<_> = files.iter().map(|(name, bytes)| (&**name, &**bytes)).collect();
        assert_table_equals_csv(name, &rows(parse(&borrowed, &ResultsOptions::default())));

        let mut shown = BTreeSet::new();
        let is_table =
            |name: &str| FileKind::of_path(name).may_be_table() && !name.ends_with("state.json");
        for (name, bytes) in files.iter().filter(|(name, _)| is_table(name)) {
            let table = preview(name, Arc::new(bytes.clone())).expect(name);
            let position =
                |column| table.columns.iter().position(|name| name == column).expect(name);
            let columns = ["id", "y_true", "city"].map(position);
            shown.extend(
                table.rows.iter().map(|row| columns.map(|column| row[column].trim()).join(" ")),
            );
        }
        assert_eq!(
            Vec::from_iter(shown),
            ["a 1 Köln", "b 0 Paris", "c 1 Köln", "d 0 東京"],
            "{name}"
        );
    }
}

#[test]
fn partitions_make_slices_and_do_not_keep_files_from_being_joined() {
    let bytes = fixture("pandas-snappy.parquet");
    let table = rows(read("lang=de/part-0.parquet", &bytes));
    assert!(table.slices().contains_key("lang"), "{:?}", table.slices().keys());

    let files =
        [("judge=a/r.parquet", &bytes[..]), ("judge=b/r.csv", b"id,score\na,1\nb,0\nc,1\nd,1\n")];
    assert_eq!(rows(parse(&files, &ResultsOptions::default())).len(), 4);
}

#[test]
fn auxiliary_files_are_not_results() {
    let table = rows(read_all(&[("._r.csv", "\0\u{5}"), ("_SUCCESS", ""), ("r.csv", CSV)]));
    assert_eq!(table.len(), 4);
    assert_eq!(read("_SUCCESS", ""), Err(ResultsError::NoFile));
    let state = r#"{"_data_files": [], "_fingerprint": "a", "_output_all_columns": false}"#;
    assert_eq!(read("state.json", state), Err(ResultsError::NoFile));
}

#[test]
fn json_layouts_equal_csv() {
    for orient in ["records", "split", "columns", "index", "table"] {
        let name = format!("pandas-{orient}.json");
        assert_same_as_csv(&name, fixture(&name));
    }
    let records = String::from_utf8(fixture("pandas-records.json")).expect("text");
    let lines = records.trim_matches(['[', ']']).replace("},{", "}\n{");
    assert_same_as_csv("lines.json", &lines);
    assert_same_as_csv("lines.NDJSON", &lines);
    assert_same_as_csv("list.jsonl", &records);
    assert_same_as_csv("wrapped.json", format!("{{\"rows\": {records}}}"));
    assert_eq!(rows(read("lists.json", r#"{"id": [1, 2], "correct": [1, 0]}"#)).len(), 2);
}

#[test]
fn delimiters_line_ends_and_blank_lines_do_not_change_results() {
    let semicolons = CSV.replace(',', ";").replace('.', ",");
    assert_same_as_csv("r.tsv", CSV.replace(',', "\t"));
    assert_same_as_csv("tabs.csv", semicolons.replace(';', "\t"));
    assert_same_as_csv("semicolons.csv", &semicolons);
    assert_same_as_csv("excel.csv", format!("\u{feff}sep=;\r\n{semicolons};;;;;\r\n"));
    assert_same_as_csv("blank.csv", format!("\n{}", CSV.replace('\n', "\r\r\n  \n")));
    assert_same_as_csv("mac.csv", CSV.replace('\n', "\r"));
}

#[test]
fn gzip_and_utf16_do_not_change_results() {
    let (start, end) = CSV.as_bytes().split_at(50);
    assert_same_as_csv("r.csv.gz", [gzip(start), gzip(end)].concat());
    assert_same_as_csv("r.json", gzip(&fixture("pandas-records.json")));
    assert_same_as_csv("r.parquet.gzip", fixture("pandas-gzip.parquet"));
    for mark in ["\u{feff}", ""] {
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            let text = format!("{mark}{CSV}");
            assert_same_as_csv("r.csv", text.encode_utf16().flat_map(bytes_of).collect::<Vec<_>>());
        }
    }
    let samples = gzip(br#"{"doc_id":0,"filter":"none","acc":1.0}"#);
    assert_eq!(rows(read("samples_t_2024-05-01T12.jsonl.gz", samples)).ids(), ["t/0"]);
}

#[test]
fn repeated_header_is_skipped_with_a_warning() {
    let table = rows(read("r.csv", "id,correct\na,1\n\u{feff}id,correct\nb,0\n"));
    assert_eq!(table.metrics()["correct"].values, [1.0, 0.0]);
    assert_warns(&table.notes().warnings, "skipped 1 repeated header");
    assert_eq!(rows(read("languages.csv", "id,correct\nen,True\nid,False\n")).len(), 2);
    assert_refused("r.csv", "id,x,y\na,1,0\nid,y,x\nb,0,1\n", "line 3: a second header differs");
}

#[test]
fn stray_quotes_never_swallow_rows() {
    for end in ["c,0,no\n", "c,0,\"no\n", "c,0,no\"\n"] {
        assert_refused(
            "r.csv",
            format!("id,correct,text\na,1,\"yes\nb,0,no\n{end}"),
            "line 2: a quote opens here",
        );
    }
}

#[test]
fn malformed_tables_are_refused_with_the_cause() {
    let cases = [
        ("r.csv", "id,x\na,1\nb\n", "line 3: the row has 1 cells, but the header has 2 columns"),
        ("r.csv", "id,x\na,1,5\n", "line 2: the row has 3 cells"),
        ("r.csv", "id,x,x\na,1,2\n", "duplicate column `x`"),
        ("r.csv", "id;x;n\na;1,5;1.200\n", "may separate thousands"),
        ("r.csv", "id,x\n", "no rows"),
        ("r.csv", "", "no rows"),
        ("r.json", "[]", "no rows"),
        ("r.jsonl", "{\"id\":1}\n{\"id\":", "line 2: invalid JSON"),
        ("r.jsonl", "[1]", "line 1: expected a JSON object"),
        ("r.jsonl", r#"{"id":1,"x":1,"x":0}"#, "the key `x` twice"),
        ("r.json", r#"{"id":[1,2],"x":[1]}"#, "`id` has 2 values, but `x` has 1"),
        ("r.json", r#"{"columns":["id","x"],"data":[[1]]}"#, "does not have 2 cells"),
        ("r.json", r#"{"name":"x"}"#, "expected metrics"),
        ("r.txt", "id,x\na,1\n", "results must be .csv"),
    ];
    for (name, text, expected) in cases {
        assert_refused(name, text, expected);
    }
}

#[test]
fn unreadable_encodings_are_named() {
    assert_refused(
        "r.csv",
        b"id,city\na,K\xf6ln\n",
        "line 2: invalid UTF-8 (byte 0xF6, probably Latin-1",
    );
    assert_refused("r.csv", b"\xff\xfei\0d", "truncated UTF-16");
    assert_refused("r.xlsx", b"PK\x03\x04", "Excel workbook");
    assert_refused("r.csv.gz", &gzip(CSV.as_bytes())[..60], "gzip data is truncated");
    assert_refused("r.csv", fixture("polars.parquet"), "the file is Parquet");
    assert_refused("r.parquet", CSV, "not a Parquet file");
    assert_refused("r.parquet", &fixture("polars.parquet")[..999], "truncated");
}

#[test]
fn oversized_input_is_refused_by_the_name_of_its_limit() {
    let keys: Vec<_> = (0..5000).map(|key| format!("{{\"k{key}\":1}}")).collect();
    assert_refused("r.jsonl", keys.join("\n"), "limit of 4096 columns");
    assert_refused("r.csv", "x,".repeat(5000), "limit of 4096 columns");
    assert_refused("r.json", "[".repeat(100_000), "128 levels of nesting");
    assert_refused(
        "r.jsonl",
        format!("{{\"{}\":1}}", "k".repeat(999)),
        "a column name of 999 bytes",
    );
}

#[test]
fn damage_to_any_byte_of_a_parquet_file_is_survived() {
    for name in ["pyarrow-pages-1.parquet", "pyarrow-nested.parquet"] {
        let clean = fixture(name);
        for (at, flipped) in
            (0..clean.len()).step_by(case_step(11)).flat_map(|at| [(at, 0x02), (at, 0xff)])
        {
            let mut bytes = clean.clone();
            bytes[at] ^= flipped;
            // Parquet has no checksum, so a changed value may go unnoticed.
            let _ = read(name, bytes);
        }
    }
}

#[test]
fn parquet_page_that_declares_too_many_strings_is_refused() {
    let mut bytes = fixture("pyarrow-pages-1.parquet");
    // Blocks of 128 lengths in 4 parts, and 3 lengths in all.
    let at = bytes.windows(4).position(|header| header == [0x80, 1, 4, 3]).expect("a header");
    bytes[at + 3..at + 9].copy_from_slice(&[0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]);
    assert_refused("r.parquet", bytes, "invalid string lengths");
}

#[test]
fn flat_metrics_are_read_by_path_or_named_as_left_out() {
    let text =
        r#"{"acc":0.9,"loss":NaN,"macro avg":{"f1":0.8},"matrix":[[1]],"auc":"0.7","n":null}"#;
    let metrics = flat(&[("m.json", text)]);
    assert_eq!(metrics.values, [("acc".into(), 0.9), ("macro avg.f1".into(), 0.8)].into());
    assert_eq!(metrics.not_finite, ["loss"]);
    assert_warns(&metrics.warnings, "matrix, auc, n");
    assert_refused("m.json", r#"{"acc":0.1,"acc":0.9}"#, "`acc` is both 0.1 and 0.9");
}

#[test]
fn metric_on_which_files_disagree_is_never_used() {
    let (low, high) = (("a.json", r#"{"acc":0.1}"#), ("b.json", r#"{"acc":0.9}"#));
    let message = read_all(&[low, high]).expect_err("refused").to_string();
    assert!(message.starts_with("b.json: `acc` is 0.9, but 0.1 in a.json"), "{message}");
    let metrics = flat(&[low, high, ("c.json", r#"{"f1":0.5}"#), ("d.json", r#"{"f1":0.5}"#)]);
    assert_eq!(metrics.values, [("f1".into(), 0.5)].into());
    assert_eq!(metrics.warnings, [message]);
}

#[test]
fn metrics_file_beside_rows_is_named_as_left_out() {
    let table = rows(read_all(&[("metrics.json", r#"{"auc":0.9}"#), ("r.csv", CSV)]));
    assert_warns(&table.notes().warnings, "metrics.json is left out (auc)");
}

#[test]
fn matrix_task_without_files_is_refused() {
    let files = [("r.csv", CSV.as_bytes())];
    let parts = [ResultsPart { files: &files, axes: &[] }, ResultsPart { files: &[], axes: &[] }];
    assert_eq!(parse_parts(&parts, &ResultsOptions::default()), Err(ResultsError::NoFile));
}
