//! Tests Parquet and Arrow files.

use std::sync::Arc;

use parquet::data_type::Int32Type;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use runyard_testkit::case_step;

use super::{assert_refused, fixture, gzip, table, try_table};

#[test]
fn arrow_and_parquet_have_the_same_cells_and_types() {
    let arrow = table("t.arrow", fixture("types.arrow"));
    assert_eq!(arrow, table("t.parquet", fixture("types.parquet")));
    assert_eq!(arrow, table("t.parquet.gz", gzip(&fixture("types.parquet"))));
    assert_eq!(arrow.rows[0][..5], ["18446744073709551615", "-3", "0.1", "0.1", "-0.05"]);
}

#[test]
fn arrow_dictionaries_can_be_extended_and_replaced() {
    assert_eq!(
        table("t.arrow", fixture("deltas.arrow")).rows.concat(),
        ["a", "a", "b", "a", "c", "c"]
    );
}

#[test]
fn only_a_named_range_index_is_a_column() {
    for name in ["range-index.parquet", "range-index.arrow"] {
        let indexed = table(name, fixture(name));
        assert_eq!(indexed.columns, ["x", "id"]);
        assert_eq!(indexed.rows, [["5", "10"], ["6", "12"], ["7", "14"]]);
    }
    assert_eq!(table("t.parquet", fixture("pandas-range-index.parquet")).columns.len(), 5);
}

/// Writes the rows `[1, 2]`, `[]` and `[3]` in a repeated field without a list annotation.
fn old_list_layout(name: &str) -> Vec<u8> {
    let schema =
        parse_message_type(&format!("message m {{ repeated int32 {name}; }}")).expect("valid");
    let mut file =
        SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::default()).expect("open");
    let mut group = file.next_row_group().expect("a group");
    let mut column = group.next_column().expect("written").expect("a column");
    let (definitions, repetitions) = ([1, 1, 0, 1], [0, 1, 0, 0]);
    let writer = column.typed::<Int32Type>();
    writer.write_batch(&[1, 2, 3], Some(&definitions), Some(&repetitions)).expect("written");
    column.close().expect("written");
    group.close().expect("written");
    file.into_inner().expect("written")
}

#[test]
fn old_list_layout_is_read_also_without_the_files_row_count() {
    let mut bytes = old_list_layout("xs");
    assert_eq!(table("t.parquet", &bytes).rows, [["[1,2]"], ["[]"], ["[3]"]]);

    // The row count 3, before a list of one row group.
    let count = bytes.windows(4).position(|field| field == [0x16, 6, 0x19, 0x1c]).expect("a count");
    bytes[count + 1] = 0;
    assert_eq!(table("t.parquet", &bytes).rows.len(), 3);
    bytes[count + 1] = 8;
    assert_refused("t.parquet", bytes, "row counts disagree");
}

#[test]
fn unwanted_parquet_column_is_not_read() {
    let [wanted, unwanted] = ["xs", "unwanted"].map(|name| {
        let mut bytes = old_list_layout(name);
        bytes[4..12].fill(0xff);
        bytes
    });
    assert_refused("t.parquet", wanted, "invalid page in column `xs`");
    assert_eq!(table("t.parquet", unwanted).rows.len(), 3);
}

#[test]
fn truncated_arrow_never_passes_for_a_shorter_table() {
    for name in ["deltas.arrow", "range-index.arrow"] {
        let bytes = fixture(name);
        for length in 1..bytes.len() {
            let notes = try_table(name, &bytes[..length]).map(|table| table.notes);
            assert!(notes.is_err() || notes.is_ok_and(|notes| notes[0].contains("no end marker")));
        }
    }
    assert_refused("t.arrow", fixture("deltas.arrow").repeat(2), "more data follows");
}

#[test]
fn arrow_list_of_more_nulls_than_a_file_can_hold_is_refused() {
    assert_refused("t.arrow", fixture("many-nulls.arrow"), "invalid record batch");
}

#[test]
fn damage_to_any_byte_of_an_arrow_file_is_survived() {
    for name in ["types.arrow", "deltas.arrow", "same/lz4.feather"] {
        let clean = fixture(name);
        for (at, flipped) in
            (0..clean.len()).step_by(case_step(11)).zip([0xff, 0x44, 0x01].into_iter().cycle())
        {
            let mut bytes = clean.clone();
            bytes[at] ^= flipped;
            // Arrow has no checksum, so a changed value may go unnoticed.
            let _ = try_table(name, bytes);
        }
    }
}
