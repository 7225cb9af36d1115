//! Tests which files are data, and what their paths add.

use runyard_tables::LeftOutReason as Reason;
use runyard_tables::{CellKind, FileKind, TableFormat};

use super::{assert_refused, fixture, gzip, table};

#[test]
fn each_file_is_read_or_named_or_no_data() {
    for (paths, kind) in [
        ("a.CSV _a.csv .data/a.csv.gz a.csv.zst", FileKind::Table(TableFormat::Csv)),
        ("a.parquet.gzip a.snappy.parquet", FileKind::Table(TableFormat::Parquet)),
        ("000000_0 v1.0/part-0 part-0.c000", FileKind::NoExtension),
        ("a.csv.bz2 a.jsonl.xz", FileKind::LeftOut(Reason::UnsupportedCompression)),
        (
            "authors.xlsx a.txt a.tar.gz a.csv-00000-of-00002 a.csv.001 a.parquet.brotli",
            FileKind::LeftOut(Reason::UnsupportedFormat),
        ),
        ("cache-0123456789abcdef.arrow", FileKind::LeftOut(Reason::LoaderCache)),
        ("README.md LICENSE LICENSE.txt a.png a.csv.dvc .gitattributes", FileKind::Other),
        ("._a.csv b/_SUCCESS .a.parquet.crc .ipynb_checkpoints/a.csv ~$a.csv", FileKind::Auxiliary),
    ] {
        paths.split(' ').for_each(|path| assert_eq!(FileKind::of_path(path), kind, "{path}"));
    }
}

#[test]
fn empty_and_unknown_files_are_left_out() {
    for path in ["a.csv", "a.jsonl", "a.parquet", "a.arrow"] {
        assert_eq!(table(path, "").left_out, Some(Reason::Empty), "{path}");
    }
    assert_eq!(table("a.csv.gz", gzip(b"\n")).left_out, Some(Reason::Empty));
    assert_eq!(table("part-0", "x\n1\n").left_out, Some(Reason::UnknownFormat));
}

#[test]
fn truncated_compression_and_misnamed_files_are_refused() {
    let zstd = fixture("same/lines.jsonl.zst");
    assert_refused("a.jsonl.zst", &zstd[..zstd.len() - 4], "zstd data is truncated");
    assert_refused("a.csv", fixture("same/lz4.feather"), "extension .arrow");
    assert_refused("a.arrow", "x,y\n1,2\n", "not an Arrow file");
    assert_refused("a.parquet", "version https://git-lfs.github.com/spec/v1\n", "git lfs pull");
}

#[test]
fn partitions_are_columns_unless_the_file_has_them() {
    let path = "x=9/city=K%C3%B6ln/day=__HIVE_DEFAULT_PARTITION__/a=b.csv";
    let csv = table(path, "x\n1\n");
    assert_eq!(csv.columns, ["x", "city", "day"]);
    assert_eq!(csv.rows, [["1", "Köln", ""]]);
    assert_eq!(csv.kinds[2], CellKind::Null);

    assert_eq!(table("y=1/a.csv", "x\n").columns, ["x", "y"]);
    assert_eq!(table("y=1/a.jsonl", "{\"x\":0}\n{\"y\":2}").rows, [["0", "1"], ["", "2"]]);
}

#[test]
fn state_of_a_saved_dataset_is_no_data_but_a_table_of_that_name_is() {
    assert_eq!(
        table("state.json", fixture("same/saved/state.json")).left_out,
        Some(Reason::Auxiliary)
    );
    assert_eq!(table("state.json", r#"[{"code": "TX"}]"#).rows, [["TX"]]);
}
