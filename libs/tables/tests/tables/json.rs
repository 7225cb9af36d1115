//! Tests JSON files as datasets have them.

use runyard_tables::{LeftOutReason, Position};

use super::{assert_refused, table};

#[test]
fn json_that_is_no_table_is_left_out() {
    for text in [
        r#"{"name": "x", "version": 2}"#,
        r#"["cat", "dog"]"#,
        r#"{"mean": [1, 2], "std": [3, 4]}"#,
        r#"{"train": {"rows": 5}}"#,
        r#"{"price": ["low", "high"]}"#,
        r#"{"price": [1, 2], "bins": [3]}"#,
        r#"{"price": {"mean": 1.5}, "user": {"min": 1}}"#,
        "3",
    ] {
        assert_eq!(table("t.json", text).left_out, Some(LeftOutReason::JsonWithoutTable), "{text}");
    }
    for text in [&b"{\"a\": 1 // why\n}"[..], b"{\"a\": \"K\xf6ln\"}"] {
        assert_eq!(table("t.json", text).left_out, Some(LeftOutReason::InvalidJson));
    }
    assert_refused("t.json", r#"{"data": [{"a": 1}"#, "the file ends inside a value");
    assert_refused("t.json", r#"[{"a": 1}, {"a""#, "the file ends inside a value");
    assert_refused("t.json", r#"[{"a": 1}"#, "the file ends inside a value");
    assert_refused("t.json", r#"[{"a": 1}, 2]"#, "expected a JSON object");
    assert_refused("t.jsonl", "[1]", "line 1: expected a JSON object");
}

#[test]
fn object_of_columns_is_a_table_if_a_column_is_expected() {
    assert_eq!(table("t.json", r#"{"price": [1, 2], "n": [3, 4]}"#).rows, [["1", "3"], ["2", "4"]]);
    assert_eq!(table("t.json", r#"{"price": {"0": 5}}"#).rows, [["5", "0"]]);
}

#[test]
fn single_line_is_a_row_whatever_it_holds() {
    assert_eq!(table("day=1/part-0007.json", "{\"n\": 5}\n").rows, [["5", "1"]]);
    let chat = table("t.jsonl", r#"{"messages": [{"role": "user", "content": "a"}]}"#);
    assert_eq!(chat.rows, [[r#"[{"content":"a","role":"user"}]"#]]);
}

#[test]
fn lone_surrogate_keeps_its_escape() {
    let lines = table("t.jsonl", "{\"t\": \"cut \\ud83d\"}\n{\"t\": \"\\ud83d\\ude00\"}");
    assert_eq!(lines.rows, [["cut \\ud83d"], ["😀"]]);
}

#[test]
fn rows_continue_across_reads_in_lines_and_in_a_list() {
    let row =
        |n: usize| format!("{{\"n\": {n}, \"ok\": true, \"t\": \"{}\"}}", "\\u00e9".repeat(n % 9));
    let rows: Vec<String> = (0..30_000).map(row).collect();

    for (text, last) in [
        (rows.join("\r\n"), Position::Line(30_000)),
        (format!("[{}]", rows.join(", ")), Position::Row(30_000)),
    ] {
        let json = table("t.json", text);
        assert_eq!(json.positions.last(), Some(&last));
        for (n, cells) in json.rows.iter().enumerate() {
            assert_eq!(cells, &[n.to_string(), "true".to_owned(), "é".repeat(n % 9)]);
        }
    }
}
