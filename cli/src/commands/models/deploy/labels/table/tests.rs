use super::super::columns::ColumnFlags;
use super::*;

fn chooser(flags: ColumnFlags) -> ColumnChooser {
    ColumnChooser { flags, key: Some("customer_id".to_owned()) }
}

fn read_with(name: &str, text: &str, flags: ColumnFlags) -> Result<LabelTable> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(name);
    fs_err::write(&path, text).expect("a file");
    read(&path, &chooser(flags))
}

fn table(name: &str, text: &str) -> LabelTable {
    read_with(name, text, ColumnFlags::default()).expect("labels")
}

fn label(id: &str, json: &str, row: Option<u32>, time_ms: Option<u64>) -> v1::RowLabel {
    v1::RowLabel { id: id.to_owned(), label_json: json.to_owned(), row, time_ms }
}

#[test]
fn rows_without_a_label_and_repeats_are_counted() {
    let read = table("a.csv", "Request ID;Label\nb;0,5\na;1\nc;\nd;None\na;1\n");

    assert_eq!(read.join, JoinKind::Request);
    assert_eq!(read.labels, [label("a", "1", None, None), label("b", "0.5", None, None)]);
    assert_eq!((read.rows_without_label, read.repeated_rows), (2, 1));
    assert!(read.notes.iter().any(|note| note.contains("“None” is read as no label")));
}

#[test]
fn empty_label_names_its_key_only_in_a_replacement() {
    let text = "customer_id,time,label\na,,\nb,1970-01-02,\nb,1970-01-03,1\n";
    let read = read_with("a.csv", text, ColumnFlags { replace: true, ..Default::default() });

    let [a, b] = ["a", "b"].map(|id| label(id, "null", None, None));
    assert_eq!(read.expect("labels").labels, [a, b, label("b", "1", None, Some(2 * DAY_MS))]);
    assert_eq!(table("a.csv", text).labels.len(), 1);
}

#[test]
fn json_may_add_columns_in_later_rows() {
    let text = r#"{"request_id":"a"}
        {"request_id":"b","label":[1,0]}
        {"request_id":"c","label":"cat","row":1}"#;
    let read = table("a.jsonl", text);

    assert_eq!(
        read.labels,
        [label("b", "[1,0]", None, None), label("c", "\"cat\"", Some(1), None)]
    );
    assert_eq!(read.rows_without_label, 1);
}

#[test]
fn key_takes_a_time_unless_a_flag_says_otherwise() {
    let text = "customer_id,time,label\n007,1970-01-02,1\n";
    assert_eq!(table("a.csv", text).labels, [label("007", "1", None, Some(86_400_000))]);
    for (newest_row_ms, has_note) in [(DAY_MS + 1, true), (DAY_MS, false)] {
        let capture = v1::CaptureStatus { newest_row_ms, ..Default::default() };
        assert_eq!(table("a.csv", text).midnight_note(&capture).is_some(), has_note);
    }

    let read = read_with("a.csv", text, ColumnFlags { no_time: true, ..Default::default() });
    assert_eq!(read.expect("labels").join, JoinKind::Key);
}

#[test]
fn time_of_a_captured_file_is_not_the_time_of_its_labels() {
    let text = "request_id,row,time,label,label_time,customer_id,Label\na,0,2026-01-01,1,,7,x\n";
    assert_eq!(table("a.csv", text).labels, [label("a", "1", Some(0), None)]);

    let by_key = ColumnFlags { key_column: Some("customer_id".into()), ..Default::default() };
    let error = read_with("a.csv", text, by_key.clone()).expect_err("an ambiguous time");
    assert!(error.message().contains("looks like captured rows"), "{error}");

    let read = read_with("a.csv", text, ColumnFlags { no_time: true, ..by_key });
    assert_eq!(read.expect("labels").labels, [label("7", "1", None, None)]);
}

#[test]
fn bad_tables_are_refused_with_their_cause() {
    let too_large = format!("request_id,label\na,{}\n", "x".repeat(70_000));
    for (name, text, cause) in [
        ("a.csv", "request_id,churned\na,1\n", "no column `label`, only `request_id`, `churned`"),
        ("a.csv", "Report,\nrequest_id,label\na,1\n", "remove the lines above the header"),
        ("a.csv", "id,label\na,1\n", "no column `request_id` or `customer_id`"),
        ("a.csv", "request_id,label,label\na,1,0\n", "several columns named `label`"),
        ("a.csv", "request_id,label\na,1\n,0\n", "line 3 has a label, but no `request_id`"),
        ("a.csv", "request_id,label\na,\n", "none of its rows has a label"),
        ("a.csv", "", "it is empty"),
        ("a.csv", "connection refused\n", "no column `label`"),
        ("a.csv", "customer_id,label\n7,1\n7,0\n", "“1” in line 2 and “0” in line 3"),
        ("a.csv", "customer_id,time,label\n7,01/02/2026,1\n", "the day or the month"),
        ("a.csv", "customer_id,time,label\n7,13/1/2026,1\n8,1/13/2026,1\n", "the day or the month"),
        ("a.csv", "customer_id,time,label\n7,soon,1\n", "“soon” in `time` is not"),
        ("a.csv", "customer_id,time,label\n7,,1\n", "line 2 has a label, but no `time`"),
        ("a.csv", too_large.as_str(), "line 2: the label exceeds the limit of 64 KiB"),
        ("a.xlsx", "PK", "its name does not end in .csv"),
        (
            "a.jsonl",
            "{\"customer_id\":1,\"label\":1}\n{\"customer_id\":2,\"label\":1,\"time\":1700000000}",
            "line 2 is not joined by the same columns",
        ),
    ] {
        let error = read_with(name, text, ColumnFlags::default()).expect_err(cause);
        assert!(error.message().contains(cause), "{error}");
    }
}

#[test]
fn read_stops_at_the_first_label_beyond_the_limit() {
    let mut collected = CollectedLabels { bytes: LABELS_BYTES_MAX, ..Default::default() };
    let (label, position) = (label("a", "1", None, None), Position::Line(9));

    let read = ReadLabel { label, day_first_ms: None, file: "a.csv", position };
    let refused = collected.add(JoinKind::Request, read);
    assert!(refused.expect_err("too much").contains("at most 1000000 labels and 128 MiB"));
}

#[test]
fn directory_is_one_table_and_an_unread_file_is_an_error() {
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name, text| fs_err::write(directory.path().join(name), text).expect("a file");
    write("1.csv", "request_id,label\na,1\n");
    write("2.csv", "label,request_id\n0,b\n");
    write("_recent-requests", "raw records");
    let chooser = chooser(ColumnFlags::default());

    assert_eq!(read(directory.path(), &chooser).expect("labels").labels.len(), 2);

    write("3.xlsx", "PK");
    let error = read(directory.path(), &chooser).expect_err("a file that is not read");
    assert!(error.message().contains("3.xlsx"), "{error}");
}

#[test]
fn one_clear_date_settles_the_order_of_day_and_month() {
    for (clear, days) in [("1/13/1970", 1), ("13/1/1970", 31)] {
        let read = table("a.csv", &format!("customer_id,time,label\n7,1/2/1970,1\n8,{clear},1\n"));
        assert_eq!(read.labels[0].time_ms, Some(days * DAY_MS));
    }
}

#[test]
fn ignored_columns_are_named() {
    let notes = table("a.csv", "customer_id,agent,label_time,label\n7,x,2026-01-01,1\n").notes;
    assert!(notes[0].starts_with("ignored columns: `label_time`, `agent`; if one"), "{notes:?}");
    assert!(table("a.csv", "customer_id,label\n7,1\n").notes.is_empty());
}

#[test]
fn header_alone_is_a_table_without_labels() {
    let read = table("a.csv", "customer_id,time,label\n");
    assert_eq!((read.join, read.labels.len(), read.notes.len()), (JoinKind::KeyAndTime, 0, 0));
}
