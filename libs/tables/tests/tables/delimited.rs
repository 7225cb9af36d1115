//! Tests CSV and TSV files as datasets have them.

use runyard_tables::{CellKind, Position};

use super::{assert_refused, gzip, table};

#[test]
fn stray_quotes_in_a_tsv_swallow_no_rows() {
    for last in ["d\"", "d"] {
        let tsv = table("t.tsv", format!("text\tlabel\n\"a\t0\nb\t7\nc\t-1\n{last}\t1\n"));
        assert_eq!(tsv.rows, [["\"a", "0"], ["b", "7"], ["c", "-1"], [last, "1"]]);
        assert!(tsv.notes[0].contains("ordinary characters, because line 2"), "{:?}", tsv.notes);
    }
    assert_eq!(table("t.tsv", "text\tn\n\"a\nb\"\t1\n").rows, [["a\nb", "1"]]);
    assert_eq!(table("t.tsv", "text\na, b\n").rows, [["a, b"]]);
}

#[test]
fn stray_quotes_around_an_uneven_row_of_a_tsv_are_refused() {
    for rows in [
        "1\t\"a\tcat\n2\tb\n3\tc\"\tcat\n",
        "1\t\"a\n2\tb\"\tcat\n",
        "1\t\"a\tcat\n2\tb\tc\"\tcat\n",
        "1\t\"a\tcat\n2\tb\n3\tc\"\tcat\n4\t\"\"\"Bye,\"\" he said.\"\tdog\n",
    ] {
        let message = "line 2: a quote opens here and encloses lines that look like rows, from “1";
        assert_refused("t.tsv", format!("id\ttext\ty\n{rows}5\td\tdog\n"), message);
    }
}

#[test]
fn quoted_tabs_and_line_breaks_of_a_tsv_stay_in_their_cell() {
    let text = |tsv: &str| table("t.tsv", tsv).rows[0][1].clone();
    assert_eq!(text("id\ttext\ty\n1\t\"a\tb\nc\"\tcat\n"), "a\tb\nc");
    // The next row or the header shows that these quotes are a library's.
    assert_eq!(text("id\ttext\ty\n1\t\"a\n2\tb\"\tcat\n3\t\"c\nd\"\tdog\n"), "a\n2\tb");
    assert_eq!(text("\"id\"\t\"text\"\t\"y\"\n\"1\"\t\"a\n2\tb\"\t\"cat\"\n"), "a\n2\tb");
}

#[test]
fn cells_say_whether_they_were_quoted_also_after_a_space() {
    let csv = table("t.csv", " a , \"b\"\nNA, \"NA, x\"\n");
    assert_eq!(
        (csv.columns, csv.rows),
        (vec!["a".into(), "b".into()], vec![vec!["NA".into(), "NA, x".into()]])
    );
    assert_eq!(csv.kinds, [CellKind::Unquoted, CellKind::Quoted]);
}

#[test]
fn empty_rows_are_nulls_except_a_few_at_the_end() {
    for line_end in ["\n", "\r\n", "\r", "\r\r\n"] {
        let one = table("t.csv", "x\n\n1\n\n\nx\n\"\"\n\n".replace('\n', line_end));
        assert_eq!(one.rows, [[""], ["1"], [""], [""], ["x"], [""]], "{line_end:?}");
        assert_eq!(one.notes, ["skipped 1 empty row"], "{line_end:?}");
    }

    let two = table("t.csv", "x,y\n,\n\n1,2\n,\n,\n");
    assert_eq!(two.rows, [["", ""], ["1", "2"]]);
    assert_eq!(two.positions, [Position::Line(2), Position::Line(4)]);
    assert_eq!(two.notes, ["skipped 2 empty rows"]);
    assert_eq!(table("t.csv", format!("x,y\n1,2\n{}", ",\n".repeat(11))).rows.len(), 12);
}

#[test]
fn repeated_header_is_a_row_as_it_is_for_a_loader() {
    let csv = table("t.csv", "x,y\n1,2\nx,y\n3,4\n");
    assert_eq!(csv.rows[1], ["x", "y"]);
    assert!(csv.notes[0].starts_with("line 3: the header is repeated"), "{:?}", csv.notes);
}

#[test]
fn latin_1_is_read_with_a_note_but_truncated_utf_8_is_refused() {
    let csv = table("t.csv", b"city,n\nParis,1\nK\xf6ln \x80,2\n");
    assert_eq!(csv.rows[1][0], "Köln €");
    assert!(csv.notes[0].starts_with("line 3: the text is not UTF-8"), "{:?}", csv.notes);
    assert_refused("t.csv", b"city\nK\xc3", "line 2: invalid UTF-8");
}

#[test]
fn windows_1252_bytes_are_read_wherever_a_chunk_ends() {
    // The first read takes 4 bytes and 256 KiB. E9 80 could start a character of three bytes.
    for length in (256 << 10) - 4..(256 << 10) + 4 {
        let padding = "a".repeat(length);
        let bytes = [b"x\n", padding.as_bytes(), b"\xe9\x80!\n", "é\n".as_bytes(), b"\xe8"];
        let csv = table("t.csv", bytes.concat());
        assert_eq!(csv.rows, [[format!("{padding}é€!")], ["é".into()], ["è".into()]]);
    }
}

#[test]
fn decimal_commas_depend_on_the_whole_file() {
    // More than the 1 MiB from which the dialect is guessed.
    let rows = format!("1,500;{}\n", "a".repeat(100)).repeat(15_000);
    assert_eq!(table("t.csv", format!("x;y\n{rows}1,5;b\n")).rows[0][0], "1.500");
    assert_eq!(table("t.csv", format!("x;y\n{rows}1.5;b\n")).rows[0][0], "1,500");
    assert_eq!(table("t.csv", "x,y\n\"1,5\",a\n").rows[0][0], "1,5");
    assert!(table("t.tsv", "x\ty\n1,99\ta\n").notes[0].contains("read as a decimal point"));
    assert_eq!(table("t.csv", "x;unwanted\n1,5;1.200\n").rows, [["1.5", ""]]);
}

#[test]
fn rows_characters_and_line_numbers_continue_across_reads() {
    let cell = |row: usize| format!("{}😀\"\r\n{row}", "é".repeat(row % 41));
    let line = |row: usize| format!("{row},\"{}\"\r\n", cell(row).replace('"', "\"\""));
    let text: String = ["n,text\r\n".to_owned()].into_iter().chain((0..40_000).map(line)).collect();
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();

    for bytes in [gzip(text.as_bytes()), utf16] {
        let csv = table("t.csv", bytes);
        assert_eq!(csv.rows.len(), 40_000);
        for (row, (cells, position)) in csv.rows.iter().zip(csv.positions).enumerate() {
            assert_eq!((&cells[1], position), (&cell(row), Position::Line(2 + 2 * row as u64)));
        }
    }
}

#[test]
fn unclosed_quote_does_not_load_the_rest_of_the_file() {
    let endless = [gzip(b"x,y\n1,\""), gzip(&b"2,3\n".repeat(1 << 18)).repeat(1000)].concat();
    assert_refused("t.csv.gz", endless, "line 2: the row exceeds 64 MiB");
}

#[test]
fn title_above_the_header_is_named_as_a_cause() {
    assert_refused("t.csv", "Report\nx,y\n1,2\n", "remove any title above the header");
}

#[test]
fn escaped_sentence_does_not_let_stray_quotes_in_a_tsv_swallow_rows() {
    let sentences = ["\"\"\"Bye,\"\" he said.\"", "\"Open", "Plain", "Closed\""];
    let lines = sentences.map(|sentence| format!("a.mp3\t{sentence}\t2\n")).concat();
    let tsv = table("t.tsv", format!("path\tsentence\tup_votes\n{lines}"));
    assert_eq!(Vec::from_iter(tsv.rows.iter().map(|row| row[1].as_str())), sentences);

    // The other lines show that these quotes are a library's.
    let code = table("t.tsv", "n\tcode\n1\t\"if a:\n\tb(\"\"\"\")\"\n2\t\"c\nd\"\n");
    assert_eq!(code.rows, [["1", "if a:\n\tb(\"\")"], ["2", "c\nd"]]);
}
