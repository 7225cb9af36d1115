//! Tests previews of files in each format.

use std::sync::Arc;

use runyard_tables::{TableError, TablePreview, preview};

use super::{fixture, gzip, table};

fn preview_of(name: &str, content: impl Into<Vec<u8>>) -> Result<TablePreview, TableError> {
    let content: Vec<u8> = content.into();
    preview(name, Arc::new(content))
}

#[test]
fn text_formats_show_every_cell_as_written() {
    let csv = "a,b\n\"1,\n\",NaN\n\n2\n3,-Infinity,[4]\n";
    let json =
        "{\"a\":\"1,\\n\",\"b\":NaN}\n\n{\"a\":2,\"b\":null}\n{\"a\":3,\"b\":-Infinity,\"\":[4]}";
    for (name, content) in [
        ("t.csv", csv.as_bytes().to_vec()),
        ("t.csv.gz", gzip(csv.as_bytes())),
        ("t.jsonl", json.as_bytes().to_vec()),
    ] {
        let table = preview_of(name, content).expect(name);
        assert_eq!(table.columns, ["a", "b", ""], "{name}");
        let rows = [["1,\n", "NaN", ""], ["2", "", ""], ["3", "-Infinity", "[4]"]];
        assert_eq!(table.rows, rows, "{name}");
        assert!(!table.is_truncated, "{name}");
    }
    let error = preview_of("t.jsonl", "{}\n[1]\n").expect_err("not an object");
    assert!(error.to_string().starts_with("line 2"), "{error}");
}

#[test]
fn rows_columns_cells_and_decompressed_bytes_are_limited() {
    let size = |name: &str, content: Vec<u8>| {
        let table = preview_of(name, content).expect(name);
        (table.columns.len(), table.rows.len(), table.is_truncated)
    };
    assert_eq!(size("t.csv", "x\n".repeat(201).into()), (1, 200, false));
    assert_eq!(size("t.csv", "x\n".repeat(202).into()), (1, 200, true));
    assert_eq!(size("t.jsonl", "{\"x\":1}\n".repeat(200).into()), (1, 200, false));
    assert_eq!(size("t.jsonl", "{\"x\":1}\n".repeat(201).into()), (1, 200, true));
    assert_eq!(size("t.tsv", "x\t".repeat(5_000).into()), (100, 0, true));
    let long = preview_of("t.csv", format!("x\n{}", "€".repeat(5_000))).expect("a table");
    assert_eq!(long.rows, [[format!("{}…", "€".repeat(166))]]);
    // One row of a gigabyte.
    let endless = gzip(&vec![b'y'; 1 << 20]).repeat(1_000);
    assert_eq!(size("t.csv.gz", [gzip(b"x\n"), endless.clone()].concat()), (1, 0, true));
    assert_eq!(size("t.jsonl.gz", [gzip(b"{\"x\":\""), endless].concat()), (0, 0, true));
}

#[test]
fn parquet_files_of_each_writer_are_shown_and_damaged_ones_are_refused() {
    for name in [
        "pandas-snappy.parquet",
        "polars-nested.parquet",
        "pyarrow-long.parquet",
        "pyarrow-nested.parquet",
        "pyarrow-types.parquet",
    ] {
        let content = fixture(name);
        let whole = table(name, &content);
        let shown = preview_of(name, content.clone()).expect(name);
        assert_eq!(shown.columns, whole.columns, "{name}");
        assert_eq!(shown.rows, whole.rows[..whole.rows.len().min(200)], "{name}");
        assert_eq!(shown.is_truncated, whole.rows.len() > 200, "{name}");
        let error = preview_of(name, &content[..content.len() / 2]).expect_err("it is cut off");
        assert!(error.to_string().contains("truncated"), "{error}");
    }
}

#[test]
fn unquoted_tsv_and_binary_cells_are_shown_like_any_other() {
    let tsv = preview_of("t.tsv", "text\tn\n\"a\t1\nb\"\t2\n").expect("a table");
    assert_eq!(tsv.rows, [["\"a", "1"], ["b\"", "2"]]);
    let arrow = preview_of("t.arrow", fixture("types.arrow")).expect("a table");
    assert!(arrow.rows[0].iter().any(|cell| cell == "<2 bytes>"), "{arrow:?}");
}
